//! Measures how launch and list latency scale with the number of instances: a thousand against a
//! million in the in-process state machine, and a thousand against ten thousand on real controllers
//! with simulated hosts.
//!
//! In process, a launch is one entry plus publishing the view, and a list is one page. Placement is
//! excluded, because it does not depend on the instance count and would only improve the ratio.

use std::time::{Duration, Instant};

use nube_proto::v1::instance_service_client::InstanceServiceClient;
use nube_proto::v1::{Instance, InstanceState, ListInstancesRequest, ListInstancesResponse};
use nube_types::InstanceId;
use nube_types::limits::{INSTANCES_MAX, INSTANCES_PER_LAUNCH_MAX, PAGE_SIZE_DEFAULT};
use tonic::transport::Channel;

use crate::cluster::{Cluster, PROJECT};
use crate::endpoints::Endpoints;
use crate::launch::LIMIT;
use crate::measurement::{Aim, Measurement, Spread};
use crate::{batch, simulated};

const NODES: u64 = 1_000;
const SMALL: u64 = 1_000;
const HOSTS: u32 = 8;
/// Just below the cluster's limit, so that the timed launches are accepted.
const LARGE: u64 = INSTANCES_MAX as u64 - 10_000;
const RATIO_MAX: f64 = 1.1;
/// Calls per sample, because a single call is as short as the timer's noise.
const CALLS: u32 = 50;

pub async fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let (large, rounds) = if quick { (100_000, 21) } else { (LARGE, 41) };
    let mut measurements = in_process(large, rounds)?;
    measurements.extend(real(if quick { 4_000 } else { 10_000 }, rounds).await?);
    Ok(measurements)
}

fn in_process(large: u64, rounds: usize) -> anyhow::Result<Vec<Measurement>> {
    let mut clusters = [Cluster::new(NODES)?, Cluster::new(NODES)?];
    for (cluster, size) in clusters.iter_mut().zip([SMALL, large]) {
        cluster.launch_to(size)?;
        cluster.run_all()?;
    }
    let (mut launches, mut lists) = ([Vec::new(), Vec::new()], [Vec::new(), Vec::new()]);
    for _ in 0..rounds {
        for (place, cluster) in clusters.iter_mut().enumerate() {
            launches[place].push(launch_us(cluster)?);
            lists[place].push(list_us(cluster));
        }
    }
    let measurement = |name: &str, [small, big]: &[Vec<f64>; 2]| {
        let name = format!("{name}, {large} instances, in process");
        let peer = format!("{SMALL} instances");
        Measurement::beside(&name, "us", big, &peer, small).map(|f| f.aim(Aim::AtMost(RATIO_MAX)))
    };
    Ok(vec![
        measurement("launch", &launches)?,
        measurement("page", &lists)?,
    ])
}

fn launch_us(cluster: &mut Cluster) -> anyhow::Result<f64> {
    let commands: Result<Vec<_>, _> = (0..CALLS).map(|_| cluster.launch_command(1)).collect();
    let commands = commands?;
    let begun = Instant::now();
    for command in commands {
        cluster.commit(command)?;
    }
    Ok(begun.elapsed().as_secs_f64() * 1e6 / f64::from(CALLS))
}

/// Microseconds to read one page from the middle of the id range.
fn list_us(cluster: &Cluster) -> f64 {
    let begun = Instant::now();
    let mut seen = 0;
    for _ in 0..CALLS {
        let after = Some(InstanceId(u64::MAX / 2));
        let page = cluster.state.instances_of(PROJECT, after);
        let living = page.filter(|instance| instance.holds_place());
        seen += std::hint::black_box(living.take(PAGE_SIZE_DEFAULT as usize).count());
    }
    std::hint::black_box(seen);
    begun.elapsed().as_secs_f64() * 1e6 / f64::from(CALLS)
}

/// The same over gRPC. One cluster grows, so the two sizes cannot alternate.
async fn real(large: usize, rounds: usize) -> anyhow::Result<Vec<Measurement>> {
    let cloud = simulated::up(HOSTS)?;
    let endpoints = Endpoints::read(&cloud)?;
    let leader = endpoints.addresses(&cloud, false)?;
    let channel = endpoints.connect(&leader[0]).await?;
    let mut made = 0;
    let (mut launches, mut lists) = (Vec::new(), Vec::new());
    for size in [usize::try_from(SMALL)?, large] {
        while made < size {
            let name = format!("fill-{made}");
            made += batch::launch(channel.clone(), &name, INSTANCES_PER_LAUNCH_MAX).await?;
        }
        let token = settle(&channel).await?;
        let (mut launch, mut list) = (Vec::new(), Vec::new());
        for round in 0..rounds {
            let begun = Instant::now();
            let name = format!("one-{size}-{round}");
            made += batch::launch(channel.clone(), &name, 1).await?;
            launch.push(begun.elapsed().as_secs_f64() * 1e3);
            let begun = Instant::now();
            page(&channel, &token).await?;
            list.push(begun.elapsed().as_secs_f64() * 1e3);
        }
        launches.push(launch);
        lists.push(list);
    }
    let measurement = |name: &str, times: &[Vec<f64>]| {
        let name = format!("{name}, {large} instances, three controllers");
        let peer = format!("{SMALL} instances");
        let measurement = Measurement::beside(&name, "ms", &times[1], &peer, &times[0])?;
        // The samples are not paired, so compare the medians.
        let ratio = measurement
            .peer
            .as_ref()
            .map(|p| measurement.ours.median / p.spread.median);
        let ratio = ratio.and_then(|ratio| Spread::of(&[ratio]));
        anyhow::Ok(
            Measurement {
                ratio,
                ..measurement
            }
            .aim(Aim::AtMost(RATIO_MAX)),
        )
    };
    Ok(vec![
        measurement("launch", &launches)?,
        measurement("middle page", &lists)?,
    ])
}

/// Waits until all instances are running, and returns the token of a page in the middle.
pub async fn settle(channel: &Channel) -> anyhow::Result<String> {
    let begun = Instant::now();
    loop {
        let (tokens, starting) = walk(channel).await?;
        if starting == 0 {
            return Ok(tokens[tokens.len() / 2].clone());
        }
        anyhow::ensure!(begun.elapsed() < LIMIT, "{starting} are starting still");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Returns the tokens of all pages, and the number of instances that are not running yet.
async fn walk(channel: &Channel) -> anyhow::Result<(Vec<String>, usize)> {
    let (mut tokens, mut starting) = (vec![String::new()], 0);
    loop {
        let token = tokens.last().cloned().unwrap_or_default();
        let answer = page(channel, &token).await?;
        let runs = |instance: &&Instance| instance.state() != InstanceState::Running;
        starting += answer.instances.iter().filter(runs).count();
        if answer.next_page_token.is_empty() {
            return Ok((tokens, starting));
        }
        tokens.push(answer.next_page_token);
    }
}

async fn page(channel: &Channel, token: &str) -> anyhow::Result<ListInstancesResponse> {
    let request = ListInstancesRequest {
        page_token: token.to_owned(),
        ..ListInstancesRequest::default()
    };
    let mut client = InstanceServiceClient::new(channel.clone());
    Ok(client.list_instances(request).await?.into_inner())
}
