//! Notices when the data directory is replaced, as by a disk that is mounted after the agent's start.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::host::blocking;

const POLL: Duration = Duration::from_secs(1);

/// Returns the device and the inode.
fn identity(path: &Path) -> io::Result<(u64, u64)> {
    path.metadata()
        .map(|metadata| (metadata.dev(), metadata.ino()))
}

/// Returns a future that ends when another directory is at this path. It waits while there is none:
/// the operator may be about to move one there, and a new agent would create an empty one in its way.
pub(super) fn until_replaced(path: PathBuf) -> io::Result<impl Future<Output = ()>> {
    let original = identity(&path)?;
    Ok(async move {
        loop {
            tokio::time::sleep(POLL).await;
            let path = path.clone();
            let current = blocking(move || identity(&path)).await;
            if current.is_ok_and(|current| current != original) {
                return tracing::warn!(
                    "the data directory was replaced, so the agent starts again"
                );
            }
        }
    })
}
