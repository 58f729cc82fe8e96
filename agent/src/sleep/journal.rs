//! What a host stores about one instance's sleep: the leader's last orders, and the sleeps and wakes
//! that the leader has not confirmed. No I/O; the simulator runs it too.

use nube_proto::agent::v1::{DesiredInstance, SleepJournal, SleepReport};
use nube_proto::v1::DesiredState;
use nube_types::InstanceId;
use nube_types::limits::SLEEP_ENTRIES_MAX;
use nube_types::sleep::{Entry, Policy};
use serde::{Deserialize, Serialize};

/// So that a report fits one message.
const ENTRIES_PER_REPORT_MAX: usize = 5_000;
const DAY_MS: u64 = 86_400_000;

/// See `DesiredSleep`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orders {
    epoch: u32,
    /// False after a stop, which is also how a spending limit arrives.
    pub runs: bool,
    pub policy: Policy,
    request: u64,
    wake: bool,
    until_woken: bool,
    acknowledged: u64,
    /// `None` if the cluster has nothing about this instance's sleep. Never on the host's disk.
    #[serde(skip)]
    pub key: Option<[u8; 32]>,
}

impl Orders {
    pub fn of(desired: &DesiredInstance) -> Option<(InstanceId, Self)> {
        let it = desired.sleep.clone().unwrap_or_default();
        let orders = Self {
            epoch: desired.placement_epoch,
            runs: desired.state() == DesiredState::Running,
            // With a policy that this agent cannot read, it sleeps only on request.
            policy: it.policy.and_then(|it| it.check().ok()).unwrap_or_default(),
            request: it.request,
            wake: it.wake,
            until_woken: it.until_woken,
            acknowledged: it.acknowledged,
            key: it.key[..].try_into().ok(),
        };
        Some((desired.instance_id.parse().ok()?, orders))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    pub orders: Orders,
    /// It stays after its confirmation, because a restored cluster needs it again.
    pub last: Entry,
    earlier: Vec<Entry>,
    ignores_traffic: bool,
    /// A UTC day, and the milliseconds awake in it.
    awake: (u64, u64),
    /// Of the SSH keys that the guest has.
    pub keys_version: u64,
}

impl Journal {
    pub fn obey(&mut self, mut orders: Orders) {
        orders.key = orders.key.or(self.orders.key);
        self.earlier.retain(|it| it.sequence > orders.acknowledged);
        self.orders = orders;
    }

    /// Whether the owner's open request is to sleep.
    pub fn request(&self) -> Option<bool> {
        (self.orders.request > self.last.request).then_some(!self.orders.wake)
    }

    /// The next entry answers the open request, if that asks for this.
    pub fn answer(&mut self, sleeps: bool, now_ms: u64, change: impl FnOnce(&mut Entry)) {
        let mut request = self.last.request;
        if self.request() == Some(sleeps) {
            (request, self.ignores_traffic) = (self.orders.request, self.orders.until_woken);
        }
        self.add(now_ms, |it| {
            (it.request, it.problem, it.is_brief) = (request, String::new(), false);
            change(it);
        });
    }

    /// Numbered by time, so that no number returns if a crash loses an entry that was reported.
    pub fn add(&mut self, now_ms: u64, change: impl FnOnce(&mut Entry)) {
        let old = self.last.clone();
        self.last.sequence = old
            .sequence
            .max(self.orders.acknowledged)
            .saturating_add(1)
            .max(now_ms);
        self.last.at_ms = now_ms;
        change(&mut self.last);
        if !self.last.is_asleep {
            self.last.saved_mib = 0;
            self.ignores_traffic &= self.last.is_brief;
        }
        // The bill needs only the changes.
        if old.sequence > self.orders.acknowledged
            && self
                .earlier
                .last()
                .is_none_or(|it| it.is_asleep != old.is_asleep)
        {
            self.earlier.push(old);
        }
    }

    pub fn is_until_woken(&self) -> bool {
        self.ignores_traffic
    }

    pub fn is_full(&self) -> bool {
        self.earlier.len() >= SLEEP_ENTRIES_MAX
    }

    fn awake_ms(&self, now_ms: u64) -> u64 {
        if self.awake.0 == now_ms / DAY_MS {
            self.awake.1
        } else {
            0
        }
    }

    pub fn count_awake(&mut self, ms: u64, now_ms: u64) {
        self.awake = (now_ms / DAY_MS, self.awake_ms(now_ms).saturating_add(ms));
    }

    pub fn heeds_traffic(&self, now_ms: u64) -> bool {
        let has_time = self
            .orders
            .policy
            .seconds_per_day
            .is_none_or(|it| self.awake_ms(now_ms) / 1000 < it.into());
        self.orders.runs && !self.ignores_traffic && has_time
    }

    pub fn message(&self, id: InstanceId) -> SleepJournal {
        let open = self
            .earlier
            .iter()
            .chain([&self.last])
            .filter(|it| it.sequence > self.orders.acknowledged);
        SleepJournal {
            instance_id: id.to_string(),
            placement_epoch: self.orders.epoch,
            entries: open.cloned().map(Into::into).collect(),
        }
    }
}

/// `None` if the leader has everything.
pub fn report(journals: impl Iterator<Item = SleepJournal>, now_ms: u64) -> Option<SleepReport> {
    let mut journals = Vec::from_iter(journals.filter(|it| !it.entries.is_empty()));
    let share = ENTRIES_PER_REPORT_MAX.checked_div(journals.len())?.max(1);
    for it in &mut journals {
        it.entries.truncate(share);
    }
    Some(SleepReport {
        sent_at_ms: now_ms,
        journals,
    })
}
