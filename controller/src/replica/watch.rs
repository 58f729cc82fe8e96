//! The recent change history for watch streams: what each log entry changed, in order and without
//! gaps. The state machine's thread fills it, and it is bounded in entries and bytes. A watcher
//! that falls behind it gets `COMPACTED` and must list again.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use imbl::{OrdMap, Vector};
use nube_proto::v1;
use nube_state::ring::Rings;
use nube_state::{Change, Kind, State, Watched, watched};
use nube_types::{ProjectId, TimestampMs};
use prost::Message;
use tokio::sync::watch;

/// Limit on the retained entries with visible changes.
const ENTRIES_MAX: usize = 20_000;
/// Limit on the retained bytes, sized for a reconnect of all watchers.
const BYTES_MAX: usize = 64 * 1024 * 1024;
/// Added to the size of each revision in a project's history, so that the limit on bytes also
/// limits the number of revisions to about `ENTRIES_MAX`.
const REVISION_OVERHEAD_BYTES: usize = BYTES_MAX / ENTRIES_MAX;

/// One log entry's visible changes.
pub struct Revision {
    pub index: u64,
    /// The entry's replicated time.
    pub time: TimestampMs,
    changes: Vec<Change>,
    bytes: usize,
    /// Caches the result of `encoded_changes`, so that all watchers share one encoding.
    encoded: OnceLock<Vec<Shown>>,
}

/// One change as a `nube.v1.Change`, encoded once for operators and once for tenants.
pub struct Shown {
    pub kind: Kind,
    /// The owner, or `None` for a cluster-wide record.
    pub project: Option<ProjectId>,
    for_operators: Bytes,
    for_tenants: Bytes,
}

impl Shown {
    /// The encoded `nube.v1.Change`; a clone shares the bytes.
    pub fn bytes(&self, sees_hosts: bool) -> Bytes {
        if sees_hosts {
            self.for_operators.clone()
        } else {
            self.for_tenants.clone()
        }
    }
}

impl Revision {
    /// Returns one encoded change for each record that the entry updated or removed. The first
    /// caller computes them.
    pub fn shown(&self, view: &State) -> &[Shown] {
        self.encoded.get_or_init(|| {
            // Of several writes to one key within an entry, only the last counts.
            let mut seen_keys = BTreeSet::new();
            let newest_first = self.changes.iter().rev();
            let mut last_writes: Vec<&Change> = newest_first
                .filter(|change| seen_keys.insert(&change.key))
                .collect();
            last_writes.reverse();

            // A write that did not advance the record's revision is not reported.
            last_writes
                .into_iter()
                .filter_map(watched::read)
                .filter(|(record, removed)| *removed || record.revision() == self.index)
                .map(|(record, removed)| show(view, &record, removed))
                .collect()
        })
    }
}

/// Encodes a record as a change. A removal has no object.
pub fn show(view: &State, record: &Watched, removed: bool) -> Shown {
    let encode = |sees_hosts| {
        let project = record.project();
        let change = v1::Change {
            kind: record.kind().word().to_owned(),
            id: record.id(),
            project_id: project.map(|id| id.to_string()).unwrap_or_default(),
            removed,
            object: (!removed).then(|| crate::wire::convert::object(view, record, sees_hosts)),
        };
        Bytes::from(change.encode_to_vec())
    };
    Shown {
        kind: record.kind(),
        project: record.project(),
        for_operators: encode(true),
        for_tenants: encode(false),
    }
}

/// A snapshot of the history. Cheap to clone.
#[derive(Clone)]
pub struct Past {
    /// For watchers that see more than one project.
    revisions: Vector<Arc<Revision>>,
    bytes: usize,
    /// Changes up to and including this index are not in `revisions`.
    floor: u64,
    /// The history of each project. When it is full, the project that uses the most loses its
    /// oldest revisions first.
    by_project: Rings<ProjectId, u64, Arc<Revision>>,
    /// Like `floor`, for each project whose history was truncated.
    project_floors: OrdMap<ProjectId, u64>,
    /// The index at which the history starts.
    begin: u64,
    /// The history is complete up to this index.
    pub head: u64,
    /// Replicated time at `head`.
    pub time: TimestampMs,
}

