//! Requests that a host answers with one message.

use std::time::Duration;

use futures::StreamExt;
use nube_proto::agent::v1::open_stream::Kind;
use nube_types::{InstanceId, NodeId, ProjectId};
use tonic::Status;

use super::Agents;
use super::attach::FromGuest;

/// The inventory of a host with 10,000 instances is a quarter of this.
const ANSWER_BYTES_MAX: usize = 12 << 20;

impl Agents {
    /// Asks a host for the one message that a stream of this kind carries.
    pub async fn ask<M: prost::Message + Default>(
        &self,
        place: (NodeId, ProjectId, InstanceId),
        kind: Kind,
        deadline: Duration,
    ) -> Result<M, Status> {
        let asking = async {
            let opening = self.open_stream_to(place, kind, Duration::ZERO);
            let mut attached = opening.await?;
            let mut bytes = Vec::new();
            while let Some(FromGuest::Data(data)) = attached.up.next().await.transpose()? {
                bytes.extend_from_slice(&data);
                if bytes.len() > ANSWER_BYTES_MAX {
                    return Err(Status::unavailable("the host's answer is too long"));
                }
            }
            M::decode(&*bytes).map_err(|_| Status::unavailable("the host's answer is malformed"))
        };
        let answer = tokio::time::timeout(deadline, asking).await;
        answer.unwrap_or_else(|_| Err(Status::unavailable("the host did not answer in time")))
    }
}
