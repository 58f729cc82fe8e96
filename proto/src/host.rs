//! Host capabilities and problems, as agents report them.

use nube_os::problem::{Effect, Problem};

use crate::v1::{HostProblem, HostProblemEffect};

/// Capability of an agent: it refuses to emulate a VM whose specification requires KVM.
pub const REQUIRES_KVM: &str = "requires-kvm";
/// Every capability of this version's agent.
pub const CAPABILITIES: [&str; 1] = [REQUIRES_KVM];

impl From<Problem> for HostProblem {
    fn from(problem: Problem) -> Self {
        let effect = match problem.effect {
            Effect::Degraded => HostProblemEffect::Degraded,
            Effect::NoInternet => HostProblemEffect::NoInternet,
            Effect::NoVms => HostProblemEffect::NoVms,
            Effect::NoContainers => HostProblemEffect::NoContainers,
            Effect::NoGuests => HostProblemEffect::NoGuests,
        };
        Self {
            check: problem.check,
            cause: problem.cause,
            advice: problem.advice,
            commands: problem.commands,
            effect: effect.into(),
            avoided: !matches!(problem.effect, Effect::Degraded | Effect::NoInternet),
        }
    }
}

impl HostProblem {
    /// Whether it keeps containers from starting, or else VMs.
    #[must_use]
    pub fn stops(&self, containers: bool) -> bool {
        match self.effect() {
            HostProblemEffect::NoGuests => true,
            HostProblemEffect::NoVms => !containers,
            HostProblemEffect::NoContainers => containers,
            _ => false,
        }
    }
}
