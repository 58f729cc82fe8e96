//! Wires the agent together: host facts, driver, reconciler, hub and links. Also has `clean`, which
//! needs the same configuration and lock.

mod directory;
mod hello;

use std::fs::{self, File, TryLockError};
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use nube_proto::agent::v1::{Hello, NetworkChanges, ProxySettings, agent_message};
use nube_types::net::IpPrefix;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use self::hello::hello;
use crate::config::{self, Config, DriverKind};
use crate::driver::local::LocalDriver;
use crate::driver::simulated::SimulatedDriver;
use crate::driver::storage::Storage;
use crate::driver::{Driver, clean};
use crate::halt::halt;
use crate::health::Health;
use crate::host::accelerator::{Accelerator, Answer, Probe};
use crate::host::clock::{Clock, unix_now_s};
use crate::host::fingerprint::Fingerprint;
use crate::host::namespace::Namespace;
use crate::host::uid;
use crate::image::Cache;
use crate::network::guests::Present;
use crate::network::hosts::{self, Hosts};
use crate::network::keys::OwnKeys;
use crate::network::port::Networks;
use crate::network::published::Sites;
use crate::network::service::Services;
use crate::network::store::Store;
use crate::network::task::{Parts, Task};
use crate::network::wireguard::key::PublicKeys;
use crate::proxy;
use crate::reconciler::Reconciler;
use crate::reconciler::journal::Journal;
use crate::reconciler::report::View;
use crate::sandbox::fencer::Deadline;
use crate::sandbox::{Fence, Settings, fencer};
use crate::session::blobs::Controllers;
use crate::session::data::{self, Data};
use crate::session::hub::Hub;
use crate::session::roster::{self, Roster};
use crate::session::tls::Tls;
use crate::session::{Channels, HubTask, link, renew};
use crate::stream::Streams;
use crate::volume::{self, ceph};
use crate::{storage, warm};

/// Capacity of the channels between tasks.
const EVENTS_QUEUED: usize = 256;

const CLOCK: Clock = Clock::BootTime;

/// How long shutdown waits for blocking tasks. The journal makes it safe not to wait at all.
pub const SHUTDOWN: Duration = Duration::from_secs(2);

/// Why the agent has ended without an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    Signal,
    /// Another directory is at the data directory's path, so the agent must start again.
    DirectoryReplaced,
}

/// Runs the agent until SIGTERM or SIGINT, or until its data directory is replaced.
pub async fn run(config: Config) -> anyhow::Result<Exit> {
    let _lock = lock(&config)?;
    let replaced = directory::until_replaced(config.data_dir.clone())?;
    tokio::select! {
        served = run_locked(config) => served.map(|()| Exit::Signal),
        () = replaced => Ok(Exit::DirectoryReplaced),
    }
}

