//! End-to-end tests with real guests, one module per capability. They need root and the
//! images that `tests/run` builds.

mod application;
mod bad_input;
mod clone;
mod console;
mod container;
mod container_copy;
mod container_escape;
mod crash;
mod debian;
mod delete;
mod docker_images;
mod exec;
mod failing_host;
mod firewall;
mod full_disk;
mod guest_agent;
mod host_network;
mod image_build;
mod images;
mod installer;
mod instant;
mod internet;
mod killed;
mod load_balancer;
mod lost_host;
mod machine_escape;
mod metadata;
mod networks;
mod packed;
mod resize;
mod scenario;
mod slow_link;
mod snapshot;
mod system_container;
mod user_data;
