//! Freezes a container's file system while its disk is copied.
//!
//! The kernel writes back dirty data and then blocks writers; everything else keeps running. The
//! copy is therefore clean and needs no repair.
//!
//! The file system is always thawed: by a helper process if the agent dies or takes too long, by
//! the agent when it is done or the helper has died, and by the next agent if both were killed.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};

use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::root::DISK;
use super::volume;
use crate::host::process::Run;
use crate::host::{process, unless_absent};
use crate::sandbox::read_only;

/// The hidden subcommand of the helper. It waits for EOF on standard input, then thaws the file
/// system of the directory that is its standard output.
pub const SUBCOMMAND: &str = "thaw";
/// For how long a container may be unable to write. Programs and their clients give up
/// after that; a shorter time refuses copies of large disks.
const FROZEN_S_MAX: i64 = 60;

/// The ioctls `FIFREEZE` and `FITHAW`.
const FREEZE: libc::Ioctl = 0xc004_5877;
const THAW: libc::Ioctl = 0xc004_5878;

/// A frozen file system, which is thawed on drop.
pub struct Frozen {
    disk: File,
    helper: Child,
}

impl Frozen {
    /// Freezes the file system of this directory. Blocks until it is written back.
    pub fn freeze(disk: File) -> io::Result<Self> {
        // Write most of the data back before the freeze, to keep it short.
        read_only::flush(&disk)?;
        let helper = Command::new("/proc/self/exe")
            .arg(SUBCOMMAND)
            .env_clear()
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(disk.try_clone()?)
            // Keeps terminal signals for the agent away from it.
            .process_group(0)
            .spawn()?;
        // From here on, any failure thaws.
        let frozen = Self { disk, helper };
        ioctl_on(&frozen.disk, FREEZE)?;
        nube_failpoint::reach("disk-frozen");
        Ok(frozen)
    }

    /// Fails if the helper has already thawed the file system, in which case the copy is
    /// inconsistent.
    pub fn thaw(self) -> io::Result<()> {
        ioctl_on(&self.disk, THAW).map_err(|error| {
            if error.raw_os_error() != Some(libc::EINVAL) {
                return error;
            }
            let text = "its disk is too large to be copied while it runs: stop it first";
            io::Error::other(text)
        })
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        if let Err(error) = ensure_thawed(&self.disk) {
            tracing::error!(%error, "cannot thaw a container's disk");
        }
        drop(self.helper.stdin.take());
        let _ = self.helper.wait();
    }
}

/// Opens the directory where a shim has mounted its container's disk.
pub fn disk_of(shim: &Run, boot_id: &str) -> io::Result<File> {
    mount_of(shim, boot_id, DISK)
}

/// Opens a directory in a shim's mount namespace.
pub fn mount_of(shim: &Run, boot_id: &str, path: &str) -> io::Result<File> {
    let disk = File::open(format!("/proc/{}/root{path}", shim.pid))?;
    // Checked after opening, so that it does not belong to a process that reused the pid.
    match process::is_alive(shim, boot_id) {
        true => Ok(disk),
        false => Err(io::Error::from(io::ErrorKind::NotFound)),
    }
}

/// Thaws what an earlier agent may have left frozen.
pub fn thaw_left(shim: &Run, boot_id: &str) -> io::Result<()> {
    let volumes = volume::mounted(&format!("/proc/{}/root", shim.pid))?;
    let mounts = volumes.into_iter().map(|(id, _)| volume::mount_point(id));
    for path in mounts.chain([DISK.to_owned()]) {
        unless_absent(mount_of(shim, boot_id, &path).and_then(|disk| ensure_thawed(&disk)))?;
    }
    Ok(())
}

fn ensure_thawed(disk: &impl AsFd) -> io::Result<()> {
    match ioctl_on(disk, THAW) {
        // It is not frozen.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(()),
        thawed => thawed,
    }
}

/// Runs the hidden subcommand: thaws when the agent has died, is done, or takes too long.
pub fn run() -> ExitCode {
    let agent_pipe = io::stdin();
    let disk = io::stdout();
    let timeout = Timespec {
        tv_sec: FROZEN_S_MAX,
        tv_nsec: 0,
    };
    let _ = poll(
        &mut [PollFd::new(&agent_pipe, PollFlags::IN)],
        Some(&timeout),
    );
    ensure_thawed(&disk).map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

fn ioctl_on(disk: &impl AsFd, request: libc::Ioctl) -> io::Result<()> {
    // SAFETY: both ioctls ignore their argument.
    match unsafe { libc::ioctl(disk.as_fd().as_raw_fd(), request, 0) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}
