//! Starts a process inside a cgroup.
//!
//! A write to `cgroup.procs` takes a lock of the whole kernel, and first waits for an RCU grace
//! period of 10 to 25 ms. A process avoids that if it is born in its cgroup of version 2, and joins
//! those of version 1 as a single thread.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};

use rustix::fs::{Mode, OFlags, openat};
use serde::{Deserialize, Serialize};

/// From `linux/sched.h`. The constant of `libc` has a type that is too narrow for it.
const CLONE_INTO_CGROUP: u64 = 1 << 33;

/// The open files through which a new process enters a cgroup. By default it enters none.
#[derive(Debug, Serialize, Deserialize)]
pub struct Entrance<File = OwnedFd> {
    /// The cgroup's directory in the tree of version 2.
    pub(super) directory: Option<File>,
    /// Its file `tasks` in each tree of version 1.
    pub(super) tasks: Vec<File>,
}

impl Default for Entrance {
    fn default() -> Self {
        Self {
            directory: None,
            tasks: Vec::new(),
        }
    }
}

impl<File> Entrance<File> {
    pub fn into_files(self) -> impl Iterator<Item = File> {
        self.directory.into_iter().chain(self.tasks)
    }
}

impl<File: AsRawFd> Entrance<File> {
    /// Returns the files' numbers, which are valid while `self` is open.
    pub fn numbers(&self) -> Entrance<RawFd> {
        Entrance {
            directory: self.directory.as_ref().map(AsRawFd::as_raw_fd),
            tasks: self.tasks.iter().map(AsRawFd::as_raw_fd).collect(),
        }
    }
}

/// The methods make only system calls, so they may run between a fork and an exec.
impl Entrance<RawFd> {
    /// Forks with these further `CLONE_` flags. Returns the child's pid, or 0 in the child, which is
    /// then in the cgroup. An error may be returned in either process.
    ///
    /// # Safety
    /// As for `fork`. In addition, the C library keeps the parent's thread id for the child's first
    /// thread, so no other thread may signal that one or change the process's credentials.
    pub unsafe fn fork(&self, flags: libc::c_int) -> io::Result<libc::pid_t> {
        if let Some(directory) = self.directory {
            // SAFETY: promised by the caller.
            match unsafe { fork_into(directory, flags) } {
                Ok(0) => return self.join_version_1().map(|()| 0),
                // The seccomp filter of a container around the agent may forbid `clone3`.
                Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) => {}
                forked => return forked,
            }
        }
        // SAFETY: without a stack of its own, the child continues on a copy of this one.
        let forked = unsafe { libc::syscall(libc::SYS_clone, flags | libc::SIGCHLD, 0, 0, 0, 0) };
        match pid_of(forked)? {
            0 => self.join().map(|()| 0),
            child => Ok(child),
        }
    }

    /// Moves the calling process, which must have only one thread, into the cgroup.
    pub fn join(&self) -> io::Result<()> {
        if let Some(directory) = self.directory {
            // SAFETY: the owner of the entrance keeps its files open.
            let directory = unsafe { BorrowedFd::borrow_raw(directory) };
            let flags = OFlags::WRONLY | OFlags::CLOEXEC;
            let procs = openat(directory, c"cgroup.procs", flags, Mode::empty())?;
            write_self(procs.as_raw_fd())?;
        }
        self.join_version_1()
    }

    fn join_version_1(&self) -> io::Result<()> {
        self.tasks.iter().copied().try_for_each(write_self)
    }
}

/// # Safety
/// As for [`Entrance::fork`].
unsafe fn fork_into(directory: RawFd, flags: libc::c_int) -> io::Result<libc::pid_t> {
    let arguments = libc::clone_args {
        flags: u64::from(flags.cast_unsigned()) | CLONE_INTO_CGROUP,
        exit_signal: libc::SIGCHLD.cast_unsigned().into(),
        cgroup: directory.cast_unsigned().into(),
        // SAFETY: the structure has only numbers.
        ..unsafe { std::mem::zeroed() }
    };
    let length = size_of_val(&arguments);
    // SAFETY: reads a structure on this stack, on a copy of which the child continues.
    pid_of(unsafe { libc::syscall(libc::SYS_clone3, &raw const arguments, length) })
}

fn pid_of(forked: libc::c_long) -> io::Result<libc::pid_t> {
    match libc::pid_t::try_from(forked) {
        Ok(pid @ 0..) => Ok(pid),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Adds the caller to a cgroup's list of members, in which `0` means the writer.
fn write_self(members: RawFd) -> io::Result<()> {
    // SAFETY: the caller keeps the file open.
    rustix::io::write(unsafe { BorrowedFd::borrow_raw(members) }, b"0")?;
    Ok(())
}

#[cfg(test)]
mod test {
    use std::os::unix::process::CommandExt;
    use std::process::Command;

    use crate::host::cgroup::{Cgroups, Limits};

    #[tokio::test]
    #[ignore = "tests/run"]
    async fn a_process_is_in_every_tree_after_a_fork_and_after_a_join() {
        assert!(rustix::process::geteuid().is_root(), "needs root");
        let node = format!("entrance{:08x}", std::process::id());
        let cgroups = Cgroups::detect(node).expect("detected");
        let limits = Limits {
            memory_bytes: 64 << 20,
            vcpus: 1,
            tasks: 20,
        };
        cgroups.ensure("aa", &limits).expect("made");
        let entrance = cgroups.open_entrance("aa").expect("opened");
        for is_forked in [true, false] {
            let numbers = entrance.numbers();
            let enter = move || {
                if !is_forked {
                    return numbers.join();
                }
                // SAFETY: both processes make only system calls.
                match unsafe { numbers.fork(0) }? {
                    0 => Ok(()),
                    // SAFETY: a plain system call.
                    _ => unsafe { libc::_exit(0) },
                }
            };
            let mut command = Command::new("cat");
            // SAFETY: as above.
            unsafe { command.arg("/proc/self/cgroup").pre_exec(enter) };
            let output = command.output().expect("run");
            let memberships = String::from_utf8(output.stdout).expect("text");
            for (controller, _) in cgroups.trees() {
                let is_of_tree = |line: &&str| match controller {
                    super::super::UNIFIED | super::super::BESIDE => line.starts_with("0::"),
                    name => line.split([':', ',']).any(|word| word == name),
                };
                let line = memberships.lines().find(is_of_tree).expect("listed");
                assert!(line.ends_with("/aa"), "{is_forked}: {memberships}");
            }
        }
        cgroups.remove("aa").await.expect("removed");
        cgroups.remove_node().expect("removed");
    }
}
