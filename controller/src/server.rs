//! Starts a controller: recovers the state, starts consensus, and serves clients, agents and peers
//! on the same ports, behind the authorization layer.

mod authorize;
mod collector;
mod connect;
mod console;
mod ec2;
pub mod listener;
pub mod observe;
mod peer;
mod renew;
mod revocation;
mod site;
mod unread;
mod width;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::FutureExt;
use nube_proto::agent::v1::agent_service_server::AgentServiceServer;
use nube_proto::peer::v1::peer_service_server::PeerServiceServer;
use nube_state::cluster::ca;
use nube_types::Shares;
use nube_types::limits::{BACKUP_READERS_MAX, MESSAGE_BYTES_MAX, WATCHERS_MAX};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tonic::transport::Server;

use self::authorize::Authorize;
use self::listener::Limits;
use self::observe::Observe;
use crate::auth::identity::Role;
use crate::auth::pki::Issuer;
use crate::auth::secret::Keyring;
use crate::auth::tls::Tls;
use crate::auth::{self, Rates};
use crate::config::{Config, DIVERGED, FIRST_START, JOINED, REMOVED};
use crate::context::{Context, SharedContext};
use crate::images::blob::Blobs;
use crate::pace::Pace;
use crate::placement::fleet::Hosts;
use crate::reconcile::{certificate::Orders, delivery, mail, people::Checks, webhook::Webhooks};
use crate::replica::clock::Clock;
use crate::replica::peer::transport::Peers;
use crate::replica::propose::Proposer;
use crate::replica::replay::Proofs;
use crate::replica::state_machine::Machine;
use crate::replica::{store, view, watch};
use crate::replication::{self, gc};
use crate::sessions::Agents;
use crate::turns::Turns;
use crate::{agents, api, reconcile};

/// A client that needs more streams opens another connection.
const STREAMS_PER_CONNECTION: u32 = 1_024;
/// The HTTP/2 connection and stream window. It bounds memory, and throughput on a slow path.
const WINDOW_BYTES: u32 = 1 << 20;
/// Limit on a request's metadata, which is normally a few hundred bytes.
const HEADER_LIST_BYTES_MAX: u32 = 16 << 10;
/// The smallest that HTTP/2 allows.
const FRAME_BYTES_MAX: u32 = 16 << 10;
/// Limit on streams that the client resets before they are accepted, or that the server resets for
/// a client error. Normal clients cause almost none, and a rapid reset attack thousands.
const RESETS_MAX: usize = 64;
/// hyper's graceful shutdown may wait forever for an idle client.
const SHUTDOWN: Duration = Duration::from_secs(3);
/// How long a stopping leader waits for its leadership to be transferred.
const TRANSFER: Duration = Duration::from_secs(2);

/// Runs until SIGTERM or SIGINT. A future is compiled in the crate that polls it, so an async
/// function would make `main.rs` compile this library's generic functions a second time.
pub fn run(runtime: &tokio::runtime::Runtime, config: Config) -> anyhow::Result<()> {
    runtime.block_on(until_signal(config))
}

/// Starts the controller, its background loops and its servers, and runs until it must stop.
async fn until_signal(config: Config) -> anyhow::Result<()> {
    crate::setup::migrate::run(&config).await?;
    let listeners = listen(&config).await?;
    let (tls, keyring) = own_files(&config)?;
    let context = start(config, &tls, keyring).await?;
    // A CA that has leaked must not be accepted briefly after each start.
    renew::follow_ca(&context, ca::last(&context.views.now()), 0.0)?;
    // From here on, a panic must not leave a partly working controller.
    abort_on_panic();
    let mut loops = start_loops(&context);
    let renewals = tokio::spawn(renew::run(Arc::clone(&context)));

    // Serve the console and the API.
    let (limits, for_console) = console::limits(!context.config.console_listen.is_empty());
    loops.spawn(site::follow(Arc::clone(&context), tls.clone(), for_console));
    let addresses = &context.config.console_listen;
    let acceptor = tls.console_acceptor();
    let _console = console::start(
        &context,
        addresses,
        &acceptor,
        for_console.unwrap_or(limits),
    )
    .await?;
    let server = serve(Arc::clone(&context), &tls, listeners, limits)?;
    collector::start(&context);
    tracing::info!(id = context.config.id, listen = ?context.config.listen, "controller is serving");

    // Wait for a signal, or for this member's removal.
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    tokio::select! {
        result = server => result.context("serving")?,
        fault = renewals => return Err(fault?),
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        () = context.peers.removed() => {
            loops.abort_all();
            return leave(&context).await;
        }
    }
    tracing::info!("controller is stopping");
    loops.abort_all();
    stop(&context).await;
    Ok(())
}

