//! Spawns an instance's process, detached from the agent and with only the descriptors that it is
//! given.
//!
//! ```text
//!  agent ─fork─► middle ─fork─► guest: cgroup ─► own session ─► limits ─► jail ─► uid ─► exec
//!                  └ reports the pid and exits
//!
//!  a leased guest keeps its parent:
//!  agent ─fork─► middle ─fork─► fencer ─fork─► guest: as above ─► dies with it ─► exec
//!                  └ exits       └ reports the pid ─► exec of the agent binary
//! ```
//!
//! For a container shim, the sequence starts in the fork server instead of the agent, and ends
//! without an exec (`runtime::container::fork_server`).
//!
//! The process is in its cgroup before it executes QEMU, so the next agent finds it after a crash
//! at any point. Between fork and exec only async-signal-safe calls are made: no allocation and no
//! locks.
//!
//! A jailed process is pid 1 of its own namespace. All pids here are the host's, because `clone`
//! returns the child's pid in the caller's namespace.

mod guard;

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

use self::guard::{Guard, Lifeline};
use super::jail::{Jail, View};
use crate::host::cgroup::Entrance;
use crate::sandbox::fencer;
use crate::sandbox::fencer::Fencer;

/// The descriptors of a QEMU without vCPUs: its files, and events and timers for its devices.
pub const OPEN_FILES: u64 = 1024;
/// Longer than any error message that the child prints before its exec.
const MESSAGE_BYTES_MAX: usize = 512;

#[derive(Debug)]
pub struct Launch {
    /// QEMU. Unused for a container shim, as are the arguments.
    pub program: PathBuf,
    /// Its arguments, naming descriptors by number.
    pub arguments: Vec<OsString>,
    /// Stay open in the process under the numbers they have here.
    pub inherited: Vec<OwnedFd>,
    /// Its limit on descriptors, as far as the agent's own allows.
    pub open_files: u64,
    pub cgroup: Entrance,
    /// User and group.
    pub uid: u32,
    /// The only supplementary group, if one is needed.
    pub group: Option<u32>,
    /// What it sees of the host.
    pub view: View,
    /// A directory that it also sees, as [`super::jail::SOCKETS`].
    pub sockets: Option<PathBuf>,
    /// The host's devices that it may open.
    pub passthrough: Option<Passthrough>,
    /// Set for a leased instance.
    pub fencer: Option<Fencer>,
}

#[derive(Debug)]
pub struct Passthrough {
    /// The address and the IOMMU group of each PCI function.
    pub functions: Vec<(String, u32)>,
    /// A device may write to any page of its guest, so the kernel locks all of them.
    pub locked_bytes: u64,
}

#[derive(Debug)]
pub struct Launched {
    pub pid: u32,
    /// The write end never blocks, so messages are dropped once there is no reader.
    pub stderr: OwnedFd,
}

/// Forks the process, given its setup and its standard error: [`exec`] or a fork server.
pub type Spawner = fn(&Launch, ChildSetup, OwnedFd) -> io::Result<()>;

/// Starts the process. An error leaves no process behind. Blocks briefly.
pub fn launch(launch: Launch, spawner: Spawner) -> io::Result<Launched> {
    let (mut pid_reader, pid_writer) = io::pipe()?;
    let (stderr_reader, stderr_writer) = io::pipe()?;
    let stderr_writer = OwnedFd::from(stderr_writer);
    rustix::fs::fcntl_setfl(&stderr_writer, rustix::fs::OFlags::NONBLOCK)?;

    let mut setup = ChildSetup::for_launch(&launch)?;
    setup.pid_number = pid_writer.as_raw_fd();
    setup.fencer = launch.fencer.as_ref().map(Guard::new).transpose()?;
    spawner(&launch, setup, stderr_writer).map_err(|error| explain(error, &stderr_reader))?;
    // Close our copies of the listening sockets, so that a client sees EOF if the process dies
    // early.
    drop(pid_writer);
    drop(launch.inherited);
    let mut pid = [0; 4];
    pid_reader.read_exact(&mut pid)?;
    if let Some(fencer) = launch.fencer {
        check_lease_after_start(fencer, &stderr_reader)?;
    }
    Ok(Launched {
        pid: u32::from_ne_bytes(pid),
        stderr: OwnedFd::from(stderr_reader),
    })
}

/// The [`Spawner`] that forks this process and executes the launch's program.
pub fn exec(launch: &Launch, setup: ChildSetup, stderr: OwnedFd) -> io::Result<()> {
    let mut command = Command::new(setup.program(launch));
    command
        .args(&launch.arguments)
        .env_clear()
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::from(stderr));
    // SAFETY: `become_guest` makes only system calls on values that were
    // collected before the fork; it neither allocates nor takes locks.
    unsafe { command.pre_exec(move || setup.become_guest()) };
    // An error of the last exec comes back through here, also past two forks.
    command.spawn()?.wait().map(drop)
}

