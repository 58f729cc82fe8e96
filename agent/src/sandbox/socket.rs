//! Unix sockets in an instance's directory. The agent creates them and QEMU or the shim inherits
//! them, so they belong to root and no other user can connect.
//!
//! Socket paths are limited to 107 bytes, and the data directory's may be longer. So sockets are
//! reached through a descriptor of their directory.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::Path;

use tokio::net::UnixStream;

pub const QMP: &str = "qmp.sock";
pub const GUEST_AGENT: &str = "guest-agent.sock";
pub const SERIAL: &str = "serial.sock";

/// Replaces the socket of an earlier run.
pub fn listen(directory: &Path, name: &str) -> io::Result<OwnedFd> {
    let path = directory.join(name);
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let holder = File::open(directory)?;
    let listener = UnixListener::bind(short_path(&holder, name))?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600))?;
    Ok(listener.into())
}

pub async fn connect(directory: &Path, name: &str) -> io::Result<UnixStream> {
    let holder = File::open(directory)?;
    UnixStream::connect(short_path(&holder, name)).await
}

fn short_path(holder: &File, name: &str) -> String {
    format!("/proc/self/fd/{}/{name}", holder.as_raw_fd())
}
