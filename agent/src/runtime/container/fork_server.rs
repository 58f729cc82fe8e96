//! A fork server starts the container shims, so that they share the agent binary's memory pages.
//! Executing the binary for each shim would cost some milliseconds and 2 MiB of memory.
//!
//! ```text
//!  agent ─socket─► fork server ─fork─► … ─fork─► shim, set up like QEMU (`sandbox::spawn`)
//! ```
//!
//! The fork server is single-threaded and keeps no state about instances. It exits with its agent,
//! and the shims keep running.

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
use crate::sandbox::spawn::{ChildSetup, Launch, check};

/// The hidden subcommand. Standard input is the socket to the agent.
pub const SUBCOMMAND: &str = "containers";
/// A shim inherits about twenty.
const FILES_MAX: usize = 64;
const MESSAGE_BYTES_MAX: usize = 16 * 1024;

/// Started with the first container.
static FORK_SERVER: Mutex<Option<ForkServer>> = Mutex::new(None);

struct ForkServer {
    line: OwnedFd,
    process: Child,
}

/// A request to fork a shim. All numbers are descriptors in the agent.
#[derive(Serialize, Deserialize)]
struct ShimRequest {
    orders: ChildSetup,
    stderr: RawFd,
    /// The pipe that receives the error number if the shim cannot start.
    failure: RawFd,
}

/// Starts a shim, whose last inherited descriptor holds its `container::Order`. Returns when it has
/// started, or with the error of the step that failed.
pub(super) fn start(_launch: &Launch, orders: ChildSetup, stderr: OwnedFd) -> io::Result<()> {
    let (mut failure, failure_writer) = io::pipe()?;
    let request = ShimRequest {
        orders,
        stderr: stderr.as_raw_fd(),
        failure: failure_writer.as_raw_fd(),
    };
    let mut fork_server = FORK_SERVER.lock().unwrap_or_else(PoisonError::into_inner);
    let server = fork_server.as_ref().ok_or(ErrorKind::NotConnected.into());
    if server
        .and_then(|server| request.send(&server.line))
        .is_err()
    {
        // There was no fork server yet, or it was killed.
        request.send(&fork_server.insert(ForkServer::start()?).line)?;
    }
    drop(fork_server);
    drop((stderr, failure_writer));
    // The pipe closes empty if the shim has started.
    let mut errno = Vec::new();
    failure.read_to_end(&mut errno)?;
    match errno.first_chunk() {
        None => Ok(()),
        Some(errno) => Err(io::Error::from_raw_os_error(i32::from_ne_bytes(*errno))),
    }
}

impl ForkServer {
    fn start() -> io::Result<Self> {
        let family = AddressFamily::UNIX;
        let kind = SocketType::SEQPACKET;
        let (line, server_end) = socketpair(family, kind, SocketFlags::CLOEXEC, None)?;
        let process = Command::new("/proc/self/exe")
            .arg(SUBCOMMAND)
            .env_clear()
            .current_dir("/")
            // Keeps terminal signals for the agent away from it.
            .process_group(0)
            .stdin(server_end)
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

/// Runs the hidden subcommand until the agent exits.
pub fn run() -> ExitCode {
    while let Ok((request, files)) = receive() {
        // SAFETY: this process has one thread, so the child may do whatever it wants.
        match unsafe { libc::fork() } {
            0 => return request.become_shim(files),
            -1 => {
                let number = io::Error::last_os_error()
                    .raw_os_error()
                    .unwrap_or(libc::EIO);
                // The last descriptor is the failure pipe. A write error means that the agent has
                // stopped waiting.
                let report = |pipe| rustix::io::write(pipe, &number.to_ne_bytes());
                files.last().map(report);
                continue;
            }
            // The middle process exits right after it forks. If that fails, the agent sees EOF on
            // its pipes.
            // SAFETY: a plain system call.
            middle => unsafe { libc::waitpid(middle, std::ptr::null_mut(), 0) },
        };
    }
    ExitCode::SUCCESS
}

fn receive() -> io::Result<(ShimRequest, Vec<OwnedFd>)> {
    let mut text = vec![0; MESSAGE_BYTES_MAX];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(FILES_MAX))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let parts = &mut [IoSliceMut::new(&mut text)];
    let received = recvmsg(io::stdin(), parts, &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let mut files = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(descriptors) = message {
            files.extend(descriptors);
        }
    }
    // When the agent exits, the empty message fails to parse.
    Ok((serde_json::from_slice(&text[..received.bytes])?, files))
}

impl ShimRequest {
    fn numbers(&self) -> Vec<RawFd> {
        let mut numbers = self.orders.files();
        numbers.extend([self.stderr, self.failure]);
        numbers
    }

    fn send(&self, line: &OwnedFd) -> io::Result<()> {
        let text = serde_json::to_vec(self)?;
        // SAFETY: the caller keeps these open until the shim has started.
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

    /// Runs in a child of the fork server. Only the shim, its descendant, gets past `become_guest`.
    fn become_shim(&self, files: Vec<OwnedFd>) -> ExitCode {
        let placed = self.renumber(files);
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

    /// Gives the descriptors the numbers that they have in the agent, because `Order` uses those.
    fn renumber(&self, files: Vec<OwnedFd>) -> io::Result<()> {
        let numbers = self.numbers();
        let above = numbers.iter().max().map_or(0, |highest| highest + 1);
        // First move them above all target numbers.
        let files: Result<Vec<_>, _> = files
            .into_iter()
            .map(|file| fcntl_dupfd_cloexec(file, above))
            .collect();
        for (file, number) in files?.into_iter().zip(numbers) {
            // SAFETY: a plain system call; this process has no file of that number.
            check(unsafe { libc::dup3(file.as_raw_fd(), number, libc::O_CLOEXEC) })?;
        }
        // SAFETY: as above. The socket belongs to the fork server; standard output is `/dev/null`.
        unsafe {
            check(libc::dup2(libc::STDOUT_FILENO, libc::STDIN_FILENO))?;
            check(libc::dup2(self.stderr, libc::STDERR_FILENO))
        }
    }
}
