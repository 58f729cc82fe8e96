//! Sets a VM's clock after it resumes from a boot snapshot or from a pause. At other times kvmclock
//! keeps it correct.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_json::json;
use tokio::sync::Notify;

use super::guest_agent::{self, GuestAgent};
use crate::sandbox::watch::Channel;

/// A guest starts its agent late in its boot, which takes minutes on an overloaded host.
const GUEST_AGENT_WAIT: Duration = Duration::from_secs(600);
/// The clock may be behind by the duration of the request. A slower request is repeated.
const ERROR_MAX: Duration = Duration::from_secs(1);
const ATTEMPTS: usize = 10;

/// Sets the guest's clock each time the VM resumes. This is best effort, because an image need not
/// have a guest agent.
pub async fn keep(channel: Arc<Channel>, agent: Arc<GuestAgent>, resumed: Arc<Notify>) {
    loop {
        resumed.notified().await;
        if let Err(error) = try_set(&channel, &agent).await {
            tracing::info!(%error, "the guest agent did not set the guest's clock");
        }
    }
}

pub async fn try_set(channel: &Channel, agent: &GuestAgent) -> anyhow::Result<()> {
    guest_agent::await_presence(&*channel.open().await?, GUEST_AGENT_WAIT).await?;
    for _ in 0..ATTEMPTS {
        let begun = Instant::now();
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
        let time = json!({ "time": u64::try_from(now.as_nanos())? });
        agent.ask("guest-set-time", time).await?;
        if begun.elapsed() < ERROR_MAX {
            return Ok(());
        }
    }
    anyhow::bail!("it answers too slowly to set the clock within {ERROR_MAX:?}")
}