async fn run_locked(config: Config) -> anyhow::Result<()> {
    if config.ceph.is_some() && config.driver == DriverKind::Qemu && !ceph::is_possible() {
        bail!("the configuration has `ceph`; next: apt-get install ceph-common qemu-block-extra");
    }
    let facts = Fingerprint::take(&config.data_dir, &config.qemu).await;
    let facts = facts.context("cannot look at this host")?;
    let deadline = Deadline::open(&config.data_dir, &facts.boot_id);
    let deadline = deadline.context("cannot open the deadline of leased guests")?;
    match config.driver {
        DriverKind::Simulated => {
            let answer = Answer {
                accelerator: Accelerator::Tcg,
                reason: "guests are simulated".to_owned(),
            };
            let driver = SimulatedDriver::new();
            serve(config, driver, (&facts, &answer), deadline, None).await
        }
        DriverKind::Qemu => {
            let probe = probe(&config, &facts)?;
            let answer = choose_accelerator(&config, probe.as_ref()).await?;
            let accelerator = watch::Sender::new(answer.accelerator);
            let settings = settings(&config, &facts, &accelerator, &deadline).await?;
            let driver = LocalDriver::open(settings)?;
            let store =
                Store::open(&config.data_dir).context("cannot open the stored network state")?;
            let detected = hosts::detect_address(&overlay_routes(&config)).await;
            let overlay = store.overlay(config.overlay_address.or(detected))?;
            if overlay.is_none() {
                tracing::warn!("no overlay address: guests cannot reach other hosts");
            }
            let keys = OwnKeys::open(&config.data_dir, unix_now_s())
                .context("cannot open this host's WireGuard keys")?;
            let networks = TenantNetworks {
                networks: driver.networks(),
                guests: driver.guests().watch(),
                overlay,
                keys,
                store,
                sites: watch::Sender::new(None),
            };
            let health = Health {
                data_dir: config.data_dir.clone(),
                cpu_model: config.cpu_model.clone(),
                qemu: config.qemu.clone(),
                accelerator,
                probe,
                starts: driver.starts(),
                pci: driver.pci(),
                uids: uid::Ranges::configured(&config),
            };
            serve(
                config,
                driver,
                (&facts, &answer),
                deadline,
                Some((networks, health)),
            )
            .await
        }
    }
}

async fn settings(
    config: &Config,
    facts: &Fingerprint,
    accelerator: &watch::Sender<Accelerator>,
    deadline: &Deadline,
) -> anyhow::Result<Settings> {
    Ok(Settings {
        node: clean::local_id(config.node_id, &config.data_dir),
        instances_dir: config.data_dir.join("instances"),
        qemu: config.qemu.clone(),
        qemu_version: facts.hypervisor_version.clone(),
        accelerator: accelerator.subscribe(),
        uids: uid::Ranges::configured(config),
        // This process has entered it already, if there is one.
        host_namespace: None,
        closed: controller_addresses(config).await?,
        ceph: config.ceph.clone(),
        emulated_devices: config.emulated_devices,
        cpu_model: config.cpu_model.clone(),
        fence: Some(Fence {
            deadline: deadline.path().to_owned(),
            arguments: vec![fencer::SUBCOMMAND.into()],
        }),
    })
}

/// The network task's inputs from the driver and the host.
struct TenantNetworks {
    networks: Arc<Networks>,
    guests: watch::Receiver<Present>,
    overlay: Option<Ipv4Addr>,
    keys: OwnKeys,
    store: Store,
    sites: watch::Sender<Option<Sites>>,
}

impl TenantNetworks {
    fn task(
        self,
        config: &Config,
        desired: mpsc::UnboundedReceiver<NetworkChanges>,
        tell: mpsc::Sender<agent_message::Message>,
        handshake: watch::Sender<Option<PublicKeys>>,
        hello: &watch::Sender<Hello>,
    ) -> Task {
        // A resolver on loopback, such as systemd-resolved, exists only in the outer host's
        // namespace.
        let host = Namespace::outer();
        let resolvers = "/etc/resolv.conf".into();
        Task::new(Parts {
            networks: self.networks,
            guests: self.guests,
            node: config.node_id,
            desired,
            tell,
            store: self.store,
            hosts: Hosts::new(self.overlay, self.keys, handshake),
            controllers: overlay_routes(config),
            hello: hello.clone(),
            traffic_report: Duration::from_secs(config.traffic_report_seconds.into()),
            sites: self.sites,
            services: Services::new(host, resolvers, Some(config.zone.clone())),
        })
    }
}

/// Starts the proxy's task on a real host, and returns the sender of its settings.
fn start_proxy(
    tasks: &mut JoinSet<()>,
    config: &Config,
    networks: Option<&TenantNetworks>,
    controllers: &Controllers,
    served: watch::Sender<Sites>,
) -> watch::Sender<Option<ProxySettings>> {
    let settings = watch::Sender::new(None);
    if let Some(networks) = networks {
        tasks.spawn(proxy::run(proxy::Parts {
            directory: proxy::directory(&config.data_dir),
            settings: settings.subscribe(),
            sites: networks.sites.subscribe(),
            controllers: controllers.clone(),
            served,
        }));
    }
    settings
}

