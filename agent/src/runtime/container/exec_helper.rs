//! The helper process that supervises one `exec` command in a container. It is a hidden subcommand
//! of the agent binary.
//!
//! ```text
//!  agent ─spawn─► helper ─fork─► crun exec ─fork─► the command, in the container
//!    └───socket─────┘
//! ```
//!
//! crun must run where the shim ran it: in the shim's mount namespace, and in the pid namespace
//! that contains the container. The helper stays outside of both, and of the container's cgroup. So
//! the container can neither kill it nor keep it from killing the command when the agent's socket
//! closes, because the client has left or lost its permission, or the agent has died.
//!
//! The helper is single-threaded and has no async runtime.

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
/// Time between SIGHUP and SIGKILL.
const GRACE: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(20);
/// Shells add this to the number of the signal that killed a command.
const BY_SIGNAL: i32 = 128;
/// The shell's exit code for a command that cannot be started.
const CANNOT_START: u8 = 126;

/// The descriptors that the helper inherits.
///
/// None of them is a directory. The runtime enters the working directory, which the
/// client has named, before it closes what it has inherited: `/proc/self/fd/N` would
/// lead to a directory of the host.
#[derive(Debug, Serialize, Deserialize)]
pub struct Order {
    /// The socket to the agent.
    pub line: RawFd,
    /// The shim's mount namespace.
    pub mounts: RawFd,
    /// The pid namespace that the shim has created for the container.
    pub processes: RawFd,
    /// The time namespace that the shim has created for the container.
    pub clocks: RawFd,
    /// See `Cgroups::open_procs`.
    pub cgroups: Vec<RawFd>,
    /// The OCI process description, from `command::describe`.
    pub process: RawFd,
    /// An unbound socket on which the agent waits for the command's terminal.
    pub terminal: Option<RawFd>,
}

/// Supervises one command, and exits with its exit code.
pub fn run(order: RawFd) -> ExitCode {
    match supervise(order) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(CANNOT_START)
        }
    }
}

