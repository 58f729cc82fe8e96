//! The process beside a command that somebody runs in a container: this program started
//! anew, one per command.
//!
//! ```text
//!  agent ─spawn─► attendant ─fork─► crun exec ─fork─► the command, in the container
//!    └────line──────┘
//! ```
//!
//! The runtime must be started where the keeper started it before: among the keeper's
//! mounts, and in the pid namespace that the container's processes are counted in. The
//! attendant stays outside of both, and of the container's limits. So the container can
//! neither end it nor keep it from ending the command when the line to the agent breaks:
//! the client has left, lost the right to it, or the agent is dead.
//!
//! One thread, no runtime.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::{Errno, FdFlags, fcntl_setfd};
use rustix::mount::MountFlags;
use rustix::net::SocketAddrUnix;
use rustix::process::{Pid, PidfdFlags, Resource, Rlimit, Signal, pidfd_open};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde::{Deserialize, Serialize};

use super::root::BASE;
use super::{GUEST, RUNTIME, STATE, shim};
use crate::host::process::{self, Family};

/// The hidden subcommand; the number of the descriptor with the [`Order`] follows.
pub const SUBCOMMAND: &str = "exec";
/// Between the request to end and the end by force.
const GRACE: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(20);
/// What shells say of a command that a signal has ended.
const BY_SIGNAL: i32 = 128;
/// And of one that cannot be started.
const CANNOT_START: u8 = 126;

/// All that an attendant needs to know: numbers of open files.
///
/// None of them is a directory. The runtime enters the working directory, which the
/// client has named, before it closes what it has inherited: `/proc/self/fd/N` would
/// lead to a directory of the host.
#[derive(Debug, Serialize, Deserialize)]
pub struct Order {
    /// The line to the agent.
    pub line: RawFd,
    /// The keeper's mount namespace.
    pub mounts: RawFd,
    /// The pid namespace that the keeper has made for the container.
    pub processes: RawFd,
    /// The time namespace that the keeper has made for the container.
    pub clocks: RawFd,
    /// See `Cgroups::open_procs`.
    pub cgroups: Vec<RawFd>,
    /// The runtime's description of the command: see `process`.
    pub process: RawFd,
    /// A socket without an address where the agent waits for the command's terminal.
    pub terminal: Option<RawFd>,
}

/// Attends to one command. The exit code is the command's.
#[must_use]
pub fn run(order: RawFd) -> ExitCode {
    match spawn_helper(order) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(CANNOT_START)
        }
    }
}

fn spawn_helper(order: RawFd) -> io::Result<u8> {
    // SAFETY: the agent gave this number for the order, and it is used nowhere else.
    let mut file = unsafe { File::from_raw_fd(order) };
    let mut text = Vec::new();
    file.read_to_end(&mut text)?;
    drop(file);
    let order: Order = serde_json::from_slice(&text)?;
    let own = [order.line, order.mounts, order.processes, order.clocks];
    for number in own.iter().chain(&order.cgroups).chain(&order.terminal) {
        fcntl_setfd(borrow(*number), FdFlags::CLOEXEC)?;
    }
    // SAFETY: the agent gave this number for the line alone.
    let mut line = unsafe { UnixStream::from_raw_fd(order.line) };
    // Signals to a session of the command can never reach the agent's.
    rustix::process::setsid()?;
    let processes = Some(LinkNameSpaceType::ProcessID);
    move_into_link_name_space(borrow(order.processes), processes)?;
    let (mut runtime, mut begun) = start(order)?;
    leave_pipes()?;
    let id = runtime.id();
    let is_child = move |family: Family| family.parent == id;
    // The container's root can stop the command before it begins.
    if !comes_before_end(&begun, &line)? {
        end(&mut runtime, is_child)?;
        return Ok(CANNOT_START);
    }
    // Says the command's pid when it begins, and ends without a word when it cannot.
    if begun.read(&mut [0; 32])? == 0 {
        runtime.wait()?;
        return Ok(CANNOT_START);
    }
    let session = session(&runtime);
    let is_member = move |family: Family| Some(family.session) == session;
    // An agent that is gone is noticed below.
    let _ = line.write_all(b"+");
    let process = pidfd_open(Pid::from_child(&runtime), PidfdFlags::empty())?;
    if !comes_before_end(&process, &line)? {
        // The first process may have left the session, but not its parent.
        end(&mut runtime, |family| is_member(family) || is_child(family))?;
    }
    let status = runtime.wait()?;
    if let Some(signal) = status.signal() {
        // The runtime's memory is the container's. Where that has run out, the kernel may
        // end the runtime and leave the command.
        end(&mut runtime, is_member)?;
        return Ok(exit_code(BY_SIGNAL + signal));
    }
    Ok(exit_code(status.code().unwrap_or(BY_SIGNAL)))
}

fn exit_code(code: i32) -> u8 {
    u8::try_from(code).unwrap_or(u8::MAX)
}

