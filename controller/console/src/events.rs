//! A page's one stream of server-sent events. The event id is the revision, so it resumes at any
//! controller. The script fetches the page again after `change`.

use std::convert::Infallible;
use std::time::Duration;

use axum::http::request::Parts;
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use futures::{Stream, StreamExt};
use nube_client::error::{Error, Exit, Result};
use nube_client::{Changes, News};
use nube_proto::v1::{ListSshKeysRequest, WatchRequest};

use crate::route::Route;
use crate::visit::Visit;

/// The interval of heartbeats. The script treats a longer silence as a lost connection.
const BEAT: Duration = Duration::from_secs(4);

pub fn routes() -> Vec<Route> {
    vec![Route::raw("/events", stream)]
}

/// Merges the page's changes with heartbeats. The first error of either becomes the last event.
async fn stream(visit: Visit, request: Parts) -> Result<Response> {
    let resumed = request.headers.get("last-event-id");
    let resumed = resumed.and_then(|id| id.to_str().ok()?.parse().ok());
    let after = resumed
        .or(visit.number("after")?)
        .filter(|revision| *revision > 0);
    let watch = WatchRequest {
        after_revision: after.unwrap_or(visit.who.revision),
        kinds: visit.all("kind"),
        all_projects: visit.is_checked("all"),
    };
    let mut events = Box::pin(futures::stream::select(
        changes(visit.clone(), watch),
        heartbeats(visit),
    ));
    let events = async_stream::stream! {
        while let Some(event) = events.next().await {
            match event {
                Ok(event) => yield Ok::<_, Infallible>(event),
                Err(last_name) => {
                    yield Ok(named_event(last_name));
                    break;
                }
            }
        }
    };
    Ok(Sse::new(events).into_response())
}

/// Returns an event whose data repeats its name, because browsers drop an event without data.
fn named_event(name: &str) -> Event {
    Event::default().event(name).data(name)
}

/// Returns the name of the last event of a stream that fails with this error.
fn last_event_name(error: &Error) -> &'static str {
    if error.is_unauthenticated() {
        "expired"
    } else {
        "stale"
    }
}

/// Yields `change` when a watched resource changes. An error is the name of the last event.
fn changes(visit: Visit, watch: WatchRequest) -> impl Stream<Item = Result<Event, &'static str>> {
    async_stream::try_stream! {
        if !watch.kinds.is_empty() {
            let mut changes = Changes::new(&visit.client, watch);
            loop {
                match changes.next().await.map_err(|error| last_event_name(&error))? {
                    News::Message(batch) if batch.changes.is_empty() && !batch.initial => {}
                    News::Message(batch) => {
                        yield named_event("change").id(batch.revision.to_string());
                    }
                    // The script reloads the page's content, and watches from its revision.
                    News::Compacted { .. } => Err("compacted")?,
                }
            }
        }
    }
}

/// Yields `live` after each successful read. The read is only a probe: a watch stays open at a
/// controller that has lost its quorum, but a read fails there.
fn heartbeats(visit: Visit) -> impl Stream<Item = Result<Event, &'static str>> {
    async_stream::try_stream! {
        loop {
            if !visit.access.is_open(&visit.session) {
                Err("expired")?;
            }
            let request = ListSshKeysRequest { page_size: 1, ..Default::default() };
            let read = async { visit.client.call("read", request).await };
            match tokio::time::timeout(BEAT, read).await {
                Ok(Ok(_)) => yield named_event("live"),
                // An assistant may not list SSH keys, but the refusal shows that the API answers.
                Ok(Err(error)) if visit.only_assists() && error.exit() == Exit::Forbidden && !error.is_unauthenticated() => {
                    yield named_event("live");
                }
                Ok(Err(error)) => Err(last_event_name(&error))?,
                Err(_) => {
                    visit.client.leave();
                    Err("stale")?;
                }
            }
            tokio::time::sleep(BEAT).await;
        }
    }
}
