//! Measures the time for an empty scaling group to have ten thousand healthy members, against one
//! thousand, on the same simulated hosts.

use std::time::{Duration, Instant};

use nube_harness::{Cloud, eventually};
use nube_proto::v1::scaling_group_service_client::ScalingGroupServiceClient;
use nube_proto::v1::{GetScalingGroupRequest, UpdateScalingGroupRequest};

use crate::endpoints::Endpoints;
use crate::measurement::{Aim, Measurement};
use crate::simulated;

const HOSTS: u32 = 8;
const SMALL: u32 = 1_000;
const LARGE: u32 = 10_000;
const RATIO_MAX: f64 = 12.0;
const GROUP: &str = "pool";
const LIMIT: Duration = Duration::from_secs(900);
const POLL: Duration = Duration::from_millis(50);

pub async fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let cloud = simulated::up(HOSTS)?;
    let mut small = Vec::new();
    let mut large = Vec::new();
    for _ in 0..if quick { 1 } else { 3 } {
        for (size, times) in [(SMALL, &mut small), (LARGE, &mut large)] {
            let create = format!(
                "scaling-group create {GROUP} micro --size 0 --max {LARGE} --warmup 0 --grace 1h"
            );
            cloud.ctl(&create.split(' ').collect::<Vec<_>>())?;
            times.push(grow_seconds(&cloud, size).await?);
            cloud.ctl(&["scaling-group", "delete", GROUP, "--yes"])?;
            eventually("the members are deleted", LIMIT, || {
                std::thread::sleep(Duration::from_secs(1));
                let left = cloud.json(&["list"])?["instances"].as_array().map(Vec::len);
                anyhow::ensure!(left == Some(0), "{left:?} are left");
                Ok(())
            })?;
        }
    }
    let name = format!("scaling group from 0 to {LARGE} healthy members");
    let measurement = Measurement::beside(&name, "s", &large, &format!("0 to {SMALL}"), &small)?;
    let note = format!("three controllers, {HOSTS} simulated hosts, no warm-up");
    Ok(vec![measurement.aim(Aim::AtMost(RATIO_MAX)).note(note)])
}

async fn grow_seconds(cloud: &Cloud, size: u32) -> anyhow::Result<f64> {
    let endpoints = Endpoints::read(cloud)?;
    let leader = endpoints.addresses(cloud, false)?;
    let mut client = ScalingGroupServiceClient::new(endpoints.connect(&leader[0]).await?);
    let request = UpdateScalingGroupRequest {
        request_id: uuid::Uuid::new_v4().to_string(),
        scaling_group: GROUP.to_owned(),
        desired: Some(size),
        ..UpdateScalingGroupRequest::default()
    };
    let begun = Instant::now();
    let mut group = client.update_scaling_group(request).await?.into_inner();
    while group.healthy < size {
        let is_on_course = group.problem.is_empty() && begun.elapsed() < LIMIT;
        anyhow::ensure!(is_on_course, "{group:?}");
        tokio::time::sleep(POLL).await;
        let scaling_group = group.id.clone();
        let request = GetScalingGroupRequest { scaling_group };
        match client.get_scaling_group(request).await {
            // Clients retry this, and the time keeps running.
            Err(status) if status.code() == tonic::Code::Unavailable => {
                eprintln!(
                    "{size} members, {:.1?}: {}",
                    begun.elapsed(),
                    status.message()
                );
            }
            answer => group = answer?.into_inner(),
        }
    }
    Ok(begun.elapsed().as_secs_f64())
}
