//! Watches a running instance: its process through a pidfd, its events through QMP, and its console
//! through the serial socket. A run's tasks end with the run, or with the driver, in which case the
//! instance keeps running.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::Either;
use nube_types::InstanceId;
use tokio::sync::{Mutex, Notify, RwLock, mpsc, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::console::buffer::Buffer;
use super::console::port::Port;
use super::console::pump::Pump;
use super::qmp::{self, Event, Qmp};
use super::stderr::StderrTail;
use super::{pause, read_only, socket};
use crate::host::cgroup::Cgroups;
use crate::host::process::{Run, Watched};

/// The last event is written just before the process ends; a busy host may
/// deliver both together.
const LAST_EVENT_WAIT: Duration = Duration::from_millis(500);
/// A starting QEMU responds in 50 ms, or in seconds under load.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(60);
/// QEMU writes its caches back; a stuck one is killed.
const QUIT_DEADLINE: Duration = Duration::from_secs(3);
/// A killed process whose disk hangs cannot end before its disk answers.
const KILL_DEADLINE: Duration = Duration::from_secs(20);

/// The reason in the shutdown event of a container that is to be started again.
pub const REBOOT_REASON: &str = "container-reboot";

/// How a run ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GuestExit {
    /// The guest shut down by itself or because its power button was pressed.
    PoweredOff,
    /// A container has rebooted itself, and needs a new network namespace for that.
    Rebooted,
    /// The process ended in another way, which the text describes.
    Crashed(String),
}

/// Reports the end of a run. Sent once for each run that was started or found running.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuestEnded {
    pub instance: InstanceId,
    pub run: Run,
    pub exit: GuestExit,
}

/// What the tasks of a run need to know.
#[derive(Debug, Clone)]
pub struct Context {
    pub instance: InstanceId,
    pub is_vm: bool,
    pub directory: PathBuf,
    pub port: Arc<Port>,
    /// To distinguish an OOM kill from other exits.
    pub cgroups: Cgroups,
    pub paused: pause::Paused,
    /// See `Driver::resuming`.
    pub resuming: tokio::sync::watch::Sender<std::collections::BTreeSet<InstanceId>>,
    /// Receives the end of each run.
    pub ended: mpsc::Sender<GuestEnded>,
    /// The run that this process continues after a sleep. Its end is reported under that name.
    pub continues: Option<Run>,
    /// Cancelled when the driver is dropped. Instances keep running.
    pub stop: CancellationToken,
}

#[derive(Debug, Clone)]
pub struct Live {
    pub run: Run,
    /// The run as the reconciler knows it.
    pub reported: Run,
    /// Set if the run goes on without this process.
    retired: Arc<AtomicBool>,
    watched: Arc<Watched>,
    channel: Arc<Channel>,
    /// Notified when the guest's processors run again after a pause.
    pub resumed: Arc<Notify>,
    /// Moves and copies of disks share this lock. A snapshot of the memory needs the VM for itself.
    pub transfers: Arc<RwLock<()>>,
    stop: CancellationToken,
    cut: Arc<AtomicBool>,
    gone: watch::Receiver<bool>,
}

/// The control channel of one run.
#[derive(Debug)]
pub struct Channel {
    directory: PathBuf,
    qmp: Mutex<Option<Arc<Qmp>>>,
    events: mpsc::Sender<Event>,
}

impl Channel {
    /// Connects again if the connection was lost.
    pub async fn open(&self) -> Result<Arc<Qmp>, qmp::Error> {
        let mut slot = self.qmp.lock().await;
        if let Some(qmp) = slot.as_ref() {
            match qmp.ask("query-status").await {
                Err(qmp::Error::Io(_)) => *slot = None,
                answer => return answer.map(|_| Arc::clone(qmp)),
            }
        }
        let connection = handshake(&self.directory).await?;
        Ok(Arc::clone(
            slot.insert(Arc::new(forward(connection, &self.events))),
        ))
    }
}

/// A control channel that is ready, and its events.
pub type Connection = (Qmp, mpsc::Receiver<Event>);

/// Connects to the QMP socket in this directory.
pub async fn handshake(directory: &Path) -> Result<Connection, qmp::Error> {
    let handshake = async {
        let stream = socket::connect(directory, socket::QMP).await?;
        Qmp::handshake(stream).await
    };
    tokio::time::timeout(HANDSHAKE_DEADLINE, handshake)
        .await
        .map_err(|_| qmp::Error::Deadline("handshake".to_owned()))?
}

