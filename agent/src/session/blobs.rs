//! Fetches image files from any connected controller. Blobs are content-addressed, so it need not
//! be the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::StreamExt;
use nube_proto::agent::v1::FetchBlobRequest;
use tokio::sync::watch;
use tonic::transport::Channel;

use super::link::client;
use super::rules::LinkId;
use crate::image::{BlobSource, BlobStream};

/// The controllers with an open session.
#[derive(Clone, Default)]
pub struct Controllers {
    channels: Arc<watch::Sender<BTreeMap<LinkId, Channel>>>,
    /// How often a file has arrived damaged. Each time, the next controller is asked first.
    switches: Arc<AtomicUsize>,
}

impl Controllers {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn insert(&self, link: LinkId, channel: Channel) {
        self.channels.send_modify(|channels| {
            channels.insert(link, channel);
        });
    }

    pub fn remove(&self, link: LinkId) {
        self.channels.send_modify(|channels| {
            channels.remove(&link);
        });
    }

    /// The controllers that are connected now, without waiting.
    pub fn connected_now(&self) -> Vec<(LinkId, Channel)> {
        listed(&self.channels.borrow())
    }

    /// Waits until at least one is connected: while there is none, a launch is
    /// neither failed nor counted as tried.
    async fn connected(&self) -> Vec<(LinkId, Channel)> {
        let mut seen = self.channels.subscribe();
        match seen.wait_for(|channels| !channels.is_empty()).await {
            Ok(channels) => listed(&channels),
            // The sender lives in `self`.
            Err(_closed) => Vec::new(),
        }
    }
}

fn listed(channels: &BTreeMap<LinkId, Channel>) -> Vec<(LinkId, Channel)> {
    let pair = |(link, channel): (&LinkId, &Channel)| (*link, channel.clone());
    channels.iter().map(pair).collect()
}

impl BlobSource for Controllers {
    async fn open(&self, sha256: &str, offset_bytes: u64) -> Result<BlobStream, String> {
        let mut last = "no controller is connected".to_owned();
        let mut controllers = self.connected().await;
        let first = self.switches.load(Ordering::Relaxed) % controllers.len().max(1);
        controllers.rotate_left(first);
        for (link, channel) in controllers {
            let request = FetchBlobRequest {
                sha256: sha256.to_owned(),
                offset_bytes,
            };
            match client(channel).fetch_blob(request).await {
                Ok(response) => {
                    let chunks = response.into_inner().map(|chunk| {
                        chunk
                            .map(|chunk| chunk.data)
                            .map_err(|status| status.message().to_owned())
                    });
                    return Ok(Box::pin(chunks));
                }
                // The next one may have it.
                Err(status) => last = format!("controller {link}: {}", status.message()),
            }
        }
        Err(last)
    }

    fn switch(&self) {
        self.switches.fetch_add(1, Ordering::Relaxed);
    }
}