fn borrow<'a>(number: RawFd) -> BorrowedFd<'a> {
    // SAFETY: the agent opened these numbers for this process, and they stay open as long
    // as it lives.
    unsafe { BorrowedFd::borrow_raw(number) }
}

/// Starts the runtime; with it comes what tells that the command has begun.
fn start(order: Order) -> io::Result<(Child, io::PipeReader)> {
    let (begun, tell) = io::pipe()?;
    fcntl_setfd(&tell, FdFlags::empty())?;
    let path = |number: RawFd| format!("/proc/self/fd/{number}");
    let mut command = Command::new(RUNTIME);
    command.args(["--root", STATE, "--cgroup-manager", "disabled"]);
    if order.terminal.is_some() {
        // On a terminal the runtime colours its complaints, and the agent cannot use them.
        command.args(["--log", "/proc/self/fd/1"]);
        command.stdin(Stdio::null()).stderr(Stdio::null());
        command.stdout(io::stderr());
    }
    command
        .args(["exec", "--process", &path(order.process)])
        .args(["--pid-file", &path(tell.as_raw_fd())]);
    if order.terminal.is_some() {
        command.args(["--console-socket", &console()]);
    }
    command.arg(GUEST).env_clear();
    // SAFETY: this process has one thread, so the child may do whatever it wants.
    unsafe { command.pre_exec(move || enter(&order)) };
    Ok((command.spawn()?, begun))
}

/// From here on the command alone has its input and output: who writes to one that has
/// closed its input is to learn of it.
fn leave_pipes() -> io::Result<()> {
    let nothing = File::options().read(true).write(true).open("/dev/null")?;
    for number in [libc::STDIN_FILENO, libc::STDOUT_FILENO] {
        // SAFETY: a plain system call; nothing in this process uses these two.
        if unsafe { libc::dup2(nothing.as_raw_fd(), number) } < 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

/// Where the runtime finds the socket for the terminal.
fn console() -> String {
    format!("{BASE}/console")
}

/// In the runtime, before it is that: takes its place among the container's processes.
fn enter(order: &Order) -> io::Result<()> {
    shim::spare_nobody()?;
    for procs in &order.cgroups {
        // `0` means: whoever writes this.
        rustix::io::write(borrow(*procs), b"0")?;
    }
    let none = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    rustix::process::setrlimit(Resource::Core, none)?;
    // The runtime passes it on to the command.
    rustix::process::set_parent_process_death_signal(Some(Signal::HUP))?;
    let mounts = Some(LinkNameSpaceType::Mount);
    move_into_link_name_space(borrow(order.mounts), mounts)?;
    // The runtime knows the container's first process by when it began, as the container's
    // clocks say. By others it would take it for a stranger, and the container for ended.
    let clocks = Some(LinkNameSpaceType::Time);
    move_into_link_name_space(borrow(order.clocks), clocks)?;
    shim::see_own_processes()?;
    if let Some(socket) = order.terminal {
        // These mounts are the runtime's own. It does not need the image, so nobody
        // misses what this hides.
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        rustix::mount::mount(c"tmpfs", BASE, c"tmpfs", flags, None)?;
        rustix::net::bind(borrow(socket), &SocketAddrUnix::new(console())?)?;
        rustix::net::listen(borrow(socket), 1)?;
    }
    Ok(())
}

/// The session that the runtime has made for the command. `None` when that has ended.
fn session(runtime: &Child) -> Option<u32> {
    let id = runtime.id();
    let children = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).ok()?;
    let first = children.split(' ').next()?.parse().ok()?;
    Some(Family::of(first)?.session)
}

/// Waits until there is something to read. False when the line to the agent breaks first.
fn comes_before_end(something: &impl AsFd, line: &UnixStream) -> io::Result<bool> {
    let mut files = [
        PollFd::new(something, PollFlags::IN),
        // The agent says nothing on it: whatever happens there is its end.
        PollFd::new(line, PollFlags::IN),
    ];
    loop {
        match poll(&mut files, None) {
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
            Ok(_) => return Ok(!files[0].revents().is_empty()),
        }
    }
}

/// Ends the command and what it has started, as the end of a login does: who listens may
/// tidy up, and who does not is ended by force. A daemon that has left the session on
/// purpose stays. Returns when the runtime has ended as well: until then it may still
/// start something.
fn end(runtime: &mut Child, is_meant: impl Fn(Family) -> bool) -> io::Result<()> {
    let send = |signal| process::signal_families(&is_meant, signal);
    let deadline = Instant::now() + GRACE;
    let mut left = send(Signal::HUP)?;
    while left > 0 && Instant::now() < deadline {
        std::thread::sleep(PAUSE);
        // Who was stopped hears the first signal when he goes on.
        left = send(Signal::CONT)?;
    }
    let mut pause = PAUSE;
    while left > 0 || runtime.try_wait()?.is_none() {
        // Who stands still makes no new processes while others are ended.
        send(Signal::STOP)?;
        left = send(Signal::KILL)?;
        std::thread::sleep(pause);
        // Who waits for a disk ends when that answers.
        pause = GRACE.min(pause * 2);
    }
    Ok(())
}
