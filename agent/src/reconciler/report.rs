//! Builds the reports of instance state for the leader, and orders and repeats them until they are
//! acknowledged. No I/O; the session's hub owns the [`Outbox`].
//!
//! The outbox compares the current state with what the leader has acknowledged, so its memory is
//! bounded by the number of instances however long there is no leader. One report is in flight at a
//! time, and later changes go into the next.

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use nube_proto::agent::v1::{ObservedInstance, Report};
use nube_proto::v1::{InstanceStage, InstanceState};
use nube_types::InstanceId;
use nube_types::limits::REASON_BYTES_MAX;

use crate::reconciler::instance::{Ending, Failure, LocalInstance, Phase, Verb};

/// A report that is not acknowledged for this long is sent again with the same
/// sequence: the leader may have dropped it. Sooner doubles the load of a busy
/// leader; later delays billing.
pub const RESEND_MS: u64 = 3_000;
/// Instances in one partial report: keeps it below the message limit.
const INSTANCES_PER_REPORT_MAX: usize = 1_000;

/// The host's state as reported to the leader. Cheap to clone, and to compare with an earlier one.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct View {
    /// Every instance on this host, whether or not the leader lists it.
    pub instances: OrdMap<InstanceId, ObservedInstance>,
    /// Descriptions of resources that belong to no known instance.
    pub unknown: Vec<String>,
}

/// An update to a [`View`].
#[derive(Debug, Clone, PartialEq)]
pub enum Change {
    Instance(InstanceId, Box<ObservedInstance>),
    Gone(InstanceId),
    Unknown(Vec<String>),
}

impl View {
    pub fn apply(&mut self, change: Change) {
        match change {
            Change::Instance(id, observed) => drop(self.instances.insert(id, *observed)),
            Change::Gone(id) => drop(self.instances.remove(&id)),
            Change::Unknown(unknown) => self.unknown = unknown,
        }
    }
}

/// Orders and repeats reports.
#[derive(Debug)]
pub struct Outbox {
    agent_epoch: u64,
    sequence: u64,
    acked: View,
    full_due: bool,
    under_way: Option<UnderWay>,
}

#[derive(Debug)]
struct UnderWay {
    report: Report,
    /// What the leader knows once it has committed the report.
    told: View,
    sent_at_ms: u64,
}

impl Outbox {
    pub fn new(agent_epoch: u64) -> Self {
        Self {
            agent_epoch,
            sequence: 0,
            acked: View::default(),
            full_due: true,
            under_way: None,
        }
    }

    pub fn is_under_way(&self) -> bool {
        self.under_way.is_some()
    }

    /// Makes the next report a full one, for a new leader or a new session.
    pub fn restart(&mut self) {
        self.full_due = true;
        self.under_way = None;
    }

    /// The report to send now, if any.
    pub fn next(&mut self, view: &View, now_ms: u64) -> Option<Report> {
        if let Some(under_way) = &mut self.under_way {
            if now_ms < under_way.sent_at_ms.saturating_add(RESEND_MS) {
                return None;
            }
            under_way.sent_at_ms = now_ms;
            return Some(under_way.report.clone());
        }
        let full = self.full_due;
        if full {
            self.acked = View::default();
        }
        // Report what differs from the acknowledged view. Changes beyond the limit are left out of
        let mut instances = Vec::new();
        // `told`, so that they still differ at the next report.
        let mut told = view.clone();
        for item in self.acked.instances.diff(&view.instances) {
            let is_left_out = !full && instances.len() == INSTANCES_PER_REPORT_MAX;
            match item {
                DiffItem::Add(id, _) | DiffItem::Update { new: (id, _), .. } if is_left_out => {
                    told.instances.remove(id);
                }
                DiffItem::Add(_, observed)
                | DiffItem::Update {
                    new: (_, observed), ..
                } => instances.push(observed.clone()),
                DiffItem::Remove(..) => {}
            }
        }
        if !full && instances.is_empty() && self.acked.unknown == view.unknown {
            self.acked = told;
            return None;
        }
        self.sequence += 1;
        let report = Report {
            agent_epoch: self.agent_epoch,
            sequence: self.sequence,
            full,
            instances,
            unknown_resources: view.unknown.clone(),
            sleep: None,
        };
        self.under_way = Some(UnderWay {
            report: report.clone(),
            told,
            sent_at_ms: now_ms,
        });
        Some(report)
    }

