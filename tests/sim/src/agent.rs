//! A simulated agent: the real hub and the real core of the reconciler on a simulated host. The
//! replaced code around them only keeps files and sends messages.

mod full_disk;
pub mod host;
mod lie;
pub mod links;
pub mod process;
mod removal;

use std::collections::BTreeMap;

use nube_agent::reconciler::core::Core;
use nube_agent::reconciler::report::View;
use nube_agent::session::hub::Hub;
use nube_types::{InstanceId, NodeId};
use tokio::sync::watch;

use crate::clock::Clock;
use host::Host;
use links::Link;
use removal::Fate;

/// A host and its agent, over all restarts.
pub struct Agent {
    pub node: NodeId,
    pub host: Host,
    /// Number of the agent's process. It grows with each start.
    pub life: u64,
    /// `None` while the agent is down.
    pub process: Option<Process>,
    pub clock: Clock,
    /// The whole host is paused until this time.
    pub paused_until_ms: u64,
    /// Whether the agent sends false reports.
    pub lies: bool,
    pub(crate) fate: Fate,
}

/// The memory of an agent's process.
pub struct Process {
    pub(crate) core: Core,
    pub(crate) hub: Hub,
    pub(crate) view: View,
    pub(crate) agent_epoch: u64,
    pub(crate) wanted: watch::Receiver<Vec<String>>,
    pub(crate) links: BTreeMap<usize, Link>,
    pub(crate) next_link: usize,
    pub(crate) wake_at_ms: Option<u64>,
    /// The tokens of fetches that the agent has not given up.
    pub(crate) fetches: BTreeMap<InstanceId, u64>,
}

impl Agent {
    #[must_use]
    pub fn new(number: u64) -> Self {
        Self {
            node: NodeId(number),
            host: Host::default(),
            life: 0,
            process: None,
            clock: Clock::default(),
            paused_until_ms: 0,
            lies: false,
            fate: Fate::Stays,
        }
    }

    /// Whether it is too late to start a leased guest, because its lease has ended since the agent
    /// decided to start it. `driver/qemu/spawn.rs` of the agent does the same.
    #[must_use]
    pub fn comes_too_late(&self, instance: InstanceId, now_ms: u64) -> bool {
        let guest = self.host.guests.get(&instance);
        let leased = guest.is_some_and(|guest| guest.spec.leased);
        leased && self.boottime_ms(now_ms) >= self.host.deadline_ms
    }

    /// Time on the host's own clock, which goes on while the host is paused, like CLOCK_BOOTTIME.
    #[must_use]
    pub fn boottime_ms(&self, now_ms: u64) -> u64 {
        self.clock.monotonic_ms(now_ms)
    }
}
