//! Serves the byte streams that a controller requests: a tunnel to a guest's TCP port, its serial
//! console or log (`serial`), a command (`exec`), usage (`metrics`), or a disk copy or image
//! prefetch (`disk`). The agent calls back with `Attach`. The first message reports whether the
//! stream could be opened. Bytes then flow both ways, and either side may close its half first.

mod backup;
mod chunks;
mod disk;
mod exec;
mod import;
mod memory;
mod metrics;
mod reader;
mod screen;
mod serial;
mod traffic;
mod tunnel;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryFutureExt;
use futures::stream::BoxStream;
use nube_proto::agent::v1::CaptureTarget;
use nube_proto::agent::v1::agent_service_client::AgentServiceClient;
use nube_proto::agent::v1::{
    BackupTarget, ConvertTarget, DiskTarget, FilesTarget, GrowTarget, MemoryTarget, MountReport,
    NameTarget, OpenStream, PasswordReport, PasswordTarget, StreamDown, StreamOpened, StreamUp,
    TunnelTarget, open_stream, stream_up,
};
use nube_types::limits::{
    CHUNK_BYTES, EXECS_MAX, SCREEN_VIEWERS_MAX, SERIAL_RING_BYTES, TUNNELS_MAX,
};
use nube_types::lineage::OTHER_IMAGE;
use nube_types::{InstanceId, PlacementEpoch, ProjectId, Queue, Share, Shares};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use self::chunks::{send_all, send_log};
use crate::driver::Driver;
use crate::error::DriverError;
use crate::guest::{ImageSpec, SavedMemory};
use crate::image::CopyStore;
use crate::network::published::Sites;
use crate::reconciler::convert;
use crate::reconciler::report::shorten;
use crate::sandbox::console::Console;
use crate::sleep::{Cause, KeepAwake};
use crate::volume::DiskId;

/// Between two attempts to connect to a guest that still boots: short at first, for a
/// container answers within a tenth of a second.
const PAUSE_FIRST: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// Timeout of the first attempts. A booting guest drops packets, and the kernel retransmits a SYN
/// only after a second, so a fresh attempt finds an open port sooner.
const ATTEMPT_FIRST: Duration = Duration::from_millis(150);
/// Each attempt may last longer than the one before, up to this: a guest on a
/// busy host needs time to answer.
const ATTEMPT_MAX: Duration = Duration::from_secs(2);
/// The public API has the same limit.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// The controller gives up on a name after this time.
const NAME_WAIT: Duration = Duration::from_secs(5);
/// Idle timeout of a stream, long enough for interactive sessions.
const IDLE_MAX: Duration = Duration::from_secs(4 * 3600);
/// Chunks under way to a controller that reads slowly; then the guest waits.
const CHUNKS_UNDER_WAY: usize = 4;

/// Serves streams, with a total limit and a limit per instance.
pub struct Streams<D> {
    driver: Arc<D>,
    places: Shares<String>,
    /// Commands cost more than other streams, so they have an additional limit.
    execs: Shares<InstanceId>,
    viewers: Shares<InstanceId>,
    /// Projects take turns, because a screenshot costs the agent up to 100 MiB and a core.
    screenshots: Queue<String>,
    disks: disk::Copies,
    imports: import::Imports,
    readers: reader::Readers,
    sampler: metrics::Sampler,
    limiter: Arc<traffic::Limiter>,
    /// What this host's proxy serves.
    sites: watch::Receiver<Sites>,
}

impl<D: Driver> Streams<D> {
    pub fn new(driver: Arc<D>, copies: Arc<dyn CopyStore>, sites: watch::Receiver<Sites>) -> Self {
        Self {
            sites,
            driver,
            disks: disk::Copies::new(copies),
            sampler: metrics::Sampler::default(),
            limiter: Arc::default(),
            imports: import::Imports::default(),
            readers: reader::Readers::default(),
            places: Shares::new(TUNNELS_MAX, TUNNELS_MAX),
            execs: Shares::new(EXECS_MAX, EXECS_MAX),
            viewers: Shares::new(usize::MAX, SCREEN_VIEWERS_MAX),
            screenshots: Queue::new(1, 2),
        }
    }

    /// Records the history of the instances' usage, forever.
    pub async fn sample(self: Arc<Self>) {
        self.sampler.run(&*self.driver).await;
    }

    /// Serves a request in the background, on the controller that asked.
    pub fn open(self: Arc<Self>, client: AgentServiceClient<Channel>, open: OpenStream) {
        tokio::spawn(async move {
            let stream_id = open.stream_id.clone();
            if let Err(cause) = self.serve(client, open).await {
                tracing::debug!(stream_id = %stream_id.escape_debug(), %cause, "stream ended early");
            }
        });
    }

