//! What will be free on each host once its leaving instances have gone, and who else would have to go.

use std::collections::BTreeMap;

use nube_state::cluster::node::device;
use nube_state::compute::room::grant::{self, Sacrifice};
use nube_state::{Instance, Node, State};
use nube_types::{InstanceId, NodeId};

use super::Planner;

/// An amount of vCPUs and of memory. It is negative on a host that is oversold.
#[derive(Clone, Copy, Default)]
struct Amount {
    vcpus: i64,
    memory_mib: i64,
}

impl Amount {
    fn of(instance: &Instance) -> Self {
        let (vcpus, memory, _) = instance.running_size();
        Self {
            vcpus: vcpus.into(),
            memory_mib: memory.0.cast_signed(),
        }
    }

    /// Adds `other` with a factor of 1, and subtracts it with -1.
    fn add(&mut self, other: Self, factor: i64) {
        self.vcpus += other.vcpus * factor;
        self.memory_mib += other.memory_mib * factor;
    }

    fn covers(self, need: Self) -> bool {
        self.vcpus >= need.vcpus && self.memory_mib >= need.memory_mib
    }
}

#[derive(Clone)]
struct HostOutlook<'a> {
    /// What is free or about to be, and is not meant for an instance further ahead in the queue.
    free: Amount,
    has_leavers: bool,
    /// The instances that could give way, those with the smallest loss first.
    candidates: Vec<(Sacrifice, &'a Instance)>,
}

impl<'a> HostOutlook<'a> {
    fn of(state: &'a State, host: &Node) -> Self {
        let used = state.node_use(host.facts.id);
        let mut outlook = Self {
            free: Amount {
                vcpus: host.vcpus_promised_max().cast_signed() - i64::from(used.vcpus),
                memory_mib: host.memory_promised_max().0.cast_signed()
                    - used.memory.0.cast_signed(),
            },
            has_leavers: false,
            candidates: Vec::new(),
        };
        for instance in state.instances_on(host.facts.id) {
            if grant::is_leaving(state, instance) {
                outlook.free.add(Amount::of(instance), 1);
                outlook.has_leavers = true;
            } else if let Some(sacrifice) = grant::sacrifice(state, instance) {
                outlook.candidates.push((sacrifice, instance));
            }
        }
        outlook.candidates.sort_by_key(|(sacrifice, instance)| {
            (
                *sacrifice,
                instance.room.as_ref().map(|room| room.granted_at),
            )
        });
        outlook
    }

    /// Returns how many of the first candidates must go for this need, or `None` if all are not enough.
    fn departures_for(&self, need: Amount, worst: Sacrifice) -> Option<usize> {
        let mut free = self.free;
        let mut allowed = self
            .candidates
            .iter()
            .take_while(|(sacrifice, _)| *sacrifice <= worst);
        let mut count = 0;
        while !free.covers(need) {
            free.add(Amount::of(allowed.next()?.1), 1);
            count += 1;
        }
        Some(count)
    }
}

pub(super) enum Prospect {
    /// The group gets its room when these instances have given theirs up.
    Vacate(Vec<InstanceId>),
    /// Enough instances are leaving already.
    Clearing,
    None,
}

pub(super) struct Outlook<'a> {
    state: &'a State,
    /// The outlooks are computed on first use, because most rounds need none.
    hosts: Option<BTreeMap<NodeId, HostOutlook<'a>>>,
}

impl<'a> Outlook<'a> {
    pub fn new(state: &'a State) -> Self {
        Self { state, hosts: None }
    }

    /// Sets room aside for a group that cannot have it now. No instance is made to leave unless the
    /// whole group then fits.
    pub fn plan(
        &mut self,
        planner: &Planner<'_>,
        group: &[&Instance],
        is_lesson: bool,
    ) -> Prospect {
        let state = self.state;
        let hosts = self.hosts.get_or_insert_with(|| {
            let reachable = state.hosts().filter(|host| host.reachable);
            reachable
                .map(|host| (host.facts.id, HostOutlook::of(state, host)))
                .collect()
        });
        let worst = if is_lesson {
            Sacrifice::Processes
        } else {
            Sacrifice::Unused
        };
        let mut changed = BTreeMap::<NodeId, HostOutlook<'a>>::new();
        let mut departing = Vec::new();
        for instance in group {
            let need = Amount::of(instance);
            let planned = grant::some_move(state, instance);
            let options = hosts.iter().filter_map(|(id, outlook)| {
                let outlook = changed.get(id).unwrap_or(outlook);
                let count = outlook.departures_for(need, worst)?;
                let host = state.nodes.get(id)?;
                let has_devices = device::choose(state, host, instance.device_need()).is_some();
                let loss = count.checked_sub(1).map(|last| outlook.candidates[last].0);
                (has_devices && planner.suits(state, instance, &planned, host)).then_some((
                    (loss, *id != instance.node, count),
                    *id,
                    outlook,
                ))
            });
            let Some(((.., count), id, outlook)) = options.min_by_key(|(rank, ..)| *rank) else {
                return Prospect::None;
            };
            let mut outlook = outlook.clone();
            for (_, leaver) in outlook.candidates.drain(..count) {
                outlook.free.add(Amount::of(leaver), 1);
                departing.push(leaver.id);
            }
            outlook.free.add(need, -1);
            changed.insert(id, outlook);
        }
        let is_clearing = changed.values().any(|outlook| outlook.has_leavers);
        hosts.extend(changed);
        match departing.is_empty() {
            false => Prospect::Vacate(departing),
            true if is_clearing => Prospect::Clearing,
            true => Prospect::None,
        }
    }
}
