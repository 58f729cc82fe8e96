//! A resumable watch of all changes. A broken or idle stream is reopened at another controller,
//! after the last completely received revision, so no change is missed or repeated.
//!
//! ```text
//! listing (after 0, in parts) ─► changes of one revision per message ─► …
//!     ▲                                  │ compacted here
//!     └──────────────────────────────────┘
//! ```

use std::time::Duration;

use nube_proto::v1::watch_service_client::WatchServiceClient;
use nube_proto::v1::{WatchRequest, WatchResponse};
use tonic::{Code, Status, Streaming};

use super::Client;
use super::retry::{Verdict, verdict};
use crate::error::{Error, Result, reason_of};

/// After this long without a message, reconnect to the next controller. An idle cluster cannot be
/// distinguished from a partitioned controller, and reconnecting costs one request.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// Pause before a stream is opened again, in case a controller ends each stream at
/// once.
const REOPEN_PAUSE: Duration = Duration::from_millis(200);
/// The watch fails after this many consecutive streams end without a complete message.
const FRUITLESS_MAX: u32 = 100;
/// Bounds memory use, because a listing is buffered until it is complete.
const LISTING_CHANGES_MAX: usize = 1_000_000;

/// What a watcher receives.
#[derive(Debug)]
pub enum News {
    /// All changes of one revision or, if `initial` is set, everything that exists.
    Message(WatchResponse),
    /// The controllers no longer have the changes after this revision. A complete
    /// listing follows.
    Compacted { after: u64 },
}

/// A stream of changes, in order.
#[derive(Debug)]
pub struct Changes<'a> {
    client: &'a Client,
    /// `after_revision` is the last revision that was received whole.
    request: WatchRequest,
    stream: Option<Streaming<WatchResponse>>,
    listing: Option<WatchResponse>,
    /// The number of consecutive streams that ended without a complete message.
    fruitless: u32,
    opened_before: bool,
    silence_max: Duration,
    reopen_pause: Duration,
}

impl<'a> Changes<'a> {
    /// Starts after the revision in the request. With revision 0 it starts with a
    /// listing.
    pub fn new(client: &'a Client, request: WatchRequest) -> Self {
        Self {
            client,
            request,
            stream: None,
            listing: None,
            fruitless: 0,
            opened_before: false,
            silence_max: SILENCE_MAX,
            reopen_pause: REOPEN_PAUSE,
        }
    }

    /// The last revision that was received completely.
    pub fn revision(&self) -> u64 {
        self.request.after_revision
    }

    /// Waits for the next message. Fails if the request is rejected or no controller responds.
    pub async fn next(&mut self) -> Result<News> {
        loop {
            let mut stream = match self.stream.take() {
                Some(stream) => stream,
                None => match self.open().await {
                    Ok(stream) => stream,
                    Err(error) if error.reason() == "COMPACTED" => return self.restart(error),
                    Err(error) => return Err(error),
                },
            };
            match tokio::time::timeout(self.silence_max, stream.message()).await {
                Ok(Ok(Some(message))) => {
                    self.stream = Some(stream);
                    if let Some(complete) = self.take(message)? {
                        self.fruitless = 0;
                        return Ok(News::Message(complete));
                    }
                }
                Ok(Err(status)) if reason_of(&status) == "COMPACTED" => {
                    return self.restart(Error::from_status("watch", &status));
                }
                Ok(Err(status)) => self.broken(&status)?,
                Ok(Ok(None)) => self.broken(&Status::unavailable("the stream ended"))?,
                Err(_) => self.client.leave(),
            }
        }
    }

    /// Returns the message if it is complete and new, and keeps the parts of a listing
    /// until the last one.
    fn take(&mut self, message: WatchResponse) -> Result<Option<WatchResponse>> {
        if !message.initial {
            // If a listing broke off before this message, its parts are worthless.
            self.listing = None;
            let is_seen = message.revision <= self.request.after_revision;
            self.request.after_revision = self.request.after_revision.max(message.revision);
            return Ok((!is_seen).then_some(message));
        }
        let mut listing = self.listing.take().unwrap_or_else(|| WatchResponse {
            changes: Vec::new(),
            ..message.clone()
        });
        listing.changes.extend(message.changes);
        if listing.changes.len() > LISTING_CHANGES_MAX {
            let text = format!("watch: more than {LISTING_CHANGES_MAX} objects");
            return Err(Error::failed(text).hint("name kinds, or a revision with --after"));
        }
        if !message.initial_end {
            self.listing = Some(listing);
            return Ok(None);
        }
        listing.initial_end = true;
        self.request.after_revision = listing.revision;
        Ok(Some(listing))
    }

    /// Restarts with a listing after compaction, and reports that to the caller.
    fn restart(&mut self, error: Error) -> Result<News> {
        let after = self.request.after_revision;
        if after == 0 {
            return Err(error);
        }
        self.request.after_revision = 0;
        self.listing = None;
        Ok(News::Compacted { after })
    }

    /// Handles the end of a stream. A final error or too many consecutive failures end the watch.
    fn broken(&mut self, status: &Status) -> Result<()> {
        self.fruitless += 1;
        // A controller disconnects a watcher that reads too slowly, but lets it resume.
        let is_too_slow = status.code() == Code::ResourceExhausted;
        let is_refused = verdict(status) == Verdict::Final && !is_too_slow;
        if is_refused || self.fruitless >= FRUITLESS_MAX {
            return Err(Error::from_status("watch", status));
        }
        Ok(())
    }

    async fn open(&mut self) -> Result<Streaming<WatchResponse>> {
        if self.opened_before {
            tokio::time::sleep(self.reopen_pause).await;
        }
        self.opened_before = true;
        self.listing = None;
        let open = |link| {
            let request = self.request.clone();
            // One revision can change every instance of a project.
            let mut service = WatchServiceClient::new(link).max_decoding_message_size(usize::MAX);
            async move { service.watch(request).await }
        };
        self.client.retry("watch", open).await
    }
}

#[cfg(test)]
mod test;
