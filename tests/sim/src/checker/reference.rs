//! The reference history: the log as the first replica applied it, replayed on a separate state.
//! Every replica must apply the same entries after every restart (A6) and get the same answers and
//! states (A4). A snapshot must contain exactly the state (A5). And the state must satisfy its own
//! invariants at every index (C2, C3, D2, H, as numbered in `nube_state`).

use std::collections::BTreeMap;

use nube_controller::replica::clock::cluster::FRESH_MS;
use nube_controller::replica::watch::{Shown, show};
use nube_proto::v1;
use nube_state::cluster::{operator, version};
use nube_state::identity::project;
use nube_state::{Change, Command, Outcome, Request, State, codec, invariant, request, watched};
use nube_types::{ProjectId, RequestId, TimestampMs};
use prost::Message;

use super::books::Books;
use super::data::Data;
use super::groups::Groups;
use super::reports::Reports;
use super::room::Rooms;
use super::storage::Storage;
use super::{fail, hold, labs, networks, settings};
use crate::clock::{Calendar, Clock};
use crate::cluster_restore::note_restore;

/// A majority of clocks is accurate to 100 ms and runs at most 0.4 % fast for two minutes. Clocks
/// that are off by less than the tolerated difference may add that. And the old sample of a
/// corrected clock stays trusted for a while, during which another clock may go wrong by the same
/// amount: that adds half of `FRESH_MS`.
const AHEAD_MS_MAX: i64 = 1_500 + FRESH_MS.cast_signed() / 2;

/// Number of entries between two checks that a snapshot can be read back. A state that cannot be
/// read mostly stays like that, and the replicas check their own snapshots as well.
const READ_BACK_EVERY: u64 = 100;

/// A log entry as the first replica applied it.
struct Entry {
    term: u64,
    data: Vec<u8>,
    outcome: Outcome,
    /// Hash of the state after the entry.
    hash: [u8; 32],
}

/// A change as a watcher sees it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seen {
    /// Kind and id.
    record: String,
    /// Empty for cluster-wide records.
    pub project: String,
    removed: bool,
}

/// The changes of an entry that watchers must receive: the last change of each record, except for
/// records that only the control plane needs. This repeats the rules of
/// `nube_controller::replica::watch` on purpose.
fn visible(state: &State, index: u64, changes: &[Change]) -> Vec<Seen> {
    let last: BTreeMap<_, _> = changes.iter().map(|change| (&change.key, change)).collect();
    let read = last.into_values().filter_map(watched::read);
    let shown = read.filter(|(record, removed)| *removed || record.revision() == index);
    let mut seen: Vec<_> = shown
        .filter_map(|(record, removed)| decode_change(&show(state, &record, removed)))
        .collect();
    seen.sort_unstable();
    seen
}

/// The change in a message to watchers, decoded as a client would do it.
pub fn decode_change(shown: &Shown) -> Option<Seen> {
    let change = v1::Change::decode(shown.bytes(true)).ok()?;
    Some(Seen {
        record: format!("{}/{}", change.kind, change.id),
        project: change.project_id,
        removed: change.removed,
    })
}

#[derive(Default)]
pub struct Reference {
    state: State,
    log: BTreeMap<u64, Entry>,
    /// The log index at which each request took effect.
    effects: BTreeMap<(ProjectId, RequestId), u64>,
    /// By log index: the changes that watchers must receive.
    pub visible: BTreeMap<u64, Vec<Seen>>,
    snapshots: BTreeMap<u64, blake3::Hash>,
    /// Numbers of operator certificates that must stay invalid.
    revoked: Vec<u64>,
    pub calendar: Calendar,
    pub books: Books,
    pub groups: Groups,
    pub storage: Storage,
    pub reports: Reports,
    pub rooms: Rooms,
    pub data: Data,
    /// The log index of the backup from which the cluster was restored.
    pub restored_at: Option<u64>,
}

impl Reference {
    pub fn state(&self) -> &State {
        &self.state
    }

    /// The log index at which a request took effect, if it did.
    pub fn effect(&self, request: &Request) -> Option<u64> {
        self.effects.get(&(request.project, request.id)).copied()
    }

    pub fn entries(&self) -> usize {
        self.log.len()
    }

    pub fn outcome(&self, index: u64) -> Option<&Outcome> {
        self.log.get(&index).map(|entry| &entry.outcome)
    }