/// Returns the controllers whose route gives the overlay address, or none if that is configured.
fn overlay_routes(config: &Config) -> Vec<String> {
    match config.overlay_address {
        Some(_) => Vec::new(),
        None => config.controllers.clone(),
    }
}

fn image_cache(
    config: &Config,
    facts: &Fingerprint,
    controllers: &Controllers,
) -> anyhow::Result<Arc<Cache<Controllers>>> {
    let space = config.image_cache_mib(facts.disk_mib) << 20;
    let images = Cache::open(&config.data_dir, space, controllers.clone());
    Ok(Arc::new(images.context("cannot open the image cache")?))
}

/// Recovers the host's state, connects and starts all tasks, and runs until a signal.
async fn serve<D: Driver + Storage>(
    config: Config,
    driver: D,
    host @ (facts, _): (&Fingerprint, &Answer),
    deadline: Deadline,
    real_host: Option<(TenantNetworks, Health)>,
) -> anyhow::Result<()> {
    let (networks, health) = real_host.unzip();
    let tls = Tls::load(&config).context("cannot load this node's certificate and key")?;
    let journal = Journal::open(&config.data_dir)?.join(&tls.cluster(), &tls.ca_fingerprint())?;
    let (agent_epoch, obeyed_term) = (journal.next_agent_epoch()?, journal.leader_term()?);
    let driver = Arc::new(driver);
    let controllers = Controllers::new();
    let data_task = data::task::Task::new(&driver, &journal, config.node_id, agent_epoch);
    let images = image_cache(&config, facts, &controllers)?;
    let cache = Arc::clone(&images);
    let recovery = Reconciler::recover(driver.clone(), cache, journal.clone(), deadline, CLOCK);
    let (reconciler, view) = recovery.await?;
    let (to_reconciler, for_reconciler) = mpsc::channel(EVENTS_QUEUED);
    let (to_hub, for_hub) = mpsc::channel(EVENTS_QUEUED);
    let (roster, addresses) = Roster::new(config.controllers.clone(), journal.controllers()?);
    let overlay = networks.as_ref().and_then(|networks| networks.overlay);
    let (desired, changes) = mpsc::unbounded_channel();
    let (tell, said) = mpsc::channel(EVENTS_QUEUED);
    let (handshake, keys) = watch::channel(None);
    let senders = (to_reconciler.clone(), tell.clone());
    let mut tasks = storage_tasks(&config, (&driver, &images), &reconciler, senders);
    let changed_keys = guest_tasks(&mut tasks, (&driver, &images), &view, tell.clone());
    let (data_requests, data_answers) = data_task.spawn(&mut tasks);
    let hub = Hub::recover(agent_epoch, obeyed_term, roster, view.borrow().clone());
    let data = own_data(&config, &journal, &view.borrow())?;
    let (served, served_sites) = watch::channel(Sites::new());
    let channels = Channels {
        desired,
        proxy: start_proxy(&mut tasks, &config, networks.as_ref(), &controllers, served),
        keys: changed_keys,
        sleepers: driver.sleepers(),
        said,
        data_requests,
        data_answers,
    };
    let hub = hub.with_data(data);
    let hub = HubTask::new(hub, journal, view.clone(), to_reconciler, channels, CLOCK);
    crate::exporter::start(&config, view.clone());
    tracing::info!(node = %config.node_id, agent_epoch, driver = driver.name(), "agent starts");
    let hello = watch::Sender::new(hello(&config, host, driver.name(), agent_epoch, overlay));
    tasks.spawn(driver.clone().run_sleepers(hello.borrow().memory_mib));
    let shared = Arc::new(link::Shared {
        hello: hello.subscribe(),
        keys,
        tls: tls.clone(),
        view,
        events: to_hub,
        controllers: controllers.clone(),
        streams: Arc::new(Streams::new(driver, images, served_sites)),
    });
    // The remaining tasks start only now that the handshake is ready.
    tasks.spawn(Arc::clone(&shared.streams).sample());
    let start = |networks: TenantNetworks| networks.task(&config, changes, tell, handshake, &hello);
    networks.map(|networks| tasks.spawn(start(networks).run()));
    health.map(|health| tasks.spawn(health.run(hello)));
    tasks.spawn(reconciler.run(for_reconciler));
    tasks.spawn(hub.run(for_hub));
    tasks.spawn(renew::run(tls, controllers));
    tasks.spawn(roster::run(shared, addresses));
    until_signal(tasks).await
}

