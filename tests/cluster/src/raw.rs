//! Calls any API method with arbitrary bytes, using the protobuf descriptors and a pass-through
//! codec.

use std::time::Duration;

use bytes::Bytes;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::api::Api;

/// A stream that is silent for this long counts as accepted.
const PATIENCE: Duration = Duration::from_millis(1_500);

/// The protobuf descriptors of the API.
pub fn api() -> DescriptorPool {
    DescriptorPool::decode(nube_proto::DESCRIPTORS).expect("the embedded descriptors are valid")
}

pub fn methods(pool: &DescriptorPool) -> Vec<MethodDescriptor> {
    pool.services()
        .flat_map(|service| service.methods().collect::<Vec<_>>())
        .collect()
}

/// The request path, such as `/nube.v1.ImageService/GetImage`.
pub fn path(method: &MethodDescriptor) -> String {
    let service = method.parent_service().full_name();
    format!("/{service}/{}", method.name())
}

/// Sends one message and waits for the first response. Unary and streaming methods are the same on
/// the wire, so this works for both.
pub async fn call(
    channel: &Channel,
    api: &Api,
    path: &str,
    message: Bytes,
) -> Result<Option<Bytes>, Status> {
    call_within(PATIENCE, channel, api, path, message).await
}

/// Like [`call`], with a custom timeout for slow methods.
pub async fn call_within(
    patience: Duration,
    channel: &Channel,
    api: &Api,
    path: &str,
    message: Bytes,
) -> Result<Option<Bytes>, Status> {
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    let fault = |error: &dyn std::fmt::Display| Status::new(Code::Unknown, error.to_string());
    grpc.ready().await.map_err(|error| fault(&error))?;
    let up = futures::stream::iter([message]);
    let request = api.request(up).map_err(|error| fault(&error))?;
    let uri = path.parse().map_err(|error| fault(&error))?;
    let answer = tokio::time::timeout(patience, async {
        let response = grpc.streaming(request, uri, nube_proto::rpc::Raw).await?;
        response.into_inner().message().await
    });
    // A stream that stays open without a message was accepted.
    answer.await.unwrap_or(Ok(None))
}