    /// Records that the leader committed a report. Returns the instances that the report marked
    /// `found_dead`.
    pub fn acked(&mut self, agent_epoch: u64, sequence: u64) -> Vec<InstanceId> {
        let is_acknowledged = |under_way: &mut UnderWay| {
            agent_epoch == self.agent_epoch && sequence == under_way.report.sequence
        };
        let Some(under_way) = self.under_way.take_if(is_acknowledged) else {
            return Vec::new();
        };
        self.full_due &= !under_way.report.full;
        self.acked = under_way.told;
        let dead = under_way
            .report
            .instances
            .iter()
            .filter(|instance| instance.found_dead);
        dead.filter_map(|instance| instance.instance_id.parse().ok())
            .collect()
    }
}

/// Converts an instance's state for a report.
pub fn observe(machine: &LocalInstance) -> ObservedInstance {
    let (state, stage) = state_and_stage(machine);
    ObservedInstance {
        instance_id: machine.id.to_string(),
        placement_epoch: machine.epoch.0,
        applied_generation: machine.applied_generation(),
        state: state.into(),
        stage: stage.into(),
        reason: shorten(&reason(machine)),
        run_id: machine
            .run
            .as_ref()
            .map(crate::host::process::Run::id)
            .unwrap_or_default(),
        // A fenced instance stays `found_dead` even after it was reported: its stop was not
        // requested, and it waits for a lease.
        found_dead: match machine.phase {
            Phase::Stopped(Ending::Fenced { .. }) => true,
            Phase::Stopped(ending) => ending.is_untold(),
            _ => false,
        },
        reboot_count: machine.reboots.unwrap_or(0),
        failed_generation: match &machine.phase {
            Phase::Failed(failure)
                if state == InstanceState::Failed && failure.version.epoch == machine.epoch =>
            {
                failure.version.generation
            }
            _ => 0,
        },
    }
}

fn state_and_stage(machine: &LocalInstance) -> (InstanceState, InstanceStage) {
    use InstanceStage as Stage;
    use InstanceState as State;
    let is_being_cut = machine.busy.is_some_and(|busy| busy.verb == Verb::PowerCut);
    let state_and_stage = match &machine.phase {
        Phase::Absent => (State::Pending, Stage::Unspecified),
        Phase::Fetching | Phase::Fetched => (State::Starting, Stage::Image),
        Phase::Preparing | Phase::Prepared { fresh: false } => (State::Starting, Stage::Prepare),
        Phase::Prepared { fresh: true } | Phase::Starting(_) => (State::Starting, Stage::Boot),
        Phase::Running if machine.run.as_ref().is_some_and(|run| run.resumed) => {
            (State::Running, Stage::Continued)
        }
        Phase::Running => (State::Running, Stage::Running),
        // The guest is shutting down by itself, which is billed.
        Phase::Stopping { .. } if machine.failures == 0 && !is_being_cut => {
            (State::Stopping, Stage::Running)
        }
        Phase::Stopping { .. } | Phase::Fencing { .. } => (State::Stopping, Stage::Unspecified),
        Phase::Stopped(_) => (State::Stopped, Stage::Unspecified),
        Phase::Removing { .. } => (State::Deleting, Stage::Unspecified),
        Phase::Removed => (State::Deleted, Stage::Unspecified),
        Phase::Failed(failure) if failure.retry_at_ms.is_some() => {
            (State::Starting, stage_of(failure))
        }
        Phase::Failed(failure) => (State::Failed, stage_of(failure)),
    };
    // A rebooting instance stays running and is billed throughout. The new run id marks the boot.
    if machine.rebooting && !matches!(machine.phase, Phase::Failed(_)) {
        // A reboot into another type bills the old guest only while it is reported to execute.
        let executes = state_and_stage == (State::Stopping, Stage::Running);
        let stage = if executes {
            Stage::Running
        } else {
            Stage::Boot
        };
        return (State::Running, stage);
    }
    state_and_stage
}

fn stage_of(failure: &Failure) -> InstanceStage {
    match failure.verb {
        Some(Verb::Fetch) => InstanceStage::Image,
        Some(Verb::Prepare) => InstanceStage::Prepare,
        Some(Verb::Start) => InstanceStage::Boot,
        _ => InstanceStage::Unspecified,
    }
}

