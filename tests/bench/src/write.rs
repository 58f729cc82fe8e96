//! One durable, replicated write to Nube or etcd, over gRPC with mutual TLS.
//!
//! For Nube it drains or uncordons a node with a new request id: a log entry of about a hundred
//! bytes, with a stored response. For etcd it sets one key to a value of the same size.

use nube_proto::v1::ChangeNodeRequest;
use nube_proto::v1::node_service_client::NodeServiceClient;
use tonic::Status;
use tonic::transport::Channel;

use crate::endpoints::Endpoints;
use crate::etcd::Etcd;
use crate::etcd::api::PutRequest;
use crate::etcd::api::kv_client::KvClient;

/// The size of Nube's log entry.
const VALUE_BYTES: usize = 100;

pub enum Target<'a> {
    /// The endpoints, and the node to drain and uncordon.
    Nube(&'a Endpoints, String),
    Etcd(&'a Etcd),
}

impl Target<'_> {
    pub async fn connect(&self, address: &str) -> anyhow::Result<Channel> {
        match self {
            Self::Nube(endpoints, _) => endpoints.connect(address).await,
            Self::Etcd(etcd) => etcd.connect(address).await,
        }
    }

    /// Creates the writer for client number `n`.
    pub fn writer(&self, channel: Channel, n: usize) -> Writer {
        match self {
            Self::Nube(_, node) => Writer::Nube {
                client: NodeServiceClient::new(channel),
                node: node.clone(),
                drain: n.is_multiple_of(2),
            },
            Self::Etcd(_) => Writer::Etcd {
                client: KvClient::new(channel),
                key: format!("bench/{n:010}"),
            },
        }
    }
}

#[derive(Clone)]
pub enum Writer {
    Nube {
        client: NodeServiceClient<Channel>,
        node: String,
        drain: bool,
    },
    Etcd {
        client: KvClient<Channel>,
        key: String,
    },
}

impl Writer {
    /// Returns when the write is committed.
    pub async fn write(&mut self) -> Result<(), Status> {
        match self {
            Self::Nube {
                client,
                node,
                drain,
            } => {
                let request = ChangeNodeRequest {
                    request_id: uuid::Uuid::new_v4().to_string(),
                    node: node.clone(),
                };
                *drain = !*drain;
                match *drain {
                    false => client.drain_node(request).await?,
                    true => client.uncordon_node(request).await?,
                };
            }
            Self::Etcd { client, key } => {
                let request = PutRequest {
                    key: key.clone().into_bytes(),
                    value: vec![7; VALUE_BYTES],
                };
                client.put(request).await?;
            }
        }
        Ok(())
    }
}
