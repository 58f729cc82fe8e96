//! Follows a packet through the stages of its path, up to the first that blocks it.

mod outside;

use std::net::{IpAddr, Ipv4Addr};

use nube_proto::v1;
use nube_state::security_group::Direction;
use nube_state::{
    AddressTarget, Instance, InstanceState, LoadBalancer, Network, State, load_balancer,
    route_table, security_group,
};
use nube_types::{NetworkId, NodeId};

use super::end::{From, To, own_address};
use super::rules::{self, Other};
use super::{Packet, convert};

/// A stage blocked the packet.
pub(super) struct Blocked;

type Step<T = ()> = Result<T, Blocked>;

pub(super) struct Walk<'a> {
    state: &'a State,
    packet: Packet,
    /// The host that has masqueraded the packet.
    left_as: Option<NodeId>,
    steps: Vec<v1::PathStep>,
    /// How to unblock the path.
    advice: Option<String>,
}

impl<'a> Walk<'a> {
    pub(super) fn new(state: &'a State, packet: Packet) -> Self {
        Self {
            state,
            packet,
            left_as: None,
            steps: Vec::new(),
            advice: None,
        }
    }

    pub(super) fn into_parts(self) -> (Vec<v1::PathStep>, Option<String>) {
        (self.steps, self.advice)
    }

    pub(super) fn go(&mut self, from: From<'_>, to: To<'_>) -> Step {
        match from {
            From::Port(instance) => self.guest_sends(instance, to),
            From::Internet(source) => {
                let from = source.map_or("any address".to_owned(), |it| it.to_string());
                self.yes("source", format!("{from} of the internet"));
                self.enter(source, to)
            }
        }
    }

    fn yes(&mut self, stage: &str, detail: impl Into<String>) {
        self.steps.push(v1::PathStep {
            stage: stage.to_owned(),
            passes: true,
            detail: detail.into(),
        });
    }

    fn no<T>(
        &mut self,
        stage: &str,
        detail: impl Into<String>,
        advice: impl Into<String>,
    ) -> Step<T> {
        self.steps.push(v1::PathStep {
            stage: stage.to_owned(),
            passes: false,
            detail: detail.into(),
        });
        self.advice = Some(advice.into());
        Err(Blocked)
    }

    fn guest_sends(&mut self, from: &Instance, to: To<'_>) -> Step {
        self.source(from)?;
        match to {
            To::Port(to, address) => self.guest_receives(from, to, address),
            To::Balancer(balancer) => self.balancer_receives(from, balancer),
            To::Elastic(held) => {
                let address = Ipv4Addr::from_bits(held.address);
                let state = self.state;
                // Hairpin NAT: the packet stays in its network, with its private source.
                let has_gateway = self.network(from.network).is_some_and(|it| !it.isolated);
                let is_near = |network| has_gateway && network == from.network;
                let turns = format!("{address} is translated inside the network");
                match held.target {
                    Some(AddressTarget::Instance(id)) => {
                        if let Some(to) = state.instances.get(&id).filter(|it| is_near(it.network))
                        {
                            self.yes("elastic address", turns);
                            return self.guest_receives(from, to, own_address(to).into());
                        }
                    }
                    Some(AddressTarget::LoadBalancer(id)) => {
                        let balancer = state.load_balancers.get(&id);
                        if let Some(to) = balancer.filter(|it| is_near(it.network)) {
                            self.yes("elastic address", turns);
                            return self.balancer_receives(from, to);
                        }
                    }
                    None => {}
                }
                let leaves = self.leave(from, Some(address.into()))?;
                self.arrive(held, leaves)
            }
            To::Shared(_, address) => {
                let leaves = self.leave(from, Some(address.into()))?;
                self.enter(leaves, to)
            }
            To::Internet(address) => {
                let leaves = self.leave(from, address)?;
                // It may be the public IPv6 address of an instance in another network.
                let mut own = self
                    .state
                    .instances_of(from.project, None)
                    .filter(|it| it.holds_place());
                let to =
                    own.find(|it| address.is_some() && it.public_ipv6.map(IpAddr::from) == address);
                to.map_or(Ok(()), |it| {
                    self.enter(leaves, To::Port(it, it.ipv6().into()))
                })
            }
            // From inside, an instance is reached by its private address.
            To::Outside(to, _) => self.guest_receives(from, to, own_address(to).into()),
            To::Service(address) => {
                let detail = format!("{address} is answered by {}'s own host", from.name);
                self.yes("route", detail);
                Ok(())
            }
            To::Nobody(address) => {
                let detail = format!("no instance of the network has {address}");
                self.no("route", detail, "that address is not in use")
            }
        }
    }

    fn balancer_receives(&mut self, from: &Instance, balancer: &LoadBalancer) -> Step {
        self.balancer(balancer, |walk, target, packet| {
            let other = Other::port(walk.state, target, own_address(target).into());
            walk.egress(from, packet, &other)?;
            walk.route(from, target)
        })
    }

