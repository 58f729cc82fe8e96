//! The helper process that copies files into or out of a container. It is a hidden subcommand of
//! the agent binary, so the container needs no tools.
//!
//! It joins the mount namespace of the container's init, so it sees the same mounts and resolves
//! links as the container does. It is root only in the container's user namespace, and stays in the
//! host's pid namespace, where the container cannot see it. It has only the archive open.
//!
//! The helper is single-threaded and has no async runtime.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::path::Path;
use std::process::ExitCode;

use nube_proto::files::split;
use rustix::fs::{Mode, OFlags};
use rustix::process::{Gid, Uid};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde::{Deserialize, Serialize};

use super::{base, pack};
use crate::host::unless_absent;
use crate::sandbox::read_only;

/// The hidden subcommand; the number of the descriptor with the [`Order`] follows.
pub const SUBCOMMAND: &str = "files";

/// The helper's parameters. The path is user input, so it is not passed as an argument.
#[derive(Debug, Serialize, Deserialize)]
pub struct Order {
    /// The mount namespace of the container's first process.
    pub mounts: RawFd,
    /// Its user namespace.
    pub users: RawFd,
    /// See `Cgroups::open_procs`.
    pub cgroups: Vec<RawFd>,
    /// The path in the container.
    pub path: String,
    /// An archive comes on standard input. Otherwise one goes to standard output.
    pub into: bool,
}

/// Runs the hidden subcommand. Errors go to standard error.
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
        true => unpack_into(&order.path, archive(io::stdin().as_fd())?),
        false => pack_path(&order.path, archive(io::stdout().as_fd())?),
    }
}

/// Becomes the container's root, and closes the descriptors that lead outside.
fn enter(order: &Order) -> io::Result<()> {
    // SAFETY: the agent opened these numbers for this process alone.
    let take_ownership = |number: RawFd| unsafe { OwnedFd::from_raw_fd(number) };
    for procs in &order.cgroups {
        // `0` means the writing process.
        rustix::io::write(take_ownership(*procs), b"0")?;
    }
    base::limit_memory()?;
    let mounts = take_ownership(order.mounts);
    let users = take_ownership(order.users);
    move_into_link_name_space(mounts.as_fd(), Some(LinkNameSpaceType::Mount))?;
    move_into_link_name_space(users.as_fd(), Some(LinkNameSpaceType::User))?;
    rustix::thread::set_thread_gid(Gid::ROOT)?;
    rustix::thread::set_thread_uid(Uid::ROOT)?;
    rustix::process::umask(Mode::from_raw_mode(0o022));
    Ok(())
}

/// Packs what is at the path.
fn pack_path(path: &str, archive: File) -> io::Result<()> {
    let (directory, name) = split(path);
    let done = pack::write(Path::new(directory), Path::new(name), archive);
    done.map_err(|error| with_path(path, &error))
}

/// Prints the file type of the path (`d` for a directory, `f` for any other file, `-` for none).
/// Then unpacks the incoming archive into the path if it is a directory, or else into its parent.
/// It succeeds only once the files are on the disk.
fn unpack_into(path: &str, archive: File) -> io::Result<()> {
    let metadata = std::fs::metadata(path);
    let (to, file_type) = match &metadata {
        Ok(metadata) if metadata.is_dir() => (path, b"d"),
        Ok(_) => (split(path).0, b"f"),
        Err(_) => (split(path).0, b"-"),
    };
    if !Path::new(to).is_dir() {
        let error = io::Error::from(io::ErrorKind::NotFound);
        return Err(with_path(to, &error));
    }
    let directory = File::open(to).map_err(|error| with_path(to, &error))?;
    // A broken disk still shows the files of a failed copy, and a handout's retry would skip them.
    read_only::flush(&directory).map_err(not_stored)?;
    io::stdout().write_all(file_type)?;
    io::stdout().flush()?;
    let written = base::unpack(archive, Path::new(to))?;
    read_only::flush(&directory).map_err(not_stored)?;
    // A flush misses other mounts, and the errors of a file's data below an overlay.
    for path in written {
        unless_absent(sync_file(&path)).map_err(not_stored)?;
    }
    Ok(())
}

fn sync_file(path: &Path) -> io::Result<()> {
    let metadata = std::fs::symlink_metadata(path)?;
    if !metadata.is_file() && !metadata.is_dir() {
        return Ok(());
    }
    // The container may have replaced it with a pipe meanwhile.
    let file = rustix::fs::open(path, OFlags::RDONLY | OFlags::NONBLOCK, Mode::empty())?;
    File::from(file).sync_all()
}

fn not_stored(error: io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("cannot write to the disk: {error}"))
}

fn with_path(path: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("`{path}`: {error}"))
}