    /// Opens the stream's target, attaches to the controller, and relays until the stream ends.
    async fn serve(
        &self,
        mut client: AgentServiceClient<Channel>,
        open: OpenStream,
    ) -> Result<(), String> {
        // A controller of 0.2.0 names none.
        let project = open.project_id.parse().ok();
        let place = self.places.take(open.instance_id.clone());
        let awake = self.wake(&open).await;
        let target = match (&place, &awake) {
            (_, Err(error)) => Err(error.to_string()),
            (Some(_), _) => self.target(&open).await,
            (None, _) => Err("too many streams of this instance are open; close some".to_owned()),
        };
        // The first message reports the outcome, so the call is made even after a failure.
        let account = traffic::Account::new(&self.driver, &self.limiter, &open);
        let (up, queue) = mpsc::channel(CHUNKS_UNDER_WAY);
        let error = target
            .as_ref()
            .err()
            .map(|error| shorten(error))
            .unwrap_or_default();
        let opened = StreamOpened {
            stream_id: open.stream_id,
            error,
        };
        let first = StreamUp {
            message: Some(stream_up::Message::Opened(opened)),
        };
        up.send(first).await.map_err(|e| e.to_string())?;
        let upward = Arc::clone(&account).upward(ReceiverStream::new(queue));
        let down = client
            .attach(upward)
            .await
            .map_err(|status| status.message().to_owned())?;
        let down = account.downward(down.into_inner());
        self.relay(target?, project, up, down).await
    }

    async fn relay(
        &self,
        target: Target,
        project: Option<ProjectId>,
        up: mpsc::Sender<StreamUp>,
        down: BoxStream<'static, Result<StreamDown, tonic::Status>>,
    ) -> Result<(), String> {
        match target {
            Target::Tunnel(guest) => tunnel::splice(guest, up, down).await,
            Target::Listens => send_log(&Bytes::new(), up, down).await,
            Target::Log(log) => send_log(&log, up, down).await,
            Target::Zeros => {
                send_all(
                    futures::stream::repeat(Bytes::from(vec![0; 1 << 20])),
                    up,
                    down,
                )
                .await
            }
            Target::Capture(file) => send_all(file, up, down).await,
            Target::Follow(log) => serial::follow(log, up, down).await,
            Target::Console(console) => serial::console(console, up, down).await,
            Target::Screen(server) => screen::relay(server, up, down).await,
            Target::Exec(id, _place) => exec::exec(&*self.driver, id, up, down).await,
            Target::Backup(disks) => {
                self.disks
                    .back_up(&*self.driver, (project, &disks), up, down)
                    .await
            }
            Target::Disk(id, request) => {
                let disk = (id, request, project);
                self.disks.send(&*self.driver, disk, up, down).await
            }
            Target::OtherImage => {
                let refusal = std::future::ready(Err(OTHER_IMAGE.to_owned()));
                disk::answer(refusal, up, down).await
            }
            Target::Convert(request) => {
                self.imports
                    .serve(&*self.driver, (project, request), up, down)
                    .await
            }
            Target::Reader => self.readers.serve(&*self.driver, project, up, down).await,
            Target::Memory(id, request) => {
                self.disks
                    .send_with_memory(&*self.driver, (id, &request), up, down)
                    .await
            }
            Target::Files(image, memory) => {
                disk::answer(self.disks.fetch(&*self.driver, *image, memory), up, down).await
            }
            Target::Grow(id, grow) => {
                let epoch = PlacementEpoch(grow.placement_epoch);
                let growing = self.driver.grow_disk(id, epoch, grow.disk_mib);
                let growing = growing.map_err(|error| error.to_string());
                disk::answer(growing, up, down).await
            }
        }
    }

    /// Wakes the instance for an interactive stream, and keeps it awake while the result lives.
    async fn wake(&self, open: &OpenStream) -> Result<Option<KeepAwake>, DriverError> {
        let session = match &open.kind {
            Some(open_stream::Kind::Tunnel(tunnel)) if !tunnel.knock => {
                "a session through `cloudctl`"
            }
            Some(open_stream::Kind::Console(_) | open_stream::Kind::Screen(_)) => "its console",
            Some(open_stream::Kind::Exec(_)) => "a command or a copy of files",
            Some(open_stream::Kind::Password(_)) => "a new password",
            _ => return Ok(None),
        };
        let Ok(id) = open.instance_id.parse() else {
            return Ok(None);
        };
        self.driver
            .sleepers()
            .keep_awake(id, Cause::Owner(session))
            .await
            .map(Some)
    }