/// Starts the work in the background. Most of it is done only while this controller leads.
fn start_loops(context: &SharedContext) -> JoinSet<()> {
    let shared = || Arc::clone(context);
    let named = [
        ("clock", reconcile::clock::run(shared()).boxed()),
        ("hosts", reconcile::run(shared()).boxed()),
        ("agent sessions", agents::wake::run(shared()).boxed()),
        ("versions", follow_versions(shared()).boxed()),
        ("file collection", gc::run(shared()).boxed()),
        ("file replication", replication::run(shared()).boxed()),
        ("members", reconcile::member::run(shared()).boxed()),
        ("rotations", reconcile::rotation::run(shared()).boxed()),
        (
            "budgets",
            reconcile::billing::enforce_budgets(shared()).boxed(),
        ),
        (
            "months and archives",
            reconcile::billing::close_months(shared()).boxed(),
        ),
        ("moves", reconcile::moves::run(shared()).boxed()),
        ("room", reconcile::room::run(shared()).boxed()),
        ("devices", reconcile::room::follow_devices(shared()).boxed()),
        ("backups", reconcile::backups::run(shared()).boxed()),
        ("restores", reconcile::restores::run(shared()).boxed()),
        ("file checks", reconcile::scrub::run(shared()).boxed()),
        ("scaling groups", reconcile::scaling::run(shared()).boxed()),
        (
            "autoscaling",
            reconcile::scaling::follow_cpu(shared()).boxed(),
        ),
        ("links", reconcile::links::run(shared()).boxed()),
        ("webhooks", delivery::run::<Webhooks>(shared()).boxed()),
        ("mail", delivery::run::<mail::Outbox>(shared()).boxed()),
        ("login checks", delivery::run::<Checks>(shared()).boxed()),
        (
            "site certificate",
            delivery::run::<Orders>(shared()).boxed(),
        ),
        (
            "name registrations",
            delivery::run::<reconcile::names::Registrations>(shared()).boxed(),
        ),
        (
            "name checks",
            delivery::run::<reconcile::names::Checks>(shared()).boxed(),
        ),
        ("readiness", reconcile::readiness::run(shared()).boxed()),
        ("timetables", reconcile::timetables::run(shared()).boxed()),
        (
            "handouts",
            delivery::run::<reconcile::handouts::Deliveries>(shared()).boxed(),
        ),
        ("reminders", mail::remind_and_warn(shared()).boxed()),
        ("problems", reconcile::problems::run(shared()).boxed()),
        (
            "cluster backups",
            reconcile::cluster_backups::run(shared()).boxed(),
        ),
    ];
    JoinSet::from_iter(named.map(|(name, work)| crate::loops::named(name, work)))
}

async fn follow_versions(context: SharedContext) {
    let data_dir = &context.config.data_dir;
    context
        .versions
        .follow(&context.views, &context.raft, &context.peers, data_dir)
        .await;
}

/// Transfers leadership first, which costs a round trip instead of an election timeout.
async fn stop(context: &Context) {
    if context.raft.status().is_leader() {
        let transfer = tokio::time::timeout(TRANSFER, context.raft.transfer_leader(None)).await;
        if !matches!(transfer, Ok(Ok(_))) {
            tracing::warn!("leadership was not handed over before the stop");
        }
    }
    if tokio::time::timeout(SHUTDOWN, context.raft.shutdown())
        .await
        .is_err()
    {
        tracing::warn!("consensus did not stop in time; the log is recovered at the next start");
    }
}

/// Stops a removed controller. It writes the marker first, so that its log never votes again.
async fn leave(context: &Context) -> anyhow::Result<()> {
    let id = context.config.id;
    let mark = context.config.data_dir.with_file_name(REMOVED);
    std::fs::write(&mark, format!("member {id}\n"))
        .with_context(|| format!("writing {}", mark.display()))?;
    // Clients with pending calls fail over to another controller.
    let _ = tokio::time::timeout(SHUTDOWN, context.raft.shutdown()).await;
    anyhow::bail!(
        "this controller (member {id}) was removed from its cluster; {} may be deleted",
        context.config.data_dir.display()
    )
}

fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}

async fn listen(config: &Config) -> anyhow::Result<Vec<TcpListener>> {
    let mut listeners = Vec::new();
    for address in &config.listen {
        let listener = TcpListener::bind(address).await;
        listeners.push(listener.with_context(|| format!("listening on {address}"))?);
    }
    Ok(listeners)
}

/// Loads and verifies the TLS identity, the CA and the cluster secret. A flipped bit in one of them
/// could otherwise be served for years.
pub fn own_files(config: &Config) -> anyhow::Result<(Tls, Keyring)> {
    // Library errors do not name the file, and the cause may be a mismatch between two files.
    let ca = config.ca.display();
    let certificate = config.certificate.display();
    let key = config.key.display();
    let describe =
        || format!("reading the own identity from {certificate} and {key}, signed by {ca}");
    let tls = Tls::load(config).with_context(describe)?;
    renew_if_needed(config, &tls, &tls.authorities().now().current).with_context(describe)?;
    Ok((tls, Keyring::load(&config.cluster_secret)?))
}

/// Renews a damaged or due certificate before it is used.
fn renew_if_needed(config: &Config, tls: &Tls, issuer: &Issuer) -> anyhow::Result<()> {
    // A certificate that the CA did not sign was corrupted on this disk, or is from before a rotation.
    let is_signed = issuer.vouches_for(&config.certificate)?;
    if !is_signed || auth::renew::is_due(tls.identity(), issuer, 0.0) {
        let name = config.id.to_string();
        let role = Role::Controller;
        auth::renew::renew(tls.identity(), issuer, &config.cluster_id, role, &name)
            .context("renewing the own certificate")?;
        tracing::info!("own certificate renewed");
    }
    Ok(())
}

/// Checks whether this start may use or create the data directory.
pub fn check_memory(config: &Config) -> anyhow::Result<()> {
    anyhow::ensure!(
        !config.data_dir.with_file_name(REMOVED).exists(),
        "member {} was removed from its cluster and its id is revoked; join with a new one \
         in another directory (cloudctl cluster add)",
        config.id
    );
    let diverged = config.data_dir.with_file_name(DIVERGED);
    if let Ok(reason) = std::fs::read_to_string(&diverged) {
        anyhow::bail!("{}: {}", diverged.display(), reason.trim_end());
    }
    let first_start = config.data_dir.with_file_name(FIRST_START);
    anyhow::ensure!(
        first_start.exists() || config.data_dir.join("raft/superblock").exists(),
        "{} holds no log: this controller has lost its memory and must not vote under its old id; \
         restore the directory, or replace the member",
        config.data_dir.display()
    );
    Ok(())
}

/// Recovers the state, starts consensus, and assembles the context.
async fn start(config: Config, tls: &Tls, keyring: Keyring) -> anyhow::Result<SharedContext> {
    std::fs::create_dir_all(&config.data_dir)?;
    check_memory(&config)?;
    let diverged = config.data_dir.with_file_name(DIVERGED);
    let first_start = config.data_dir.with_file_name(FIRST_START);

    // Read the stored state, from which consensus goes on applying the log.
    let (writer, state) = store::open(&config.data_dir.join("store"), config.cluster_id_bytes()?)?;
    tracing::info!(index = state.index, "state read from the store");
    keyring.check(&state)?;
    let (publisher, views) = view::channel(state.clone());
    let (recorder, history) = watch::channel(&state);
    let peers = Arc::new(Peers::new(&config, tls.clone()));
    let mut raft = nube_consensus::Config::new(
        config.id,
        config.cluster_id_bytes()?,
        config.data_dir.join("raft"),
    );
    raft.snapshot_every_entries = config.snapshot_every_entries;
    raft.is_routine = crate::replica::state_machine::is_tick;
    // Keep fewer entries than a snapshot interval, or the retained log grows.
    raft.keep_entries = raft.keep_entries.min(config.snapshot_every_entries / 2);
    // A joining controller starts without voters, and the leader adds it.
    if first_start.exists() && std::fs::read_to_string(&first_start)?.trim() != JOINED {
        raft.initial_voters = config.members.iter().map(|member| member.id).collect();
    }
    let clock = Arc::new(Clock::new(config.id, state.time));
    let machine = Machine::new(
        state,
        publisher,
        writer,
        recorder,
        Arc::clone(&clock),
        diverged,
    );
    let transport: Arc<dyn nube_consensus::Transport> = peers.clone();
    let raft = tokio::task::spawn_blocking(move || nube_consensus::start(raft, machine, transport))
        .await?
        .context("starting consensus")?;
    if first_start.exists() {
        std::fs::remove_file(&first_start).context("removing the first-start mark")?;
    }
    peers.attach(raft.clone(), views.clone());
    let proposer = Proposer::new(raft.clone(), views.clone(), peers.clone(), clock.clone());
    let context = Context {
        proposer,
        clock,
        peers,
        raft,
        views,
        history,
        hosts: Hosts::default(),
        versions: Default::default(),
        backup_readers: Shares::new(8 * BACKUP_READERS_MAX, BACKUP_READERS_MAX),
        watchers: Shares::new(WATCHERS_MAX, WATCHERS_MAX),
        rates: Rates::default(),
        attempts: Default::default(),
        pace: Pace::default(),
        agents: Agents::default(),
        blobs: Blobs::open(&config)?,
        copying: Turns::default(),
        reading: Turns::default(),
        keyring,
        proofs: Proofs::default(),
        tls: tls.clone(),
        config,
    };
    Ok(context.share())
}

