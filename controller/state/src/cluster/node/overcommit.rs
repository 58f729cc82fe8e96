//! How much more CPU and disk space than a host has may be reserved on it. Of memory, only what
//! sleeping VMs have freed is sold again.

use minicbor::{Decode, Encode};
use nube_types::{Mib, NodeId};

use crate::cluster::event::Note;
use crate::cluster::node::Node;
use crate::compute::instance::Instance;
use crate::outcome::{Outcome, Refusal};
use crate::resource;
use crate::state::State;

/// The setting at which a host promises exactly what it has.
const NO_OVERCOMMIT_PERCENT: u32 = 100;
const OVERCOMMIT_PERCENT_MAX: u32 = 10_000;

/// An operator's settings in percent. In a command, `None` keeps the current value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Overcommit {
    /// Overrides the agent's setting.
    #[n(0)]
    pub vcpus: Option<u32>,
    #[n(1)]
    pub disk: Option<u32>,
    #[n(2)]
    pub sleeping: Option<u32>,
}

impl Node {
    pub fn vcpu_overcommit_percent(&self) -> u32 {
        let operator_setting = self.overcommit.and_then(|overcommit| overcommit.vcpus);
        operator_setting.unwrap_or(self.facts.vcpu_overcommit_percent)
    }

    pub fn disk_overcommit_percent(&self) -> u32 {
        self.overcommit
            .and_then(|overcommit| overcommit.disk)
            .unwrap_or(NO_OVERCOMMIT_PERCENT)
    }

    pub fn sleeping_overcommit_percent(&self) -> u32 {
        self.overcommit
            .and_then(|overcommit| overcommit.sleeping)
            .unwrap_or(NO_OVERCOMMIT_PERCENT)
    }

    /// Returns the memory that may be reserved. It exceeds the host's only by what sleepers freed.
    pub fn memory_promised_max(&self) -> Mib {
        let Mib(real) = self.facts.memory;
        let excess_percent = self
            .sleeping_overcommit_percent()
            .saturating_sub(NO_OVERCOMMIT_PERCENT);
        let excess_max = real.saturating_mul(excess_percent.into()) / 100;
        let Mib(freed) = self.freed_memory.unwrap_or_default();
        Mib(real.saturating_add(excess_max.min(freed)))
    }

    /// Returns the number of virtual CPUs that may be reserved.
    pub fn vcpus_promised_max(&self) -> u64 {
        u64::from(self.facts.vcpus) * u64::from(self.vcpu_overcommit_percent()) / 100
    }

    /// Returns the disk space that may be reserved.
    pub fn disk_promised_max(&self) -> Mib {
        let percent = u128::from(self.disk_overcommit_percent());
        let mib = u128::from(self.facts.disk.0) * percent / 100;
        Mib(u64::try_from(mib).unwrap_or(u64::MAX))
    }
}

/// Keeps [`Node::freed_memory`] current.
pub(crate) fn count_sleeper(state: &mut State, before: &Instance, after: &Instance) {
    // An instance that sleeps does not change its host.
    let id = before.node;
    let Mib(old) = before.freed_memory();
    let Mib(new) = after.freed_memory();
    if old == new {
        return;
    }
    state.nodes.update(&id, |node| {
        let sum = node
            .freed_memory
            .map_or(0, |freed| freed.0)
            .saturating_add(new)
            .saturating_sub(old);
        node.freed_memory = (sum > 0).then_some(Mib(sum));
    });
    if state
        .nodes
        .get(&id)
        .is_some_and(|node| node.sleeping_overcommit_percent() > NO_OVERCOMMIT_PERCENT)
    {
        super::review(state, id);
        state.placement_revision = state.index;
    }
}

/// Changes a host's settings. Existing instances stay, even if they no longer fit.
pub(crate) fn set(state: &mut State, id: NodeId, new: Overcommit) -> Result<Outcome, Refusal> {
    let mut node = resource::get::<Node>(state, &id)?.clone();
    for (field, percent) in [
        ("vcpu_percent", new.vcpus),
        ("disk_percent", new.disk),
        ("sleeping_percent", new.sleeping),
    ] {
        if let Some(percent) = percent
            .filter(|percent| !(NO_OVERCOMMIT_PERCENT..=OVERCOMMIT_PERCENT_MAX).contains(percent))
        {
            let rule = format!("{percent} is not 100 to 10000; 100 means no overcommit");
            return Err(Refusal::invalid(field, rule));
        }
    }
    let old = node.overcommit.unwrap_or_default();
    node.overcommit = Some(Overcommit {
        vcpus: new.vcpus.or(old.vcpus),
        disk: new.disk.or(old.disk),
        sleeping: new.sleeping.or(old.sleeping),
    });
    node.oversold = node.exceeded_by(&state.node_use(id));
    node.revision = state.index;
    state.nodes.put(node);
    state.placement_revision = state.index;
    Ok(Outcome::Done)
}

pub(crate) fn note(state: &State, id: NodeId, _: Overcommit) -> Option<Note> {
    let node = state.nodes.get(&id)?;
    let vcpus = node.vcpu_overcommit_percent();
    let disk = node.disk_overcommit_percent();
    let mut detail = format!("CPU {vcpus}%, disk {disk}%");
    detail.extend(
        node.overcommit?
            .sleeping
            .map(|percent| format!(", memory with sleeping VMs {percent}%")),
    );
    Some(Note::about::<Node>("node.overcommit", state, &id).detail(detail))
}
