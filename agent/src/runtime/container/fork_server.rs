//! Keepers of containers are forked from a process that has begun already. Each of them
//! started anew would load this whole program for itself, which takes some milliseconds and
//! two mebibytes of memory; so they share those pages.
//!
//! ```text
//!  agent ─line─► nursery ─fork─► … ─fork─► keeper: born as machines are (`spawn`)
//! ```
//!
//! The nursery has one thread and knows nothing of any guest. It ends with its agent, and the
//! keepers go on.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::{Mutex, PoisonError};

use rustix::io::fcntl_dupfd_cloexec;
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketFlags, SocketType, recvmsg, sendmsg, socketpair,
};
use serde::{Deserialize, Serialize};

use crate::runtime::container;
use crate::sandbox::spawn::{Launch, Orders, check};

/// The hidden subcommand. Standard input is the line to the agent.
pub const SUBCOMMAND: &str = "containers";
/// A keeper gets about twenty.
const FILES_MAX: usize = 64;
const MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// That of this agent. It begins with the first container.
static FORK_SERVER: Mutex<Option<ForkServer>> = Mutex::new(None);

struct ForkServer {
    line: OwnedFd,
    process: Child,
}

/// What a keeper is born with. All numbers are those of open files in the agent.
#[derive(Serialize, Deserialize)]
struct Birth {
    orders: Orders,
    /// Where it complains.
    stderr: RawFd,
    /// Takes the number of the error that keeps it from beginning.
    failure: RawFd,
}

/// Lets a keeper begin, whose last inherited file is its order (`container::Order`). Returns
/// when it has begun. An error is that of its last step.
pub(super) fn start(_launch: &Launch, orders: Orders, stderr: OwnedFd) -> io::Result<()> {
    let (mut failure, tell) = io::pipe()?;
    let birth = Birth {
        orders,
        stderr: stderr.as_raw_fd(),
        failure: tell.as_raw_fd(),
    };
    let mut fork_server = FORK_SERVER.lock().unwrap_or_else(PoisonError::into_inner);
    let known = fork_server.as_ref().ok_or(ErrorKind::NotConnected.into());
    if known.and_then(|known| birth.send(&known.line)).is_err() {
        // There was none yet, or somebody has ended it.
        birth.send(&fork_server.insert(ForkServer::start()?).line)?;
    }
    drop(fork_server);
    drop((stderr, tell));
    let mut number = Vec::new();
    failure.read_to_end(&mut number)?;
    match number.first_chunk() {
        None => Ok(()),
        Some(number) => Err(io::Error::from_raw_os_error(i32::from_ne_bytes(*number))),
    }
}

impl ForkServer {
    fn start() -> io::Result<Self> {
        let (family, kind) = (AddressFamily::UNIX, SocketType::SEQPACKET);
        let (line, far) = socketpair(family, kind, SocketFlags::CLOEXEC, None)?;
        let process = Command::new("/proc/self/exe")
            .arg(SUBCOMMAND)
            .env_clear()
            .current_dir("/")
            // What a terminal sends to the agent would end it as well.
            .process_group(0)
            .stdin(far)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Self { line, process })
    }
}

impl Drop for ForkServer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Runs the hidden subcommand until the agent has ended.
#[must_use]
pub fn run() -> ExitCode {
    while let Ok((birth, files)) = receive() {
        // SAFETY: this process has one thread, so the child may do whatever it wants.
        match unsafe { libc::fork() } {
            0 => return birth.begin(files),
            -1 => {
                let number = io::Error::last_os_error()
                    .raw_os_error()
                    .unwrap_or(libc::EIO);
                // The last file is the pipe for failures. If the agent has stopped waiting,
                // nobody needs the reason.
                let report = |pipe| rustix::io::write(pipe, &number.to_ne_bytes());
                files.last().map(report);
                continue;
            }
            // It ends as soon as it has a child. Without one the agent sees the end of its
            // pipes.
            // SAFETY: a plain system call.
            middle => unsafe { libc::waitpid(middle, std::ptr::null_mut(), 0) },
        };
    }
    ExitCode::SUCCESS
}

fn receive() -> io::Result<(Birth, Vec<OwnedFd>)> {
    let mut text = vec![0; MESSAGE_BYTES_MAX];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(FILES_MAX))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let parts = &mut [IoSliceMut::new(&mut text)];
    let received = recvmsg(io::stdin(), parts, &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let mut files = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(some) = message {
            files.extend(some);
        }
    }
    // Nothing comes when the agent has ended, and that is no birth.
    Ok((serde_json::from_slice(&text[..received.bytes])?, files))
}

impl Birth {
    fn numbers(&self) -> Vec<RawFd> {
        let mut numbers = self.orders.files();
        numbers.extend([self.stderr, self.failure]);
        numbers
    }

    fn send(&self, line: &OwnedFd) -> io::Result<()> {
        let text = serde_json::to_vec(self)?;
        // SAFETY: whoever starts a keeper holds these open until it has begun.
        let borrow = |number: RawFd| unsafe { BorrowedFd::borrow_raw(number) };
        let files: Vec<_> = self.numbers().into_iter().map(borrow).collect();
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(FILES_MAX))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if !control.push(SendAncillaryMessage::ScmRights(&files)) {
            return Err(ErrorKind::InvalidInput.into());
        }
        sendmsg(
            line,
            &[IoSlice::new(&text)],
            &mut control,
            SendFlags::NOSIGNAL,
        )?;
        Ok(())
    }

    /// In a child of the nursery. Only the keeper, a child of that, gets past the first step.
    fn begin(&self, files: Vec<OwnedFd>) -> ExitCode {
        let placed = self.place(files);
        if let Err(error) = placed.and_then(|()| self.orders.become_guest()) {
            let number = error.raw_os_error().unwrap_or(libc::EIO);
            // SAFETY: nothing else uses this number.
            let failure = unsafe { BorrowedFd::borrow_raw(self.failure) };
            let _ = rustix::io::write(failure, &number.to_ne_bytes());
            return ExitCode::FAILURE;
        }
        let kept = self.orders.inherited();
        for number in self
            .numbers()
            .iter()
            .filter(|number| !kept.contains(number))
        {
            // SAFETY: nothing in this process uses these any more.
            unsafe { libc::close(*number) };
        }
        kept.last()
            .map_or(ExitCode::FAILURE, |order| container::run(*order))
    }

    /// Gives the files the numbers that they have in the agent, because the order names them.
    fn place(&self, files: Vec<OwnedFd>) -> io::Result<()> {
        let numbers = self.numbers();
        let above = numbers.iter().max().map_or(0, |highest| highest + 1);
        // First out of each other's way.
        let files: Result<Vec<_>, _> = files
            .into_iter()
            .map(|file| fcntl_dupfd_cloexec(file, above))
            .collect();
        for (file, number) in files?.into_iter().zip(numbers) {
            // SAFETY: a plain system call; this process has no file of that number.
            check(unsafe { libc::dup3(file.as_raw_fd(), number, libc::O_CLOEXEC) })?;
        }
        // SAFETY: as above. The line is the nursery's alone; standard output leads nowhere.
        unsafe {
            check(libc::dup2(libc::STDOUT_FILENO, libc::STDIN_FILENO))?;
            check(libc::dup2(self.stderr, libc::STDERR_FILENO))
        }
    }
}