/// Starts the tasks that change the keys and discs of running guests. Returns the channel that
/// gives them the desired state.
fn guest_tasks<D: Driver + Storage>(
    tasks: &mut JoinSet<()>,
    (driver, images): (&Arc<D>, &Arc<Cache<Controllers>>),
    view: &watch::Receiver<View>,
    tell: mpsc::Sender<nube_proto::agent::v1::agent_message::Message>,
) -> watch::Sender<crate::keys::Changed> {
    let (changed_keys, key_task) = crate::keys::task(driver.clone(), view.clone(), tell);
    tasks.spawn(key_task);
    let wanted = (changed_keys.subscribe(), view.clone());
    tasks.spawn(crate::discs::run(driver.clone(), images.clone(), wanted));
    changed_keys
}

/// Returns what this host knows about its data directory before it has a desired state.
fn own_data(config: &Config, journal: &Journal, view: &View) -> anyhow::Result<Data> {
    let is_blank = view.instances.is_empty() && !volume::any_in(&config.data_dir)?;
    Ok(Data::new(journal.marks()?, is_blank))
}

/// Starts the work on volumes and moves, the reports on sleep, and the builds of boot snapshots.
fn storage_tasks<D: Driver + Storage>(
    config: &Config,
    (driver, images): (&Arc<D>, &Arc<Cache<Controllers>>),
    reconciler: &Reconciler<D, Cache<Controllers>>,
    (to_reconciler, to_leader): (
        mpsc::Sender<crate::reconciler::Event>,
        mpsc::Sender<agent_message::Message>,
    ),
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(driver.sleepers().send_reports(to_leader.clone()));
    tasks.spawn(images.clone().scrub_forever());
    let parts = storage::Parts {
        driver: driver.clone(),
        sources: images.clone(),
        reconciler: to_reconciler,
        leader: to_leader,
    };
    let desired = reconciler.storage.subscribe();
    tasks.spawn(storage::run(parts, desired, Clock::BootTime));
    if config.prepare_boot_snapshots && config.driver == DriverKind::Qemu {
        let wanted = reconciler.warm.subscribe();
        tasks.spawn(warm::run(driver.clone(), images.clone(), wanted));
    }
    tasks
}

/// Waits for SIGTERM or SIGINT, or fails if a task exits.
async fn until_signal(mut tasks: JoinSet<()>) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        // No task should exit. A restarted agent adopts all guests.
        ended = tasks.join_next() => bail!("a part of the agent ended: {ended:?}"),
    }
    tracing::info!("agent exits; guests keep running");
    Ok(())
}

