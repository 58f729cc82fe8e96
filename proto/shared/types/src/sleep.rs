//! When an instance sleeps and wakes, and its host's record of that.

use std::net::IpAddr;

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::net::{IpPrefix, PROXY, PROXY_WAKING};

/// CPU use above this percentage of one vCPU keeps an instance awake.
pub const CPU_PERCENT_DEFAULT: u32 = 10;
/// This prefix and an instance type's name form the billed resource for that type's time asleep.
pub const RESOURCE_PREFIX: &str = "asleep.";

/// When an instance sleeps and what wakes it. In a stored record, `None` stands for the default.
/// In a command, `None` keeps the value, and 0 or an empty list restores the default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub struct Policy {
    #[n(0)]
    pub after_seconds: Option<u32>,
    #[n(1)]
    pub cpu_percent: Option<u32>,
    /// The first and the last port of each range.
    #[n(2)]
    pub ports: Option<Vec<(u16, u16)>>,
    #[n(3)]
    pub sources: Option<Vec<IpPrefix>>,
    #[n(4)]
    pub seconds_per_day: Option<u32>,
}

impl Policy {
    /// Applies this policy as a change to `old`, and returns the policy to store.
    #[must_use]
    pub fn over(self, old: Self) -> Self {
        let number = |new: Option<u32>, old| new.or(old).filter(|number| *number > 0);
        Self {
            after_seconds: number(self.after_seconds, old.after_seconds),
            cpu_percent: number(self.cpu_percent, old.cpu_percent),
            ports: self.ports.or(old.ports).filter(|ports| !ports.is_empty()),
            sources: self
                .sources
                .or(old.sources)
                .filter(|sources| !sources.is_empty()),
            seconds_per_day: number(self.seconds_per_day, old.seconds_per_day),
        }
    }

    /// Returns the policy to store, or `None` if it has only defaults.
    pub fn unless_default(self) -> Option<Self> {
        Some(self.over(Self::default())).filter(|policy| *policy != Self::default())
    }

    /// Returns whether this traffic counts as use. The port is 0 for a protocol without ports.
    pub fn admits(&self, source: IpAddr, port: u16) -> bool {
        let admits_port = self.ports.as_ref().is_none_or(|ranges| {
            ranges
                .iter()
                .any(|&(first, last)| (first..=last).contains(&port))
        });
        let admits_source = match source {
            // The proxy has compared its client's address, and shows the result by its own.
            IpAddr::V4(address) if PROXY.has(address) => address == PROXY_WAKING,
            _ => self
                .sources
                .as_ref()
                .is_none_or(|prefixes| prefixes.iter().any(|prefix| prefix.has(source))),
        };
        admits_port && admits_source
    }
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// An instance's state after a sleep, a wake, or an attempt at either.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub struct Entry {
    /// The sequence number increases over the instance's whole life.
    #[n(0)]
    pub sequence: u64,
    /// The time in milliseconds since the Unix epoch.
    #[n(1)]
    pub at_ms: u64,
    #[n(2)]
    pub is_asleep: bool,
    /// The size of the saved memory, which is 0 for a container.
    #[n(3)]
    pub saved_mib: u64,
    /// The cause of the last wake.
    #[n(4)]
    pub cause: String,
    #[n(5)]
    pub problem: String,
    /// The number of the owner's last request that the host has dealt with.
    #[n(6)]
    pub request: u64,
    /// The instance is awake only for work such as a backup or a move, and then sleeps again.
    #[n(7)]
    pub is_brief: bool,
    #[n(8)]
    pub lacks_guest_agent: bool,
    /// A lab's server is awake and idle, and waits for the others.
    #[cbor(n(9), skip_if = "std::ops::Not::not")]
    #[serde(default)]
    pub is_idle: bool,
    /// The sequence number of the entry with which the VM last released its room, or 0. Its host
    /// does not wake it until the leader has granted room for that release.
    #[cbor(n(10), default, skip_if = "is_zero")]
    #[serde(default)]
    pub released: u64,
    /// It has released its room, and would run again: it should wake, or has lost its saved memory.
    #[cbor(n(11), skip_if = "std::ops::Not::not")]
    #[serde(default)]
    pub wants_room: bool,
    /// It wants the room only for its host's work, and then sleeps again.
    #[cbor(n(12), skip_if = "std::ops::Not::not")]
    #[serde(default)]
    pub wants_room_for_work: bool,
}
