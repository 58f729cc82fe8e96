//! Calls the operator's heartbeat URL. A cluster without a leader can send no message, so the service
//! at that URL raises the alarm when the calls stop.

use std::convert::Infallible;
use std::time::Duration;

use nube_state::site::site;
use nube_types::limits::TICK_MS;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::context::Context;
use crate::outbound;

const EVERY: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(20);

/// Runs while this controller leads, and keeps the error of the last call in `last_error`.
pub async fn beat(context: &Context, last_error: &watch::Sender<Option<String>>) -> Infallible {
    // The number is the log index at which the URL was set, so that a new URL is called at once.
    let mut last_call: Option<(u64, Instant)> = None;
    loop {
        sleep(Duration::from_millis(TICK_MS)).await;
        let state = context.views.now();
        let heartbeat = site::current(&state).heartbeat.clone();
        let heartbeat = heartbeat.filter(|_| !site::is_heartbeat_paused(&state));
        drop(state);
        let Some((set_at, url)) = heartbeat else {
            last_error.send_replace(None);
            continue;
        };
        let is_recent = last_call
            .is_some_and(|(setting, called_at)| setting == set_at && called_at.elapsed() < EVERY);
        // The read proves that a majority still follows this leader.
        if is_recent || context.read().await.is_err() {
            continue;
        }
        last_call = Some((set_at, Instant::now()));
        let answer = timeout(TIMEOUT, call(context, &url.sealed)).await;
        let late = |_| Err(format!("no response within {} s", TIMEOUT.as_secs()));
        last_error.send_replace(answer.unwrap_or_else(late).err());
    }
}

async fn call(context: &Context, url_sealed: &[u8]) -> Result<(), String> {
    let url = outbound::parse_url(&context.secret().open_text(url_sealed)?)?;
    // Only a cluster admin can set the URL, so it may lead into an internal network.
    let client = outbound::client(&url, None).await?;
    let status = client
        .get(url)
        .send()
        .await
        .map_err(outbound::cause)?
        .status();
    match status.is_success() {
        true => Ok(()),
        false => Err(format!("HTTP {status}")),
    }
}
