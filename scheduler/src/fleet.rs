//! A fleet: hosts with an index that is updated with every change, so that a placement
//! need not look at each host. On the same hosts, `Fleet::place` makes the same choice
//! as `place::choose`; a property test checks that.
//!
//! The index divides hosts into *classes*, whose members differ for the filters only in free
//! capacity and in whether they are ready or drained. Each class keeps a *census*, the totals of
//! how full its hosts are, and sorted lists of candidates. A host is in it to one of three degrees:
//!
//! 1. Every host is a member of a class, from `Index::join` to `Index::leave`.
//! 2. A host that is ready and not drained also counts in the census (`add_to_index`).
//! 3. If it has no instance of the current *group* (the launch being placed), it is also listed.
//!
//! ```text
//! start_group ─► place ─► reserve ─► place ─► reserve …     one launch
//! upsert, remove                                            what the log says
//! release                                                   a launch that failed
//! ```

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use nube_types::NodeId;

use crate::filter::fits;
use crate::index::{Index, Spot};
use crate::model::{Host, Request};
use crate::place::{Decision, place};
use crate::score::{Score, score};

#[derive(Debug, Clone, Default)]
pub struct Fleet {
    /// In no particular order.
    hosts: Vec<Host>,
    /// Where each host is in the index, in the order of `hosts`.
    slots: Vec<Slot>,
    /// The position of each host in `hosts` and `slots`.
    ordinals: BTreeMap<NodeId, usize>,
    index: Index,
    /// Hosts with instances of the current group. The index counts them in its census but keeps
    /// them off its lists, because every other host that fits is preferred, and there are few.
    grouped: BTreeSet<NodeId>,
}

/// The fleet's record of where one host is in the index.
#[derive(Debug, Clone, Copy)]
struct Slot {
    /// The number of the host's class, from `Index::join`.
    class: usize,
    /// What `Index::insert` recorded, which `Index::remove` needs to undo it. It is `None` for a
    /// host that is not ready or is drained, and therefore neither counted nor listed.
    spot: Option<Spot>,
}

impl Fleet {
    /// If several hosts have the same id, the last one counts.
    pub fn new(hosts: impl IntoIterator<Item = Host>) -> Self {
        let mut fleet = Self::default();
        for host in hosts {
            fleet.upsert(host);
        }
        fleet
    }

    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    pub fn host(&self, id: NodeId) -> Option<&Host> {
        self.ordinals.get(&id).map(|ordinal| &self.hosts[*ordinal])
    }

    /// Adds a host, or replaces everything known about it, reservations included.
    pub fn upsert(&mut self, host: Host) {
        self.remove(host.id);
        // `join` only assigns the class. `add_to_index` then counts and lists the host.
        let class = self.index.join(&host);
        self.ordinals.insert(host.id, self.hosts.len());
        self.slots.push(Slot { class, spot: None });
        self.hosts.push(host);
        self.add_to_index(self.hosts.len() - 1);
    }

    /// Removes a host. Returns false if there is none with this id.
    pub fn remove(&mut self, id: NodeId) -> bool {
        let Some(ordinal) = self.ordinals.remove(&id) else {
            return false;
        };
        self.remove_from_index(ordinal);
        self.index.leave(self.slots[ordinal].class);
        self.hosts.swap_remove(ordinal);
        self.slots.swap_remove(ordinal);
        if let Some(moved) = self.hosts.get(ordinal) {
            self.ordinals.insert(moved.id, ordinal);
        }
        true
    }

    /// The best host and its score; `None` if no host fits. Reserves nothing.
    pub fn place(&self, request: &Request) -> Option<(NodeId, Score)> {
        let id = self
            .index
            .best(request)
            .or_else(|| self.best_of_group(request))?;
        let census = self.index.census(request);
        self.host(id).map(|host| (id, score(host, request, census)))
    }

