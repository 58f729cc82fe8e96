//! Creates the directory of a member whose new cluster is restored from a backup. The controller
//! calls this once for each first member before any of them starts.

use crate::config::Config;
use crate::error::Error;
use crate::storage::{DiskStorage, First};

/// Creates the directory of a first member whose log starts after `index`. `body` is what
/// `StateMachine::restore` takes. [`crate::start`] with the same settings recovers from it. Every
/// first member needs the same index, term and body, and the same `initial_voters`; they are then
/// equal, and any of them may lead.
///
/// `term` should be higher than every term of the cluster that the state comes from, in case an old
/// member or agent still holds one. A directory that holds anything is refused. This call blocks.
pub fn seed(config: &Config, index: u64, term: u64, body: Vec<u8>) -> Result<(), Error> {
    DiskStorage::seed(config, First { index, term, body })
}