fn reason(machine: &LocalInstance) -> String {
    match &machine.phase {
        Phase::Failed(failure) => failure.reason.clone(),
        Phase::Stopped(Ending::PoweredOff) => nube_types::text::POWERED_OFF.to_owned(),
        Phase::Stopped(Ending::FoundDead { .. }) => {
            "it was found dead after the host or its agent had been away".to_owned()
        }
        Phase::Fencing { .. } | Phase::Stopped(Ending::Fenced { .. }) => {
            "no leader had prolonged the host's lease in time, so it was cut; it starts again \
             when a leader lets it"
                .to_owned()
        }
        _ if machine.rebooting => "rebooting".to_owned(),
        _ => machine.trouble.clone(),
    }
}

/// Escapes control characters and truncates to the limit for reasons, at a character boundary.
pub fn shorten(text: &str) -> String {
    let mut short = String::new();
    for c in text.chars() {
        let piece: String = if c.is_control() {
            c.escape_default().collect()
        } else {
            c.to_string()
        };
        if short.len() + piece.len() > REASON_BYTES_MAX {
            break;
        }
        short.push_str(&piece);
    }
    short
}

#[cfg(test)]
mod test {
    use super::*;

    fn view(states: &[(u64, InstanceState)]) -> View {
        let entry = |(n, state): &(u64, InstanceState)| {
            let id = InstanceId(*n);
            let seen = ObservedInstance {
                instance_id: id.to_string(),
                state: (*state).into(),
                found_dead: *state == InstanceState::Stopped,
                ..Default::default()
            };
            (id, seen)
        };
        View {
            instances: states.iter().map(entry).collect(),
            unknown: vec![],
        }
    }

    #[test]
    fn the_first_report_is_full_even_when_empty() {
        let mut outbox = Outbox::new(7);
        let report = outbox.next(&View::default(), 0).expect("full");
        assert!(report.full && report.sequence == 1 && report.agent_epoch == 7);
        assert_eq!(outbox.next(&View::default(), 1), None);
        outbox.acked(7, 1);
        assert_eq!(
            outbox.next(&View::default(), 2),
            None,
            "nothing changed: silence"
        );
    }

    #[test]
    fn a_newer_state_replaces_an_unsent_older_one() {
        let mut outbox = Outbox::new(1);
        outbox.next(&view(&[]), 0);
        let starting = view(&[(1, InstanceState::Starting)]);
        assert_eq!(outbox.next(&starting, 1), None, "one report at a time");
        outbox.acked(1, 1);
        let running = view(&[(1, InstanceState::Running)]);
        let report = outbox.next(&running, 2).expect("changed");
        assert!(!report.full);
        assert_eq!(
            report.instances,
            running.instances.values().cloned().collect::<Vec<_>>()
        );
    }

    #[test]
    fn an_unacknowledged_report_is_repeated_with_its_sequence() {
        let mut outbox = Outbox::new(1);
        let first = outbox.next(&view(&[]), 0).expect("full");
        assert_eq!(outbox.next(&view(&[]), RESEND_MS - 1), None);
        assert_eq!(outbox.next(&view(&[]), RESEND_MS), Some(first));
    }

    #[test]
    fn a_new_leader_gets_a_full_report_and_old_acks_do_not_count() {
        let mut outbox = Outbox::new(1);
        let now = view(&[(1, InstanceState::Running)]);
        outbox.next(&now, 0);
        outbox.acked(1, 1);
        outbox.restart();
        let report = outbox.next(&now, 1).expect("full");
        assert!(report.full && report.sequence == 2 && report.instances.len() == 1);
        for (epoch, sequence) in [(1, 1), (0, 2), (1, 3)] {
            assert!(outbox.acked(epoch, sequence).is_empty());
            assert_eq!(outbox.next(&now, 2), None, "still under way");
        }
        outbox.acked(1, 2);
        assert_eq!(outbox.next(&now, 3), None);
    }

    #[test]
    fn an_ack_returns_the_instances_that_exited() {
        let mut outbox = Outbox::new(1);
        outbox.next(
            &view(&[(1, InstanceState::Running), (2, InstanceState::Stopped)]),
            0,
        );
        assert_eq!(outbox.acked(1, 1), [InstanceId(2)]);
    }

    #[test]
    fn reasons_are_short_and_printable() {
        let text = shorten(&format!("a\u{1b}[31m\n{}", "ä".repeat(600)));
        assert!(text.len() <= REASON_BYTES_MAX && text.starts_with("a\\u{1b}[31m\\n"));
    }
}
