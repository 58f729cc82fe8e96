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

/// One run of a server's start script that has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartResult {
    pub status: u32,
    /// A random text that differs for each run.
    run: String,
}

impl StartResult {
    /// Finds the result of the last run in a server's console log.
    pub fn in_log(log: &[u8]) -> Option<Self> {
        let log = String::from_utf8_lossy(log);
        let (line, _) = log.rsplit_once(START_ENDED)?.1.split_once('\n')?;
        let (status, run) = line.split_once(' ')?;
        Some(Self {
            status: status.parse().ok()?,
            run: run.to_owned(),
        })
    }

    pub async fn last(client: &Client, server: &Instance) -> Result<Option<Self>> {
        Ok(Self::in_log(
            &instance::serial_log(client, &server.id, LOG_BYTES).await?,
        ))
    }

    /// Waits for the result of a run other than `earlier`. Returns `None` if none comes in time.
    pub async fn next(
        client: &Client,
        server: &Instance,
        earlier: Option<&Self>,
        limit: Duration,
    ) -> Result<Option<Self>> {
        let mut waiter = Waiter::new(limit);
        loop {
            let result = Self::last(client, server)
                .await?
                .filter(|last| Some(last) != earlier);
            if result.is_some() || !waiter.again().await {
                return Ok(result);
            }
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