    async fn target(&self, open: &OpenStream) -> Result<Target, String> {
        let id: InstanceId = open.instance_id.parse().map_err(|e| format!("{e}"))?;
        if disk::is_of_other_image(open, || self.driver.recorded_spec(id)) {
            return Ok(Target::OtherImage);
        }
        match &open.kind {
            Some(open_stream::Kind::Tunnel(target)) => self.connect(id, target).await,
            Some(open_stream::Kind::SerialLog(target)) => {
                let bytes_max = target.bytes_max.min(SERIAL_RING_BYTES);
                if target.follow {
                    let log = self.driver.follow_log(id, bytes_max).await;
                    return log.map(Target::Follow).map_err(|e| e.to_string());
                }
                let log = self.driver.serial_log(id, bytes_max).await;
                log.map(|log| Target::Log(log.into()))
                    .map_err(|e| e.to_string())
            }
            Some(open_stream::Kind::Console(_)) => {
                let console = self.driver.console(id).await;
                console.map(Target::Console).map_err(|e| e.to_string())
            }
            Some(open_stream::Kind::Capture(request)) => self.capture(id, *request).await,
            Some(open_stream::Kind::Screen(_)) => self.screen(id).await,
            Some(open_stream::Kind::Screenshot(request)) => {
                let _turn = self.screenshots.take(open.project_id.clone()).await;
                Target::message(self.driver.screenshot(id, *request).await)
            }
            Some(open_stream::Kind::Exec(_)) => match self.execs.take(id) {
                Some(place) => Ok(Target::Exec(id, place)),
                None => Err("too many commands run in this container; end some".to_owned()),
            },
            Some(open_stream::Kind::Disk(disk)) => Ok(Target::Disk(id, disk.clone())),
            Some(open_stream::Kind::Backup(request)) => Target::backup(id, request),
            Some(open_stream::Kind::Memory(request)) => Ok(Target::Memory(id, request.clone())),
            Some(open_stream::Kind::Files(files)) => Target::files(files.clone()),
            Some(open_stream::Kind::Convert(request)) => Ok(Target::Convert(request.clone())),
            Some(open_stream::Kind::Reader(_)) => Ok(Target::Reader),
            Some(open_stream::Kind::Grow(grow)) => Ok(Target::Grow(id, *grow)),
            Some(open_stream::Kind::Metrics(request)) => {
                Target::message(Ok(self.sampler.report(&*self.driver, request).await))
            }
            Some(open_stream::Kind::Links(request)) => {
                Target::message(self.driver.links(request.clone()).await)
            }
            Some(open_stream::Kind::Speed(_)) => Target::message(self.driver.speed().await),
            Some(open_stream::Kind::Zeros(_)) => Ok(Target::Zeros),
            Some(open_stream::Kind::Name(name)) => self.until_served(name).await,
            Some(open_stream::Kind::Password(login)) => self.set_password(id, login).await,
            Some(open_stream::Kind::Awake(_)) => {
                Target::message(Ok(self.driver.sleepers().awake(id)))
            }
            Some(open_stream::Kind::Boot(_)) => Target::message(self.driver.boot_report(id).await),
            Some(open_stream::Kind::Inventory(request)) => {
                Target::message(self.driver.inventory(request.in_full.parse().ok()).await)
            }
            Some(open_stream::Kind::Mounts(request)) => {
                let volume = request.volume_id.parse().map_err(|e| format!("{e}"))?;
                let result = self.driver.mount_point(id, volume).await;
                Target::message(result.map(|mount_point| MountReport {
                    mount_point: mount_point.unwrap_or_default(),
                }))
            }
            None => Err("this agent does not know this kind of stream".to_owned()),
        }
    }

    async fn set_password(&self, id: InstanceId, login: &PasswordTarget) -> Result<Target, String> {
        let change = self.driver.set_password(id, &login.user, &login.password);
        let problem = change.await.err().map(|error| shorten(&error.to_string()));
        Target::message(Ok(PasswordReport {
            problem: problem.unwrap_or_default(),
        }))
    }

    async fn until_served(&self, wanted: &NameTarget) -> Result<Target, String> {
        let is_served = |sites: &Sites| {
            let site = sites.get(&wanted.name);
            site.is_some_and(|site| site.revision >= wanted.revision)
        };
        let mut sites = self.sites.clone();
        match timeout(NAME_WAIT, sites.wait_for(is_served)).await {
            Ok(Ok(_)) => Target::message(Ok(())),
            // The channel is closed on a simulated host, which has no proxy to wait for.
            Ok(Err(_closed)) => Target::message(Ok(())),
            Err(_late) => Err("the proxy does not serve the name yet".to_owned()),
        }
    }

