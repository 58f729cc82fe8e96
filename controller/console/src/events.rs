//! A page's one stream of server-sent events. The event id is the revision, so it resumes at any
//! controller. The script fetches the page again after `change`.

use std::convert::Infallible;
use std::time::Duration;

use axum::http::request::Parts;
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use futures::{Stream, StreamExt};
use nube_client::error::{Error, Result};
use nube_client::{Changes, News};
use nube_proto::v1::{ListSshKeysRequest, WatchRequest};

use crate::route::Route;
use crate::visit::Visit;

/// The script takes a longer silence for a lost connection.
const BEAT: Duration = Duration::from_secs(4);

pub fn routes() -> Vec<Route> {
    vec![Route::raw("/events", stream)]
}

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
        beats(visit),
    ));
    let events = async_stream::stream! {
        while let Some(event) = events.next().await {
            match event {
                Ok(event) => yield Ok::<_, Infallible>(event),
                Err(last) => {
                    yield Ok(named(last));
                    break;
                }
            }
        }
    };
    Ok(Sse::new(events).into_response())
}

/// Browsers drop an event without data.
fn named(name: &str) -> Event {
    Event::default().event(name).data(name)
}

/// Returns the name of the last event of a stream that fails with this error.
fn ending(error: &Error) -> &'static str {
    if error.is_unauthenticated() {
        "expired"
    } else {
        "stale"
    }
}

fn changes(visit: Visit, watch: WatchRequest) -> impl Stream<Item = Result<Event, &'static str>> {
    async_stream::try_stream! {
        if !watch.kinds.is_empty() {
            let mut changes = Changes::new(&visit.client, watch);
            loop {
                match changes.next().await.map_err(|error| ending(&error))? {
                    News::Message(batch) if batch.changes.is_empty() && !batch.initial => {}
                    News::Message(batch) => yield named("change").id(batch.revision.to_string()),
                    // The script reloads the page's content, and watches from its revision.
                    News::Compacted { .. } => Err("compacted")?,
                }
            }
        }
    }
}

/// A watch stays open at a controller that has lost its quorum, but a read fails there.
fn beats(visit: Visit) -> impl Stream<Item = Result<Event, &'static str>> {
    async_stream::try_stream! {
        loop {
            if !visit.access.is_open(&visit.session) {
                Err("expired")?;
            }
            let request = ListSshKeysRequest { page_size: 1, ..Default::default() };
            let read = async { visit.client.call("read", request).await };
            match tokio::time::timeout(BEAT, read).await {
                Ok(Ok(_)) => yield named("live"),
                Ok(Err(error)) => Err(ending(&error))?,
                Err(_) => {
                    visit.client.leave();
                    Err("stale")?;
                }
            }
            tokio::time::sleep(BEAT).await;
        }
    }
}
