//! Pid 1 of the namespace that contains a container's processes. It runs crun to create the
//! container, and exits with the container's exit code.
//!
//! crun could do this itself, but would use twice the memory. It does so only for systemd, which
//! must be alone in its cgroup: a detaching crun exits slightly too late.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::RawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

use rustix::process::{Pid, WaitOptions, wait};

use super::shim::{mount_proc, reset_oom_score};
use super::subtree::Subtree;
use super::{GUEST, RUNTIME, STATE, root};

/// Added to the signal number in the exit code of a killed container, as crun does.
pub const BY_SIGNAL: i32 = 128;
/// crun's pid file for the container's init.
const PID_FILE: &str = "/tmp/first";

/// Forks the process into the namespaces that the caller has created for its children. crun sends
/// the container's terminal to `socket`. `procs` is `cgroup.procs` of systemd's cgroup.
pub fn start(socket: &str, procs: Option<RawFd>) -> io::Result<Pid> {
    // SAFETY: this process has one thread, so the child may do whatever it wants.
    match unsafe { libc::fork() } {
        -1 => Err(io::Error::last_os_error()),
        0 => {
            let code = run_runtime(socket, procs).unwrap_or_else(|error| {
                eprintln!("{error}");
                libc::EXIT_FAILURE
            });
            // SAFETY: exits without running the parent's exit handlers.
            unsafe { libc::_exit(code) }
        }
        pid => Pid::from_raw(pid).ok_or_else(|| io::ErrorKind::NotFound.into()),
    }
}

/// Runs in the forked process. With a cgroup for systemd it becomes crun, and returns only an
/// error.
fn run_runtime(socket: &str, procs: Option<RawFd>) -> io::Result<i32> {
    // Dies with the shim.
    // SAFETY: a plain system call.
    if unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL, 0, 0, 0) } < 0 {
        return Err(io::Error::last_os_error());
    }
    mount_proc()?;
    let mut runtime = Command::new(RUNTIME);
    runtime
        .args(["--root", STATE, "--cgroup-manager", "disabled", "run"])
        .args(["--console-socket", socket, "--bundle", root::TOP])
        .env_clear()
        .stdin(std::process::Stdio::null())
        .stdout(std::process::Stdio::null());
    match procs {
        Some(procs) => {
            reset_oom_score()?;
            Subtree::join(procs)?;
            Err(runtime.arg(GUEST).exec())
        }
        None => {
            runtime.args(["--detach", "--pid-file", PID_FILE, GUEST]);
            run_detached(runtime)
        }
    }
}

/// Runs crun detached and waits for the container. Returns the container's exit code, or crun's if
/// it failed.
fn run_detached(mut runtime: Command) -> io::Result<i32> {
    // SAFETY: writes a file, in a process with one thread.
    unsafe { runtime.pre_exec(reset_oom_score) };
    let runtime = Pid::from_child(&runtime.spawn()?);
    // SAFETY: plain system calls. The closed descriptors belong to the shim, and nothing here uses
    // them.
    unsafe {
        libc::prctl(libc::PR_SET_NAME, c"nube-first".as_ptr());
        if libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, 0) < 0 {
            return Err(io::Error::last_os_error());
        }
    }
    // The init's pid is known only after crun has exited. Until then, every exit code is kept.
    let mut init_pid = None;
    let mut exit_codes = BTreeMap::new();
    loop {
        if let Some(code) = init_pid.and_then(|init_pid| exit_codes.remove(&init_pid)) {
            return Ok(code);
        }
        // This also reaps the container's orphans.
        let Some((pid, status)) = wait(WaitOptions::empty())? else {
            continue;
        };
        let signal = || BY_SIGNAL + status.terminating_signal().unwrap_or_default();
        let code = status.exit_status().unwrap_or_else(signal);
        if pid == runtime {
            if code != 0 {
                return Ok(code);
            }
            let number = std::fs::read_to_string(PID_FILE)?;
            init_pid = Some(number.trim().parse().map_err(io::Error::other)?);
        } else if init_pid.is_none_or(|init_pid| init_pid == pid.as_raw_nonzero().get()) {
            // The init may exit before crun does.
            exit_codes.insert(pid.as_raw_nonzero().get(), code);
        }
    }
}
