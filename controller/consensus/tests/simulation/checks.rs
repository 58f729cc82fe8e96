//! Records what clients observed and members applied, and checks the invariants.

use std::collections::BTreeMap;

use nube_consensus::Role;

/// A client's operation that succeeded.
struct Done {
    began: u64,
    ended: u64,
    /// For a write, its index. For a read, the index of the newest write that it saw.
    revision: u64,
    write: bool,
}

#[derive(Default)]
pub struct Checks {
    leaders: BTreeMap<u64, u64>,
    applied: BTreeMap<u64, (u64, Vec<u8>)>,
    acknowledged: BTreeMap<u64, Vec<u8>>,
    refused: Vec<Vec<u8>>,
    done: Vec<Done>,
}

impl Checks {
    /// A term has one leader at most (invariant A6).
    pub fn role(&mut self, id: u64, role: Role, term: u64) {
        if role == Role::Leader {
            let leader = *self.leaders.entry(term).or_insert(id);
            assert_eq!(leader, id, "two leaders in term {term}");
        }
    }

    /// What one member applies at an index, every member applies there, after any number of
    /// restarts (invariants A5 and A6).
    pub fn applied(&mut self, id: u64, index: u64, term: u64, data: &[u8]) {
        let known = self
            .applied
            .entry(index)
            .or_insert_with(|| (term, data.to_vec()));
        assert_eq!(
            *known,
            (term, data.to_vec()),
            "member {id} applied something else at {index}"
        );
    }

    pub fn wrote(&mut self, began: u64, ended: u64, index: u64, data: Vec<u8>) {
        let applied = self.applied.get(&index).map(|(_, data)| data);
        assert_eq!(
            applied,
            Some(&data),
            "acknowledged at {index} without being applied there"
        );
        self.acknowledged.insert(index, data);
        self.done.push(Done {
            began,
            ended,
            revision: index,
            write: true,
        });
    }

    pub fn read(&mut self, began: u64, ended: u64, revision: u64) {
        self.done.push(Done {
            began,
            ended,
            revision,
            write: false,
        });
    }

    /// The proposer got an error that guarantees no effect.
    pub fn refused(&mut self, data: Vec<u8>) {
        self.refused.push(data);
    }

    pub fn acknowledged(&self) -> usize {
        self.acknowledged.len()
    }

    pub fn reads(&self) -> usize {
        self.done.iter().filter(|done| !done.write).count()
    }

    /// The final log has every acknowledged write and no refused one (invariant A1).
    pub fn check_log(&self, log: &BTreeMap<u64, Vec<u8>>) {
        for (index, data) in &self.acknowledged {
            assert_eq!(
                log.get(index),
                Some(data),
                "acknowledged write at {index} is lost"
            );
        }
        for data in &self.refused {
            assert!(
                !log.values().any(|found| found == data),
                "a refused write took effect"
            );
        }
    }

    /// All operations use one register, whose writes the log orders. So the history is linearizable
    /// exactly if no operation saw an older state than one that had ended before it began
    /// (invariant A2).
    pub fn check_linearizable(&self) {
        let mut ends: Vec<(u64, u64)> = self.done.iter().map(|d| (d.ended, d.revision)).collect();
        ends.sort_unstable();
        let mut begins: Vec<&Done> = self.done.iter().collect();
        begins.sort_unstable_by_key(|done| done.began);
        let (mut at, mut newest) = (0, 0);
        for done in begins {
            while at < ends.len() && ends[at].0 < done.began {
                newest = newest.max(ends[at].1);
                at += 1;
            }
            if done.write {
                assert!(
                    done.revision > newest,
                    "write {} after {newest}",
                    done.revision
                );
            } else {
                assert!(
                    done.revision >= newest,
                    "stale read: {} after {newest}",
                    done.revision
                );
            }
        }
    }
}
