//! The container shim: mounts the root, runs crun and serves the terminal. It restarts the
//! container when required, and reports its exit to the agent.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::fd::{AsFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::fs::{OpenOptionsExt, chown};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::Mode;
use rustix::mount::MountFlags;
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags};
use rustix::process::{
    Pid, PidfdFlags, Signal, WaitOptions, WaitStatus, getpid, kill_process, pidfd_open, waitpid,
};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space};
use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime,
    timerfd_create, timerfd_settime,
};

use super::application::{Program, Restart};
use super::bundle::First;
use super::console::{Console, Event};
use super::first::{self, BY_SIGNAL};
use super::subtree::Subtree;
use super::view::View;
use super::{CONFIG, Order, RUNTIME, STATE, bundle, control, root, volume};
use crate::host::process;

/// How long crun may take to start a container: a tenth of a second, or seconds on a busy host.
const START_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay before an application that exited quickly is restarted. It doubles up to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// Values of `oom_score_adj`, in thousandths of the container's memory. The whole container dies
/// with the shim or with crun, so the OOM killer should choose those two last.
const SPARED: &str = "-999";
const USUAL: &str = "0";
/// Above the shim's value, for hosts where the agent may not set a negative one.
const FIRST_TO_END: &str = "200";

/// Runs a container until it exits. Errors go to standard error, where the agent reads them.
pub fn run(order: RawFd) -> ExitCode {
    match supervise(order) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// Sets up the container's mounts once, then starts it and restarts it until it ends for good.
fn supervise(order: RawFd) -> io::Result<()> {
    // SAFETY: the agent gave this number for the order, and it is used nowhere else.
    let mut file = unsafe { File::from_raw_fd(order) };
    let mut text = Vec::new();
    file.read_to_end(&mut text)?;
    drop(file);
    let order: Order = serde_json::from_slice(&text)?;
    prepare_process(&order)?;
    // SAFETY: the agent gave these numbers, and they stay open as long as this process
    // lives.
    let file = |number: RawFd| unsafe { BorrowedFd::borrow_raw(number) };
    // Before the host's mounts of cgroups are hidden from the runtime.
    let cgroup = order.cgroup.as_ref().map(File::open).transpose()?;
    root::build(&root::Layers {
        base: file(order.files.base),
        disk: file(order.files.disk),
        user: file(order.files.user),
        first_uid: order.first_uid,
        cgroup: order.cgroup.as_deref(),
        is_limited: true,
    })?;
    volume::mount_all(&order, file(order.files.user))?;
    protect_runtime()?;
    root::set_machine_id(&order.machine_uuid)?;
    // SAFETY: given for this alone, as above.
    let mut console = unsafe { Console::from_descriptors(&order.files) }?;
    let user_data = order.seed.iter().find(|(name, _)| name == "user-data");
    let user_data = user_data.map_or(&[][..], |(_, bytes)| bytes);
    let program = Program::of_image(user_data)?;
    let mut view = View::mount(
        root::VIEW,
        order.first_uid,
        order.share,
        order.gauges.clone(),
    )?;
    await_network(&order)?;
    let mut pause = PAUSE_MIN;
    loop {
        let first = match &program {
            Some(program) => First::Program(program),
            None if root::has_systemd() => First::Systemd,
            None => First::Init,
        };
        write_bundle(&order, first)?;
        let subtree = match first {
            First::Systemd => Some(Subtree::create(cgroup.as_ref(), order.first_uid)?),
            _ => None,
        };
        view.begin()?;
        let mut container =
            Container::begin(&mut console, &mut view, program.clone(), subtree.as_ref())?;
        let begun = Instant::now();
        let mut end = container.serve(&mut console, &mut view)?;
        if container.should_restart(&end) {
            console.send_event(&control::restarted());
            // The delay doubles with each restart, and is reset after a long run.
            let was_long_run = begun.elapsed() > PAUSE_MAX;
            pause = if was_long_run { PAUSE_MIN } else { pause * 2 }.min(PAUSE_MAX);
            end = await_restart(&mut console, &mut view, pause)?;
        }
        match end {
            // A system that may configure its network does not restart here, because its changes
            // would survive in the same namespace. The agent starts it again instead.
            End::Restarted if program.is_some() || !order.is_network_admin => {
                console.send_event(&control::restarted())
            }
            end => return conclude(&mut console, end),
        }
    }
}

/// Releases the container's root, and tells the agent how it has ended.
fn conclude(console: &mut Console, end: End) -> io::Result<()> {
    root::release()?;
    match end {
        End::Restarted => console.send_event(&control::ended_for_reboot()),
        End::SwitchedOff => console.send_event(&control::switched_off()),
        End::Killed => {}
        End::Failed(reason) => return Err(io::Error::other(reason)),
    }
    Ok(())
}

/// Shows the runtime's program read-only, so that no container can overwrite it through
/// `/proc/self/exe`. Otherwise the runtime makes such a mount itself and starts a second time.
fn protect_runtime() -> io::Result<()> {
    rustix::mount::mount_bind(RUNTIME, RUNTIME)?;
    let flags = MountFlags::BIND | MountFlags::RDONLY;
    Ok(rustix::mount::mount_remount(RUNTIME, flags, c"")?)
}

/// Waits for the port, which the agent creates while this process mounts. EOF means failure.
fn await_network(order: &Order) -> io::Result<()> {
    // SAFETY: the agent gave this number for this alone.
    let mut is_connected = unsafe { File::from_raw_fd(order.files.is_connected) };
    match is_connected.read(&mut [0])? {
        0 => Err(io::Error::other("the container got no network")),
        _ => Ok(()),
    }
}

/// Waits before an application restarts, unless the agent stops it meanwhile.
fn await_restart(console: &mut Console, view: &mut View, pause: Duration) -> io::Result<End> {
    let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
    let it_value = Timespec::try_from(pause).map_err(io::Error::other)?;
    let once = Itimerspec {
        it_interval: Timespec::default(),
        it_value,
    };
    timerfd_settime(&timer, TimerfdTimerFlags::empty(), &once)?;
    Ok(match console.wait(&timer, view)? {
        Event::Ended => End::Restarted,
        Event::Command(control::Order::PowerButton) => End::SwitchedOff,
        Event::Command(control::Order::Quit) => End::Killed,
    })
}

/// Sets up the shim's umask, descriptors, name, OOM score and mount namespace.
fn prepare_process(order: &Order) -> io::Result<()> {
    // Users of the container read files that are made here; an agent that is a service
    // has a stricter mask.
    rustix::process::umask(Mode::from_raw_mode(0o022));
    let files = &order.files;
    let shim_only = [
        files.base,
        files.disk,
        files.control,
        files.serial,
        files.serial_log,
    ];
    for number in shim_only {
        // SAFETY: the agent opened these numbers for this process.
        let file = unsafe { BorrowedFd::borrow_raw(number) };
        rustix::io::fcntl_setfd(file, rustix::io::FdFlags::CLOEXEC)?;
    }
    // SAFETY: a plain system call on a constant.
    unsafe { libc::prctl(libc::PR_SET_NAME, c"nube-container".as_ptr()) };
    protect_from_oom(getpid())?;
    // SAFETY: this process has one thread.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }?;
    Ok(())
}

/// Writes the files that crun and the container read, before each start.
fn write_bundle(order: &Order, first: First<'_>) -> io::Result<()> {
    const KEYS: &str = "authorized-keys";
    let top = root::TOP;
    let owner = Some(order.first_uid);
    let seed = format!("{top}/seed");
    // After a restart from inside, the keys may be newer than the order's. The container controls
    // this file, so it is only moved and never opened.
    let keys = format!("{seed}/{KEYS}");
    let saved_keys = format!("{top}/{KEYS}");
    let has_keys = match fs::rename(&keys, &saved_keys) {
        Err(error) if error.kind() == ErrorKind::NotFound => false,
        moved => moved.map(|()| true)?,
    };
    match fs::remove_dir_all(&seed) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    fs::create_dir(&seed)?;
    chown(&seed, owner, owner)?;
    let write = |path: String, mode: u32, bytes: &[u8]| {
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(mode);
        io::Write::write_all(&mut options.open(&path)?, bytes)?;
        chown(path, owner, owner)
    };
    for (name, bytes) in &order.seed {
        write(format!("{seed}/{name}"), 0o600, bytes)?;
    }
    if has_keys {
        fs::remove_file(&keys)?;
        fs::rename(&saved_keys, &keys)?;
    }
    for (name, _) in bundle::FILES.iter().filter(|(name, _)| *name != "seed") {
        let text = bundle::text(order, name)?;
        write(format!("{top}/{name}"), 0o644, text.as_bytes())?;
    }
    let mut config = bundle::config(order, first)?;
    volume::add_binds(&mut config)?;
    fs::write(CONFIG, serde_json::to_vec(&config)?)
}

/// How a run of the container has ended.
enum End {
    /// The container has shut down.
    SwitchedOff,
    /// The container is to start again.
    Restarted,
    /// The agent has ordered it killed.
    Killed,
    Failed(String),
}

struct Container {
    /// Pid 1 of the namespace (`first`). All other processes die with it.
    first: Pid,
    process: OwnedFd,
    program: Option<Program>,
    /// The power button was pressed.
    is_shutting_down: bool,
}

impl Container {
    /// Starts the runtime and waits for the container's terminal.
    fn begin(
        console: &mut Console,
        view: &mut View,
        program: Option<Program>,
        subtree: Option<&Subtree>,
    ) -> io::Result<Self> {
        let socket = format!("{}/console", root::TOP);
        let _ = fs::remove_file(&socket);
        let listener = UnixListener::bind(&socket)?;
        // Children go into a new pid namespace. The previous run's is dead, and must be left first.
        let shim_namespace = File::open("/proc/self/ns/pid")?;
        move_into_link_name_space(shim_namespace.as_fd(), Some(LinkNameSpaceType::ProcessID))?;
        // SAFETY: this process has one thread.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWPID | UnshareFlags::NEWTIME) }?;
        set_clocks()?;
        // Remove crun's state of the previous run.
        match fs::remove_dir_all(STATE) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let first = first::start(&socket, subtree.map(Subtree::procs))?;
        let process = pidfd_open(first, PidfdFlags::empty())?;
        let Some(terminal) = receive_terminal(&listener, &process, view)? else {
            kill_process(first, Signal::KILL)?;
            waitpid(Some(first), WaitOptions::empty())?;
            // crun has printed the cause.
            return Err(io::Error::other("the container did not start"));
        };
        // The container's processes are already forked, so they do not inherit this.
        protect_from_oom(first)?;
        // The container's init is still waiting for crun.
        subtree.map_or(Ok(()), |subtree| subtree.leave(first))?;
        console.attach(terminal)?;
        Ok(Self {
            first,
            process,
            program,
            is_shutting_down: false,
        })
    }

    /// Whether the application's restart policy applies to this exit.
    fn should_restart(&self, end: &End) -> bool {
        let restart = self
            .program
            .as_ref()
            .map(|program| program.settings.restart);
        match (restart.unwrap_or_default(), end) {
            _ if self.is_shutting_down => false,
            (Restart::No, _) | (_, End::Killed | End::Restarted) => false,
            (Restart::OnFailure, end) => matches!(end, End::Failed(_)),
            (Restart::Always, _) => true,
        }
    }

    /// Serves the console and the agent's commands until the container exits, and classifies the
    /// exit.
    fn serve(&mut self, console: &mut Console, view: &mut View) -> io::Result<End> {
        let mut is_killed = false;
        loop {
            match console.wait(&self.process, view)? {
                Event::Command(control::Order::PowerButton) => {
                    self.is_shutting_down = true;
                    self.press_power_button();
                }
                Event::Command(control::Order::Quit) => {
                    is_killed = true;
                    kill_process(self.first, Signal::KILL)?;
                }
                Event::Ended => break,
            }
        }
        let status = waitpid(Some(self.first), WaitOptions::empty())?;
        let status = status.map(|(_, status)| status);
        let is_system = self.program.is_none();
        Ok(match status.and_then(WaitStatus::exit_status) {
            _ if is_killed => End::Killed,
            Some(0) => End::SwitchedOff,
            // The kernel reports `poweroff` and `reboot` in a pid namespace as these signals. For
            // applications they are ordinary exit codes.
            Some(code) if is_system && code == BY_SIGNAL + libc::SIGINT => End::SwitchedOff,
            Some(code) if is_system && code == BY_SIGNAL + libc::SIGHUP => End::Restarted,
            Some(code) => End::Failed(format!("the container ended with exit code {code}")),
            None => {
                let signal = status.and_then(WaitStatus::terminating_signal);
                let signal = signal.unwrap_or_default();
                End::Failed(format!("the container was ended by signal {signal}"))
            }
        })
    }

    /// Sends the container's first process the signal that makes that program shut down.
    fn press_power_button(&self) {
        let init = root::init_program().unwrap_or_default();
        let signal = match (&self.program, init.rsplit('/').next()) {
            (Some(program), _) => program.stop_signal(),
            // This signal makes systemd start `poweroff.target`.
            (None, Some(root::SYSTEMD)) => libc::SIGRTMIN() + 4,
            (None, Some("busybox")) => libc::SIGUSR2,
            (None, _) => libc::SIGTERM,
        };
        let parent = self.first.as_raw_nonzero().get().cast_unsigned();
        let init = process::child_of(parent, process::is_first);
        if let Some(pid) = init.and_then(|pid| libc::pid_t::try_from(pid).ok()) {
            // SAFETY: a plain system call. The pid was just found among its parent's children, so
            // it had not been reaped and reused.
            unsafe { libc::kill(pid, signal) };
        }
    }
}

/// Starts the new time namespace's clocks at zero, so that the container sees its own uptime and
/// process start times.
fn set_clocks() -> io::Result<()> {
    let offset_line = |name, clock| format!("{name} -{} 0\n", clock_gettime(clock).tv_sec);
    let monotonic = offset_line("monotonic", ClockId::Monotonic);
    let offsets = monotonic + &offset_line("boottime", ClockId::Boottime);
    fs::write("/proc/self/timens_offsets", offsets)
}

/// Receives the terminal from crun; `None` if crun exited or timed out. crun connects long before
/// it sends the terminal, and accesses the FUSE files in between.
fn receive_terminal(
    listener: &UnixListener,
    runtime: &OwnedFd,
    view: &mut View,
) -> io::Result<Option<OwnedFd>> {
    let deadline = Instant::now() + START_TIMEOUT;
    if !await_readable(listener.as_fd(), runtime, view, deadline)? {
        return Ok(None);
    }
    let (stream, _) = listener.accept()?;
    if !await_readable(stream.as_fd(), runtime, view, deadline)? {
        return Ok(None);
    }
    receive(&stream).map(Some)
}

/// Waits until `file` is readable. False if crun exits or the deadline passes first. Serves the
/// FUSE files meanwhile, because crun and this process would otherwise deadlock.
fn await_readable(
    file: BorrowedFd<'_>,
    runtime: &OwnedFd,
    view: &mut View,
    deadline: Instant,
) -> io::Result<bool> {
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let timeout = Timespec::try_from(remaining).map_err(io::Error::other)?;
        let mut files = [
            PollFd::new(&file, PollFlags::IN),
            PollFd::new(runtime, PollFlags::IN),
            PollFd::new(view, PollFlags::IN),
        ];
        let count = poll(&mut files, Some(&timeout))?;
        let [is_readable, has_ended, _] = files.map(|file| !file.revents().is_empty());
        if is_readable || has_ended || count == 0 {
            return Ok(is_readable);
        }
        view.answer()?;
    }
}

