//! Measures instances created per second in launches of a hundred, each a single log entry.
//! Compares with etcd puts per second from the same number of clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use nube_types::limits::INSTANCES_PER_LAUNCH_MAX;
use tonic::transport::Channel;

use crate::endpoints::Endpoints;
use crate::load;
use crate::measurement::{Aim, Measurement};
use crate::mutations::Pair;
use crate::simulated;
use crate::tenant::{Tenant, launch_of};
use crate::write::Target;

const CLIENTS: usize = 16;
const NODES: u32 = 8;

/// Uses the etcd of `pair`, but starts its own cluster.
pub async fn run(pair: &Pair, quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let cloud = simulated::up(NODES)?;
    let endpoints = Endpoints::read(&cloud)?;
    let (rounds, launches) = if quick { (3, 16) } else { (3, 32) };
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..rounds {
        let addresses = endpoints.addresses(&cloud, true)?;
        ours.push(rate(&endpoints, &addresses, launches).await?);
        if let Some(etcd) = &pair.etcd {
            let length = Duration::from_secs(2);
            let target = Target::Etcd(etcd);
            let addresses = etcd.addresses();
            theirs.push(load::run(&target, &addresses, CLIENTS, length).await?.rate);
        }
    }
    let name = format!("instances by count={INSTANCES_PER_LAUNCH_MAX}, {CLIENTS} clients");
    let measurement = match theirs.is_empty() {
        true => Measurement::alone(&name, "1/s", &ours)?,
        false => {
            Measurement::beside(&name, "1/s", &ours, "etcd puts", &theirs)?.aim(Aim::AtLeast(20.0))
        }
    };
    let note = format!(
        "{} launches a round, placed on {NODES} simulated hosts that start them meanwhile",
        launches
    );
    Ok(vec![measurement.note(note)])
}

/// Instances per second for `launches` launches, shared among all clients.
async fn rate(endpoints: &Endpoints, addresses: &[String], launches: usize) -> anyhow::Result<f64> {
    let mut channels = Vec::new();
    for address in addresses {
        channels.push(endpoints.connect(address).await?);
    }
    let next = Arc::new(AtomicUsize::new(0));
    let begun = Instant::now();
    let clients = channels.iter().cycle().take(CLIENTS);
    let tasks: Vec<_> = clients
        .map(|channel| tokio::spawn(client(channel.clone(), Arc::clone(&next), launches)))
        .collect();
    let mut made = 0;
    for task in tasks {
        made += task.await??;
    }
    Ok(made as f64 / begun.elapsed().as_secs_f64())
}

async fn client(
    channel: Channel,
    next: Arc<AtomicUsize>,
    launches: usize,
) -> anyhow::Result<usize> {
    let tenant = Tenant::default_on(channel);
    let mut made = 0;
    loop {
        let n = next.fetch_add(1, Ordering::Relaxed);
        if n >= launches {
            return Ok(made);
        }
        made += tenant
            .launch(launch_of(INSTANCES_PER_LAUNCH_MAX, "", ""))
            .await?
            .len();
    }
}
