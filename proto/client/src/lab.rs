//! The calls for labs and segments that take more than one request.

use std::time::Duration;

use nube_proto::v1::segment_service_client::SegmentServiceClient;
use nube_proto::v1::{CapturePacketsRequest, CapturePacketsResponse, Instance};
use tonic::Streaming;

use crate::error::{Error, Result};
use crate::wait::Waiter;
use crate::{Client, instance};

/// A lab's server writes this to its console, followed by the exit status.
const START_ENDED: &str = "nube: start script ended with status ";
const LOG_BYTES: u64 = 64 << 10;

/// Returns the last exit status of a start script in a server's console log.
pub fn start_status_in(log: &[u8]) -> Option<u32> {
    let log = String::from_utf8_lossy(log);
    let (_, rest) = log.rsplit_once(START_ENDED)?;
    rest.split_once('\n')?.0.trim().parse().ok()
}

/// Returns the exit status of a server's start script, or `None` if it does not end in time.
pub async fn start_status(
    client: &Client,
    server: &Instance,
    limit: Duration,
) -> Result<Option<u32>> {
    let mut waiter = Waiter::new(limit);
    loop {
        let log = instance::serial_log(client, &server.id, LOG_BYTES).await?;
        let status = start_status_in(&log);
        if status.is_some() || !waiter.again().await {
            return Ok(status);
        }
    }
}

/// A pcap file that grows while its frames pass.
pub struct Capture(Streaming<CapturePacketsResponse>);

impl Capture {
    pub async fn open(client: &Client, request: CapturePacketsRequest) -> Result<Self> {
        let open = |link| {
            let request = request.clone();
            async move {
                SegmentServiceClient::new(link)
                    .capture_packets(request)
                    .await
            }
        };
        client.retry("capture", open).await.map(Self)
    }

    pub async fn next(&mut self) -> Result<Option<prost::bytes::Bytes>> {
        let part = self
            .0
            .message()
            .await
            .map_err(|status| Error::from_status("capture", &status))?;
        Ok(part.map(|part| part.data))
    }
}