/// Removes all guests of this node, their records and the image cache. With `keep_disks`, only
/// stops the guests, and gives them that long to shut down. `retire_id` then also removes what an
/// agent with another id would not find.
pub async fn clean(
    config: &Config,
    netns: Option<String>,
    keep_disks: Option<Duration>,
    retire_id: bool,
) -> anyhow::Result<Vec<String>> {
    let _lock = lock(config)?;
    let proxy_directory = proxy::directory(&config.data_dir);
    proxy::stop(&proxy_directory)
        .await
        .context("cannot stop the proxy")?;
    let target = clean::Target {
        node: clean::local_id(config.node_id, &config.data_dir),
        instances_dir: config.data_dir.join("instances"),
        host_namespace: netns.clone(),
    };
    if let Some(grace) = keep_disks {
        let mut lines = halt(config, netns, grace).await?;
        if retire_id {
            let removed = clean::retire_id(&target).await;
            lines.extend(removed.context("cannot remove the namespaces and cgroups")?);
        }
        return Ok(lines);
    }
    proxy::remove_files(&proxy_directory).context("cannot remove the proxy's files")?;
    let mut removed = clean::clean(&target)
        .await
        .context("cannot remove all guests")?;
    // The agent epoch and leader term stay, because the node keeps its identity.
    let journal = Journal::open(&config.data_dir)?;
    for id in journal.load()?.into_keys() {
        journal.forget(id)?;
        removed.push(format!("record of {id}"));
    }
    let images = config.data_dir.join("images");
    if images.exists() {
        fs::remove_dir_all(&images).context("cannot remove the image cache")?;
        removed.push("image cache".to_owned());
    }
    Ok(removed)
}

/// Creates and locks the data directory: two agents on one directory would start every guest twice.
/// The lock is released when the file is closed.
fn lock(config: &Config) -> anyhow::Result<File> {
    let dir = &config.data_dir;
    let fault = || format!("cannot use the data directory `{}`", dir.display());
    fs::create_dir_all(dir).with_context(fault)?;
    // Guest uids can reach their files, but cannot list the directory.
    fs::set_permissions(dir, fs::Permissions::from_mode(0o711)).with_context(fault)?;
    let file = File::create(dir.join("lock")).with_context(fault)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => bail!("another agent uses `{}`", dir.display()),
        Err(TryLockError::Error(error)) => Err(error).with_context(fault),
    }
}

/// Returns `None` if the configuration chooses emulation.
fn probe(config: &Config, facts: &Fingerprint) -> anyhow::Result<Option<Probe>> {
    let probe = Probe {
        agent: std::env::current_exe().context("cannot find this program")?,
        qemu: config.qemu.clone(),
        device: "/dev/kvm".into(),
        memory: config.data_dir.join("accelerator.json"),
        boot_id: facts.boot_id.clone(),
    };
    Ok((config.accelerator != config::Accelerator::Tcg).then_some(probe))
}

async fn choose_accelerator(config: &Config, probe: Option<&Probe>) -> anyhow::Result<Answer> {
    let answer = match probe {
        Some(probe) => probe.first().await,
        None => Answer {
            accelerator: Accelerator::Tcg,
            reason: "chosen in the agent's configuration".to_owned(),
        },
    };
    let wanted = config.accelerator == config::Accelerator::Kvm;
    if wanted && answer.accelerator != Accelerator::Kvm {
        bail!("the configuration asks for KVM, but: {}", answer.reason);
    }
    let accelerator = answer.accelerator.name();
    tracing::info!(accelerator, reason = answer.reason, "guests run");
    Ok(answer)
}

/// Guests may not reach the controllers from inside the cloud. Names that do
/// not resolve now are left out: the networks of the host are closed anyway.
async fn controller_addresses(config: &Config) -> anyhow::Result<Vec<IpPrefix>> {
    let mut closed: Vec<_> = config.closed.iter().map(|range| range.0).collect();
    let remembered = Journal::open(&config.data_dir)?.controllers()?;
    for controller in config.controllers.iter().chain(&remembered) {
        match tokio::net::lookup_host(controller).await {
            Ok(addresses) => closed.extend(addresses.map(|address| IpPrefix::from(address.ip()))),
            Err(error) => tracing::warn!(controller, %error, "cannot resolve a controller"),
        }
    }
    Ok(closed)
}
