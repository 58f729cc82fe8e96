//! Sets a VM's clock after its processors stood still: when it resumes from a boot
//! snapshot or from a pause. In between, kvmclock keeps the time.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::json;

use super::guest_agent::{self, GuestAgent};
use super::watch::Channel;

/// A guest starts its agent late in its boot.
const GUEST_AGENT_WAIT: Duration = Duration::from_secs(120);

/// Best effort: an image need not have a guest agent.
pub async fn set(channel: Arc<Channel>, agent: Arc<GuestAgent>) {
    if let Err(error) = try_set(&channel, &agent).await {
        tracing::info!(%error, "the guest agent did not set the guest's clock");
    }
}

async fn try_set(channel: &Channel, agent: &GuestAgent) -> anyhow::Result<()> {
    guest_agent::is_there(&*channel.open().await?, GUEST_AGENT_WAIT).await?;
    // The first answer can take seconds, by which the time would be stale.
    agent.ask("guest-ping", json!({})).await?;
    let nanoseconds = u64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_nanos())?;
    agent
        .ask("guest-set-time", json!({ "time": nanoseconds }))
        .await?;
    Ok(())
}
