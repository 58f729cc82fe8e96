//! Measures the time from a SIGKILL of the leader to the next committed write, alternating with
//! etcd.
//!
//! After the kill, writes go to the survivors at a fixed interval without waiting for earlier
//! responses. The first success stops the clock.

use std::time::{Duration, Instant};

use nube_harness::eventually;
use tokio::sync::mpsc;

use crate::launch::LIMIT;
use crate::measurement::{Aim, Measurement};
use crate::mutations::Pair;
use crate::write::{Target, Writer};

/// The interval between writes, and so the resolution of the result.
const STEP: Duration = Duration::from_millis(10);
/// Stops a hung run.
const ATTEMPTS_MAX: usize = 6_000;
/// Lets followers catch up before the next kill.
const REST: Duration = Duration::from_millis(1_500);

pub async fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let mut pair = Pair::up().await?;
    let peer = pair.peer().await?;
    let kills = if quick { 3 } else { 7 };
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..kills {
        ours.push(kill_ours(&pair).await?);
        if pair.etcd.is_some() {
            theirs.push(kill_theirs(&mut pair).await?);
        }
    }
    let name = "leader kill -9 to the next write";
    let measurement = match theirs.is_empty() {
        true => Measurement::alone(name, "s", &ours)?,
        false => Measurement::beside(name, "s", &ours, &peer, &theirs)?.aim(Aim::AtMost(0.2)),
    };
    Ok(vec![measurement.note(format!("{kills} kills each"))])
}

async fn kill_ours(pair: &Pair) -> anyhow::Result<f64> {
    let cloud = &pair.cloud;
    tokio::time::sleep(REST).await;
    let leads = pair.endpoints.addresses(cloud, false)?;
    let mut survivors = pair.endpoints.addresses(cloud, true)?;
    survivors.retain(|address| !leads.contains(address));
    let process = cloud.process(&format!("controller-{}", cloud.leader()?))?;
    let target = Target::Nube(&pair.endpoints, pair.node.clone());
    let writers = connect(&target, &survivors).await?;
    let begun = Instant::now();
    process.kill()?;
    while process.is_alive() {
        tokio::task::yield_now().await;
    }
    let time = race(writers, begun).await?;
    cloud.start()?;
    eventually("every controller answers", LIMIT, || {
        let cluster = cloud.json(&["cluster", "status"])?;
        let members = cluster["members"].as_array().map_or(&[][..], Vec::as_slice);
        let silent = |member: &serde_json::Value| member["reachable"] != true;
        anyhow::ensure!(!members.iter().any(silent), "{cluster}");
        Ok(())
    })?;
    Ok(time)
}

async fn kill_theirs(pair: &mut Pair) -> anyhow::Result<f64> {
    let Some(etcd) = &mut pair.etcd else {
        anyhow::bail!("there is no peer");
    };
    tokio::time::sleep(REST).await;
    let leader = etcd.ready().await?;
    let mut survivors = etcd.addresses();
    survivors.remove(leader);
    let writers = connect(&Target::Etcd(etcd), &survivors).await?;
    let begun = Instant::now();
    etcd.kill(leader)?;
    let time = race(writers, begun).await?;
    etcd.restart(leader)?;
    etcd.ready().await?;
    Ok(time)
}

/// Connects before the kill, so that connection setup is not measured.
async fn connect(target: &Target<'_>, survivors: &[String]) -> anyhow::Result<Vec<Writer>> {
    let mut writers = Vec::new();
    for (n, address) in survivors.iter().enumerate() {
        writers.push(target.writer(target.connect(address).await?, n));
    }
    Ok(writers)
}

/// Seconds from `begun` to the first committed write.
async fn race(writers: Vec<Writer>, begun: Instant) -> anyhow::Result<f64> {
    let (done, mut first) = mpsc::channel(1);
    for attempt in 0..ATTEMPTS_MAX {
        let mut writer = writers[attempt % writers.len()].clone();
        let done = done.clone();
        tokio::spawn(async move {
            if writer.write().await.is_ok() {
                // Only the first success matters.
                let _ = done.try_send(begun.elapsed());
            }
        });
        if let Ok(Some(time)) = tokio::time::timeout(STEP, first.recv()).await {
            return Ok(time.as_secs_f64());
        }
    }
    anyhow::bail!("no write after the kill")
}
