//! What a leased instance's process and its parent, the future fencer, do between fork and exec.

use std::ffi::{CString, OsString, c_char};
use std::fs::File;
use std::io;
use std::mem::ManuallyDrop;
use std::os::fd::{AsRawFd, FromRawFd, RawFd};
use std::os::unix::ffi::OsStringExt;

use serde::{Deserialize, Serialize};

use super::check;
use crate::sandbox::fencer;
use crate::sandbox::fencer::Fencer;

/// Arguments of a fencer before the guest's pid; only tests use more than two.
const FENCER_ARGUMENTS_MAX: usize = 4;

/// A fencer that is ready to be started.
#[derive(Serialize, Deserialize)]
pub(super) struct Guard {
    arguments: Vec<CString>,
    pub(super) deadline: RawFd,
    extension_ms: u64,
}

impl Guard {
    pub(super) fn new(fencer: &Fencer) -> io::Result<Self> {
        if fencer.arguments.len() > FENCER_ARGUMENTS_MAX {
            return Err(io::Error::from(io::ErrorKind::InvalidInput));
        }
        let text = |argument: &OsString| CString::new(argument.clone().into_vec());
        let arguments = fencer.arguments.iter().map(text);
        Ok(Self {
            arguments: arguments.collect::<Result<_, _>>()?,
            deadline: fencer.deadline.as_raw_fd(),
            extension_ms: fencer.extension_ms,
        })
    }

    /// Runs in the child just before it starts. The lease may have expired since the agent decided
    /// to start it, because the host was suspended or a disk hung. The fencer would kill it, but
    /// slightly later, and another host may already run the same instance (invariant C1).
    pub(super) fn check(&self) -> io::Result<()> {
        // SAFETY: the descriptor is open until the exec, and is not closed here.
        let file = ManuallyDrop::new(unsafe { File::from_raw_fd(self.deadline) });
        fencer::check(&file, self.extension_ms)
    }

    /// Runs in the parent and executes the fencer. If that fails, its exit kills the instance.
    pub(super) fn take_over(&self, guest: libc::pid_t, lifeline: &Lifeline) -> ! {
        let mut digits = [0; 12];
        // The three further places are for the program's name, the pid and the final null pointer.
        let mut arguments = [std::ptr::null(); FENCER_ARGUMENTS_MAX + 3];
        arguments[0] = c"cloud-agent".as_ptr();
        for (slot, argument) in arguments[1..].iter_mut().zip(&self.arguments) {
            *slot = argument.as_ptr();
        }
        arguments[1 + self.arguments.len()] = decimal(guest, &mut digits);
        let environment: [*const c_char; 1] = [std::ptr::null()];
        let message = c"this host's agent could not start the guest's fencer\n";
        // SAFETY: plain system calls; both arrays end with a null pointer, and
        // what they point to outlives them.
        unsafe {
            // Only descriptors 0 to 2 and the lifeline survive the exec. The deadline becomes 0.
            let is_held = libc::fcntl(lifeline.parent, libc::F_SETFD, 0) == 0;
            if is_held && libc::dup2(self.deadline, 0) == 0 {
                let program = c"/proc/self/exe".as_ptr();
                libc::execve(program, arguments.as_ptr(), environment.as_ptr());
            }
            libc::write(2, message.as_ptr().cast(), message.count_bytes());
            libc::_exit(1)
        }
    }
}

/// Writes a number as text, without allocating.
fn decimal(number: libc::pid_t, digits: &mut [u8; 12]) -> *const c_char {
    let mut rest = number.unsigned_abs();
    // The last byte stays zero, as the terminator.
    let mut at = digits.len() - 1;
    loop {
        at -= 1;
        digits[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            return digits[at..].as_ptr().cast();
        }
    }
}

/// A pipe whose write end only the parent holds, so that EOF means that it has died. `getppid` does
/// not work from inside a new pid namespace.
pub(super) struct Lifeline {
    guest: RawFd,
    parent: RawFd,
}

impl Lifeline {
    /// Call in the parent, before the fork.
    pub(super) fn new() -> io::Result<Self> {
        let mut ends = [0; 2];
        // SAFETY: writes two numbers to this stack.
        check(unsafe { libc::pipe2(ends.as_mut_ptr(), libc::O_CLOEXEC) })?;
        let [guest, parent] = ends;
        Ok(Self { guest, parent })
    }

    /// Runs in the child, so that it dies with its parent. Fails if the parent has already exited.
    /// The kernel closes a dying process's files before it signals the children, so if the pipe is
    /// still open, the signal cannot have been missed.
    pub(super) fn bind(&self) -> io::Result<()> {
        // SAFETY: plain system calls, and one structure on this stack.
        unsafe {
            libc::close(self.parent);
            check(libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL, 0, 0, 0))?;
            let mut pipe_end = libc::pollfd {
                fd: self.guest,
                events: libc::POLLIN,
                revents: 0,
            };
            match libc::poll(&raw mut pipe_end, 1, 0) {
                0 => Ok(()),
                _ => Err(io::Error::from_raw_os_error(libc::ESRCH)),
            }
        }
    }
}
