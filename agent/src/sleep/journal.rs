//! What a host stores about one instance's sleep: the leader's last settings, and the sleeps and
//! wakes that the leader has not confirmed. The module does no I/O, so the simulator runs it too.

use nube_proto::agent::v1::{DesiredInstance, SleepJournal, SleepReport};
use nube_proto::v1::DesiredState;
use nube_types::InstanceId;
use nube_types::limits::SLEEP_ENTRIES_MAX;
use nube_types::sleep::{Entry, Policy};
use serde::{Deserialize, Serialize};

/// The limit makes a report fit one message.
const ENTRIES_PER_REPORT_MAX: usize = 5_000;
const DAY_MS: u64 = 86_400_000;

/// The leader's settings for one instance's sleep. `DesiredSleep` describes the fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SleepSettings {
    epoch: u32,
    /// This is false after a stop, which is also how a spending limit arrives.
    pub runs: bool,
    pub policy: Policy,
    request: u64,
    wake: bool,
    until_woken: bool,
    acknowledged: u64,
    /// Being idle is only reported, because the instance sleeps with its lab or has a device.
    #[serde(default)]
    pub reports_idleness: bool,
    #[serde(default)]
    pub releases: bool,
    #[serde(default)]
    granted: u64,
    #[serde(default)]
    pub without_room: bool,
    /// This is `None` if the cluster has nothing about this instance's sleep. It is never on disk.
    #[serde(skip)]
    pub key: Option<[u8; 32]>,
}

impl SleepSettings {
    /// Returns `None` if the instance's ID is invalid.
    pub fn from_desired(desired: &DesiredInstance) -> Option<(InstanceId, Self)> {
        let sleep = desired.sleep.clone().unwrap_or_default();
        let orders = Self {
            epoch: desired.placement_epoch,
            runs: desired.state() == DesiredState::Running,
            // With a policy that this agent cannot read, the instance sleeps only on request.
            policy: sleep
                .policy
                .and_then(|policy| policy.check().ok())
                .unwrap_or_default(),
            request: sleep.request,
            wake: sleep.wake,
            until_woken: sleep.until_woken,
            acknowledged: sleep.acknowledged,
            reports_idleness: sleep.reports_idleness,
            releases: sleep.releases,
            granted: sleep.granted,
            without_room: sleep.without_room,
            key: sleep.key[..].try_into().ok(),
        };
        Some((desired.instance_id.parse().ok()?, orders))
    }
}

/// The stored state of one instance's sleep.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Journal {
    pub orders: SleepSettings,
    /// The newest entry. It stays after its confirmation, because a restored cluster needs it.
    pub last: Entry,
    /// The older entries that the leader has not confirmed, oldest first.
    earlier: Vec<Entry>,
    /// The owner has put the instance to sleep "until woken".
    ignores_traffic: bool,
    /// A UTC day, and the milliseconds awake in it.
    awake: (u64, u64),
    /// The version of the SSH keys that the guest has.
    pub keys_version: u64,
}

impl Journal {
    /// Takes the leader's settings, and drops the entries that they confirm.
    pub fn apply_settings(&mut self, mut orders: SleepSettings, now_ms: u64) {
        orders.key = orders.key.or(self.orders.key);
        // A restored cluster does not take back a grant.
        orders.granted = orders.granted.max(self.orders.granted);
        self.earlier
            .retain(|entry| entry.sequence > orders.acknowledged);
        self.orders = orders;
        // A journal from an older copy of the data directory may lack the latest release. Without
        // one, the VM could wake although the leader has given its room away.
        if self.orders.without_room && self.last.is_asleep && !self.lacks_room() {
            self.add_release(now_ms);
        }
    }

    /// Returns the owner's open request, if there is one: `true` to sleep, `false` to wake.
    pub fn request(&self) -> Option<bool> {
        (self.orders.request > self.last.request).then_some(!self.orders.wake)
    }

    /// Adds an entry. It answers the open request if that matches `sleeps`.
    pub fn answer(&mut self, sleeps: bool, now_ms: u64, change: impl FnOnce(&mut Entry)) {
        let mut request = self.last.request;
        if self.request() == Some(sleeps) {
            request = self.orders.request;
            self.ignores_traffic = self.orders.until_woken;
        }
        self.add(now_ms, |entry| {
            entry.request = request;
            entry.problem = String::new();
            entry.is_brief = false;
            entry.is_idle = false;
            entry.wants_room = false;
            entry.wants_room_for_work = false;
            change(entry);
        });
    }

    /// Adds an entry that is the last one with `change` applied. Entries are numbered by time, so
    /// that no number returns if a crash loses an entry that was reported.
    pub fn add(&mut self, now_ms: u64, change: impl FnOnce(&mut Entry)) {
        let previous = self.last.clone();
        self.last.sequence = previous
            .sequence
            .max(self.orders.acknowledged)
            .saturating_add(1)
            .max(now_ms);
        self.last.at_ms = now_ms;
        change(&mut self.last);
        if !self.last.is_asleep {
            self.last.saved_mib = 0;
            self.last.wants_room = self.lacks_room();
            self.ignores_traffic &= self.last.is_brief;
        }
        // The bill needs only the changes.
        if previous.sequence > self.orders.acknowledged
            && self
                .earlier
                .last()
                .is_none_or(|entry| entry.is_asleep != previous.is_asleep)
        {
            self.earlier.push(previous);
        }
    }

