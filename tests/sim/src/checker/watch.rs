//! Checks that a watcher receives every visible change exactly once, in order and in whole
//! revisions, even across controllers, unless it is notified of a compaction (A9).

use std::collections::BTreeMap;

use nube_types::ProjectId;

use super::hold;
use super::reference::{Reference, Seen};

#[derive(Default)]
struct Watcher {
    /// The only project that it follows; `None`: everything.
    of: Option<ProjectId>,
    /// The watcher has all changes up to this revision.
    position: u64,
    /// Changes by revision, since the watcher last listed.
    revisions: BTreeMap<u64, Vec<Seen>>,
    /// The revision of that list.
    from: u64,
}

#[derive(Default)]
pub struct Watchers(BTreeMap<usize, Watcher>);

impl Watchers {
    /// The watcher lists again at this revision.
    pub fn begin(&mut self, watcher: usize, reference: &Reference, revision: u64) {
        self.check_one(watcher, reference);
        let afresh = Watcher {
            of: self.project(watcher),
            position: revision,
            from: revision,
            ..Watcher::default()
        };
        self.0.insert(watcher, afresh);
    }

    pub fn record_changes(&mut self, watcher: usize, revision: u64, mut changes: Vec<Seen>) {
        let received = self.0.entry(watcher).or_default();
        hold("A9", revision > received.position, || {
            format!(
                "watcher {watcher} received {revision} after {}",
                received.position
            )
        });
        received.position = revision;
        changes.sort_unstable();
        if !changes.is_empty() {
            received.revisions.insert(revision, changes);
        }
    }

    /// The watcher learns that it has everything up to this revision.
    pub fn reached(&mut self, watcher: usize, head: u64) {
        let received = self.0.entry(watcher).or_default();
        received.position = received.position.max(head);
    }

    /// Restricts the watcher to one project.
    pub fn follow(&mut self, watcher: usize, project: ProjectId) {
        self.0.entry(watcher).or_default().of = Some(project);
    }

    pub fn project(&self, watcher: usize) -> Option<ProjectId> {
        self.0.get(&watcher)?.of
    }

    /// The last revision that the watcher has received.
    pub fn position(&self, watcher: usize) -> u64 {
        self.0.get(&watcher).map_or(0, |received| received.position)
    }

    fn check_one(&self, watcher: usize, reference: &Reference) {
        let Some(received) = self.0.get(&watcher) else {
            return;
        };
        let of = received.of.map(|project| project.to_string());
        let may = |seen: &&Seen| of.as_ref().is_none_or(|project| seen.project == *project);
        let after = reference.visible.range(received.from + 1..);
        let due = after.take_while(|(at, _)| **at <= received.position);
        let due = due.map(|(at, seen)| (at, seen.iter().filter(may).collect::<Vec<_>>()));
        let due: Vec<_> = due.filter(|(_, seen)| !seen.is_empty()).collect();
        let seen = received.revisions.iter();
        let seen: Vec<_> = seen.map(|(at, seen)| (at, seen.iter().collect())).collect();
        let first = due.iter().zip(&seen).find(|(due, seen)| due != seen);
        hold("A9", due == seen, || {
            format!(
                "watcher {watcher} saw {} of {} revisions up to {}; the first that differs: {first:?}",
                seen.len(),
                due.len(),
                received.position
            )
        });
    }

    /// Call at the end of a run.
    pub fn check(&self, reference: &Reference) {
        for watcher in self.0.keys() {
            self.check_one(*watcher, reference);
        }
    }
}
