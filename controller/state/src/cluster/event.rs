//! The event log, which is also the audit log. Each mutation records one event in the same log
//! entry, and each change of an instance's state records another. Only the newest events are kept.

use std::fmt;

use minicbor::{Decode, Encode};
use nube_types::limits::EVENTS_MAX;
use nube_types::{InstanceId, KeyBytes, NodeId, ProjectId, RequestId, TimestampMs};

use crate::cluster::node::bounded;
use crate::command::Envelope;
use crate::compute::instance::Instance;
use crate::outcome::Kind;
use crate::reason::Reason;
use crate::resource::{Resource, name_of};
use crate::state::State;
use crate::table::Record;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Event {
    /// Log index of the entry.
    #[n(0)]
    pub index: u64,
    /// Position among the entry's events.
    #[n(1)]
    pub ordinal: u32,
    /// Replicated time.
    #[n(2)]
    pub at: TimestampMs,
    /// The actor is copied from the envelope.
    #[n(3)]
    pub actor: String,
    /// `None` for the control plane's own commands.
    #[n(4)]
    pub request: Option<RequestId>,
    /// Address that the request came from.
    #[n(5)]
    pub source: Option<String>,
    /// `None` for events of the cluster.
    #[n(6)]
    pub project: Option<ProjectId>,
    /// For example `instance.launch`.
    #[n(7)]
    pub action: String,
    #[n(8)]
    pub kind: Kind,
    #[n(9)]
    pub id: String,
    /// The resource's name at the time.
    #[n(10)]
    pub name: String,
    #[n(11)]
    pub detail: String,
}

/// A group of events that displace each other when the log is full. Each owner has two: one for
/// events about permissions and one for the rest, so that a flood of other events cannot erase the
/// audit trail of a key.
pub type Ring = (Option<ProjectId>, bool);

impl Event {
    pub fn ring(&self) -> Ring {
        let is_about_permissions = matches!(self.kind, Kind::AccessKey | Kind::Principal)
            || self.action.starts_with("join_token.");
        (self.project, is_about_permissions)
    }
}

/// The log index from which the events of a project (`None`: of all owners) are complete; 0 if none
/// was dropped.
pub fn oldest(state: &State, project: Option<ProjectId>) -> u64 {
    let forgotten = state.events_forgotten.iter();
    let matching = forgotten.filter(|(owner, _)| project.is_none() || **owner == project);
    matching.map(|(_, index)| *index).max().unwrap_or_default()
}

/// Log index and position among the entry's events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventId(pub u64, pub u32);

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(index, ordinal) = *self;
        write!(f, "{index}.{ordinal}")
    }
}

impl KeyBytes for EventId {
    type Plain = (u64, u64);

    fn plain(&self) -> Self::Plain {
        let Self(index, ordinal) = *self;
        (index, ordinal).plain()
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        let Self(index, ordinal) = *self;
        (index, ordinal).append_to(bytes);
    }
}

impl Record for Event {
    type Key = EventId;
    fn key(&self) -> EventId {
        EventId(self.index, self.ordinal)
    }
}

impl crate::Resource for Event {
    const KIND: Kind = Kind::Event;
    fn project(&self) -> Option<ProjectId> {
        self.project
    }
    fn name(&self) -> &str {
        &self.name
    }
    fn revision(&self) -> u64 {
        self.index
    }
}

/// The content of an event, before the entry adds the actor, time and request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Note {
    project: Option<ProjectId>,
    action: &'static str,
    kind: Kind,
    id: String,
    name: String,
    detail: String,
}

impl Note {
    pub(crate) fn new(
        action: &'static str,
        kind: Kind,
        id: impl ToString,
        name: impl ToString,
    ) -> Self {
        Self {
            project: None,
            action,
            kind,
            id: id.to_string(),
            name: name.to_string(),
            detail: String::new(),
        }
    }

    pub(crate) fn of_instance(
        action: &'static str,
        state: &State,
        project: ProjectId,
        id: InstanceId,
    ) -> Self {
        Self::about::<Instance>(action, state, &id).in_project(project)
    }

    pub(crate) fn about<N: Resource>(action: &'static str, state: &State, id: &N::Key) -> Self {
        Self::new(action, N::KIND, id, name_of::<N>(state, id))
    }

