//! The metrics service. Controllers store nothing: each call asks the instances' hosts.

use nube_proto::v1;
use nube_proto::v1::metrics_service_server::MetricsService;
use nube_state::InstanceState;
use nube_types::label;
use tonic::{Request, Response};

use super::stream;
use crate::agents::metrics::measure;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::{Reply, page, status};

pub struct Service {
    pub context: SharedContext,
}

#[tonic::async_trait]
impl MetricsService for Service {
    async fn get_instance_metrics(
        &self,
        request: Request<v1::GetInstanceMetricsRequest>,
    ) -> Reply<v1::InstanceMetrics> {
        let (caller, message) = auth::take(request)?;
        let period = match v1::MetricsPeriod::try_from(message.period) {
            Ok(v1::MetricsPeriod::Unspecified) => v1::MetricsPeriod::Hour,
            Ok(period) => period,
            Err(_) => {
                return Err(status::invalid(
                    "period",
                    "an hour, a day, a week or a month",
                ));
            }
        };
        let instance = stream::find(&self.context, caller.project, &message.instance).await?;
        let mut metrics = measure(&self.context, vec![&instance], Some(period)).await;
        Ok(Response::new(metrics.pop().unwrap_or_default()))
    }

    async fn list_instance_metrics(
        &self,
        request: Request<v1::ListInstanceMetricsRequest>,
    ) -> Reply<v1::ListInstanceMetricsResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let wanted = state
            .instances_of(caller.project, page::after(&message.page_token)?)
            .filter(|instance| instance.state == InstanceState::Running)
            .filter(|instance| label::matches(&instance.labels, &message.labels));
        let (page, next_page_token) = page::cut(
            wanted,
            |instance| instance.id,
            message.page_size,
            &message.page_token,
        )?;
        let instances = measure(&self.context, page, None).await;
        Ok(Response::new(v1::ListInstanceMetricsResponse {
            instances,
            next_page_token,
            revision: state.index,
        }))
    }
}
