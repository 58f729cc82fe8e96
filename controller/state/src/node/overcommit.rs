//! How much more CPU and disk space than a host has may be reserved on it. Memory is never
//! overcommitted.

use minicbor::{Decode, Encode};
use nube_types::{Mib, NodeId};

use crate::event::Note;
use crate::node::Node;
use crate::outcome::{Outcome, Refusal};
use crate::resource;
use crate::state::State;

/// An operator's settings in percent. In a command, `None` keeps the current value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Overcommit {
    /// Overrides the agent's setting.
    #[n(0)]
    pub vcpus: Option<u32>,
    #[n(1)]
    pub disk: Option<u32>,
}

impl Node {
    pub fn vcpu_overcommit_percent(&self) -> u32 {
        let set = self.overcommit.and_then(|it| it.vcpus);
        set.unwrap_or(self.facts.vcpu_overcommit_percent)
    }

    pub fn disk_overcommit_percent(&self) -> u32 {
        self.overcommit.and_then(|it| it.disk).unwrap_or(100)
    }

    /// Virtual CPUs that may be reserved.
    pub fn vcpus_promised_max(&self) -> u64 {
        u64::from(self.facts.vcpus) * u64::from(self.vcpu_overcommit_percent()) / 100
    }

    /// Disk space that may be reserved.
    pub fn disk_promised_max(&self) -> Mib {
        let percent = u128::from(self.disk_overcommit_percent());
        let mib = u128::from(self.facts.disk.0) * percent / 100;
        Mib(u64::try_from(mib).unwrap_or(u64::MAX))
    }
}

/// Existing instances stay, even if they no longer fit.
pub(crate) fn set(state: &mut State, id: NodeId, new: Overcommit) -> Result<Outcome, Refusal> {
    let mut node = resource::get::<Node>(state, &id)?.clone();
    for (field, percent) in [("vcpu_percent", new.vcpus), ("disk_percent", new.disk)] {
        if let Some(percent) = percent.filter(|it| !(100..=10_000).contains(it)) {
            let rule = format!("{percent} is not 100 to 10000; 100 means no overcommit");
            return Err(Refusal::invalid(field, rule));
        }
    }
    let old = node.overcommit.unwrap_or_default();
    node.overcommit = Some(Overcommit {
        vcpus: new.vcpus.or(old.vcpus),
        disk: new.disk.or(old.disk),
    });
    node.oversold = node.exceeded_by(&state.node_use(id));
    node.revision = state.index;
    state.nodes.put(node);
    state.placement_revision = state.index;
    Ok(Outcome::Done)
}

pub(crate) fn note(state: &State, id: NodeId, _: Overcommit) -> Option<Note> {
    let node = state.nodes.get(&id)?;
    let (vcpus, disk) = (
        node.vcpu_overcommit_percent(),
        node.disk_overcommit_percent(),
    );
    let detail = format!("CPU {vcpus}%, disk {disk}%");
    Some(Note::about::<Node>("node.overcommit", state, &id).detail(detail))
}