    pub(crate) fn in_project(mut self, project: impl Into<Option<ProjectId>>) -> Self {
        self.project = project.into();
        self
    }

    pub(crate) fn detail(mut self, detail: impl Into<String>) -> Self {
        self.detail = detail.into();
        self
    }
}

/// Returns the state as tenants see it, in which paused and asleep differ from running.
fn visible_state(instance: &Instance) -> &'static str {
    if instance.is_paused() {
        "paused"
    } else if instance.is_billed_asleep() {
        "asleep"
    } else {
        instance.state.word()
    }
}

/// Records an event if the instance's visible state changed.
pub(crate) fn note_state(state: &mut State, before: Option<&Instance>, instance: &Instance) {
    let from = before.map(visible_state);
    let to = visible_state(instance);
    if from == Some(to) {
        return;
    }
    let host = &host_name(state, instance.node);
    let has_woken = from == Some("asleep") && to == "running";
    let reason = match &instance.sleep {
        Some(sleep) if has_woken => &sleep.last.cause,
        _ => &instance.reason,
    };
    let detail = match (from, reason.as_str()) {
        (None, _) => Reason::Placed { host },
        (Some(from), "") => Reason::StateChanged { from, to },
        (Some(from), reason) => Reason::StateChangedBecause { from, to, reason },
    };
    note_instance(state, instance, detail);
}

/// Records that an instance was placed on another host.
pub(crate) fn note_replaced(state: &mut State, instance: &Instance, lost: &str) {
    let host = &host_name(state, instance.node);
    note_instance(state, instance, Reason::Replaced { host, lost });
}

pub(crate) fn note_moved(state: &mut State, instance: &Instance, from: NodeId) {
    let host = &host_name(state, instance.node);
    let from = &host_name(state, from);
    note_instance(state, instance, Reason::Moved { host, from });
}

fn host_name(state: &State, id: NodeId) -> String {
    let node = state.nodes.get(&id);
    node.map_or_else(|| id.to_string(), |node| node.facts.name.to_string())
}

fn note_instance(state: &mut State, instance: &Instance, detail: Reason<'_>) {
    state.notes.push(Note {
        project: Some(instance.project),
        action: "instance.state",
        kind: Kind::Instance,
        id: instance.id.to_string(),
        name: instance.name.to_string(),
        detail: detail.to_string(),
    });
}

pub(crate) fn note_node(state: &mut State, id: String, name: String, detail: Reason<'_>) {
    state.notes.push(Note {
        project: None,
        action: "node.state",
        kind: Kind::Node,
        id,
        name,
        detail: detail.to_string(),
    });
}

/// Stores the entry's events, starting with the mutation itself.
pub(crate) fn record(state: &mut State, envelope: &Envelope, mutation: Option<Note>) {
    let mut notes = Vec::from_iter(mutation);
    notes.append(&mut state.notes);
    for (ordinal, note) in (0..).zip(notes) {
        let event = Event {
            index: state.index,
            ordinal,
            at: state.time,
            actor: bounded(&envelope.actor),
            request: envelope.request.map(|request| request.id),
            source: envelope.source.as_deref().map(bounded),
            project: note.project,
            action: note.action.to_owned(),
            kind: note.kind,
            id: note.id,
            name: note.name,
            detail: bounded(&note.detail),
        };
        let rings = &mut state.derived.event_rings;
        rings.put(&event.ring(), event.key(), (), 1);
        state.events.put(event);
    }
    drop_excess_events(state);
}

/// Drops events until the log is within its limit, and records from where each owner's is complete.
fn drop_excess_events(state: &mut State) {
    while state.events.len() > EVENTS_MAX {
        let Some((ring, oldest, ())) = state.derived.event_rings.next_out() else {
            break;
        };
        let ring = *ring;
        let oldest = *oldest;
        state.derived.event_rings.remove(&ring, &oldest);
        state.events.remove(&oldest);
        let (owner, _) = ring;
        let EventId(dropped_index, _) = oldest;
        let known_from = state.events_forgotten.entry(owner).or_default();
        *known_from = dropped_index.saturating_add(1).max(*known_from);
    }
}