/// Builds the same process as a child that dies with the thread that starts it, for a QEMU that
/// belongs to no instance. The returned descriptors must stay open until it has started. That
/// thread must have a new pid namespace for its children.
pub fn as_child(launch: Launch) -> io::Result<(Command, Vec<OwnedFd>)> {
    let setup = ChildSetup::for_launch(&launch)?;
    let mut command = Command::new(setup.program(&launch));
    command
        .args(&launch.arguments)
        .env_clear()
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let before_exec = move || {
        setup.cgroup.join()?;
        setup.confine()?;
        // SAFETY: a system call with plain numbers. A later uid change would reset it.
        check(unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL, 0, 0, 0) })
    };
    // SAFETY: makes only system calls on values that were collected before the fork.
    unsafe { command.pre_exec(before_exec) };
    let mut descriptors = launch.inherited;
    descriptors.extend(launch.cgroup.into_files());
    Ok((command, descriptors))
}

/// Fails if the lease has expired by now, because the fencer may have killed the process before it
/// could report that. It first waits for EOF on `stderr`, which means that both have exited.
fn check_lease_after_start(fencer: Fencer, mut stderr: &io::PipeReader) -> io::Result<()> {
    let Err(over) = fencer::check(&File::from(fencer.deadline), fencer.extension_ms) else {
        return Ok(());
    };
    io::copy(&mut stderr, &mut io::sink())?;
    Err(explain(over, stderr))
}

/// Turns an error number from the child into a message. What the child printed is in the pipe by
/// now.
fn explain(error: io::Error, mut stderr: &io::PipeReader) -> io::Error {
    if error.raw_os_error() == Some(fencer::OVER) {
        let reason = "the host's lease ended before the guest could start; it starts once a \
                      controller renews the lease, or on another host";
        return io::Error::new(io::ErrorKind::TimedOut, reason);
    }
    let mut buffer = [0; MESSAGE_BYTES_MAX];
    let read = rustix::fs::fcntl_setfl(stderr, rustix::fs::OFlags::NONBLOCK)
        .map_err(io::Error::from)
        .and_then(|()| stderr.read(&mut buffer));
    match String::from_utf8_lossy(&buffer[..read.unwrap_or(0)]).trim() {
        "" => error,
        message => io::Error::new(error.kind(), format!("{message}: {error}")),
    }
}

/// All that the child needs, collected before the fork.
#[derive(Serialize, Deserialize)]
pub struct ChildSetup {
    /// The pipe on which the guest's pid is reported, or -1.
    pid_number: RawFd,
    cgroup: Entrance<RawFd>,
    inherited: Vec<RawFd>,
    open_files: u64,
    locked_bytes: Option<u64>,
    uid: u32,
    group: Option<u32>,
    #[serde(skip)]
    jail: Option<Jail>,
    fencer: Option<Guard>,
}

impl ChildSetup {
    /// For a process without a fencer, whose pid is not reported.
    fn for_launch(launch: &Launch) -> io::Result<Self> {
        let jail = match launch.view {
            View::Host => None,
            view => Some(
                Jail::for_program(&launch.program, view)?
                    .with_sockets(launch.sockets.as_deref())?
                    .with_pci_functions(
                        launch
                            .passthrough
                            .as_ref()
                            .map_or(&[], |granted| &granted.functions),
                    )?,
            ),
        };
        let agent_limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).maximum;
        Ok(Self {
            pid_number: -1,
            cgroup: launch.cgroup.numbers(),
            inherited: launch.inherited.iter().map(AsRawFd::as_raw_fd).collect(),
            uid: launch.uid,
            open_files: launch.open_files.min(agent_limit.unwrap_or(u64::MAX)),
            locked_bytes: launch
                .passthrough
                .as_ref()
                .map(|granted| granted.locked_bytes),
            group: launch.group,
            jail,
            fencer: None,
        })
    }

    /// The program's path where the process will be.
    fn program<'a>(&'a self, launch: &'a Launch) -> &'a Path {
        let jail = self.jail.as_ref();
        jail.map_or(&launch.program, |jail| &jail.program)
    }

    /// Files that stay open in the process.
    pub(crate) fn inherited(&self) -> &[RawFd] {
        &self.inherited
    }

    /// All files that this setup names.
    pub(crate) fn files(&self) -> Vec<RawFd> {
        let mut files = Vec::from_iter(self.cgroup.numbers().into_files());
        files.extend(&self.inherited);
        files.push(self.pid_number);
        files.extend(self.fencer.as_ref().map(|guard| guard.deadline));
        files
    }

    /// In the child: forks again, twice for a leased guest, and prepares the
    /// last one, which goes on to exec.
    pub(crate) fn become_guest(&self) -> io::Result<()> {
        // SAFETY: plain system calls; buffers are on this stack and outlive them.
        unsafe {
            let forked = match self.fencer {
                Some(_) => libc::fork(),
                None => self.fork_guest()?,
            };
            match forked {
                -1 => return Err(io::Error::last_os_error()),
                0 => {}
                // The fencer will fork the guest and report its pid.
                _ if self.fencer.is_some() => libc::_exit(0),
                pid => libc::_exit(i32::from(!self.write_pid(pid))),
            }
            // This is the guest or, for a leased one, its future fencer.
            check(libc::setsid())?;
            let Some(fencer) = &self.fencer else {
                return self.confine();
            };
            let lifeline = Lifeline::new()?;
            match self.fork_guest()? {
                0 => {}
                guest if self.write_pid(guest) => fencer.take_over(guest, &lifeline),
                _ => libc::_exit(1),
            }
            check(libc::setsid())?;
            self.confine()?;
            // This cannot come earlier, because a uid change resets the parent death signal.
            lifeline.bind()?;
            fencer.check()
        }
    }

    /// Forks into the cgroup. A jailed child is the first process of a new pid namespace.
    ///
    /// # Safety
    /// As for [`Entrance::fork`].
    unsafe fn fork_guest(&self) -> io::Result<libc::pid_t> {
        let flags = match self.jail {
            Some(_) => libc::CLONE_NEWPID,
            None => 0,
        };
        // SAFETY: promised by the caller.
        unsafe { self.cgroup.fork(flags) }
    }

    fn write_pid(&self, pid: libc::pid_t) -> bool {
        let bytes = pid.to_ne_bytes();
        // SAFETY: reads a buffer on this stack.
        let written = unsafe { libc::write(self.pid_number, bytes.as_ptr().cast(), bytes.len()) };
        written == bytes.len().cast_signed()
    }

    /// Sets the limits, keeps the descriptors, enters the jail and drops root.
    fn confine(&self) -> io::Result<()> {
        let uid = self.uid;
        // SAFETY: plain system calls; buffers are on this stack and outlive them.
        unsafe {
            limit(libc::RLIMIT_CORE, 0)?;
            if let Some(bytes) = self.locked_bytes {
                limit(libc::RLIMIT_MEMLOCK, bytes)?;
            }
            if uid != 0 {
                // A shim keeps the agent's limit, which the container's services inherit.
                limit(libc::RLIMIT_NOFILE, self.open_files)?;
            }
            for number in &self.inherited {
                check(libc::fcntl(*number, libc::F_SETFD, 0))?;
            }
            if let Some(Err(error)) = self.jail.as_ref().map(Jail::enter) {
                let message = c"cannot confine QEMU, which needs Linux 5.8 or later\n";
                libc::write(2, message.as_ptr().cast(), message.count_bytes());
                return Err(error);
            }
            let groups = [self.group.unwrap_or(uid)];
            check(libc::setgroups(
                usize::from(self.group.is_some()),
                groups.as_ptr(),
            ))?;
            check(libc::setresgid(uid, uid, uid))?;
            check(libc::setresuid(uid, uid, uid))?;
            check(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0))
        }
    }
}

