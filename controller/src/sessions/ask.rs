//! Requests that a host answers with one message.

use std::time::Duration;

use futures::StreamExt;
use nube_proto::agent::v1::open_stream::Kind;
use nube_proto::agent::v1::{Inventory, InventoryTarget, SpeedTarget, ZerosTarget};
use nube_proto::v1::NodeSpeed;
use nube_types::{InstanceId, NodeId, ProjectId};
use tonic::Status;

use super::Agents;
use super::attach::FromGuest;

/// The inventory of a host with 10,000 instances is a quarter of this.
const ANSWER_BYTES_MAX: usize = 12 << 20;

const INVENTORY_DEADLINE: Duration = Duration::from_secs(10);

impl Agents {
    /// Asks a host for its inventory, with the full record of the disk whose ID is `in_full`.
    pub async fn inventory(&self, node: NodeId, in_full: String) -> Result<Inventory, Status> {
        let kind = Kind::Inventory(InventoryTarget { in_full });
        // No project has this id, so the streams count against no tenant's limit.
        self.ask(
            (node, ProjectId(0), InstanceId(0)),
            kind,
            INVENTORY_DEADLINE,
        )
        .await
    }

    /// Has a host measure itself, and then times what it sends to this controller.
    pub async fn measure(&self, node: NodeId) -> Result<NodeSpeed, Status> {
        /// The host needs about five seconds, and an emulated one with a slow disk ten times as long.
        const MEASURING_MAX: Duration = Duration::from_secs(120);
        const TRANSFER: Duration = Duration::from_secs(2);
        let place = (node, ProjectId(0), InstanceId(0));
        let speed: NodeSpeed = self
            .ask_guest(place, Kind::Speed(SpeedTarget {}), MEASURING_MAX)
            .await?;
        let mut zeros = self
            .open_stream_to(place, Kind::Zeros(ZerosTarget {}), Duration::ZERO)
            .await?;
        let mut bytes = 0;
        let counting = async {
            while let Some(FromGuest::Data(data)) = zeros.up.next().await.transpose()? {
                bytes += data.len();
            }
            Err(Status::unavailable("the host has ended the measurement"))
        };
        tokio::time::timeout(TRANSFER, counting)
            .await
            .unwrap_or(Ok(()))?;
        Ok(NodeSpeed {
            network_mib_per_s: bytes as f64 / f64::from(1 << 20) / TRANSFER.as_secs_f64(),
            ..speed
        })
    }

    /// Asks a host for the one message that a stream of this kind carries. `project` is the one
    /// whose limit of waiting streams applies, and `deadline` covers the whole exchange.
    pub async fn ask<M: prost::Message + Default>(
        &self,
        place: (NodeId, ProjectId, InstanceId),
        kind: Kind,
        deadline: Duration,
    ) -> Result<M, Status> {
        // No guest has to respond, so the host gets only `attach::GRACE` to open the stream.
        self.ask_within(place, kind, Duration::ZERO, deadline).await
    }

    /// Works like [`Self::ask`], for an answer that the host must wait for itself.
    pub async fn ask_guest<M: prost::Message + Default>(
        &self,
        place: (NodeId, ProjectId, InstanceId),
        kind: Kind,
        deadline: Duration,
    ) -> Result<M, Status> {
        self.ask_within(place, kind, deadline, deadline).await
    }

    async fn ask_within<M: prost::Message + Default>(
        &self,
        place: (NodeId, ProjectId, InstanceId),
        kind: Kind,
        guest_wait: Duration,
        deadline: Duration,
    ) -> Result<M, Status> {
        let asking = async {
            let opening = self.open_stream_to(place, kind, guest_wait);
            let mut attached = opening.await?;
            let mut bytes = Vec::new();
            // `FromGuest` is any message from the agent's end of a stream. Here the host itself
            // sends the answer in chunks, and anything but `Data` ends it.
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
