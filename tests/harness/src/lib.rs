//! Starts and removes real clusters for tests through `cloudctl`, as a user would. Access to
//! internals such as pids and files belongs in this crate.

mod aws;
mod ceph;
mod cloud;
mod cloudctl;
pub mod foreign;
mod host;
mod internet;
mod isolated;
pub mod lab;
mod run;
mod scratch;
pub mod storage;
mod test_dir;
mod workload;

pub use aws::Aws;
pub use ceph::Ceph;
pub use cloud::{Cloud, SHARED_CLUSTER, Size, bin, clean_command, image, micro_image};
pub use cloud::{target_directory, workspace};
pub use cloudctl::{Cloudctl, PATIENCE};
pub use host::{Leftovers, Process, guest_of, machines, shim_of, tpm_of};
pub use internet::Internet;
pub use isolated::{hide_own_cluster, isolated, on_node, shell};
pub use run::{Finished, eventually, run, run_then_set, within};
pub use scratch::Scratch;
pub use test_dir::{RECORDED_HOME, TestDir, WITHOUT_CLUSTERS, remove_abandoned};
pub use workload::Workload;
