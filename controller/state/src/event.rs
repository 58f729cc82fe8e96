//! Events: the audit. Each mutation leaves one record in the same log entry, and
//! each change of an instance's state one more, so that `who` and `why` can be
//! answered for as long as events are kept. Only the newest are.

mod describe;

use std::fmt;

use minicbor::{Decode, Encode};
use nube_types::limits::EVENTS_MAX;
use nube_types::{KeyBytes, ProjectId, RequestId, TimestampMs};

use crate::command::{Command, Envelope};
use crate::instance::Instance;
use crate::join_token::Joined;
use crate::node::bounded;
use crate::outcome::Kind;
use crate::state::State;
use crate::table::Record;

/// One record.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Event {
    /// Log index of the entry.
    #[n(0)]
    pub index: u64,
    /// Its place among the entry's events.
    #[n(1)]
    pub ordinal: u32,
    /// Replicated time.
    #[n(2)]
    pub at: TimestampMs,
    /// Who, as in the envelope.
    #[n(3)]
    pub actor: String,
    /// Absent: the control plane's own.
    #[n(4)]
    pub request: Option<RequestId>,
    /// Where the request came from.
    #[n(5)]
    pub source: Option<String>,
    /// Absent: the cell's.
    #[n(6)]
    pub project: Option<ProjectId>,
    /// As `instance.launch`.
    #[n(7)]
    pub action: String,
    /// What it is about.
    #[n(8)]
    pub kind: Kind,
    /// Its id as text.
    #[n(9)]
    pub id: String,
    /// Its name then.
    #[n(10)]
    pub name: String,
    /// For people.
    #[n(11)]
    pub detail: String,
}

/// Whose events make room for each other: an owner's, and apart from them those that say
/// who may do what. So nobody wipes out the trace of a key by much else that he does.
pub type Ring = (Option<ProjectId>, bool);

impl Event {
    /// See [`Ring`].
    #[must_use]
    pub fn ring(&self) -> Ring {
        let is_about_rights = matches!(self.kind, Kind::AccessKey | Kind::Principal)
            || self.action.starts_with("join_token.");
        (self.project, is_about_rights)
    }
}

/// The log index from which on all events of a project are known, or of everybody; 0:
/// none was forgotten.
#[must_use]
pub fn oldest(state: &State, of: Option<ProjectId>) -> u64 {
    let forgotten = state.events_forgotten.iter();
    let mine = forgotten.filter(|(owner, _)| of.is_none() || **owner == of);
    mine.map(|(_, index)| *index).max().unwrap_or_default()
}

/// Log index and place among the entry's events.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct EventId(pub u64, pub u32);

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.0, self.1)
    }
}

impl KeyBytes for EventId {
    fn append_to(&self, bytes: &mut Vec<u8>) {
        (self.0, self.1).append_to(bytes);
    }
}

impl Record for Event {
    type Key = EventId;
    fn key(&self) -> EventId {
        EventId(self.index, self.ordinal)
    }
}

impl crate::Noun for Event {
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

/// What an event says, before the entry adds who, when and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Note {
    project: Option<ProjectId>,
    action: &'static str,
    kind: Kind,
    id: String,
    name: String,
    detail: String,
}

/// An instance's state changed, for an owner or a host.
pub(crate) fn note_state(state: &mut State, before: Option<&Instance>, instance: &Instance) {
    let word = |instance: &Instance| match instance.is_paused() {
        true => "paused",
        false => instance.state.word(),
    };
    if before.is_some_and(|before| word(before) == word(instance)) {
        return;
    }
    let mut detail = match before {
        None => format!("placed on {}", host_name(state, instance)),
        Some(before) => format!("{} → {}", word(before), word(instance)),
    };
    if !instance.reason.is_empty() {
        detail = format!("{detail}: {}", instance.reason);
    }
    note_instance(state, instance, detail);
}