    fn guest_receives(&mut self, from: &Instance, to: &Instance, address: IpAddr) -> Step {
        let near = from.network == to.network;
        let own = match address {
            IpAddr::V4(_) => IpAddr::from(own_address(from)),
            IpAddr::V6(_) => from.ipv6().into(),
        };
        let (source, other) = match near {
            true => (
                Other::port(self.state, from, own),
                Other::port(self.state, to, address),
            ),
            false => (Other::internet(Some(own)), Other::internet(Some(address))),
        };
        self.egress(from, self.packet, &other)?;
        self.route(from, to)?;
        self.ingress(to, &source)?;
        self.alive(to)
    }

    fn source(&mut self, from: &Instance) -> Step {
        const STAGE: &str = "source";
        let detail = format!(
            "{} ({}) {} in network {} is {}",
            from.name,
            from.id,
            own_address(from),
            self.network_name(from.network),
            from.state.word()
        );
        match from.state {
            InstanceState::Running => {
                self.yes(STAGE, detail);
                Ok(())
            }
            _ => self.no(STAGE, detail, format!("{} does not run", from.name)),
        }
    }

    fn egress(&mut self, from: &Instance, packet: Packet, other: &Other) -> Step {
        self.rules(from, Direction::Egress, packet, other)
    }

    fn ingress(&mut self, to: &Instance, source: &Other) -> Step {
        self.rules(to, Direction::Ingress, self.packet, source)
    }

    /// An ACL has no state, so a connection needs both of its directions.
    fn acl(&mut self, of: &Instance, other: &Other) -> Step {
        let Some(network) = self
            .network(of.network)
            .filter(|it| it.closed().any(|it| it.1 == other.is_ipv6))
        else {
            return Ok(());
        };
        let subnet = |address| convert::subnet_of(self.state, network, address);
        // A guest's IPv6 address ends in its IPv4 address.
        let near = other
            .address
            .filter(|_| !other.groups.is_empty())
            .map(|it| match it {
                IpAddr::V4(it) => it.to_bits(),
                IpAddr::V6(it) => it.to_bits() as u32,
            });
        match near.map(subnet) == Some(subnet(of.address)) {
            true => Ok(()),
            false => self.no(
                "network ACL",
                "it lacks an entry for this family",
                format!("`cloudctl network open {}`", network.name()),
            ),
        }
    }

    fn rules(&mut self, of: &Instance, way: Direction, packet: Packet, other: &Other) -> Step {
        self.acl(of, other)?;
        let mut groups = security_group::of_instance(self.state, of);
        groups
            .iter_mut()
            .for_each(|it| it.rules = it.expanded(self.state));
        let checked = rules::check(&groups, way, packet, other);
        let (word, side, peer) = match way {
            Direction::Ingress => ("ingress", "--ingress", "--from"),
            Direction::Egress => ("egress", "--egress", "--to"),
        };
        let stage = format!("{word} rules of {}", of.name);
        if checked.passes {
            self.yes(&stage, checked.detail);
            return Ok(());
        }
        let group = groups.first().map_or("GROUP", |group| group.name.as_str());
        let protocol = convert::protocol_word(packet.protocol);
        let port = match packet.port {
            0 => String::new(),
            port => format!(" --port {port}"),
        };
        let range = other.address.map_or(
            if other.is_ipv6 { "::/0" } else { "0.0.0.0/0" }.to_owned(),
            |address| address.to_string(),
        );
        let advice = format!(
            "`cloudctl security-group add-rule {group} {side} --protocol {protocol}{port} \
             {peer} {range}` would let it pass"
        );
        self.no(&stage, checked.detail, advice)
    }

    /// Two guests need a common network and an overlay between their hosts.
    fn route(&mut self, from: &Instance, to: &Instance) -> Step {
        const STAGE: &str = "route";
        let (here, there) = (
            self.network_name(from.network),
            self.network_name(to.network),
        );
        if from.network != to.network {
            let detail = format!(
                "{} is in network {here}, {} in {there}: networks have no route to each other",
                from.name, to.name
            );
            let advice = "use an elastic address, or put both into one network";
            return self.no(STAGE, detail, advice);
        }
        if from.node == to.node {
            let detail = format!("both are in network {here} on one host");
            self.yes(STAGE, detail);
            return Ok(());
        }
        let overlay = |instance: &Instance| {
            let node = self.state.nodes.get(&instance.node);
            node.is_some_and(|node| {
                node.facts.overlay_address.is_some() && node.facts.overlay_key.is_some()
            })
        };
        let lacking = [from, to].into_iter().find(|one| !overlay(one));
        if let Some(lacking) = lacking {
            let detail = format!(
                "the host of {} has no overlay address or key of its own",
                lacking.name
            );
            let advice = "an operator has to give every host an overlay address of its own";
            return self.no(STAGE, detail, advice);
        }
        let detail = format!("both are in network {here}, on two hosts, by VXLAN in WireGuard");
        self.yes(STAGE, detail);
        Ok(())
    }

