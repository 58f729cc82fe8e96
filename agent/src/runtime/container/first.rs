//! The first process of the pid namespace that a container's processes are counted in. It
//! lets the runtime make the container and then ends as the container does, with an exit
//! code that says how.
//!
//! The runtime would do the same, and keep twice the memory for it. Only systemd gets it:
//! that wants to be alone in its cgroup, and a runtime that leaves does so a moment too late.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::RawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::process::{Pid, WaitOptions, wait};

use super::shim::{see_own_processes, spare_nobody};
use super::subtree::Subtree;
use super::{GUEST, RUNTIME, STATE, root};

/// How it tells that the container's process was ended by a signal, as the runtime does.
pub const BY_SIGNAL: i32 = 128;
/// Where the runtime writes the number that the container's process has in the namespace.
const NUMBER: &str = "/tmp/first";

/// Starts it in the namespaces that the caller has made for its children. The container's
/// terminal comes to the `socket`. `door` is that of systemd's cgroup.
pub fn start(socket: &str, procs: Option<RawFd>) -> io::Result<Pid> {
    // SAFETY: this process has one thread, so the child may do whatever it wants.
    match unsafe { libc::fork() } {
        -1 => Err(io::Error::last_os_error()),
        0 => {
            let code = begin(socket, procs).unwrap_or_else(|error| {
                eprintln!("{error}");
                libc::EXIT_FAILURE
            });
            // SAFETY: ends this process, and nothing of its parent's.
            unsafe { libc::_exit(code) }
        }
        pid => Pid::from_raw(pid).ok_or_else(|| io::ErrorKind::NotFound.into()),
    }
}

fn begin(socket: &str, procs: Option<RawFd>) -> io::Result<i32> {
    // Dies with the keeper.
    // SAFETY: a plain system call.
    if unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL, 0, 0, 0) } < 0 {
        return Err(io::Error::last_os_error());
    }
    see_own_processes()?;
    let mut runtime = Command::new(RUNTIME);
    runtime
        .args(["--root", STATE, "--cgroup-manager", "disabled", "run"])
        .args(["--console-socket", socket, "--bundle", root::TOP])
        .env_clear()
        .stdin(std::process::Stdio::null())
        .stdout(std::process::Stdio::null());
    match procs {
        Some(procs) => {
            spare_nobody()?;
            Subtree::join(procs)?;
            Err(runtime.arg(GUEST).exec())
        }
        None => {
            runtime.args(["--detach", "--pid-file", NUMBER, GUEST]);
            stand_in(runtime)
        }
    }
}

/// Waits in the runtime's place. The exit code is the container's, or that of a runtime that
/// could not make it.
fn stand_in(mut runtime: Command) -> io::Result<i32> {
    // SAFETY: writes a file, in a process with one thread.
    unsafe { runtime.pre_exec(spare_nobody) };
    let runtime = Pid::from_child(&runtime.spawn()?);
    // SAFETY: plain system calls. What the keeper has open is the keeper's alone, and nothing
    // here uses it.
    unsafe {
        libc::prctl(libc::PR_SET_NAME, c"nube-first".as_ptr());
        if libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0) < 0 {
            return Err(io::Error::last_os_error());
        }
    }
    let (mut first, mut ended) = (None, BTreeMap::new());
    loop {
        if let Some(code) = first.and_then(|first| ended.remove(&first)) {
            return Ok(code);
        }
        // All processes of the container whose parents have ended come here as well.
        let Some((pid, status)) = wait(WaitOptions::empty())? else {
            continue;
        };
        let signal = || BY_SIGNAL + status.terminating_signal().unwrap_or_default();
        let code = status.exit_status().unwrap_or_else(signal);
        if pid == runtime {
            if code != 0 {
                return Ok(code);
            }
            let number = std::fs::read_to_string(NUMBER)?;
            first = Some(number.trim().parse().map_err(io::Error::other)?);
        } else if first.is_none_or(|first| first == pid.as_raw_nonzero().get()) {
            // It may end before the runtime does.
            ended.insert(pid.as_raw_nonzero().get(), code);
        }
    }
}
