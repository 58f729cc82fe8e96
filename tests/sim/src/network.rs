//! Which machine can reach which. A cut has a direction: a cut from A to B loses what A sends to B.
//! Machines have numbers: controllers their member id, hosts the numbers from [`HOST`] on.

use std::collections::{BTreeMap, BTreeSet};

/// Number of the first host.
pub const HOST: u64 = 1 << 32;

/// The cuts that exist at the moment.
#[derive(Default)]
pub struct Network {
    /// Machines on different sides do not reach each other.
    sides: BTreeMap<u64, u8>,
    /// Single directions that are cut, as sender and receiver.
    cuts: BTreeSet<(u64, u64)>,
    /// Machines that nobody reaches and that reach nobody.
    alone: BTreeSet<u64>,
}

impl Network {
    /// Whether a message from `from` to `to` is lost.
    #[must_use]
    pub fn is_cut(&self, from: u64, to: u64) -> bool {
        let side = |id| self.sides.get(&id).copied().unwrap_or_default();
        side(from) != side(to)
            || self.cuts.contains(&(from, to))
            || self.alone.contains(&from)
            || self.alone.contains(&to)
    }

    /// Whether two machines reach each other in both directions.
    #[must_use]
    pub fn is_open(&self, a: u64, b: u64) -> bool {
        !self.is_cut(a, b) && !self.is_cut(b, a)
    }

    pub fn side(&mut self, id: u64, side: u8) {
        self.sides.insert(id, side);
    }

    pub fn cut(&mut self, from: u64, to: u64) {
        self.cuts.insert((from, to));
    }

    /// Cuts a machine off from all others, or connects it again.
    pub fn isolate(&mut self, id: u64, alone: bool) {
        match alone {
            true => self.alone.insert(id),
            false => self.alone.remove(&id),
        };
    }

    /// Removes all sides and cuts. Machines that are cut off from all others stay so.
    pub fn repair(&mut self) {
        self.sides.clear();
        self.cuts.clear();
    }
}
