//! Whether a host has its own data directory. The host syncs a random mark to the directory, and the
//! cluster confirms it. A directory without the confirmed mark is *faulty*: its host counts as
//! unreachable and gets no orders, so it changes nothing.
//!
//! ```text
//!  valid ── the agent starts with another directory ──► faulty ── the right one is back ──► valid
//!                                                          └── `node recover` accepts it ──► valid
//! ```

use minicbor::{Decode, Encode};
use nube_types::limits::MARK_RENEWAL_MS;
use nube_types::lineage::{Lineage, Mark};
use nube_types::{NodeId, TimestampMs};

use super::Node;
use crate::cluster::event::Note;
use crate::cluster::problem;
use crate::command::SetNodeReachable;
use crate::storage::backup::Origin;
use crate::storage::{displaced, loss};
use crate::{Outcome, Refusal, State, resource};

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct DataDirectory {
    /// The value is `None` if no mark is confirmed, or an unmarked directory was accepted.
    #[n(0)]
    pub confirmed: Option<Confirmed>,
    #[n(1)]
    pub fault: Option<Fault>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Confirmed {
    #[n(0)]
    pub mark: Mark,
    #[n(1)]
    pub at: TimestampMs,
    #[n(2)]
    pub index: u64,
    /// Each start of the agent gets a mark, so that a copy from before that start is noticed.
    #[n(3)]
    pub agent_epoch: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Fault {
    #[n(0)]
    pub cause: Cause,
    /// The newest mark of the faulty directory, which becomes the host's if it is accepted.
    #[n(1)]
    pub offered: Option<Mark>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Cause {
    #[n(0)]
    Empty,
    /// This other host has marked it.
    #[n(1)]
    Foreign(#[n(0)] NodeId),
    /// It lacks the confirmed mark. The time is that of its own newest mark, if it has one.
    #[n(2)]
    Older(#[n(0)] Option<TimestampMs>),
}

/// What an agent says about its data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proof {
    pub lineage: Option<Lineage>,
    /// The host that added the newest mark.
    pub owner: NodeId,
    pub marked_at: TimestampMs,
    /// The directory has no instance and no volume.
    pub is_blank: bool,
}

impl Node {
    pub fn data_fault(&self) -> Option<Fault> {
        self.data.as_ref()?.fault
    }

    pub fn confirmed_mark(&self) -> Option<Confirmed> {
        self.data.as_ref()?.confirmed
    }
}

impl Cause {
    /// Returns a description for operators.
    pub fn describe(self, state: &State) -> String {
        match self {
            Self::Empty => "its data directory is empty".to_owned(),
            Self::Foreign(owner) => match state.nodes.get(&owner) {
                Some(owner) => format!("it has the data directory of {}", owner.facts.name),
                None => "it has the data directory of another cluster's host".to_owned(),
            },
            Self::Older(Some(at)) => format!(
                "its data directory is not the one that it last used, but one of {}",
                nube_billing::rfc3339(at)
            ),
            Self::Older(None) => {
                "its data directory is an old copy, or has lost the file `journal/marks`".to_owned()
            }
        }
    }
}

/// Returns why a directory is not the host's, or `None` if it is valid.
pub fn find_fault(state: &State, host: &Node, proof: &Proof) -> Option<Fault> {
    let node = host.facts.id;
    let lineage = proof.lineage.as_ref();
    let is_foreign = lineage.is_some() && proof.owner != node;
    let cause = match host.confirmed_mark() {
        Some(confirmed) if lineage.is_some_and(|own| continues(state, own, confirmed)) => {
            return None;
        }
        Some(_) if is_foreign => Cause::Foreign(proof.owner),
        Some(_) if lineage.is_none() && proof.is_blank => Cause::Empty,
        Some(_) => Cause::Older(lineage.map(|_| proof.marked_at)),
        // A removed host may return with its directory, under a new identity.
        None if is_foreign && state.hosts().any(|other| other.facts.id == proof.owner) => {
            Cause::Foreign(proof.owner)
        }
        None if proof.is_blank && loss::expected_on(state, node).next().is_some() => Cause::Empty,
        None => return None,
    };
    Some(Fault {
        cause,
        offered: lineage.map(Lineage::newest),
    })
}

/// Returns whether a directory has the confirmed mark. It is at most one mark ahead, unless the
/// cluster was restored.
fn continues(state: &State, lineage: &Lineage, confirmed: Confirmed) -> bool {
    let contains = lineage.contains(confirmed.mark);
    contains.unwrap_or_else(|| state.was_restored_since(confirmed.index))
}

/// Returns whether a host whose newest mark is confirmed should add another. `has_all_disks` means
/// that its agent has found every disk that the cluster expects there.
pub fn is_renewal_due(state: &State, host: &Node, has_all_disks: bool) -> bool {
    match (&host.data, host.confirmed_mark()) {
        (_, Some(confirmed)) => {
            confirmed.agent_epoch != host.facts.agent_epoch
                || state.time.since_ms(confirmed.at) >= MARK_RENEWAL_MS
        }
        (Some(_), None) => true,
        // The first mark must not go to a wrong directory, because the right one would be faulty.
        (None, None) => has_all_disks && loss::missing_on(state, host.facts.id).next().is_none(),
    }
}

fn store(state: &mut State, node: NodeId, change: impl FnOnce(&mut DataDirectory)) {
    state
        .nodes
        .update(&node, |host| change(host.data.get_or_insert_default()));
}

/// Records a mark that the host has synced, unless it comes from an agent that has been replaced.
pub(crate) fn confirm(
    state: &mut State,
    node: NodeId,
    agent_epoch: u64,
    mark: Mark,
) -> Result<Outcome, Refusal> {
    let host = resource::get::<Node>(state, &node)?;
    if host.facts.agent_epoch == agent_epoch && host.data_fault().is_none() {
        let confirmed = Confirmed {
            mark,
            at: state.time,
            index: state.index,
            agent_epoch,
        };
        store(state, node, |directory| {
            directory.confirmed = Some(confirmed);
        });
    }
    Ok(Outcome::Done)
}

/// Records a faulty directory, and makes its host unreachable.
pub(crate) fn report_fault(
    state: &mut State,
    node: NodeId,
    fault: Fault,
) -> Result<Outcome, Refusal> {
    let last_seen = resource::get::<Node>(state, &node)?.last_seen;
    store(state, node, |directory| directory.fault = Some(fault));
    let note = Note::about::<Node>("node.data_fault", state, &node);
    let note = note.detail(fault.cause.describe(state));
    state.notes.push(note);
    let unreachable = SetNodeReachable {
        node,
        reachable: false,
        last_seen,
    };
    super::set_reachable(state, &unreachable)
}

/// Makes a faulty directory the host's own. Its agent then registers as a new one.
pub(crate) fn accept(state: &mut State, node: NodeId, fault: Fault) {
    let confirmed = fault.offered.map(|mark| Confirmed {
        mark,
        at: state.time,
        index: state.index,
        agent_epoch: 0,
    });
    state.nodes.update(&node, |host| {
        host.facts.agent_epoch = 0;
        host.last_sequence = 0;
        host.data = Some(Box::new(DataDirectory {
            confirmed,
            fault: None,
        }));
    });
    displaced::await_inspection(state, node);
    if let Cause::Older(marked_at) = fault.cause {
        for disk in Vec::from_iter(loss::expected_on(state, node)) {
            report_rollback(state, disk, marked_at);
        }
    }
}

/// Tells a project that a disk may now be older than its backups, and keeps the newest of them.
fn report_rollback(state: &mut State, disk: Origin, marked_at: Option<TimestampMs>) {
    let Some((project, name)) = loss::owner(state, disk) else {
        return;
    };
    let since = marked_at.map_or("an unknown time".to_owned(), nube_billing::rfc3339);
    let backup_remark = loss::pin_last_backup(state, disk);
    let cause = format!(
        "its host continues with an older copy of its disks, so what was written since {since} \
         may be gone{}",
        backup_remark.unwrap_or_default()
    );
    let note = Note::new("disk.rolled_back", disk.kind(), disk, &name);
    state
        .notes
        .push(note.in_project(project).detail(cause.clone()));
    problem::record_loss(state, project, "data", &name, cause);
}