    fn gateway(&mut self, network: NetworkId, address: u32) -> Step {
        const STAGE: &str = "internet gateway";
        let name = self.network_name(network);
        let isolated = self.network(network).is_none_or(|network| network.isolated);
        if isolated {
            let advice = format!("`cloudctl network attach-gateway {name}`");
            return self.no(STAGE, format!("network {name} has none"), advice);
        }
        if nube_state::uplink::external::is_revoked(self.state, network) {
            return self.no(
                STAGE,
                format!("network {name} was revoked"),
                "ask the operator",
            );
        }
        self.yes(STAGE, format!("network {name} has one"));
        let state = self.state;
        let table = self
            .network(network)
            .map(|it| route_table::of_subnet(state, it, convert::subnet_of(state, it, address)));
        if let Some(table) = table.filter(|it| !it.has_internet(state)) {
            let detail = format!("{} has no default route to that gateway", table.id);
            let advice = format!("`cloudctl route-table set-route {}`", table.id);
            return self.no("route table", detail, advice);
        }
        Ok(())
    }

    /// Checks the way to every possible target with `reach`, and shows that to the first that is
    /// blocked, or else to the first. Load balancer traffic bypasses a target's ingress rules.
    fn balancer(
        &mut self,
        balancer: &LoadBalancer,
        reach: impl Fn(&mut Self, &Instance, Packet) -> Step,
    ) -> Step {
        const STAGE: &str = "load balancer";
        let (name, packet) = (&balancer.name, self.packet);
        let listens = |one: &&nube_state::load_balancer::Listener| {
            (one.protocol, one.port) == (packet.protocol, packet.port)
        };
        let Some(listener) = balancer.listeners.iter().find(listens) else {
            let known = balancer.listeners.iter().map(|one| {
                let word = convert::protocol_word(one.protocol);
                format!("{word} {}", one.port)
            });
            let known: Vec<String> = known.collect();
            let detail = format!("{name} listens on {} only", known.join(", "));
            let advice = format!("nothing listens for {} there", packet.words());
            return self.no(STAGE, detail, advice);
        };
        let targets = load_balancer::targets(self.state, balancer);
        let (state, packet) = (self.state, packet.to_port(listener.target_port));
        let taking: Vec<&Instance> = targets
            .iter()
            .filter(|target| target.takes_new)
            .filter_map(|target| state.instances.get(&target.instance))
            .collect();
        let mut blocked = taking.clone();
        blocked.retain(|&target| reach(&mut Self::new(state, packet), target, packet).is_err());
        let Some(&shown) = blocked.first().or(taking.first()) else {
            let detail = format!(
                "{name} has no target that takes new connections (of {})",
                targets.len()
            );
            let advice = format!("`cloudctl load-balancer show {name}` says why");
            return self.no(STAGE, detail, advice);
        };
        let (taking, blocked) = (taking.len(), blocked.len());
        let detail = format!(
            "{name} spreads it over {taking} of {} targets, port {}; {blocked} blocked, showing {}",
            targets.len(),
            listener.target_port,
            shown.name
        );
        self.yes(STAGE, detail);
        let step = reach(self, shown, packet);
        if blocked < taking
            && let Some(advice) = &mut self.advice
        {
            *advice = format!("it is blocked for {blocked} of {taking} targets; {advice}");
        }
        step
    }

    fn alive(&mut self, to: &Instance) -> Step {
        const STAGE: &str = "state";
        let (name, word) = (&to.name, to.state.word());
        if to.state != InstanceState::Running {
            let advice = format!("`cloudctl start {name}`");
            return self.no(STAGE, format!("{name} is {word}"), advice);
        }
        let node = self.state.nodes.get(&to.node);
        if !node.is_some_and(|node| node.reachable) {
            let detail = format!("{name} was {word}, and its host is silent");
            return self.no(STAGE, detail, "it is unknown whether it still runs");
        }
        self.yes(STAGE, format!("{name} is {word}"));
        Ok(())
    }

    fn target(&mut self, id: nube_types::InstanceId) -> Step<&'a Instance> {
        match self.state.instances.get(&id) {
            Some(instance) => Ok(instance),
            None => self.no(
                "state",
                format!("{id} is gone"),
                "it does not exist any more",
            ),
        }
    }

    fn network(&self, id: NetworkId) -> Option<&'a Network> {
        self.state.networks.get(&id)
    }

    fn network_name(&self, id: NetworkId) -> &'a str {
        self.network(id).map_or("?", Network::name)
    }
}
