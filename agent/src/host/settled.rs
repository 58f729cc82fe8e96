//! Uses file leases to detect other users of a file: a file that another process has written must
//! not change any more, and a disk must not be mounted twice.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::time::Duration;

/// A process that was asked to close a file needs a short time to do so.
const TRIES_MAX: u32 = 100;
const PAUSE: Duration = Duration::from_millis(20);
/// From `fcntl.h`; the crate `libc` does not have it.
const F_SETSIG: libc::c_int = 10;

/// Closes the file and reopens it read-only, once it has no writers. A file without a name then
/// cannot be opened for writing again.
pub async fn for_reading(file: File) -> io::Result<File> {
    let reader = File::open(format!("/proc/self/fd/{}", file.as_raw_fd()))?;
    drop(file);
    for _ in 0..TRIES_MAX {
        if has_no_writer(&reader)? {
            return Ok(reader);
        }
        tokio::time::sleep(PAUSE).await;
    }
    Err(io::Error::other("another process still writes the file"))
}

/// The kernel grants a lease for reading only on a file without writers.
fn has_no_writer(file: &File) -> io::Result<bool> {
    can_lease(file.as_fd(), libc::F_RDLCK)
}

/// Whether the file is open by this descriptor and its duplicates alone. Only then does the
/// kernel grant a lease for writing.
pub fn is_open_once(file: BorrowedFd<'_>) -> io::Result<bool> {
    can_lease(file, libc::F_WRLCK)
}

fn can_lease(file: BorrowedFd<'_>, kind: libc::c_int) -> io::Result<bool> {
    let set = |what: libc::c_int, value: libc::c_int| {
        // SAFETY: a system call on a descriptor that is open, with plain numbers.
        match unsafe { libc::fcntl(file.as_raw_fd(), what, value) } {
            -1 => Err(io::Error::last_os_error()),
            _ => Ok(()),
        }
    };
    // If another process opens the file meanwhile, the kernel sends a signal. The default SIGIO
    // would kill this process, while SIGURG is ignored.
    set(F_SETSIG, libc::SIGURG)?;
    match set(libc::F_SETLEASE, kind) {
        Ok(()) => set(libc::F_SETLEASE, libc::F_UNLCK).map(|()| true),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod test {
    use std::io::{Read, Write};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_file_is_handed_out_when_its_last_writer_is_gone() {
        let mut file = tempfile::tempfile().expect("file");
        file.write_all(b"text").expect("written");
        let other = file.try_clone().expect("clone");
        let also = File::options()
            .write(true)
            .open(format!("/proc/self/fd/{}", file.as_raw_fd()));
        let also = also.expect("opened again");
        assert!(for_reading(file).await.is_err(), "two writers are left");
        drop(also);
        let mut text = String::new();
        let mut reader = for_reading(other).await.expect("no writer is left");
        reader.read_to_string(&mut text).expect("read");
        assert_eq!(text, "text");
        assert!(reader.write_all(b"x").is_err());
    }
}