/// Starts the command through crun, reports the start to the agent, and returns the exit code.
/// Kills the command if the agent's socket closes first.
fn supervise(order: RawFd) -> io::Result<u8> {
    // SAFETY: the agent gave this number for the order, and it is used nowhere else.
    let mut file = unsafe { File::from_raw_fd(order) };
    let mut text = Vec::new();
    file.read_to_end(&mut text)?;
    drop(file);
    let order: Order = serde_json::from_slice(&text)?;
    let helper_only = [order.line, order.mounts, order.processes, order.clocks];
    for number in helper_only
        .iter()
        .chain(&order.cgroups)
        .chain(&order.terminal)
    {
        fcntl_setfd(borrow(*number), FdFlags::CLOEXEC)?;
    }
    // SAFETY: the agent gave this number for the line alone.
    let mut line = unsafe { UnixStream::from_raw_fd(order.line) };
    // A new session, so that signals to the command's session can never reach the agent.
    rustix::process::setsid()?;
    let processes = Some(LinkNameSpaceType::ProcessID);
    move_into_link_name_space(borrow(order.processes), processes)?;
    let (mut runtime, mut pid_pipe) = start(order)?;
    close_standard_pipes()?;
    let id = runtime.id();
    let is_child = move |family: Family| family.parent == id;
    // The container's root can stop the command before it starts.
    if !await_readable(&pid_pipe, &line)? {
        terminate(&mut runtime, is_child)?;
        return Ok(CANNOT_START);
    }
    // crun writes the command's pid when it starts, and closes the pipe empty on failure.
    if pid_pipe.read(&mut [0; 32])? == 0 {
        runtime.wait()?;
        return Ok(CANNOT_START);
    }
    let session = session(&runtime);
    let is_member = move |family: Family| Some(family.session) == session;
    // Any byte tells the agent that the command has started.
    // An agent that is gone is noticed below.
    let _ = line.write_all(b"+");
    let process = pidfd_open(Pid::from_child(&runtime), PidfdFlags::empty())?;
    if !await_readable(&process, &line)? {
        // The first process may have left the session, but not its parent.
        terminate(&mut runtime, |family| is_member(family) || is_child(family))?;
    }
    let status = runtime.wait()?;
    if let Some(signal) = status.signal() {
        // crun's memory is charged to the container, so the OOM killer may kill crun and leave the
        // command running.
        terminate(&mut runtime, is_member)?;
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

/// Starts crun. Also returns the pipe on which it reports that the command has started.
fn start(order: Order) -> io::Result<(Child, io::PipeReader)> {
    let (pid_reader, pid_writer) = io::pipe()?;
    fcntl_setfd(&pid_writer, FdFlags::empty())?;
    let path = |number: RawFd| format!("/proc/self/fd/{number}");
    let mut command = Command::new(RUNTIME);
    command.args(["--root", STATE, "--cgroup-manager", "disabled"]);
    if order.terminal.is_some() {
        // On a terminal crun colours its errors, and the agent cannot use them.
        command.args(["--log", "/proc/self/fd/1"]);
        command.stdin(Stdio::null()).stderr(Stdio::null());
        command.stdout(io::stderr());
    }
    command
        .args(["exec", "--process", &path(order.process)])
        .args(["--pid-file", &path(pid_writer.as_raw_fd())]);
    if order.terminal.is_some() {
        command.args(["--console-socket", &console()]);
    }
    command.arg(GUEST).env_clear();
    // SAFETY: this process has one thread, so the child may do whatever it wants.
    unsafe { command.pre_exec(move || enter(&order)) };
    Ok((command.spawn()?, pid_reader))
}

/// Leaves the pipes to the command alone, so that a writer notices when the command closes its
/// input.
fn close_standard_pipes() -> io::Result<()> {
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

/// Runs before crun's exec: joins the container's cgroups and the shim's namespaces.
fn enter(order: &Order) -> io::Result<()> {
    shim::reset_oom_score()?;
    for procs in &order.cgroups {
        // `0` means the writing process.
        rustix::io::write(borrow(*procs), b"0")?;
    }
    let no_core_dumps = Rlimit {
        current: Some(0),
        maximum: Some(0),
    };
    rustix::process::setrlimit(Resource::Core, no_core_dumps)?;
    // The runtime passes it on to the command.
    rustix::process::set_parent_process_death_signal(Some(Signal::HUP))?;
    let mounts = Some(LinkNameSpaceType::Mount);
    move_into_link_name_space(borrow(order.mounts), mounts)?;
    // crun identifies the container's init by its start time in the container's time namespace.
    // From another one the time would not match, and crun would consider the container stopped.
    let clocks = Some(LinkNameSpaceType::Time);
    move_into_link_name_space(borrow(order.clocks), clocks)?;
    shim::mount_proc()?;
    if let Some(socket) = order.terminal {
        // This mount namespace is private to crun, which does not need the image that this hides.
        let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
        rustix::mount::mount(c"tmpfs", BASE, c"tmpfs", flags, None)?;
        rustix::net::bind(borrow(socket), &SocketAddrUnix::new(console())?)?;
        rustix::net::listen(borrow(socket), 1)?;
    }
    Ok(())
}

/// The session that crun has created for the command. `None` if the command has exited.
fn session(runtime: &Child) -> Option<u32> {
    let id = runtime.id();
    let children = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).ok()?;
    let first = children.split(' ').next()?.parse().ok()?;
    Some(Family::read(first)?.session)
}

/// Waits until `file` is readable. False if the agent's socket closes first.
fn await_readable(file: &impl AsFd, line: &UnixStream) -> io::Result<bool> {
    let mut files = [
        PollFd::new(file, PollFlags::IN),
        // The agent never writes to it, so readable means closed.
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

/// Terminates the command and its descendants like a logout: SIGHUP, then SIGKILL. A daemon that
/// has left the session keeps running. Returns only when crun has exited too, because until then it
/// may still start a process.
fn terminate(runtime: &mut Child, is_target: impl Fn(Family) -> bool) -> io::Result<()> {
    let send = |signal| process::signal_families(&is_target, signal);
    let deadline = Instant::now() + GRACE;
    let mut remaining = send(Signal::HUP)?;
    while remaining > 0 && Instant::now() < deadline {
        std::thread::sleep(PAUSE);
        // A stopped process handles SIGHUP only when it continues.
        remaining = send(Signal::CONT)?;
    }
    let mut pause = PAUSE;
    while remaining > 0 || runtime.try_wait()?.is_none() {
        // Stopped processes cannot fork while the others are killed.
        send(Signal::STOP)?;
        remaining = send(Signal::KILL)?;
        std::thread::sleep(pause);
        // A process that waits for a disk exits only when the disk responds.
        pause = GRACE.min(pause * 2);
    }
    Ok(())
}