/// Makes the OOM killer choose other processes first.
fn protect_from_oom(pid: Pid) -> io::Result<()> {
    let path = format!("/proc/{pid}/oom_score_adj");
    match fs::write(&path, SPARED) {
        // Without CAP_SYS_RESOURCE the others get a higher score instead.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => fs::write(&path, USUAL),
        written => written,
    }
}

/// After a fork: makes the OOM killer choose this process and its children before the shim.
pub(super) fn reset_oom_score() -> io::Result<()> {
    let path = "/proc/self/oom_score_adj";
    // With CAP_SYS_RESOURCE, the write also sets the lowest value that children may choose.
    let number = match fs::write(path, SPARED) {
        Ok(()) => USUAL,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => FIRST_TO_END,
        Err(error) => return Err(error),
    };
    fs::write(path, number)
}

/// After a fork: mounts `/proc` for the process's own pid namespace.
pub(super) fn mount_proc() -> io::Result<()> {
    // SAFETY: the process was just forked and has one thread.
    unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS) }?;
    let flags = MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC;
    Ok(rustix::mount::mount(
        c"proc", c"/proc", c"proc", flags, None,
    )?)
}

/// The terminal that the runtime sends.
pub fn receive(stream: &UnixStream) -> io::Result<OwnedFd> {
    let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    // The descriptor comes with the terminal's name, which is not needed.
    let mut name = [0; 64];
    let parts = &mut [io::IoSliceMut::new(&mut name)];
    rustix::net::recvmsg(stream, parts, &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let received = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    received.ok_or_else(|| io::Error::other("crun sent no terminal"))
}