type Serving = futures::future::BoxFuture<'static, Result<(), tonic::transport::Error>>;

/// `listener` terminates TLS. HTTP/2 pings close dead connections, and streams have no deadline.
fn builder() -> Server {
    let keepalive = Some(Duration::from_secs(5));
    Server::builder()
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_stream_window_size(WINDOW_BYTES)
        .http2_max_header_list_size(HEADER_LIST_BYTES_MAX)
        .max_frame_size(FRAME_BYTES_MAX)
        .http2_max_pending_accept_reset_streams(Some(RESETS_MAX))
        .http2_max_local_error_reset_streams(Some(RESETS_MAX))
        .http2_keepalive_interval(keepalive)
        .http2_keepalive_timeout(keepalive)
}

/// Serves agents and all other callers, each on a runtime of their own.
fn serve(
    context: SharedContext,
    tls: &Tls,
    listeners: Vec<TcpListener>,
    limits: Limits,
) -> anyhow::Result<Serving> {
    let cluster = context.config.cluster_id.clone();
    let incoming = listener::serve(listeners, &tls.acceptor(), limits)?;
    let incoming = revocation::close_after_leak(incoming, Arc::clone(&context));
    let [others, agents] = listener::split(incoming, move |chain| {
        auth::identity::from_chain(chain, &cluster)
            .is_some_and(|identity| identity.role == Role::Agent)
    });
    // Agents get their own threads. Behind the tasks of a thousand sessions, Raft's heartbeats
    // would wait for longer than the election timeout.
    let mut threads = tokio::runtime::Builder::new_multi_thread();
    threads.thread_stack_size(nube_consensus::STACK_BYTES);
    let threads = threads.thread_name("agents").enable_all().build()?;
    // Sessions must outlive the listener, until the leadership has been handed over.
    let agents = Box::leak(Box::new(threads)).spawn(serve_from(Arc::clone(&context), agents)?);
    let others = serve_from(context, others)?;
    Ok(Box::pin(async {
        tokio::select! {
            ended = others => ended,
            Ok(ended) = agents => ended,
        }
    }))
}

fn serve_from(context: SharedContext, incoming: listener::Incoming) -> anyhow::Result<Serving> {
    let (health, health_service) = tonic_health::server::health_reporter();
    tokio::spawn(async move {
        let serving = tonic_health::ServingStatus::Serving;
        health.set_service_status("", serving).await;
    });
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(nube_proto::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            // Lets generic clients show the details of errors.
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
    };
    let router = builder()
        // The first layer is the outermost.
        .layer(Observe)
        .layer(Authorize {
            context: Arc::clone(&context),
        })
        .add_routes(api::routes(&context))
        .add_service(health_service)
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?)
        .add_service(
            AgentServiceServer::new(agents::service::Service::new(Arc::clone(&context)))
                .max_decoding_message_size(MESSAGE_BYTES_MAX),
        )
        .add_service(
            PeerServiceServer::new(peer::Service {
                context: Arc::clone(&context),
            })
            .max_decoding_message_size(MESSAGE_BYTES_MAX),
        );
    Ok(Box::pin(router.serve_with_incoming(incoming)))
}
