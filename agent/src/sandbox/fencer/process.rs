//! The fencer's main loop: wait for the deadline or for the instance to exit. It depends on no
//! other process, allocates nothing while it waits and locks its memory, so that it works even on a
//! failing host.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, FromRawFd, OwnedFd};
use std::process::ExitCode;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitId, WaitIdOptions, pidfd_open, pidfd_send_signal, waitid,
};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

use super::deadline;
use crate::host::clock::boot_time_ms;

/// Kills the instance `extension_ms` after the deadline in the file on standard input, or exits when
/// it does. `guest` must be a child of this process.
pub fn run(guest: u32, extension_ms: u64) -> ExitCode {
    if let Err(error) = harden() {
        eprintln!("the fencer cannot lock its memory: {error}");
        return ExitCode::FAILURE;
    }
    match fence(guest, extension_ms) {
        Ok(()) => ExitCode::SUCCESS,
        // Nothing reads the cause. This process's exit kills the instance anyway.
        Err(_) => ExitCode::FAILURE,
    }
}

/// Ignores termination signals, locks memory and closes the stderr pipe shared with QEMU.
fn harden() -> io::Result<()> {
    // SAFETY: plain system calls. Descriptors 0 to 2 are open: `spawn` made them.
    unsafe {
        libc::prctl(libc::PR_SET_NAME, c"nube-fencer".as_ptr());
        // Its death would kill the instance.
        for signal in [libc::SIGHUP, libc::SIGINT, libc::SIGTERM] {
            libc::signal(signal, libc::SIG_IGN);
        }
        // Keep used pages resident, so that a hung disk cannot block the fencer.
        if libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) < 0 {
            return Err(io::Error::last_os_error());
        }
        // QEMU's stderr pipe must close when QEMU exits.
        libc::dup2(1, 2);
    }
    Ok(())
}

/// Waits for the guest's exit or the deadline, kills it if necessary, and reaps it.
fn fence(guest: u32, extension_ms: u64) -> io::Result<()> {
    let pid = i32::try_from(guest).ok().and_then(Pid::from_raw);
    let pid = pid.ok_or(Errno::SRCH)?;
    // A child's pid is not reused before its parent has reaped it.
    let guest = pidfd_open(pid, PidfdFlags::empty())?;
    // SAFETY: standard input is the deadline file and is used nowhere else.
    let file = unsafe { File::from_raw_fd(0) };
    let timer = timerfd_create(TimerfdClockId::Boottime, TimerfdFlags::CLOEXEC)?;
    // Exercise the kill path once, while the host is healthy.
    pidfd_probe(&guest)?;
    let ended = match wait(&guest, &file, &timer, extension_ms) {
        Ok(true) => true,
        // An error while waiting must not keep the instance alive.
        Ok(false) | Err(_) => false,
    };
    if !ended {
        pidfd_send_signal(&guest, Signal::KILL)?;
    }
    // Reap it. A process in a stuck system call exits only when the call returns.
    loop {
        match waitid(WaitId::PidFd(guest.as_fd()), WaitIdOptions::EXITED) {
            Err(Errno::INTR) => {}
            result => return result.map(drop).map_err(io::Error::from),
        }
    }
}

/// Returns true if the instance has exited, and false if it must be killed.
fn wait(guest: &OwnedFd, file: &File, timer: &OwnedFd, extension_ms: u64) -> io::Result<bool> {
    loop {
        let deadline_ms = deadline::read(file)?.saturating_add(extension_ms);
        if boot_time_ms() >= deadline_ms {
            return Ok(false);
        }
        arm(timer, deadline_ms)?;
        let mut fds = [
            PollFd::new(guest, PollFlags::IN),
            PollFd::new(timer, PollFlags::IN),
        ];
        match poll(&mut fds, None) {
            Ok(_) if !fds[0].revents().is_empty() => return Ok(true),
            // The known deadline has arrived, but it may have been extended.
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

fn arm(timer: &OwnedFd, at_ms: u64) -> io::Result<()> {
    let second = i64::try_from(at_ms / 1_000).unwrap_or(i64::MAX);
    let nanos = at_ms % 1_000 * 1_000_000;
    let once = Itimerspec {
        it_interval: Timespec::default(),
        it_value: Timespec {
            tv_sec: second,
            tv_nsec: nanos.cast_signed(),
        },
    };
    timerfd_settime(timer, TimerfdTimerFlags::ABSTIME, &once)?;
    Ok(())
}

/// Checks that this process may signal the guest, without sending a signal.
fn pidfd_probe(guest: &OwnedFd) -> io::Result<()> {
    use std::os::fd::AsRawFd;
    // SAFETY: no signal is sent with number 0; the pointer may be null.
    let code = unsafe {
        libc::syscall(
            libc::SYS_pidfd_send_signal,
            guest.as_raw_fd(),
            0,
            std::ptr::null::<libc::siginfo_t>(),
            0,
        )
    };
    match code {
        0 => Ok(()),
        // It has already exited, which `wait` will see.
        _ if io::Error::last_os_error().raw_os_error() == Some(libc::ESRCH) => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