    /// Runs `work` while some hosts count as not ready.
    pub fn without<T>(&mut self, hosts: &[NodeId], work: impl FnOnce(&mut Self) -> T) -> T {
        let is_ready = |id: &NodeId| self.host(*id).is_some_and(|host| host.ready);
        let ready: Vec<NodeId> = hosts.iter().copied().filter(is_ready).collect();
        for id in &ready {
            self.change(*id, |host| host.ready = false);
        }
        let result = work(self);
        for id in &ready {
            self.change(*id, |host| host.ready = true);
        }
        result
    }

    /// The same choice with all scores and refusals. It looks at every host.
    pub fn explain(&self, request: &Request) -> Decision {
        place(&self.hosts, request)
    }

    /// Counts an instance as placed on a host and as a member of the current group.
    /// Free capacity is not checked again. Returns false if there is no such host.
    pub fn reserve(&mut self, id: NodeId, request: &Request) -> bool {
        self.change(id, |host| {
            host.vcpus_used = host.vcpus_used.saturating_add(request.vcpus);
            host.memory_used.0 = host.memory_used.0.saturating_add(request.memory.0);
            host.disk_used.0 = host.disk_used.0.saturating_add(request.disk.0);
            host.instances = host.instances.saturating_add(1);
            host.same_group = host.same_group.saturating_add(1);
        })
    }

    /// Takes back a `reserve`, or removes an instance that is gone. Returns false if
    /// there is no such host.
    pub fn release(&mut self, id: NodeId, request: &Request) -> bool {
        self.change(id, |host| {
            host.vcpus_used = host.vcpus_used.saturating_sub(request.vcpus);
            host.memory_used.0 = host.memory_used.0.saturating_sub(request.memory.0);
            host.disk_used.0 = host.disk_used.0.saturating_sub(request.disk.0);
            host.instances = host.instances.saturating_sub(1);
            host.same_group = host.same_group.saturating_sub(1);
        })
    }

    /// Begins a new group. Call it before each launch: the instances of one launch then
    /// go to different hosts as long as there are any.
    pub fn start_group(&mut self) {
        for id in std::mem::take(&mut self.grouped) {
            self.change(id, |host| host.same_group = 0);
        }
    }

    /// Counts instances that a host already has as members of the current group.
    pub fn add_to_group(&mut self, id: NodeId, count: u32) {
        self.change(id, |host| {
            host.same_group = host.same_group.saturating_add(count)
        });
    }

    /// The best of the hosts with instances of the group, which `Index::best` never returns.
    fn best_of_group(&self, request: &Request) -> Option<NodeId> {
        let census = self.index.census(request);
        let hosts = self.grouped.iter().filter_map(|id| self.host(*id));
        hosts
            .filter(|host| fits(host, request))
            .max_by_key(|host| (score(host, request, census).total(), Reverse(host.id)))
            .map(|host| host.id)
    }

    /// Changes a host and updates the index. Returns false if there is no such host.
    fn change(&mut self, id: NodeId, change: impl FnOnce(&mut Host)) -> bool {
        let Some(&ordinal) = self.ordinals.get(&id) else {
            return false;
        };
        self.remove_from_index(ordinal);
        change(&mut self.hosts[ordinal]);
        self.add_to_index(ordinal);
        true
    }

    /// Passes a host that is ready and not drained to the index. That includes a grouped host,
    /// which `Index::insert` counts in the census but does not list.
    fn add_to_index(&mut self, ordinal: usize) {
        let host = &self.hosts[ordinal];
        let slot = &mut self.slots[ordinal];
        if host.same_group > 0 {
            self.grouped.insert(host.id);
        }
        if host.ready && !host.drained {
            slot.spot = Some(self.index.insert(slot.class, host));
        }
    }

    /// Takes back `add_to_index`. The host stays a member of its class.
    fn remove_from_index(&mut self, ordinal: usize) {
        let host = &self.hosts[ordinal];
        let slot = &mut self.slots[ordinal];
        if host.same_group > 0 {
            self.grouped.remove(&host.id);
        }
        if let Some(spot) = slot.spot.take() {
            self.index.remove(slot.class, host.id, spot);
        }
    }
}
