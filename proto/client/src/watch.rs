//! A resumable watch of one instance. A broken or idle stream is reopened. Each stream starts with
//! the current state, so only intermediate states can be missed.

use std::time::Duration;

use nube_proto::v1::instance_service_client::InstanceServiceClient;
use nube_proto::v1::{GetInstanceRequest, Instance, ReasonCode};
use tonic::Streaming;

use super::Client;
use crate::error::Result;

/// Reopen the stream after this long without a message, because the controller may be partitioned
/// from its cluster. A shorter time would only cost more requests.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Pause before a stream is opened again, in case a controller ends each stream at
/// once.
const REOPEN_PAUSE: Duration = Duration::from_millis(200);

/// A wait for room is explained to the user only after this time, because most end sooner.
const QUIET_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct Watch<'a> {
    client: &'a Client,
    instance: String,
    stream: Option<Streaming<Instance>>,
    opened_before: bool,
    /// Why the instance waits for room, until the user has been given that reason.
    wait_reason: Option<String>,
    has_explained: bool,
}

impl<'a> Watch<'a> {
    pub fn new(client: &'a Client, instance: &str) -> Self {
        Self {
            client,
            instance: instance.to_owned(),
            stream: None,
            opened_before: false,
            wait_reason: None,
            has_explained: false,
        }
    }

    /// Waits for the next state, which may equal the last one. Fails only if the
    /// instance is unknown or no controller answers any more.
    pub async fn next(&mut self) -> Result<Instance> {
        let client = self.client;
        let mut explanation = self.wait_reason.take().filter(|_| !self.has_explained);
        let had_explanation = explanation.is_some();
        let instance = {
            let mut receiving = std::pin::pin!(self.receive());
            match tokio::time::timeout(QUIET_WAIT, &mut receiving).await {
                Ok(instance) => instance?,
                Err(_) => {
                    if let Some(text) = explanation.take() {
                        client.warn(text);
                    }
                    receiving.await?
                }
            }
        };
        self.has_explained |= had_explanation && explanation.is_none();
        if instance.reason_code() == ReasonCode::WaitsForRoom {
            self.wait_reason = Some(format!("`{}`: {}", instance.name, instance.reason));
        }
        Ok(instance)
    }

    async fn receive(&mut self) -> Result<Instance> {
        loop {
            let mut stream = match self.stream.take() {
                Some(stream) => stream,
                None => self.open().await?,
            };
            let message = tokio::time::timeout(SILENCE_MAX, stream.message()).await;
            if let Ok(Ok(Some(instance))) = message {
                self.stream = Some(stream);
                return Ok(instance);
            }
            // The stream ended, broke or was silent. In each case the next attempt to
            // open it shows what is wrong.
        }
    }

    async fn open(&mut self) -> Result<Streaming<Instance>> {
        if self.opened_before {
            tokio::time::sleep(REOPEN_PAUSE).await;
        }
        self.opened_before = true;
        let request = GetInstanceRequest {
            with_user_data_state: false,
            instance: self.instance.clone(),
            with_boot_state: false,
            with_sleep_state: false,
        };
        let open = |channel| {
            let request = request.clone();
            async move {
                InstanceServiceClient::new(channel)
                    .watch_instance(request)
                    .await
            }
        };
        self.client.retry("watch", open).await
    }
}