impl Live {
    /// Starts watching a run. Its end is reported exactly once.
    pub fn begin(
        context: Context,
        run: Run,
        watched: Watched,
        connection: Option<Connection>,
        stderr: Option<OwnedFd>,
        buffer: Option<Buffer>,
    ) -> Self {
        let (events, incoming) = mpsc::channel(16);
        let (gone_sender, gone) = watch::channel(false);
        let qmp = connection.map(|connection| Arc::new(forward(connection, &events)));
        let live = Self {
            reported: context.continues.clone().unwrap_or_else(|| run.clone()),
            run,
            retired: Arc::default(),
            watched: Arc::new(watched),
            channel: Arc::new(Channel {
                directory: context.directory.clone(),
                qmp: Mutex::new(qmp),
                events,
            }),
            resumed: Arc::default(),
            transfers: Arc::default(),
            stop: context.stop.clone(),
            cut: Arc::default(),
            gone,
        };
        // Start the tasks that read the process's standard error and its console.
        let stderr_tail = StderrTail::default();
        // Only the agent that started a process has its standard error.
        let adopted = stderr.is_none();
        let listening = stderr.map(|stderr| tokio::spawn(stderr_tail.clone().listen(stderr)));
        let pump = Pump {
            instance: context.instance,
            port: Arc::clone(&context.port),
            run: context.port.begin(),
            buffer,
            adopted,
            is_vm: context.is_vm,
            failing: false,
        };
        let directory = context.directory.clone();
        let stop = context.stop.clone();
        let gone = live.gone.clone();
        tokio::spawn(async move { pump.run(&directory, gone, stop).await });
        // Check once at the start, because the VM may have paused before it was watched.
        let stopped = Arc::new(Notify::new());
        stopped.notify_one();
        let channel = live.channel();
        let resumed = Arc::clone(&live.resumed);
        let breakdown = match context.is_vm {
            true => Either::Left(pause::watch(
                context.clone(),
                channel,
                Arc::clone(&stopped),
                resumed,
            )),
            false => Either::Right(read_only::watch(live.run.pid)),
        };
        let watch = RunWatch {
            stopped,
            context,
            run: live.reported.clone(),
            retired: Arc::clone(&live.retired),
            watched: Arc::clone(&live.watched),
            cut: Arc::clone(&live.cut),
            stderr_tail,
            listening,
            incoming,
        };
        tokio::spawn(watch.until_gone(breakdown, gone_sender));
        live
    }

    /// Whether the process has not ended yet.
    pub fn is_running(&self) -> bool {
        !*self.gone.borrow()
    }

    /// The control channel. Connects again if that was lost.
    pub async fn control(&self) -> Result<Arc<Qmp>, qmp::Error> {
        self.channel.open().await
    }

    pub fn channel(&self) -> Arc<Channel> {
        Arc::clone(&self.channel)
    }

    /// Runs a task until the process exits or the driver is dropped.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut gone = self.gone.clone();
        let stop = self.stop.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = task => {}
                () = stop.cancelled() => {}
                _ = gone.wait_for(|gone| *gone) => {}
            }
        });
    }

    /// The end of this process will not be reported, because the VM's memory is saved.
    pub fn retire(&self) {
        self.retired.store(true, Ordering::Release);
    }

    /// The queues of a VM's tap.
    pub fn taps(&self) -> io::Result<Vec<OwnedFd>> {
        crate::host::tap::borrow(self.run.pid, self.watched.as_fd())
    }

    /// Asks the guest to switch itself off.
    pub async fn power_button(&self) -> Result<(), qmp::Error> {
        let control = self.control().await?;
        control.ask("system_powerdown").await.map(|_| ())
    }

    /// Kills the process, and does not wait for its end.
    pub fn kill(&self) -> io::Result<()> {
        self.watched.kill()
    }

    /// Ends the process and waits until it is gone.
    pub async fn power_cut(&self) -> io::Result<()> {
        self.cut.store(true, Ordering::Release);
        let quitting = async {
            if let Some(qmp) = self.channel.qmp.lock().await.as_ref() {
                // The reply races with the exit, and only the exit matters.
                let _ = qmp.ask("quit").await;
                return self.watched.gone().await;
            }
            Err(io::Error::from(io::ErrorKind::NotConnected))
        };
        if !matches!(
            tokio::time::timeout(QUIT_DEADLINE, quitting).await,
            Ok(Ok(()))
        ) {
            self.watched.kill()?;
        }
        tokio::time::timeout(KILL_DEADLINE, self.watched.gone())
            .await
            .map_err(|_| io::Error::other("the process did not exit after SIGKILL"))?
    }

    /// Returns when the watching task has seen the exit.
    pub async fn noticed(&self) {
        let mut gone = self.gone.clone();
        // An error means that the watching task is gone, with the driver.
        let _ = gone.wait_for(|gone| *gone).await;
    }
}

/// Forwards a connection's events into the run's queue, which outlives reconnects.
fn forward((qmp, mut incoming): Connection, events: &mpsc::Sender<Event>) -> Qmp {
    let events = events.clone();
    tokio::spawn(async move {
        while let Some(event) = incoming.recv().await {
            if events.send(event).await.is_err() {
                break;
            }
        }
    });
    qmp
}

