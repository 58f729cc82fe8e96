//! Measures committed mutations per second over gRPC with mutual TLS, with three controllers that
//! sync each entry before responding. Alternates with three etcd members on the same disk, with the
//! same number of clients. For both, the clients share the servers' cores.

use std::time::Duration;

use anyhow::Context;
use nube_harness::{Cloud, Size, eventually};

use crate::batch;
use crate::endpoints::Endpoints;
use crate::etcd::Etcd;
use crate::floor::Floor;
use crate::load;
use crate::measurement::{Aim, Measurement};
use crate::write::Target;

/// The clients, and whether they are spread over the members. A single one then calls a follower.
const ROWS: [(usize, bool); 4] = [(1, true), (1, false), (16, true), (256, true)];
/// The controllers write their stores behind, which must not slow down etcd's next round.
const STORES_SETTLE: Duration = Duration::from_millis(2_500);

/// A cluster with one node, and the etcd cluster to compare it with.
pub struct Pair {
    pub cloud: Cloud,
    pub endpoints: Endpoints,
    pub node: String,
    pub etcd: Option<Etcd>,
}

impl Pair {
    pub async fn up() -> anyhow::Result<Self> {
        let cloud = Cloud::up_bare(Size {
            controllers: 3,
            nodes: 1,
        })?;
        let node = eventually("a node", Duration::from_secs(30), || {
            let list = cloud.json(&["node", "list"])?;
            Ok(list["nodes"][0]["id"].as_str().context("none")?.to_owned())
        })?;
        Ok(Self {
            endpoints: Endpoints::read(&cloud)?,
            cloud,
            node,
            etcd: Etcd::up().await?,
        })
    }

    /// The etcd version, or an empty string if etcd is not installed.
    pub async fn peer(&self) -> anyhow::Result<String> {
        match &self.etcd {
            Some(etcd) => etcd.version().await,
            None => Ok(String::new()),
        }
    }
}

pub async fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let pair = Pair::up().await?;
    let peer = pair.peer().await?;
    let (rounds, length) = match quick {
        true => (3, Duration::from_secs(2)),
        false => (5, Duration::from_secs(4)),
    };
    let mut measurements = Vec::new();
    for (clients, spread) in ROWS {
        let mut row = Row {
            spread,
            ..Row::default()
        };
        for round in 0..rounds {
            row.round(&pair, clients, length, round % 2 == 0).await?;
        }
        let place = if spread { "" } else { " at the leader" };
        let name = format!("mutations, {clients} clients{place}");
        measurements.push(row.measurement(&name, &peer)?);
    }
    measurements.extend(latency(&pair, rounds, length).await?);
    let batches = batch::run(&pair, quick).await?;
    measurements.extend(batches);
    Ok(measurements)
}

/// The results of each round for one number of clients.
#[derive(Default)]
struct Row {
    spread: bool,
    ours: Vec<f64>,
    theirs: Vec<f64>,
    p99_ms: [Vec<f64>; 2],
    errors: u64,
}

impl Row {
    async fn round(
        &mut self,
        pair: &Pair,
        clients: usize,
        length: Duration,
        ours_first: bool,
    ) -> anyhow::Result<()> {
        for ours in [ours_first, !ours_first] {
            if ours {
                self.ours(pair, clients, length).await?;
            } else if let Some(etcd) = &pair.etcd {
                let target = Target::Etcd(etcd);
                let addresses = etcd.by_role(self.spread).await?;
                let sum = load::run(&target, &addresses, clients, length).await?;
                self.theirs.push(sum.rate);
                self.p99_ms[1].push(sum.permille(990));
                self.errors += sum.errors;
            }
        }
        Ok(())
    }

    async fn ours(&mut self, pair: &Pair, clients: usize, length: Duration) -> anyhow::Result<()> {
        let addresses = pair.endpoints.addresses(&pair.cloud, self.spread)?;
        let target = Target::Nube(&pair.endpoints, pair.node.clone());
        let before = commit_index(&pair.cloud)?;
        let sum = load::run(&target, &addresses, clients, length).await?;
        let entries = commit_index(&pair.cloud)?.saturating_sub(before);
        anyhow::ensure!(
            entries >= sum.times_ms.len() as u64,
            "{} answers and only {entries} log entries",
            sum.times_ms.len()
        );
        self.ours.push(sum.rate);
        self.p99_ms[0].push(sum.permille(990));
        self.errors += sum.errors;
        tokio::time::sleep(STORES_SETTLE).await;
        Ok(())
    }

    fn measurement(&self, name: &str, peer: &str) -> anyhow::Result<Measurement> {
        let measurement = match self.theirs.is_empty() {
            true => Measurement::alone(name, "1/s", &self.ours)?,
            false => Measurement::beside(name, "1/s", &self.ours, peer, &self.theirs)?
                .aim(Aim::AtLeast(1.0)),
        };
        let worst = |times: &[f64]| times.iter().copied().fold(f64::NAN, f64::max);
        let [ours, theirs] = &self.p99_ms;
        Ok(measurement.note(format!(
            "worst p99 {:.1} ms, the peer's {:.1} ms; {} errors",
            worst(ours),
            worst(theirs),
            self.errors
        )))
    }
}

/// The latency of one client on the leader, relative to `fdatasync` measured around it.
async fn latency(pair: &Pair, rounds: usize, length: Duration) -> anyhow::Result<Vec<Measurement>> {
    let mut floor = Floor::open(pair.cloud.scratch())?;
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    let mut disk = Vec::new();
    for _ in 0..rounds {
        let mut sorted = floor.run(length / 4)?;
        let addresses = pair.endpoints.addresses(&pair.cloud, false)?;
        let target = Target::Nube(&pair.endpoints, pair.node.clone());
        let sum = load::run(&target, &addresses, 1, length / 2).await?;
        ours.push(sum.permille(500));
        if let Some(etcd) = &pair.etcd {
            let addresses = etcd.by_role(false).await?;
            let sum = load::run(&Target::Etcd(etcd), &addresses, 1, length / 2).await?;
            theirs.push(sum.permille(500));
        }
        sorted.extend(floor.run(length / 4)?);
        sorted.sort_by(f64::total_cmp);
        disk.push(sorted[sorted.len() / 2]);
    }
    let name = "commit latency, 1 client at the leader";
    let measurement =
        Measurement::beside(name, "ms", &ours, "fdatasync floor", &disk)?.aim(Aim::AtMost(3.0));
    let beside: Vec<f64> = theirs.iter().zip(&disk).map(|(t, d)| t / d).collect();
    let beside = crate::measurement::Spread::of(&beside).map_or(f64::NAN, |spread| spread.median);
    Ok(vec![measurement.note(format!("etcd's ratio: {beside:.1}"))])
}

fn commit_index(cloud: &Cloud) -> anyhow::Result<u64> {
    let cluster = cloud.json(&["cluster", "status"])?;
    let index = cluster["commit_index"].as_str().context("a commit index")?;
    Ok(index.parse()?)
}
