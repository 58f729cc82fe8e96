//! Reaches a guest's interfaces: connects from its gateway's address, or records its frames.

use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use nube_proto::agent::v1::CaptureTarget;
use nube_types::InstanceId;
use nube_types::limits::CAPTURE_SECONDS_MAX;
use tokio::net::TcpSocket;

use super::LocalDriver;
use crate::error::DriverError;

/// The time limit for a connection to a guest. A guest that listens answers in milliseconds. One
/// that is booting loses the first packet, and answers the second one a second later.
const CONNECT_DEADLINE: Duration = Duration::from_secs(5);

impl LocalDriver {
    pub(super) async fn capture_frames(
        &self,
        instance: InstanceId,
        request: CaptureTarget,
    ) -> Result<BoxStream<'static, Bytes>, DriverError> {
        let spec = self.record(instance)?.spec;
        let tap = self
            .host
            .networks
            .capture_segment(&spec, request.position as usize)
            .await;
        let tap = tap.map_err(|error| DriverError::host("capture frames", error))?;
        Ok(tap.record(Duration::from_secs(
            request.seconds.min(CAPTURE_SECONDS_MAX).into(),
        )))
    }

    /// Calls `connect` with a socket of the guest's gateway and the address of this port.
    pub(super) async fn dial<T, F: Future<Output = io::Result<T>>>(
        &self,
        instance: InstanceId,
        port: u16,
        connect: impl FnOnce(TcpSocket, SocketAddr) -> F,
    ) -> Result<T, DriverError> {
        let fault = |error| DriverError::host("connect to guest", error);
        let guest_port = self.record(instance)?.spec.port;
        let socket = self
            .host
            .networks
            .socket(&guest_port)
            .await
            .map_err(fault)?;
        let socket = TcpSocket::from_std_stream(socket.into());
        let source = SocketAddrV4::new(guest_port.gateway, 0);
        let target = SocketAddrV4::new(guest_port.address, port);
        socket.bind(SocketAddr::V4(source)).map_err(fault)?;
        let connecting = connect(socket, SocketAddr::V4(target));
        match tokio::time::timeout(CONNECT_DEADLINE, connecting).await {
            Ok(connected) => connected.map_err(fault),
            Err(_) => Err(fault(io::Error::from(io::ErrorKind::TimedOut))),
        }
    }
}