/// Kills a guest that cannot continue, and leaves the reason in `broken`. QEMU has written back its
/// caches when it stopped a VM.
async fn end_if_broken(
    breakdown: impl Future<Output = &'static str>,
    watched: Arc<Watched>,
    broken: Arc<OnceLock<&'static str>>,
) {
    let reason = breakdown.await;
    broken.get_or_init(|| reason);
    if let Err(error) = watched.kill() {
        tracing::warn!(%error, reason, "cannot end a guest that has stopped");
    }
}

struct RunWatch {
    retired: Arc<AtomicBool>,
    stopped: Arc<Notify>,
    context: Context,
    run: Run,
    watched: Arc<Watched>,
    cut: Arc<AtomicBool>,
    stderr_tail: StderrTail,
    listening: Option<JoinHandle<()>>,
    incoming: mpsc::Receiver<Event>,
}

impl RunWatch {
    /// Handles QEMU's events until the process exits, and then reports how the run ended.
    async fn until_gone(
        mut self,
        breakdown: impl Future<Output = &'static str> + Send + 'static,
        gone_sender: watch::Sender<bool>,
    ) {
        let broken = Arc::new(OnceLock::new());
        let breakdown = end_if_broken(breakdown, Arc::clone(&self.watched), Arc::clone(&broken));
        let pause_task = AbortOnDropHandle::new(tokio::spawn(breakdown));
        let mut shutdown = None;
        let stop = self.context.stop.clone();
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                _ = self.watched.gone() => break,
                event = self.incoming.recv() => match event {
                    Some(Event::Shutdown { guest, reason }) => shutdown = Some((guest, reason)),
                    Some(Event::Reset) => {
                        tracing::info!(instance = %self.context.instance, "guest restarted itself");
                    }
                    Some(Event::Stop) => self.stopped.notify_one(),
                    Some(Event::Closed) => {}
                    // The run's handle is gone, and with it the driver.
                    None => return,
                },
            }
        }
        pause_task.abort();
        // After its cancellation, it reports no pause any more.
        drop(pause_task.await);
        pause::set(&self.context, false);
        if shutdown.is_none() {
            shutdown = self.late_shutdown_event().await;
        }
        if let Some(listening) = self.listening.take() {
            // The process may have exited before its standard error was read.
            let _ = tokio::time::timeout(LAST_EVENT_WAIT, listening).await;
        }
        let exit = match broken.get() {
            Some(reason) => GuestExit::Crashed((*reason).to_owned()),
            None => self.exit(shutdown),
        };
        let ended = GuestEnded {
            instance: self.context.instance,
            run: self.run.clone(),
            exit,
        };
        // Before the report, whose receiver may start the next run.
        gone_sender.send_replace(true);
        if self.retired.load(Ordering::Acquire) {
            return;
        }
        tokio::select! {
            () = stop.cancelled() => {}
            sent = self.context.ended.send(ended) => {
                if sent.is_err() {
                    tracing::warn!(instance = %self.context.instance, "cannot report the instance's exit");
                }
            }
        }
    }

    /// Reads the events that are left after the exit. Returns whether the guest initiated a
    /// shutdown, and its reason.
    async fn late_shutdown_event(&mut self) -> Option<(bool, String)> {
        let reading = async {
            while let Some(event) = self.incoming.recv().await {
                match event {
                    Event::Shutdown { guest, reason } => return Some((guest, reason)),
                    Event::Closed => return None,
                    Event::Reset | Event::Stop => {}
                }
            }
            None
        };
        tokio::time::timeout(LAST_EVENT_WAIT, reading)
            .await
            .unwrap_or(None)
    }

    fn exit(&self, shutdown: Option<(bool, String)>) -> GuestExit {
        if self.cut.load(Ordering::Acquire) {
            return GuestExit::Crashed("its power was cut".to_owned());
        }
        match shutdown {
            Some((_, reason)) if reason == "guest-panic" => {
                GuestExit::Crashed("the guest's kernel panicked".to_owned())
            }
            Some((true, reason)) if reason == REBOOT_REASON => GuestExit::Rebooted,
            Some((true, _)) => GuestExit::PoweredOff,
            Some((false, reason)) => {
                GuestExit::Crashed(format!("the VM was stopped from the host: {reason}"))
            }
            None => GuestExit::Crashed(self.why_it_died()),
        }
    }

    fn why_it_died(&self) -> String {
        let oom_kills = self
            .context
            .cgroups
            .memory_kills(&self.context.instance.hex());
        if oom_kills > 0 {
            return "the instance's process exceeded its memory limit".to_owned();
        }
        match self.stderr_tail.text() {
            text if text.is_empty() => "the instance's process was killed".to_owned(),
            text => format!("the instance's process died: {text}"),
        }
    }
}
