//! Handles each state in which QEMU stops a VM's processors, so that no VM stays in one.
//!
//! QEMU pauses a VM whose disk cannot grow because the host's is full (`werror=enospc`), and loses
//! no write. This reports that pause, and resumes the VM when there is space. A guest that suspends
//! itself is woken, and a VM that QEMU cannot continue is ended.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use nube_types::InstanceId;
use tokio::sync::{Notify, watch};

use super::qmp;
use super::watch::{Channel, Context};

/// Interval between checks of a paused VM.
const INTERVAL: Duration = Duration::from_secs(1);
/// With less free space the VM would pause again at once.
const FREE_BYTES_MIN: u64 = 16 << 20;

/// The paused VMs of a host.
pub type Paused = watch::Sender<BTreeSet<InstanceId>>;

/// What QEMU's run state asks of the agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RunState {
    /// The VM runs, or a start, move or sleep has stopped it and is responsible for it.
    Normal,
    DiskFull,
    /// The guest has entered ACPI S3, which hardware before version 3 offers.
    Suspended,
    /// The VM cannot continue, for this reason.
    Broken(&'static str),
}

impl RunState {
    fn from_status(status: &str) -> Self {
        match status {
            "io-error" => Self::DiskFull,
            "suspended" => Self::Suspended,
            "internal-error" => Self::Broken("KVM could not continue the guest (internal-error)"),
            "guest-panicked" => Self::Broken("the guest's kernel panicked"),
            "watchdog" | "debug" | "shutdown" => Self::Broken("QEMU halted the guest"),
            _ => Self::Normal,
        }
    }

    async fn query(control: &qmp::Qmp) -> Result<Self, qmp::Error> {
        let answer = control.ask("query-status").await?;
        Ok(Self::from_status(
            answer["status"].as_str().unwrap_or_default(),
        ))
    }
}

/// Returns only if the VM cannot continue, with the reason. `stopped` fires when its processors may
/// have stopped.
pub async fn watch(
    context: Context,
    channel: Arc<Channel>,
    stopped: Arc<Notify>,
    resumed: Arc<Notify>,
) -> &'static str {
    let mut is_paused = context.paused.borrow().contains(&context.instance);
    loop {
        match is_paused {
            true => tokio::time::sleep(INTERVAL).await,
            false => stopped.notified().await,
        }
        match try_resume(&context, &channel).await {
            Ok(RunState::Broken(reason)) => return reason,
            // Whether the VM is paused has not changed.
            Ok(state) if (state == RunState::DiskFull) == is_paused => {}
            Ok(_) => {
                is_paused = !is_paused;
                tracing::warn!(instance = %context.instance, is_paused, "the host's disk was full");
                set(&context, is_paused);
                if !is_paused {
                    resumed.notify_one();
                }
            }
            Err(error) => {
                tracing::debug!(instance = %context.instance, %error, "no run state");
                tokio::time::sleep(INTERVAL).await;
                stopped.notify_one();
            }
        }
    }
}

/// Finds an earlier pause before the agent's first report, which would otherwise bill the VM again.
pub async fn adopt(context: &Context, control: &qmp::Qmp) {
    // After an error, `watch` asks again.
    let state = RunState::query(control).await;
    set(context, matches!(state, Ok(RunState::DiskFull)));
}

pub fn set(context: &Context, is_paused: bool) {
    context.paused.send_if_modified(|paused| match is_paused {
        true => paused.insert(context.instance),
        false => paused.remove(&context.instance),
    });
}

/// Returns the state that it found. A VM counts as resumed only when the next check finds it
/// running.
async fn try_resume(context: &Context, channel: &Channel) -> Result<RunState, qmp::Error> {
    let control = channel.open().await?;
    let state = RunState::query(&control).await?;
    match state {
        RunState::DiskFull => {
            let disk = rustix::fs::statvfs(&context.directory).map_err(std::io::Error::from)?;
            if disk.f_bavail.saturating_mul(disk.f_frsize) >= FREE_BYTES_MIN {
                control.ask("cont").await?;
            }
        }
        RunState::Suspended => {
            tracing::warn!(instance = %context.instance, "the guest suspended itself; waking it");
            control.ask("system_wakeup").await?;
        }
        RunState::Normal | RunState::Broken(_) => {}
    }
    Ok(state)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn only_states_that_nube_enters_itself_are_left_alone() {
        let own = [
            "running",
            "paused",
            "prelaunch",
            "inmigrate",
            "finish-migrate",
            "postmigrate",
        ];
        for status in own {
            assert_eq!(RunState::from_status(status), RunState::Normal);
        }
        for status in [
            "internal-error",
            "guest-panicked",
            "watchdog",
            "debug",
            "shutdown",
        ] {
            assert!(matches!(RunState::from_status(status), RunState::Broken(_)));
        }
    }
}