/// An instance begins anew on another host.
pub(crate) fn note_replaced(state: &mut State, instance: &Instance, lost: &str) {
    let host = host_name(state, instance);
    let detail = format!("placed anew on {host}: {lost} was lost");
    note_instance(state, instance, detail);
}

fn host_name(state: &State, instance: &Instance) -> String {
    let node = state.nodes.get(&instance.node);
    node.map_or_else(
        || instance.node.to_string(),
        |node| node.facts.name.to_string(),
    )
}

fn note_instance(state: &mut State, instance: &Instance, detail: String) {
    state.notes.push(Note {
        project: Some(instance.project),
        action: "instance.state",
        kind: Kind::Instance,
        id: instance.id.to_string(),
        name: instance.name.to_string(),
        detail,
    });
}

/// A host was lost or is back.
pub(crate) fn note_node(state: &mut State, id: String, name: String, detail: &str) {
    state.notes.push(Note {
        project: None,
        action: "node.state",
        kind: Kind::Node,
        id,
        name,
        detail: detail.to_owned(),
    });
}

/// What only exists before a command is applied: it may delete it.
#[derive(Default)]
pub(crate) struct Before {
    name: String,
    project: Option<ProjectId>,
    /// All that is to be said, of a command that says it itself.
    note: Option<Note>,
}

impl Before {
    pub(crate) fn of(state: &State, command: &Command) -> Self {
        let name = match command {
            Command::DeleteSshKey(_, id) => state.ssh_keys.get(id).map(|k| k.name.to_string()),
            Command::DeleteImage(_, id) => state.images.get(id).map(|i| i.name().to_string()),
            Command::DeleteSnapshot(_, id) => state.snapshots.get(id).map(|s| s.name.to_string()),
            Command::DeleteProject(id) => state.projects.get(id).map(|p| p.name.to_string()),
            Command::DeleteNetwork(_, id) => state.networks.get(id).map(|n| n.name().to_owned()),
            Command::DeleteSubnet(_, id) => state.subnets.get(id).map(|s| s.name.to_string()),
            Command::DeleteSecurityGroup(_, id) => {
                state.security_groups.get(id).map(|g| g.name.to_string())
            }
            Command::ReleaseAddress(_, id) => state.addresses.get(id).map(|a| a.name.to_string()),
            Command::DeleteLoadBalancer(_, id) => {
                state.load_balancers.get(id).map(|lb| lb.name.to_string())
            }
            Command::DeletePrincipal(id) => state.principals.get(id).map(|p| p.name.to_string()),
            Command::DeleteAccessKey(id) => {
                let key = state.access_keys.get(id);
                let project = key.and_then(|key| key.project);
                let name = id.to_string();
                return Self {
                    name,
                    project,
                    note: None,
                };
            }
            _ => None,
        };
        Self {
            name: name.unwrap_or_default(),
            project: None,
            note: command.own().map(|own| own.note(state)),
        }
    }
}

/// A newcomer got its identity. It has no request id: its key is what makes its
/// attempts one.
pub(crate) fn note_joined(state: &mut State, joined: &Joined) {
    state.notes.push(describe::joined(joined));
}

/// Writes what the entry has to tell. The mutation itself comes first.
pub(crate) fn record(state: &mut State, envelope: &Envelope, before: Before) {
    let mut notes = Vec::new();
    if envelope.request.is_some() {
        let described = || describe::mutation(state, &envelope.command, &before);
        notes.extend(before.note.clone().or_else(described));
    }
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
    while state.events.len() > EVENTS_MAX {
        let Some((ring, oldest, ())) = state.derived.event_rings.next_out() else {
            break;
        };
        let (ring, oldest) = (*ring, *oldest);
        state.derived.event_rings.remove(&ring, &oldest);
        state.events.remove(&oldest);
        let known_from = state.events_forgotten.entry(ring.0).or_default();
        *known_from = oldest.0.saturating_add(1).max(*known_from);
    }
}