    /// Returns whether the VM has released its room, and so must not wake.
    pub fn lacks_room(&self) -> bool {
        self.last.released > self.orders.granted
    }

    /// Releases the room of a VM that is at rest, if the leader wants that. Returns whether it did.
    pub fn release_room(&mut self, now_ms: u64) -> bool {
        let is_due =
            self.orders.releases && self.orders.runs && self.last.is_asleep && !self.lacks_room();
        if is_due {
            self.add_release(now_ms);
        }
        is_due
    }

    fn add_release(&mut self, now_ms: u64) {
        self.add(now_ms, |entry| {
            entry.released = entry.sequence;
            entry.wants_room = false;
            entry.wants_room_for_work = false;
        });
    }

    /// Asks for room to wake the VM, unless it has asked before. Returns whether it added an entry.
    pub fn ask_for_room(&mut self, now_ms: u64, is_for_work: bool) -> bool {
        let has_asked = self.last.wants_room && (is_for_work || !self.last.wants_room_for_work);
        let is_due = self.last.is_asleep && self.lacks_room() && !has_asked;
        if is_due {
            self.add(now_ms, |entry| {
                entry.wants_room = true;
                entry.wants_room_for_work = is_for_work;
            });
        }
        is_due
    }

    /// Adds the first entry of a new agent, or of a new host. The leader may have a later entry
    /// that was never written, and that may have been a release. A pending wake is dropped.
    pub fn resume(&mut self, now_ms: u64) {
        self.add(now_ms, |entry| {
            entry.wants_room = false;
            entry.wants_room_for_work = false;
        });
        self.release_room(now_ms);
    }

    /// Returns whether the owner has put the instance to sleep so that traffic does not wake it.
    pub fn is_until_woken(&self) -> bool {
        self.ignores_traffic
    }

    pub fn is_full(&self) -> bool {
        self.earlier.len() >= SLEEP_ENTRIES_MAX
    }

    /// Returns the time awake in the current UTC day.
    fn awake_ms(&self, now_ms: u64) -> u64 {
        let (day, awake_ms) = self.awake;
        if day == now_ms / DAY_MS { awake_ms } else { 0 }
    }

    pub fn count_awake(&mut self, ms: u64, now_ms: u64) {
        self.awake = (now_ms / DAY_MS, self.awake_ms(now_ms).saturating_add(ms));
    }

    /// Returns whether traffic wakes the instance and keeps it awake.
    pub fn heeds_traffic(&self, now_ms: u64) -> bool {
        let has_time = self
            .orders
            .policy
            .seconds_per_day
            .is_none_or(|limit_s| self.awake_ms(now_ms) / 1000 < limit_s.into());
        self.orders.runs && !self.ignores_traffic && has_time
    }

    /// Returns the entries that the leader has not confirmed.
    pub fn message(&self, id: InstanceId) -> SleepJournal {
        let unconfirmed = self
            .earlier
            .iter()
            .chain([&self.last])
            .filter(|entry| entry.sequence > self.orders.acknowledged);
        SleepJournal {
            instance_id: id.to_string(),
            placement_epoch: self.orders.epoch,
            entries: unconfirmed.cloned().map(Into::into).collect(),
        }
    }
}

/// Gives each journal an equal share of a report. Returns `None` if the leader has every entry.
pub fn report(journals: impl Iterator<Item = SleepJournal>, now_ms: u64) -> Option<SleepReport> {
    let mut journals = Vec::from_iter(journals.filter(|journal| !journal.entries.is_empty()));
    let share = ENTRIES_PER_REPORT_MAX.checked_div(journals.len())?.max(1);
    for journal in &mut journals {
        journal.entries.truncate(share);
    }
    Some(SleepReport {
        sent_at_ms: now_ms,
        journals,
    })
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn an_older_journal_wakes_no_vm_whose_room_is_gone() {
        let mut settings = SleepSettings {
            runs: true,
            releases: true,
            ..SleepSettings::default()
        };
        let mut older = Journal::default();
        older.apply_settings(settings.clone(), 1);
        older.add(2, |entry| entry.is_asleep = true);
        assert!(older.release_room(3));

        // The VM has woken since, and its journal went on in another directory.
        settings.granted = older.last.released;
        settings.acknowledged = 50;
        let mut with_room = older.clone();
        with_room.apply_settings(settings.clone(), 10);
        assert!(!with_room.lacks_room());

        settings.without_room = true;
        older.apply_settings(settings.clone(), 10);
        assert!(older.lacks_room());
        assert!(older.last.released > settings.acknowledged);

        settings.without_room = false;
        settings.granted = older.last.released;
        older.apply_settings(settings, 11);
        assert!(!older.lacks_room());
    }
}
