//! The process that copies files into a container or out of it: this program started anew,
//! one per copy. So it works also where the container has no program for it.
//!
//! It sees the files as the container does, with all that is mounted there, because it is in
//! the mount namespace of the container's first process. Links lead to where they lead the
//! container. It is root of the container's users and of nobody else, and it stays in the
//! host's pid namespace, where nothing in the container can find it. All that it has open is
//! the archive.
//!
//! One thread, no runtime.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::path::Path;
use std::process::ExitCode;

use nube_proto::files::split;
use rustix::process::{Gid, Uid};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde::{Deserialize, Serialize};

use super::{base, pack};

/// The hidden subcommand; the number of the descriptor with the [`Order`] follows.
pub const SUBCOMMAND: &str = "files";

/// All that the process needs to know. The path is a user's text, and no argument.
#[derive(Debug, Serialize, Deserialize)]
pub struct Order {
    /// The mount namespace of the container's first process.
    pub mounts: RawFd,
    /// Its user namespace.
    pub users: RawFd,
    /// See `Cgroups::open_procs`.
    pub cgroups: Vec<RawFd>,
    /// In the container.
    pub path: String,
    /// An archive comes on standard input. Otherwise one goes to standard output.
    pub into: bool,
}

/// Copies. What went wrong is said on standard error.
#[must_use]
pub fn run(order: RawFd) -> ExitCode {
    base::exit_code(copy(order))
}

fn copy(order: RawFd) -> io::Result<()> {
    // SAFETY: the agent gave this number for the order, and it is used nowhere else.
    let mut file = unsafe { File::from_raw_fd(order) };
    let mut text = Vec::new();
    file.read_to_end(&mut text)?;
    drop(file);
    let order: Order = serde_json::from_slice(&text)?;
    enter(&order)?;
    let archive = |file: BorrowedFd<'_>| file.try_clone_to_owned().map(File::from);
    match order.into {
        true => take(&order.path, archive(io::stdin().as_fd())?),
        false => give(&order.path, archive(io::stdout().as_fd())?),
    }
}

/// Takes the place of the container's root, and closes all that leads anywhere else.
fn enter(order: &Order) -> io::Result<()> {
    // SAFETY: the agent opened these numbers for this process alone.
    let own = |number: RawFd| unsafe { OwnedFd::from_raw_fd(number) };
    for procs in &order.cgroups {
        // `0` means: whoever writes this.
        rustix::io::write(own(*procs), b"0")?;
    }
    base::limit_memory()?;
    let (mounts, users) = (own(order.mounts), own(order.users));
    move_into_link_name_space(mounts.as_fd(), Some(LinkNameSpaceType::Mount))?;
    move_into_link_name_space(users.as_fd(), Some(LinkNameSpaceType::User))?;
    rustix::thread::set_thread_gid(Gid::ROOT)?;
    rustix::thread::set_thread_uid(Uid::ROOT)?;
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    Ok(())
}

/// Packs what is at the path.
fn give(path: &str, archive: File) -> io::Result<()> {
    let (directory, name) = split(path);
    let done = pack::write(Path::new(directory), Path::new(name), archive);
    done.map_err(|error| explain(path, &error))
}

/// Says what is at the path, and unpacks what comes then.
fn take(path: &str, archive: File) -> io::Result<()> {
    let found = std::fs::metadata(path);
    let (to, word) = match &found {
        Ok(found) if found.is_dir() => (path, b"d"),
        Ok(_) => (split(path).0, b"f"),
        Err(_) => (split(path).0, b"-"),
    };
    if !Path::new(to).is_dir() {
        let error = io::Error::from(io::ErrorKind::NotFound);
        return Err(explain(to, &error));
    }
    io::stdout().write_all(word)?;
    io::stdout().flush()?;
    base::unpack(archive, Path::new(to))
}

fn explain(path: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("`{path}`: {error}"))
}
