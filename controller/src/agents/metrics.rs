//! Asks hosts for the measurements of their instances.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use nube_proto::agent::v1::{MetricsReport, MetricsTarget, open_stream};
use nube_proto::v1;
use nube_state::{Instance, InstanceState};
use nube_types::limits::{MESSAGE_BYTES_MAX, METRICS_SAMPLES_MAX};
use prost::Message;
use tonic::Status;

use crate::context::Context;
use crate::sessions::attach::FromGuest;

/// All hosts share this deadline, so that a silent one does not make the client retry.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// Each host that is asked takes one of the project's streams.
const HOSTS_AT_ONCE: usize = 64;

/// Requests the measurements of instances that are all on one host. There must be at least one.
async fn ask(
    context: &Context,
    instances: &[&Instance],
    with_history: bool,
) -> Result<MetricsReport, Status> {
    let kind = open_stream::Kind::Metrics(MetricsTarget {
        instance_ids: instances
            .iter()
            .map(|instance| instance.id.to_string())
            .collect(),
        with_history,
    });
    let mut attached = context
        .agents
        .open_stream(instances[0], kind, Duration::ZERO)
        .await?;
    let mut bytes = Vec::new();
    while bytes.len() < MESSAGE_BYTES_MAX
        && let Some(FromGuest::Data(data)) = attached.up.next().await.transpose()?
    {
        bytes.extend_from_slice(&data);
    }
    MetricsReport::decode(&*bytes).map_err(|_| Status::unknown("its host's answer is malformed"))
}

/// The metrics of instances that are all on one host.
async fn measure_host(
    context: &Context,
    instances: Vec<&Instance>,
    with_history: bool,
    deadline: tokio::time::Instant,
) -> Vec<v1::InstanceMetrics> {
    let report = tokio::time::timeout_at(deadline, ask(context, &instances, with_history)).await;
    // `problem` is shown for each running instance that has no current measurement.
    let (report, problem) = match report {
        Ok(Ok(report)) => (report, "it has not been measured yet".to_owned()),
        Ok(Err(status)) => (MetricsReport::default(), status.message().to_owned()),
        Err(_) => (
            MetricsReport::default(),
            "its host did not answer".to_owned(),
        ),
    };
    let by_id = report
        .instances
        .into_iter()
        .map(|metrics| (metrics.instance_id.clone(), metrics));
    let mut measured: BTreeMap<_, _> = by_id.collect();
    let instance_metrics = |instance: &Instance| {
        let instance_id = instance.id.to_string();
        let mut measured = measured.remove(&instance_id).unwrap_or_default();
        measured
            .history
            .truncate(if with_history { METRICS_SAMPLES_MAX } else { 0 });
        let is_missing = measured.current.is_none() && instance.state == InstanceState::Running;
        v1::InstanceMetrics {
            instance_id,
            instance_name: instance.name.to_string(),
            vcpus: instance.vcpus,
            memory_mib: instance.memory.0,
            disk_mib: instance.disk.0,
            current: measured.current,
            history: measured.history,
            problem: if is_missing {
                problem.clone()
            } else {
                String::new()
            },
        }
    };
    instances.into_iter().map(instance_metrics).collect()
}

/// One result for each instance, in id order.
pub async fn measure(
    context: &Context,
    instances: Vec<&Instance>,
    with_history: bool,
) -> Vec<v1::InstanceMetrics> {
    let mut by_host: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for instance in instances {
        by_host.entry(instance.node).or_default().push(instance);
    }
    let deadline = tokio::time::Instant::now() + ANSWER_MAX;
    let asking = by_host
        .into_values()
        .map(|instances| measure_host(context, instances, with_history, deadline));
    let asking = futures::stream::iter(asking.collect::<Vec<_>>());
    let mut measured = asking.buffer_unordered(HOSTS_AT_ONCE).concat().await;
    measured.sort_by(|a, b| a.instance_id.cmp(&b.instance_id));
    measured
}
