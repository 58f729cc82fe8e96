//! Measures three controllers at real size: 1,000 [`light`] hosts with 100,000 instances in 1,000
//! networks, and one more network with 16,000. A probe launches and lists while the cluster fills
//! and afterwards. Then the leader is killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use nube_harness::{Cloud, Size};
use nube_proto::v1::watch_service_client::WatchServiceClient;
use nube_proto::v1::{NodeState, WatchRequest, change};
use nube_types::limits::{INSTANCES_PER_LAUNCH_MAX, NODE_UNREACHABLE_MS};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::transport::Channel;

use crate::endpoints::Endpoints;
use crate::launch::LIMIT;
use crate::light::{self, Hosts, ZONE};
use crate::measurement::{Aim, Measurement};
use crate::tenant::{Tenant, launch_of};

const NETWORKS_PER_PROJECT: u32 = 50;
/// Each filler launches a hundred instances at a time, as soon as its last call has returned.
const FILLERS: usize = 2;
const PROBE_EVERY: Duration = Duration::from_millis(100);
const PROBES_AFTERWARDS: usize = 300;
/// The probe has its own network, so that the large one stays within the limit of ports.
const PROBE_NETWORK: &str = "probe";

/// The latencies of the calls that succeeded, and the errors of the others.
#[derive(Default)]
struct Calls {
    launch_ms: Vec<f64>,
    page_ms: Vec<f64>,
    errors: Vec<String>,
}

impl Calls {
    async fn launch(&mut self, tenant: &Tenant, count: u32, network: &str) {
        let begun = Instant::now();
        match tenant.launch(launch_of(count, network, ZONE)).await {
            Ok(_) => self.launch_ms.push(begun.elapsed().as_secs_f64() * 1e3),
            Err(error) => self.errors.push(format!("{error:#}")),
        }
    }

    async fn probe(&mut self, tenant: &Tenant, network: &str) {
        self.launch(tenant, 1, network).await;
        let begun = Instant::now();
        match tenant.page("", 0).await {
            Ok(_) => self.page_ms.push(begun.elapsed().as_secs_f64() * 1e3),
            Err(error) => self.errors.push(format!("{error:#}")),
        }
        sleep(PROBE_EVERY).await;
    }

    fn rows(mut self, when: &str, limit_ms: f64) -> anyhow::Result<Vec<Measurement>> {
        let mut rows = Vec::new();
        for (name, times) in [
            ("launch", &mut self.launch_ms),
            ("list page", &mut self.page_ms),
        ] {
            times.sort_by(f64::total_cmp);
            let at = |percent: usize| {
                times
                    .get((times.len() * percent).div_ceil(100).max(1) - 1)
                    .copied()
            };
            let note = format!(
                "{} calls, median {:.1} ms",
                times.len(),
                at(50).unwrap_or_default()
            );
            let row = Measurement::alone(&format!("{name} {when}, p99"), "ms", at(99).as_slice())?;
            rows.push(row.aim(Aim::AtMost(limit_ms)).note(note));
        }
        let failed = none(&format!("failed calls {when}"), self.errors.len() as u64)?;
        rows.push(failed.note(self.errors.pop().unwrap_or_default()));
        Ok(rows)
    }
}

fn none(name: &str, count: u64) -> anyhow::Result<Measurement> {
    Ok(Measurement::alone(name, "", &[count as f64])?.aim(Aim::AtMost(0.0)))
}

pub async fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let (hosts, projects, large) = if quick {
        (200, 4, 3_200)
    } else {
        (1_000, 20, 16_000)
    };
    light::raise_file_limit()?;
    let cloud = Cloud::up(Size {
        controllers: 3,
        nodes: 1,
    })?;
    cloud.ctl(&["image", "publish", "micro"])?;
    let endpoints = Endpoints::read(&cloud)?;
    let hosts = Hosts::start(&cloud, &endpoints, hosts)?;
    let mut channels = Vec::new();
    for address in endpoints.addresses(&cloud, true)? {
        channels.push(endpoints.connect(&address).await?);
    }
    let own = Tenant::default_on(channels[2].clone());
    own.create_network(PROBE_NETWORK).await?;
    let (tenants, work) = plan(&cloud, &channels, projects, large).await?;
    let unreachable = count_unreachable(channels[0].clone()).await?;

    let begun = Instant::now();
    let total = work.len() as f64 * f64::from(INSTANCES_PER_LAUNCH_MAX);
    let filling = fill(&own, work).await?;
    for tenant in tenants.iter().chain([&own]) {
        tenant.settle().await?;
    }
    let rate = total / begun.elapsed().as_secs_f64();
    let mut rows = vec![Measurement::alone(
        &format!("filling to {total} running instances"),
        "1/s",
        &[rate],
    )?];
    rows.extend(filling.rows("while filling", 1_000.0)?);
    rows.push(none(
        "unreachable hosts while filling",
        unreachable.load(Ordering::Relaxed).into(),
    )?);
    let silence = [hosts.longest_silence_ms() as f64];
    let name = "longest time between a host's answered heartbeats";
    rows.push(Measurement::alone(name, "ms", &silence)?);

    let mut afterwards = Calls::default();
    for round in 0..PROBES_AFTERWARDS {
        match tenants.get(round % (tenants.len() + 1)) {
            Some(tenant) => afterwards.probe(tenant, "net-0").await,
            None => afterwards.probe(&own, "").await,
        }
    }
    rows.extend(afterwards.rows("afterwards", 100.0)?);
    rows.push(none("broken sessions", hosts.broken_sessions())?);
    rows.push(memory(&cloud)?);
    rows.extend(failover(&cloud, &endpoints).await?);
    rows.push(none("digest mismatches", hosts.mismatches())?);
    Ok(rows)
}