    async fn capture(&self, id: InstanceId, request: CaptureTarget) -> Result<Target, String> {
        let file = self.driver.capture(id, request).await;
        file.map(Target::Capture).map_err(|error| error.to_string())
    }

    async fn screen(&self, id: InstanceId) -> Result<Target, String> {
        let Some(place) = self.viewers.take(id) else {
            return Ok(Target::Screen(None));
        };
        let server = self.driver.screen(id).await.map_err(|e| e.to_string())?;
        Ok(Target::Screen(Some((server, place))))
    }

    /// One attempt after the other until the guest accepts or time is up.
    async fn connect(&self, id: InstanceId, target: &TunnelTarget) -> Result<Target, String> {
        let port = u16::try_from(target.port).ok().filter(|port| *port != 0);
        let port = port.ok_or_else(|| format!("{} is not a TCP port", target.port))?;
        let wait = Duration::from_millis(target.wait_ms.into()).min(WAIT_MAX);
        let begun = Instant::now();
        let give_up_at = begun + wait;
        loop {
            // A tenth of the elapsed time, so that one attempt adds little delay.
            let attempt_limit = (begun.elapsed() / 10).clamp(ATTEMPT_FIRST, ATTEMPT_MAX);
            let error = match timeout(attempt_limit, self.attempt(id, port, target.knock)).await {
                Ok(Ok(target)) => return Ok(target),
                Ok(Err(error)) => error.to_string(),
                Err(_late) => format!("port {port} of the guest does not answer"),
            };
            let pause = (begun.elapsed() / 10).clamp(PAUSE_FIRST, PAUSE_MAX);
            if Instant::now() + pause >= give_up_at {
                return Err(error);
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn attempt(&self, id: InstanceId, port: u16, probe: bool) -> Result<Target, DriverError> {
        if probe {
            return self.driver.probe(id, port).await.map(|()| Target::Listens);
        }
        let guest = self.driver.connect(id, port).await?;
        // Best effort: only latency suffers.
        let _ = guest.set_nodelay(true);
        Ok(Target::Tunnel(guest))
    }
}

enum Target {
    Tunnel(TcpStream),
    /// A probe found the port open; there are no bytes to send.
    Listens,
    /// Zeros are sent as fast as the controller reads, to measure the connection.
    Zeros,
    Log(Bytes),
    Capture(BoxStream<'static, Bytes>),
    Follow(BoxStream<'static, Bytes>),
    Console(Console),
    Screen(Option<(UnixStream, Share<InstanceId>)>),
    Exec(InstanceId, Share<InstanceId>),
    Disk(InstanceId, DiskTarget),
    Backup(Vec<(DiskId, BackupTarget)>),
    Memory(InstanceId, MemoryTarget),
    /// The copy fails. A stream that cannot be opened would make clients try again.
    OtherImage,
    Files(Box<ImageSpec>, Option<Box<SavedMemory>>),
    Convert(ConvertTarget),
    Reader,
    Grow(InstanceId, GrowTarget),
}

impl Target {
    fn backup(id: InstanceId, request: &BackupTarget) -> Result<Self, String> {
        let requests = std::iter::once(request).chain(&request.others);
        let disks = requests.map(|request| {
            let disk = match request.volume_id.as_str() {
                "" => DiskId::Own(id, PlacementEpoch(request.placement_epoch)),
                volume => DiskId::Volume(volume.parse().map_err(|e| format!("{e}"))?),
            };
            Ok((disk, request.clone()))
        });
        disks.collect::<Result<_, _>>().map(Self::Backup)
    }

    fn files(request: FilesTarget) -> Result<Self, String> {
        let image = request.image.ok_or("no image was named")?;
        let image = convert::image(*image, request.base_format)?;
        let memory = request
            .saved_memory
            .map(convert::saved_memory)
            .transpose()?;
        Ok(Self::Files(Box::new(image), memory.map(Box::new)))
    }

    /// Returns a target that sends one encoded message.
    fn message(answer: Result<impl prost::Message, DriverError>) -> Result<Self, String> {
        let answer = answer.map_err(|error| error.to_string())?;
        Ok(Self::Log(answer.encode_to_vec().into()))
    }
}

async fn send(up: &mpsc::Sender<StreamUp>, data: Bytes) -> Result<(), String> {
    let message = StreamUp {
        message: Some(stream_up::Message::Data(data)),
    };
    up.send(message)
        .await
        .map_err(|_| "the controller left".to_owned())
}

#[cfg(test)]
mod test;
