//! The sleep settings that hosts receive, and the commands for their journals.

use nube_proto::agent::v1::{DesiredSleep, SleepJournal, SleepReport};
use nube_state::compute::instance::sleep::{self, ReportSleep, Request, Sleep};
use nube_state::compute::room::turn;
use nube_state::{DesiredState, Instance, State};
use nube_types::limits::REASON_BYTES_MAX;
use nube_types::sleep::Entry;
use nube_types::{NodeId, PlacementEpoch};

use super::facts::cut;
use crate::auth::secret::Secret;

/// Returns an instance's sleep settings. One that cannot sleep now gets no idle time, unless it is
/// stopped when it is idle.
pub fn desired(state: &State, secret: &Secret, instance: &Instance) -> Option<DesiredSleep> {
    let never_slept = instance.room.as_ref().map(|_| Sleep::default());
    let record = instance
        .sleep
        .as_deref()
        .or(never_slept.as_ref())
        .filter(|_| instance.desired != DesiredState::Deleted)?;
    let mut policy = record.policy.clone();
    if sleep::check_able(state, instance).is_err() {
        policy.after_seconds = turn::idle_seconds(instance);
    }
    Some(DesiredSleep {
        policy: Some(policy.into()),
        request: record.pending.unwrap_or(0),
        wake: record.request == Request::Wake,
        until_woken: record.request == Request::SleepUntilWoken,
        acknowledged: record.last.sequence,
        reports_idleness: instance.member().is_some() || instance.device_need().is_some(),
        releases: instance.room.as_ref().is_some_and(|room| room.is_vm),
        granted: instance.undone_release(),
        without_room: !instance.holds_room(),
        key: secret.sleep_key(instance).to_vec().into(),
    })
}

/// Returns the next entry of each journal, or `None` once all entries are applied.
pub fn next_entries(state: &State, node: NodeId, report: &SleepReport) -> Option<ReportSleep> {
    let next = |journal: &SleepJournal| {
        let id = journal.instance_id.parse().ok()?;
        let epoch = PlacementEpoch(journal.placement_epoch);
        let acknowledged = sleep::acknowledged(state, id, (node, epoch))?;
        let reported = journal
            .entries
            .iter()
            .find(|entry| entry.sequence > acknowledged)?;
        let entry = Entry {
            sequence: reported.sequence,
            at_ms: reported.at_ms,
            is_asleep: reported.asleep,
            saved_mib: reported.saved_mib,
            cause: cut(&reported.cause, REASON_BYTES_MAX),
            problem: cut(&reported.problem, REASON_BYTES_MAX),
            request: reported.request,
            is_brief: reported.brief,
            is_idle: reported.idle,
            released: reported.released,
            wants_room: reported.wants_room,
            wants_room_for_work: reported.wants_room_for_work,
            lacks_guest_agent: reported.without_guest_agent,
        };
        Some((id, (epoch, entry)))
    };
    let entries = report.journals.iter().filter_map(next).collect();
    Some(ReportSleep {
        node,
        sent_at_ms: report.sent_at_ms,
        entries,
    })
    .filter(|command| !command.entries.is_empty())
}