/// A launch of a hundred instances into a network.
type Work = (Tenant, String);

/// Creates the projects and networks. The large network grows along with the others.
async fn plan(
    cloud: &Cloud,
    channels: &[Channel],
    projects: u32,
    large: u32,
) -> anyhow::Result<(Vec<Tenant>, Vec<Work>)> {
    let mut tenants = Vec::new();
    let mut work = Vec::new();
    for (number, channel) in (0..projects).zip(channels.iter().cycle()) {
        let tenant = Tenant {
            channel: channel.clone(),
            project: format!("p{number}"),
        };
        let mut create = vec!["project", "create", &tenant.project];
        for quota in ["--instances", "--vcpus", "--memory-mib", "--disk-mib"] {
            create.extend([quota, "unlimited"]);
        }
        cloud.ctl(&create)?;
        for network in (0..NETWORKS_PER_PROJECT).map(|number| format!("net-{number}")) {
            tenant.create_network(&network).await?;
            work.push((tenant.clone(), network));
        }
        let launches = large / projects / INSTANCES_PER_LAUNCH_MAX;
        work.extend((0..launches).map(|_| (Tenant::default_on(channel.clone()), String::new())));
        tenants.push(tenant);
    }
    Ok((tenants, work))
}

/// Runs the launches, and returns the latencies of the fillers and of the probe together.
async fn fill(own: &Tenant, work: Vec<Work>) -> anyhow::Result<Calls> {
    let work = Arc::new(work);
    let next = Arc::new(AtomicU32::new(0));
    let mut fillers = JoinSet::new();
    for _ in 0..FILLERS {
        let work = Arc::clone(&work);
        let next = Arc::clone(&next);
        fillers.spawn(async move {
            let mut calls = Calls::default();
            while let Some((tenant, network)) =
                work.get(next.fetch_add(1, Ordering::Relaxed) as usize)
            {
                calls
                    .launch(tenant, INSTANCES_PER_LAUNCH_MAX, network)
                    .await;
            }
            calls
        });
    }
    let mut calls = Calls::default();
    let mut shown = Instant::now();
    while !fillers.is_empty() {
        calls.probe(own, PROBE_NETWORK).await;
        while let Some(done) = fillers.try_join_next().transpose()? {
            calls.launch_ms.extend(done.launch_ms);
            calls.errors.extend(done.errors);
        }
        if shown.elapsed().as_secs() >= 10 {
            eprintln!("launch {} of {}", next.load(Ordering::Relaxed), work.len());
            shown = Instant::now();
        }
    }
    Ok(calls)
}

/// Counts the changes from now on that show a host as unreachable. A watch that fails counts too.
async fn count_unreachable(channel: Channel) -> anyhow::Result<Arc<AtomicU32>> {
    let request = WatchRequest {
        kinds: vec!["node".to_owned()],
        ..WatchRequest::default()
    };
    let mut client = WatchServiceClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut watch = client.watch(request).await?.into_inner();
    let count = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&count);
    tokio::spawn(async move {
        while let Ok(Some(message)) = watch.message().await {
            for change in message.changes {
                if let Some(change::Object::Node(node)) = change.object {
                    let is_unreachable = node.state() == NodeState::Unreachable;
                    counted.fetch_add(is_unreachable.into(), Ordering::Relaxed);
                }
            }
        }
        counted.fetch_add(1, Ordering::Relaxed);
    });
    Ok(count)
}

fn memory(cloud: &Cloud) -> anyhow::Result<Measurement> {
    let leader = cloud.process(&format!("controller-{}", cloud.leader()?))?;
    let pages = std::fs::read_to_string(format!("/proc/{}/statm", leader.pid))?;
    let pages: f64 = pages.split(' ').nth(1).unwrap_or_default().parse()?;
    Measurement::alone("the leader's resident memory", "MiB", &[pages / 256.0])
}

async fn failover(cloud: &Cloud, endpoints: &Endpoints) -> anyhow::Result<Vec<Measurement>> {
    let survivor = endpoints
        .connect(&endpoints.addresses(cloud, true)?[0])
        .await?;
    let unreachable = count_unreachable(survivor.clone()).await?;
    let tenant = Tenant::default_on(survivor);
    let launch = launch_of(1, "", ZONE);
    let leader = cloud.process(&format!("controller-{}", cloud.leader()?))?;
    let begun = Instant::now();
    leader.kill()?;
    // The request id keeps a retry from launching a second instance.
    while let Err(error) = tenant.run(launch.clone()).await {
        anyhow::ensure!(begun.elapsed() < LIMIT, error);
        sleep(Duration::from_millis(10)).await;
    }
    let seconds = begun.elapsed().as_secs_f64();
    sleep(Duration::from_millis(3 * NODE_UNREACHABLE_MS)).await;
    Ok(vec![
        Measurement::alone("leader kill -9 until a launch is running", "s", &[seconds])?
            .aim(Aim::AtMost(3.0)),
        none(
            "unreachable hosts after the kill",
            unreachable.load(Ordering::Relaxed).into(),
        )?,
    ])
}