/// The requested changes are no longer retained.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compacted {
    /// The oldest index from which a watch can resume.
    pub floor: u64,
}

impl Past {
    fn beginning(first: &State) -> Self {
        Self {
            revisions: Vector::new(),
            bytes: 0,
            floor: first.index,
            by_project: Rings::default(),
            project_floors: OrdMap::new(),
            begin: first.index,
            head: first.index,
            time: first.time,
        }
    }

    /// Entries after `index`, oldest first: those of one project, or all.
    pub fn after(
        &self,
        index: u64,
        only_project: Option<ProjectId>,
    ) -> Result<Vec<Arc<Revision>>, Compacted> {
        let floor = match only_project {
            Some(project) => *self.project_floors.get(&project).unwrap_or(&self.begin),
            None => self.floor,
        };
        if index < floor {
            return Err(Compacted { floor });
        }
        if let Some(project) = only_project {
            let revisions = self.by_project.from(&project, index.saturating_add(1));
            return Ok(revisions
                .map(|(_, revision)| Arc::clone(revision))
                .collect());
        }
        let first = match self.revisions.binary_search_by_key(&index, |r| r.index) {
            Ok(position) => position + 1,
            Err(position) => position,
        };
        Ok(self.revisions.skip(first).into_iter().collect())
    }

    /// Appends a revision to the history of each project that it concerns and to the cluster's.
    fn push(&mut self, revision: Revision) {
        let revision = Arc::new(revision);
        self.push_to_projects(&revision);
        self.push_to_cluster(revision);
    }

    /// Appends to the projects' histories, and evicts until they fit `BYTES_MAX` together.
    fn push_to_projects(&mut self, revision: &Arc<Revision>) {
        let owners: BTreeSet<_> = revision.changes.iter().filter_map(watched::owner).collect();
        let weight = revision.bytes + REVISION_OVERHEAD_BYTES;
        for owner in owners {
            self.by_project
                .put(&owner, revision.index, Arc::clone(revision), weight);
        }
        while self.by_project.weight() > BYTES_MAX {
            let Some((owner, index, _)) = self.by_project.next_out() else {
                break;
            };
            let owner = *owner;
            let index = *index;
            self.by_project.remove(&owner, &index);
            self.project_floors.insert(owner, index);
        }
    }

    /// Appends to the cluster's history, and evicts its oldest revisions beyond either limit.
    fn push_to_cluster(&mut self, revision: Arc<Revision>) {
        self.bytes += revision.bytes;
        self.revisions.push_back(revision);
        while self.revisions.len() > ENTRIES_MAX || self.bytes > BYTES_MAX {
            let Some(oldest) = self.revisions.pop_front() else {
                break;
            };
            self.bytes -= oldest.bytes;
            self.floor = oldest.index;
        }
    }
}

/// Writes the history. Owned by the state machine.
pub struct Recorder(watch::Sender<Past>);

/// Reads the history. Cheap to clone.
#[derive(Clone)]
pub struct History(watch::Receiver<Past>);

/// An empty history that starts at `first`.
pub fn channel(first: &State) -> (Recorder, History) {
    let (sender, receiver) = watch::channel(Past::beginning(first));
    (Recorder(sender), History(receiver))
}

impl Recorder {
    /// Records a batch of applied entries, which led to `state`.
    pub fn record(&self, entries: Vec<(u64, TimestampMs, Vec<Change>)>, state: &State) {
        self.0.send_modify(|past| {
            for (index, time, changes) in entries {
                let bytes = changes.iter().map(size).sum();
                past.push(Revision {
                    index,
                    time,
                    changes,
                    bytes,
                    encoded: OnceLock::new(),
                });
            }
            past.head = state.index;
            past.time = state.time;
        });
    }

    /// Clears the history after a snapshot has replaced the state.
    pub fn reset(&self, state: &State) {
        self.0.send_modify(|past| *past = Past::beginning(state));
    }
}

fn size(change: &Change) -> usize {
    let length = |bytes: &Option<Vec<u8>>| bytes.as_ref().map_or(0, Vec::len);
    change.key.len() + length(&change.value) + length(&change.removed)
}

