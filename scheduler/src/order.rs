//! Hosts sorted by level, with a fast answer to the question which is the first with
//! enough free capacity. Hosts are kept in blocks, and each block knows the largest
//! free capacity in it, so a block of full hosts costs one comparison.
//! A host's level is the part of its score that says how free or full it is (see `score`).
//!
//! Blocks are faster here than a tree: for ten thousand hosts there are about two
//! hundred, next to each other in memory, and skipping one follows no pointer.

use std::cmp::Reverse;

use nube_types::NodeId;

use crate::balance::Slack;
use crate::model::{Host, Request};

/// A block is split when it has more hosts than this. Larger blocks take longer to
/// search, smaller ones are more to skip.
const BLOCK_MAX: usize = 64;
/// A block with fewer hosts than this is joined with the next one, if both together
/// leave space to grow.
const BLOCK_MIN: usize = BLOCK_MAX / 4;

/// Sorts by level, highest first, then by id, lowest first.
pub(crate) type Key = (Reverse<i32>, NodeId);

/// What a host has free, or what a request needs: vCPUs, memory, disk, slack of memory
/// and slack of vCPUs. The numbers are only ever compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Capacity([i64; 5]);

#[derive(Debug, Clone, Copy)]
pub(crate) struct Entry {
    pub key: Key,
    pub capacity: Capacity,
}

/// A summary of a block, to decide whether to search it.
#[derive(Debug, Clone)]
struct Head {
    /// The smallest key in the block. All keys in earlier blocks are smaller.
    first: Key,
    /// The largest free amount of each resource. They may belong to different hosts.
    capacity: Capacity,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Order {
    heads: Vec<Head>,
    blocks: Vec<Vec<Entry>>,
}

/// Maps an unsigned number to a signed one so that the order stays the same.
fn sortable(amount: u64) -> i64 {
    (amount ^ (1 << 63)).cast_signed()
}

impl Capacity {
    pub fn free_on(host: &Host, slack: Slack) -> Self {
        Self([
            sortable(host.vcpus_free()),
            sortable(host.memory_free().0),
            sortable(host.disk_free().0),
            slack.memory,
            slack.vcpus,
        ])
    }

    pub fn needed_by(request: &Request) -> Self {
        Self([
            sortable(u64::from(request.vcpus)),
            sortable(request.memory.0),
            sortable(request.disk.0),
            i64::MIN,
            i64::MIN,
        ])
    }

    /// The same demand, for a host on which nothing may be stranded.
    pub fn with_slack(self, slack: Slack) -> Self {
        let Self([vcpus, memory, disk, ..]) = self;
        Self([vcpus, memory, disk, slack.memory, slack.vcpus])
    }

    fn holds(&self, needed: &Self) -> bool {
        // All amounts are compared without branches, because it is hard to predict
        // which one fails.
        let pairs = self.0.iter().zip(&needed.0);
        pairs.fold(true, |all, (free, needed)| all & (free >= needed))
    }

    /// Returns the larger amount of each resource.
    fn max(self, other: Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at].max(other.0[at])))
    }

    /// Returns whether at least one resource is as large as in `limit`.
    fn reaches_any(&self, limit: &Self) -> bool {
        self.0
            .iter()
            .zip(&limit.0)
            .any(|(amount, limit)| amount >= limit)
    }
}

impl Head {
    fn of_block(block: &[Entry]) -> Self {
        let Entry {
            key: first,
            capacity,
        } = *block.first().expect("blocks are never empty");
        let capacity = block
            .iter()
            .fold(capacity, |capacity, entry| capacity.max(entry.capacity));
        Self { first, capacity }
    }
}

impl Order {
    /// Level and id of the first host with enough capacity. The search ends at the
    /// first block whose levels are all below `floor`, so the result may be below
    /// `floor` too.
    pub fn first_fitting(&self, needed: &Capacity, floor: i64) -> Option<(i32, NodeId)> {
        for (head, block) in self.heads.iter().zip(&self.blocks) {
            let (Reverse(highest_level), _) = head.first;
            if i64::from(highest_level) < floor {
                return None;
            }
            if !head.capacity.holds(needed) {
                continue;
            }
            if let Some(fitting) = block.iter().find(|entry| entry.capacity.holds(needed)) {
                let (Reverse(level), id) = fitting.key;
                return Some((level, id));
            }
        }
        None
    }

    /// An upper bound for all levels in the list.
    pub fn top(&self) -> Option<i32> {
        let (Reverse(highest_level), _) = self.heads.first()?.first;
        Some(highest_level)
    }

    /// Adds a host that is not in the list yet.
    pub fn insert(&mut self, entry: Entry) {
        if self.blocks.is_empty() {
            self.heads.push(Head::of_block(&[entry]));
            self.blocks.push(vec![entry]);
            return;
        }
        let at = self.block_of(entry.key);
        let head = &mut self.heads[at];
        let block = &mut self.blocks[at];
        let within = block.partition_point(|other| other.key < entry.key);
        block.insert(within, entry);
        head.first = head.first.min(entry.key);
        head.capacity = head.capacity.max(entry.capacity);
        if block.len() > BLOCK_MAX {
            let second = block.split_off(BLOCK_MAX / 2);
            *head = Head::of_block(block);
            self.heads.insert(at + 1, Head::of_block(&second));
            self.blocks.insert(at + 1, second);
        }
    }

    /// Removes a host, if it is in the list.
    pub fn remove(&mut self, key: Key) {
        if self.blocks.is_empty() {
            return;
        }
        let at = self.block_of(key);
        let block = &mut self.blocks[at];
        let Ok(within) = block.binary_search_by_key(&key, |entry| entry.key) else {
            return;
        };
        let removed = block.remove(within);
        if block.is_empty() {
            self.blocks.remove(at);
            self.heads.remove(at);
        } else if block.len() < BLOCK_MIN && self.join(at) {
            // The joined block has a new summary already.
        } else if removed.capacity.reaches_any(&self.heads[at].capacity) {
            // The removed host held the block's maximum of some resource.
            self.heads[at].capacity = Head::of_block(&self.blocks[at]).capacity;
        }
    }

    /// Joins a block with the next one, if both are small. Returns whether they were joined.
    fn join(&mut self, at: usize) -> bool {
        // The last block has no successor, which counts as a full one.
        let next = self.blocks.get(at + 1).map_or(BLOCK_MAX, Vec::len);
        if self.blocks[at].len() + next > BLOCK_MAX / 2 {
            return false;
        }
        let second = self.blocks.remove(at + 1);
        self.heads.remove(at + 1);
        self.blocks[at].extend(second);
        self.heads[at] = Head::of_block(&self.blocks[at]);
        true
    }

    /// The block that contains this key, or where it belongs.
    fn block_of(&self, key: Key) -> usize {
        self.heads
            .partition_point(|head| head.first <= key)
            .saturating_sub(1)
    }
}
