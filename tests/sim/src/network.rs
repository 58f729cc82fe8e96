//! Simulated network reachability. Cuts are directed: a cut from A to B drops what A sends to B.
//! Controllers are identified by member id, hosts by numbers from [`HOST`] on.

use std::collections::{BTreeMap, BTreeSet};

pub const HOST: u64 = 1 << 32;

#[derive(Default)]
pub struct Network {
    /// Endpoints on different sides cannot reach each other.
    sides: BTreeMap<u64, u8>,
    /// Single directions that are cut, as sender and receiver.
    cuts: BTreeSet<(u64, u64)>,
    /// Endpoints that are isolated in both directions.
    alone: BTreeSet<u64>,
}

impl Network {
    pub fn is_cut(&self, from: u64, to: u64) -> bool {
        let side = |id| self.sides.get(&id).copied().unwrap_or_default();
        side(from) != side(to)
            || self.cuts.contains(&(from, to))
            || self.alone.contains(&from)
            || self.alone.contains(&to)
    }

    /// Whether `a` and `b` reach each other in both directions.
    pub fn is_open(&self, a: u64, b: u64) -> bool {
        !self.is_cut(a, b) && !self.is_cut(b, a)
    }

    pub fn side(&mut self, id: u64, side: u8) {
        self.sides.insert(id, side);
    }

    pub fn cut(&mut self, from: u64, to: u64) {
        self.cuts.insert((from, to));
    }

    pub fn isolate(&mut self, id: u64, alone: bool) {
        match alone {
            true => self.alone.insert(id),
            false => self.alone.remove(&id),
        };
    }

    /// Removes all partitions and cuts. Isolated endpoints stay isolated.
    pub fn repair(&mut self) {
        self.sides.clear();
        self.cuts.clear();
    }
}