impl History {
    /// Returns the current history, and marks it as seen for [`Self::changed`].
    pub fn now(&mut self) -> Past {
        self.0.borrow_and_update().clone()
    }

    /// Waits for new entries. Returns false once the state machine has stopped.
    pub async fn changed(&mut self) -> bool {
        self.0.changed().await.is_ok()
    }
}

#[cfg(test)]
mod test {
    use super::*;

    fn revision(index: u64, bytes: usize) -> Revision {
        Revision {
            index,
            time: TimestampMs(index),
            changes: Vec::new(),
            bytes,
            encoded: OnceLock::new(),
        }
    }

    fn past(indexes: &[u64]) -> Past {
        let mut past = channel(&State::default()).1.now();
        for index in indexes {
            past.push(revision(*index, 1));
        }
        past
    }

    fn after(past: &Past, index: u64) -> Result<Vec<u64>, Compacted> {
        let revisions = past.after(index, None)?;
        Ok(revisions.iter().map(|revision| revision.index).collect())
    }

    #[test]
    fn what_comes_after_an_index_has_no_gap_and_no_repetition() {
        let past = past(&[3, 5, 9]);
        assert_eq!(after(&past, 0), Ok(vec![3, 5, 9]));
        assert_eq!(after(&past, 3), Ok(vec![5, 9]));
        assert_eq!(after(&past, 4), Ok(vec![5, 9]));
        assert_eq!(after(&past, 9), Ok(vec![]));
    }

    #[test]
    fn evicted_revisions_are_reported_as_compacted() {
        let mut past = past(&[1, 2]);
        past.push(revision(3, BYTES_MAX));
        assert_eq!(past.floor, 2);
        assert_eq!(after(&past, 1), Err(Compacted { floor: 2 }));
        assert_eq!(after(&past, 2), Ok(vec![3]));
    }

    /// A busy project must not force the watchers of other projects to list again.
    #[test]
    fn a_busy_project_evicts_only_its_own_history() {
        let (quiet, greedy) = (ProjectId(1), ProjectId(2));
        let of = |index, owner| {
            let owner = Some(owner);
            let change = Change {
                key: vec![11],
                value: Some(Vec::new()),
                removed: None,
                owner,
            };
            let changes = vec![change];
            Revision {
                changes,
                ..revision(index, 1)
            }
        };
        let mut past = past(&[]);
        past.push(of(1, quiet));
        let many = 3 * ENTRIES_MAX as u64;
        for index in 2..many {
            past.push(of(index, greedy));
        }
        let count_after = |index, owner| {
            past.after(index, Some(owner))
                .map(|revisions| revisions.len())
        };
        assert_eq!(count_after(0, quiet), Ok(1), "nothing is lost");
        assert!(count_after(0, greedy).is_err());
        assert_eq!(count_after(many - 10, greedy), Ok(9));
        assert!(
            past.after(0, None).is_err(),
            "a watcher of all projects must list again"
        );
    }

    #[test]
    fn a_thousand_readers_share_the_bytes_of_one_change() {
        let mut state = State::default();
        let change = Change {
            key: vec![11],
            value: Some(
                minicbor::to_vec(nube_state::Project {
                    id: ProjectId(1),
                    name: nube_types::Name::new("web").expect("a name"),
                    quota: nube_state::Quota::DEFAULT,
                    created_at: TimestampMs(1),
                    revision: 5,
                    uploads: Vec::new(),
                    isolation_min: None,
                    isolation_min_binding: None,
                    closure: None,
                })
                .expect("encoded"),
            ),
            removed: None,
            owner: Some(ProjectId(1)),
        };
        let (recorder, mut history) = channel(&state);
        state.index = 5;
        recorder.record(
            vec![(5, TimestampMs(1), vec![change.clone(), change])],
            &state,
        );
        let past = history.now();
        let mut places = std::collections::BTreeSet::new();
        for _ in 0..1_000 {
            let revisions = past.after(0, None).expect("kept");
            let shown = revisions[0].shown(&state);
            assert_eq!(
                (revisions.len(), shown.len()),
                (1, 1),
                "one record, one change"
            );
            places.insert(shown[0].bytes(false).as_ptr() as usize);
        }
        assert_eq!(places.len(), 1, "nobody has a copy");
    }
}
