//! Asks hosts for the measurements of their instances.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use nube_proto::agent::v1::{MetricsReport, MetricsTarget, open_stream};
use nube_proto::v1::{self, MetricsPeriod};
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
    period: Option<MetricsPeriod>,
) -> Result<MetricsReport, Status> {
    let kind = open_stream::Kind::Metrics(MetricsTarget {
        instance_ids: instances
            .iter()
            .map(|instance| instance.id.to_string())
            .collect(),
        with_history: period.is_some(),
        period: period.unwrap_or_default().into(),
        inactive_instance_ids: instances
            .iter()
            .filter(|instance| instance.state != InstanceState::Running || instance.is_asleep())
            .map(|instance| instance.id.to_string())
            .collect(),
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

/// Removes the samples that were not requested. An agent before 0.4.0 sends an hour for any period.
fn limit_history(metrics: &mut v1::InstanceMetrics, period: Option<MetricsPeriod>) {
    match period {
        None => metrics.history.clear(),
        Some(period) if period.span_ms() == metrics.period().span_ms() => {
            metrics.history.truncate(METRICS_SAMPLES_MAX);
        }
        Some(_) => {
            metrics.history.clear();
            metrics.problem = "its host keeps only the last hour until it is upgraded".to_owned();
        }
    }
}

/// The metrics of instances that are all on one host.
async fn measure_host(
    context: &Context,
    instances: Vec<&Instance>,
    period: Option<MetricsPeriod>,
    deadline: tokio::time::Instant,
) -> Vec<v1::InstanceMetrics> {
    let report = tokio::time::timeout_at(deadline, ask(context, &instances, period)).await;
    let (report, host_problem) = match report {
        Ok(Ok(report)) => (report, None),
        Ok(Err(status)) => (MetricsReport::default(), Some(status.message().to_owned())),
        Err(_) => (
            MetricsReport::default(),
            Some("its host did not answer".to_owned()),
        ),
    };
    let mut measured = BTreeMap::new();
    for mut metrics in report.instances {
        limit_history(&mut metrics, period);
        measured.insert(metrics.instance_id.clone(), metrics);
    }
    let instance_metrics = |instance: &Instance| {
        let instance_id = instance.id.to_string();
        let measured = measured.remove(&instance_id).unwrap_or_default();
        let is_missing = measured.current.is_none() && instance.state == InstanceState::Running;
        let problem = match &host_problem {
            Some(problem) => problem.clone(),
            None if !measured.problem.is_empty() => measured.problem,
            None if !is_missing => String::new(),
            None if instance.is_asleep() => "it is not measured while it sleeps".to_owned(),
            None => "it has not been measured yet".to_owned(),
        };
        v1::InstanceMetrics {
            instance_id,
            instance_name: instance.name.to_string(),
            vcpus: instance.vcpus,
            memory_mib: instance.memory.0,
            disk_mib: instance.disk.0,
            current: measured.current,
            history: measured.history,
            problem,
            period: period.unwrap_or_default().into(),
            period_end_ms: measured.period_end_ms,
        }
    };
    instances.into_iter().map(instance_metrics).collect()
}

/// Returns one result for each instance, in id order. Without a period, the results have no history.
pub async fn measure(
    context: &Context,
    instances: Vec<&Instance>,
    period: Option<MetricsPeriod>,
) -> Vec<v1::InstanceMetrics> {
    let mut by_host: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for instance in instances {
        by_host.entry(instance.node).or_default().push(instance);
    }
    let deadline = tokio::time::Instant::now() + ANSWER_MAX;
    let asking = by_host
        .into_values()
        .map(|instances| measure_host(context, instances, period, deadline));
    let asking = futures::stream::iter(asking.collect::<Vec<_>>());
    let mut measured = asking.buffer_unordered(HOSTS_AT_ONCE).concat().await;
    measured.sort_by(|a, b| a.instance_id.cmp(&b.instance_id));
    measured
}

#[cfg(test)]
mod test {
    use MetricsPeriod::{Hour, Month, Unspecified};

    use super::*;

    #[test]
    fn the_hour_of_an_older_agent_does_not_pass_for_a_month() {
        for (answered, requested, is_kept) in [
            (Unspecified, Hour, true),
            (Unspecified, Month, false),
            (Month, Month, true),
        ] {
            let mut metrics = v1::InstanceMetrics {
                history: vec![v1::MetricsSample::default()],
                period: answered.into(),
                ..v1::InstanceMetrics::default()
            };
            limit_history(&mut metrics, Some(requested));
            assert_eq!(metrics.history.len(), usize::from(is_kept));
            assert_eq!(metrics.problem.is_empty(), is_kept);
        }
    }
}