pub(crate) fn check(code: libc::c_int) -> io::Result<()> {
    if code < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

fn limit(resource: libc::__rlimit_resource_t, value: libc::rlim_t) -> io::Result<()> {
    let limit = libc::rlimit {
        rlim_cur: value,
        rlim_max: value,
    };
    // SAFETY: reads one structure on this stack.
    check(unsafe { libc::setrlimit(resource, &raw const limit) })
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::host::process;

    fn start(program: &str, arguments: &[&str]) -> io::Result<Launched> {
        launch(
            Launch {
                sockets: None,
                open_files: OPEN_FILES + 7,
                program: program.into(),
                arguments: arguments.iter().map(OsString::from).collect(),
                inherited: Vec::new(),
                cgroup: Entrance::default(),
                uid: 199_999,
                group: None,
                view: View::Program,
                fencer: None,
                passthrough: None,
            },
            exec,
        )
    }

    #[tokio::test]
    #[ignore = "tests/run"]
    async fn the_process_is_no_child_and_has_its_own_uid() {
        assert!(rustix::process::geteuid().is_root(), "needs root");
        let launched = start("/bin/sleep", &["60"]).expect("launched");
        let status = std::fs::read_to_string(format!("/proc/{}/status", launched.pid));
        let status = status.expect("it lives");
        assert!(status.contains("Uid:\t199999\t199999\t199999\t199999"));
        assert!(status.contains("NoNewPrivs:\t1"));
        let limits = std::fs::read_to_string(format!("/proc/{}/limits", launched.pid));
        assert!(limits.expect("it lives").contains("1031  "), "open files");
        assert!(!status.contains(&format!("PPid:\t{}\n", std::process::id())));
        let boot_id = process::boot_id().expect("boot id");
        process::kill_all(&[launched.pid], &boot_id)
            .await
            .expect("killed");
        assert!(process::run_of(launched.pid, &boot_id).is_none());
    }

    #[test]
    #[ignore = "tests/run"]
    fn a_program_that_is_missing_is_an_error() {
        assert!(rustix::process::geteuid().is_root(), "needs root");
        let error = start("/nonexistent/qemu", &[]).expect_err("missing");
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }

    #[test]
    #[ignore = "tests/run"]
    fn its_standard_error_can_be_read() {
        assert!(rustix::process::geteuid().is_root(), "needs root");
        let launched = start("/bin/ls", &["/nonexistent"]).expect("launched");
        let mut text = String::new();
        let mut stderr = std::fs::File::from(launched.stderr);
        stderr.read_to_string(&mut text).expect("read");
        assert!(text.contains("/nonexistent"), "{text}");
    }
}
