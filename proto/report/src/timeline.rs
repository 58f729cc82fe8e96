//! Collects an instance's events and the explanation of its placement.

use nube_client::error::{Exit, Result};
use nube_client::{Client, event};
use nube_present::instance::Timeline;
use nube_proto::rpc;
use nube_proto::v1::{GetInstanceRequest, Instance, ListEventsRequest};

/// Collects the timeline of an instance, with its newest `events_max` events. `instance` is `None`
/// if its record is gone.
pub async fn timeline(
    client: &Client,
    name: String,
    id: String,
    instance: Option<Instance>,
    events_max: usize,
) -> Result<Timeline> {
    let query = ListEventsRequest {
        resource: id.clone(),
        ..ListEventsRequest::default()
    };
    let mut history = event::newest(client, query, events_max).await?;
    history.events.reverse();
    let request = GetInstanceRequest {
        instance: id.clone(),
        ..GetInstanceRequest::default()
    };
    let explained = client.call("explain", rpc::ExplainInstance(request)).await;
    let placement = match explained {
        Ok(placement) => Some(placement),
        // The placement is deleted with the instance's record.
        Err(error) if error.exit() == Exit::NotFound => None,
        Err(error) => return Err(error),
    };
    Ok(Timeline {
        name,
        id,
        instance,
        events: history.events,
        placement,
        oldest_revision: history.oldest_revision,
    })
}