    /// The last applied entry up to and including this index.
    fn floor(&self, index: u64) -> Option<(u64, &Entry)> {
        let (at, entry) = self.log.range(..=index).next_back()?;
        Some((*at, entry))
    }

    pub fn applied(
        &mut self,
        now_ms: u64,
        (member, index, term): (u64, u64, u64),
        data: &[u8],
        (outcome, replica): (&Outcome, &State),
    ) {
        if index > self.state.index {
            self.advance(now_ms, index, term, data);
        }
        let Some(logged) = self.log.get(&index) else {
            fail(
                "A6",
                format!("member {member} applied {index}, where others have no entry"),
            );
        };
        hold(
            "A6",
            (logged.term, &logged.data[..]) == (term, data),
            || format!("member {member} applied another entry at {index}"),
        );
        hold("A4", logged.outcome == *outcome, || {
            format!(
                "member {member} answered {outcome:?} at {index}, others {:?}",
                logged.outcome
            )
        });
        hold("A4", logged.hash == codec::replica_hash(replica), || {
            format!("member {member} has another state after {index}")
        });
    }

    fn advance(&mut self, now_ms: u64, index: u64, term: u64, data: &[u8]) {
        let Ok(envelope) = codec::decode_envelope(data) else {
            fail("A8", format!("entry {index} cannot be decoded"));
        };
        note_restore(&mut self.state, self.restored_at, index);
        let recalled = envelope
            .request
            .and_then(|request| request::recall(&self.state, &request));
        let before = self.state.time;
        let enabled = version::current(&self.state);
        let issued = self.certificates();
        let command = networks::unlabeled(&envelope.command);
        let compares = recalled.is_none() && Books::compares(&self.state, command);
        let earlier = compares.then(|| self.state.clone());
        let reported = self.reports.before(&self.state, command);
        let outcome = nube_state::apply(&mut self.state, index, &envelope);
        self.reports.after(&self.state, reported);
        let is_enabled = version::needed(&envelope.command) <= enabled;
        hold(
            "A8",
            is_enabled && version::current(&self.state) >= enabled,
            || format!("entry {index} needs more than cluster version {enabled}, or lowers it"),
        );
        self.check_time(now_ms, before, index);
        if let Some(request) = envelope.request
            && recalled.is_none()
            && !matches!(outcome, Outcome::Refused(_))
        {
            let first = self.effects.insert((request.project, request.id), index);
            hold("A3", first.is_none(), || {
                format!(
                    "request {:?} took effect at {first:?} and at {index}",
                    request.id
                )
            });
        }
        // A repeated launch gets its old answer and creates nothing. The limit may have been
        // lowered since.
        if recalled.is_none() {
            self.check_quota(index, command, &outcome);
            self.check_revocation(issued, command, &outcome);
            let marks = &mut self.books.marks;
            networks::applied(&self.state, &envelope.command, &outcome, marks);
            labs::applied(&self.state, command, &outcome, marks);
        }
        if let Some(earlier) = earlier {
            self.books.check_entry((&earlier, &self.state), command);
        }
        self.books.applied(&self.state, command, &outcome);
        let marks = &mut self.books.marks;
        settings::mark(&self.state, command, &outcome, marks);
        self.groups.applied(&self.state, command, marks);
        self.rooms.applied(&self.state, (command, &outcome), marks);
        self.storage
            .applied(&self.state, (command, &outcome), marks);
        self.data.applied(&self.state, command, &outcome);
        let changes = self.state.take_changes();
        let seen = visible(&self.state, index, &changes);
        if !seen.is_empty() {
            self.visible.insert(index, seen);
        }
        self.check_state(index, &envelope.command);
        let hash = codec::replica_hash(&self.state);
        let entry = Entry {
            term,
            data: data.to_vec(),
            outcome,
            hash,
        };
        self.log.insert(index, entry);
    }

    /// Checks the invariants of the state. That takes longer the larger the state is, so large ones
    /// are checked less often.
    fn check_state(&self, index: u64, command: &Command) {
        let rare = matches!(command, Command::Tick(_) | Command::ReportInstances(_));
        let every = match self.state.instances.len() + self.state.nodes.len() {
            0..=60 if !rare => 1,
            0..=60 => 4,
            _ => 32,
        };
        if index.is_multiple_of(READ_BACK_EVERY) {
            self.check_invariants();
        } else if index.is_multiple_of(every) {
            self.check(&invariant::broken_in_place(&self.state));
        }
    }

