//! The stages of a load balancer: its security groups, its listeners and its targets.

use nube_state::network::load_balancer;
use nube_state::network::security_group::Direction;
use nube_state::{Instance, LoadBalancer};

use super::{Other, Packet, Step, Walk, private_ipv4};
use crate::wire::convert;

impl Walk<'_> {
    pub(super) fn balancer_receives(&mut self, from: &Instance, balancer: &LoadBalancer) -> Step {
        let client = Other::port(self.state, from, private_ipv4(from).into());
        self.admit_client(balancer, &client)?;
        self.balancer(balancer, |walk, target, packet| {
            let other = Other::port(walk.state, target, private_ipv4(target).into());
            walk.egress(from, packet, &other)?;
            walk.route(from, target)?;
            if balancer.options.is_filtered() {
                walk.rules(target, Direction::Ingress, packet, &client)?;
            }
            Ok(())
        })
    }

    /// Checks the load balancer's own security groups, if it has any.
    pub(super) fn admit_client(&mut self, balancer: &LoadBalancer, client: &Other) -> Step {
        let groups = load_balancer::security_groups(self.state, balancer);
        match groups.is_empty() {
            true => Ok(()),
            false => self.check_groups(
                &balancer.name,
                groups,
                Direction::Ingress,
                self.packet,
                client,
            ),
        }
    }

    /// Checks the path to every accepting target with `reach`. Records the path to the first
    /// blocked target, or else to the first target.
    pub(super) fn balancer(
        &mut self,
        balancer: &LoadBalancer,
        reach: impl Fn(&mut Self, &Instance, Packet) -> Step,
    ) -> Step {
        const STAGE: &str = "load balancer";
        let name = &balancer.name;
        let packet = self.packet;
        let listens = |listener: &&nube_state::network::load_balancer::Listener| {
            (listener.protocol, listener.port) == (packet.protocol, packet.port)
        };
        let Some(listener) = balancer.listeners.iter().find(listens) else {
            let listening = balancer.listeners.iter().map(|listener| {
                let word = convert::protocol_word(listener.protocol);
                format!("{word} {}", listener.port)
            });
            let listening: Vec<String> = listening.collect();
            let detail = match listening.is_empty() {
                true => format!("{name} has no listener"),
                false => format!("{name} listens on {} only", listening.join(", ")),
            };
            let advice = format!("nothing listens for {} there", packet.describe());
            return self.block(STAGE, detail, advice);
        };
        let targets = load_balancer::targets(self.state, balancer);
        let state = self.state;
        let packet = packet.to_port(listener.target_port);
        let accepting: Vec<&Instance> = targets
            .iter()
            .filter(|target| target.takes_new)
            .filter_map(|target| state.instances.get(&target.instance))
            .collect();
        let mut blocked = accepting.clone();
        blocked.retain(|&target| reach(&mut Self::new(state, packet), target, packet).is_err());
        let Some(&shown) = blocked.first().or(accepting.first()) else {
            let detail = format!(
                "{name} has no target that takes new connections (of {})",
                targets.len()
            );
            let advice = format!("`cloudctl load-balancer show {name}` says why");
            return self.block(STAGE, detail, advice);
        };
        let accepting = accepting.len();
        let blocked = blocked.len();
        let detail = format!(
            "{name} spreads it over {accepting} of {} targets, port {}; {blocked} blocked, \
             showing {}",
            targets.len(),
            listener.target_port,
            shown.name
        );
        self.pass(STAGE, detail);
        let step = reach(self, shown, packet);
        if blocked < accepting
            && let Some(advice) = &mut self.advice
        {
            *advice = format!("it is blocked for {blocked} of {accepting} targets; {advice}");
        }
        step
    }
}
