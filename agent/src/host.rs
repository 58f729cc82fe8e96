//! Idempotent wrappers for the host's kernel facilities: processes, network namespaces, taps,
//! nftables, cgroups and uids. They know nothing about desired state or controllers.

pub mod accelerator;
pub mod capture;
pub mod cgroup;
pub mod changes;
pub mod clock;
pub mod conntrack;
pub mod conntrack_table;
pub mod copy;
pub mod deleted_file;
pub mod direct_io;
pub mod fingerprint;
mod kvm;
pub mod link;
pub mod namespace;
pub mod neighbours;
pub mod nft;
pub mod pcap;
pub mod pci;
pub mod process;
pub mod routing;
pub mod settled;
pub mod sparse;
pub mod speed;
pub mod tap;
pub mod tcp_probe;
pub mod tool;
pub mod uid;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores poisoning: each change is a single call, so a panic leaves the state consistent.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs blocking work on the runtime's thread pool. It continues if the caller stops waiting.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    // Without the box, the compiler would copy tokio's task code for each caller.
    let work: Box<dyn FnOnce() -> std::io::Result<T> + Send> = Box::new(work);
    tokio::task::spawn_blocking(work).await?
}

/// Like [`blocking`], for long work. Its argument returns true once the caller has stopped waiting.
pub async fn cancellable<T: Send + 'static>(
    work: impl FnOnce(&dyn Fn() -> bool) -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    let cancelled = tokio_util::sync::CancellationToken::new();
    let _cancel_on_drop = cancelled.clone().drop_guard();
    blocking(move || work(&|| cancelled.is_cancelled())).await
}

/// Creates a file without a name, which disappears when it is closed.
pub fn unnamed_file(directory: &std::path::Path) -> std::io::Result<std::fs::File> {
    use std::os::unix::fs::OpenOptionsExt;
    let mut options = std::fs::File::options();
    options.read(true).write(true).mode(0o600);
    options.custom_flags(libc::O_TMPFILE).open(directory)
}

/// Syncs an [`unnamed_file`], and gives it a name that is still free.
pub fn name_unnamed(file: &std::fs::File, path: &std::path::Path) -> std::io::Result<()> {
    use rustix::fs::{AtFlags, CWD};
    file.sync_all()?;
    let descriptor = format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file));
    rustix::fs::linkat(CWD, descriptor, CWD, path, AtFlags::SYMLINK_FOLLOW)?;
    path.parent()
        .map_or(Ok(()), nube_os::durable::sync_directory)
}

/// Treats a missing file as success.
pub fn unless_absent(result: std::io::Result<()>) -> std::io::Result<()> {
    match result {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