    /// A launch stays within its project's quota (C19). The quota may be lowered later, even below
    /// current usage.
    fn check_quota(&self, index: u64, command: &Command, outcome: &Outcome) {
        let launches = labs::launches(command);
        let Some(launch) = launches
            .last()
            .filter(|_| !matches!(outcome, Outcome::Refused(_)))
        else {
            return;
        };
        let Some(size) = self.state.instance_types.get(&launch.instance_type) else {
            return;
        };
        let rows = project::quota_rows(&self.state, launch.project, size, 0);
        if let Some(row) = rows.iter().find(|row| row.used > row.limit) {
            let resource = row.resource;
            let used = row.used;
            let limit = row.limit;
            fail(
                "C19",
                format!("{used} {resource} of {limit} after a launch at {index}"),
            );
        }
    }

    /// The newest operator certificate that can have been issued, and the one that the last
    /// revocation excluded.
    fn certificates(&self) -> [u64; 2] {
        let spared = self
            .state
            .cluster
            .and_then(|cluster| cluster.revoked_operators?.except);
        let newest = operator::next_number(&self.state, u32::MAX);
        [newest, spared.unwrap_or(newest)]
    }

    /// A revocation covers all earlier certificates but the caller's, and none becomes valid
    /// again (E1).
    fn check_revocation(&mut self, issued: [u64; 2], command: &Command, outcome: &Outcome) {
        let (Command::RevokeOperatorCertificates(revoke), Outcome::Done) = (command, outcome)
        else {
            return;
        };
        let others = issued
            .into_iter()
            .filter(|number| Some(*number) != revoke.except);
        self.revoked.extend(others);
        let is_valid = |number: &u64| operator::is_valid(&self.state, *number);
        let holds = !self.revoked.iter().any(is_valid) && revoke.except.iter().all(is_valid);
        hold("E1", holds, || {
            format!(
                "the wrong certificates are valid after {}",
                self.state.index
            )
        });
    }

    pub fn check_invariants(&self) {
        self.check(&invariant::broken(&self.state));
    }

    fn check(&self, broken: &[String]) {
        if let Some(broken) = broken.first() {
            let invariant = [
                "A5", "A7", "C13", "C14", "C15", "C16", "C1", "C20", "C21", "C27", "C2", "C3",
                "C9", "D2", "D8", "D9", "E5", "H",
            ];
            let invariant = invariant
                .into_iter()
                .find(|invariant| broken.starts_with(invariant));
            fail(
                invariant.unwrap_or("state"),
                format!("{broken} (index {})", self.state.index),
            );
        }
    }

    /// Time never goes back, and a minority of wrong clocks cannot move it far (D4).
    fn check_time(&self, now_ms: u64, before: TimestampMs, index: u64) {
        let now = self.state.time;
        hold("D4", now >= before, || format!("time went back at {index}"));
        let ahead_ms = self.ahead_ms(now_ms);
        hold("D4", ahead_ms <= AHEAD_MS_MAX, || {
            format!("replicated time is {ahead_ms} ms ahead of true time at {index}")
        });
    }

    /// How far replicated time is ahead of true time; negative if it is behind.
    pub fn ahead_ms(&self, now_ms: u64) -> i64 {
        let ours = self.calendar.clock_time(self.state.time).0;
        let truth = Clock::truth(now_ms).0;
        i64::try_from(ours).unwrap_or(i64::MAX) - i64::try_from(truth).unwrap_or(i64::MAX)
    }

    pub fn snapshot(&mut self, member: u64, index: u64, body: &[u8]) {
        let hash = blake3::hash(body);
        let first = *self.snapshots.entry(index).or_insert(hash);
        hold("A5", first == hash, || {
            format!("the snapshot of member {member} at {index} has other bytes")
        });
        let Ok(read) = codec::decode_snapshot(body) else {
            fail(
                "A5",
                format!("the snapshot of member {member} at {index} cannot be read"),
            );
        };
        self.restored(member, &read);
    }

    /// Checks a state that a replica has loaded instead of applying entries.
    pub fn restored(&self, member: u64, state: &State) {
        let Some((at, known)) = self.floor(state.index) else {
            return;
        };
        hold("A5", codec::replica_hash(state) == known.hash, || {
            format!(
                "member {member} restored another state for {} than after {at}",
                state.index
            )
        });
    }
}
