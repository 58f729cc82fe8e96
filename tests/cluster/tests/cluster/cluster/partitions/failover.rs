//! Measures failover: the time from a SIGKILL of the leader to the next acknowledged write.

use std::time::{Duration, Instant};

use anyhow::Context;
use nube_harness::lab::Lab;
use nube_proto::v1;
use nube_proto::v1::node_service_client::NodeServiceClient;
use uuid::Uuid;

use super::client::Controllers;
use super::settle;

/// Only detects a stuck cluster and is not a performance requirement.
const PATIENCE: Duration = Duration::from_secs(30);
/// Shorter than an election, so that a call waiting on the dead leader is retried.
const ATTEMPT: Duration = Duration::from_millis(400);

pub struct Measurements {
    recoveries: Vec<Duration>,
}

impl Measurements {
    /// Uses the nearest-rank method.
    pub fn percentile(&self, percent: usize) -> Duration {
        let mut sorted = self.recoveries.clone();
        sorted.sort_unstable();
        let rank = (sorted.len() * percent).div_ceil(100).max(1);
        sorted.get(rank - 1).copied().unwrap_or_default()
    }
}

/// Kills the leader `kills` times, letting the cluster recover in between.
pub fn measure(
    lab: &mut Lab,
    runtime: &tokio::runtime::Runtime,
    controllers: &Controllers,
    kills: usize,
) -> anyhow::Result<Measurements> {
    let node = runtime.block_on(settle::node(controllers, "host-1"))?.id;
    let mut recoveries = Vec::new();
    for number in 0..kills {
        let leader = format!(
            "controller-{}",
            runtime.block_on(settle::leader(controllers))?
        );
        lab.daemon(&leader)?.kill()?;
        let begun = Instant::now();
        runtime
            .block_on(write(controllers, &node, number))
            .with_context(|| format!("A10: kill {number}, of {leader}"))?;
        recoveries.push(begun.elapsed());
        lab.start(&leader)?;
        runtime.block_on(settle::settle(controllers))?;
    }
    Ok(Measurements { recoveries })
}

/// Sends one write to all controllers at once, so that the result does not depend on which one a
/// client tries first.
async fn write(controllers: &Controllers, node: &str, number: usize) -> anyhow::Result<()> {
    let request = v1::SetNodeLabelsRequest {
        request_id: Uuid::new_v4().to_string(),
        node: node.to_owned(),
        labels: [("failover".to_owned(), number.to_string())].into(),
        remove: Vec::new(),
    };
    let tries = (0..controllers.count()).map(|controller| {
        let channel = controllers.channel(controller);
        let request = request.clone();
        Box::pin(async move {
            loop {
                let call = NodeServiceClient::new(channel.clone());
                let answer = ask(call, request.clone()).await;
                if answer {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        })
    });
    let first = futures::future::select_all(tries);
    tokio::time::timeout(PATIENCE, first)
        .await
        .context("no write was acknowledged")?;
    Ok(())
}

async fn ask(
    mut client: NodeServiceClient<tonic::transport::Channel>,
    request: v1::SetNodeLabelsRequest,
) -> bool {
    let answer = tokio::time::timeout(ATTEMPT, client.set_node_labels(request)).await;
    matches!(answer, Ok(Ok(_)))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn percentiles_are_the_nearest_rank() {
        let measurements = Measurements {
            recoveries: (1..=50).rev().map(Duration::from_millis).collect(),
        };
        assert_eq!(measurements.percentile(50), Duration::from_millis(25));
        assert_eq!(measurements.percentile(99), Duration::from_millis(50));
        assert_eq!(measurements.percentile(0), Duration::from_millis(1));
    }
}
