//! Follows a packet through the stages of its path, up to the first that blocks it.

mod balancer;
mod outside;
mod proxy;

use std::net::{IpAddr, Ipv4Addr};

use nube_proto::v1;
use nube_state::SecurityGroup;
use nube_state::identity::class::exam;
use nube_state::network::security_group::Direction;
use nube_state::network::{route_table, security_group};
use nube_state::{Address, AddressTarget, Instance, InstanceState, Network, State};
use nube_types::Name;
use nube_types::{NetworkId, NodeId};

use super::end::{From, To, private_ipv4};
use super::rules::{self, Other};
use super::{Packet, convert};

/// A stage blocked the packet.
pub(super) struct Blocked;

type Step<T = ()> = Result<T, Blocked>;

/// The stages that a packet has gone through so far.
pub(super) struct Walk<'a> {
    state: &'a State,
    packet: Packet,
    /// The host that has masqueraded the packet.
    left_as: Option<NodeId>,
    /// The address that the destination sees, once its rules have been checked. `None` is any.
    sender: Option<IpAddr>,
    /// A published name's login has taken the place of the security groups.
    has_logged_in: bool,
    /// The ingress rules that have blocked the packet let some other addresses in on its port.
    pub(super) is_open_to_some: bool,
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
            sender: None,
            has_logged_in: false,
            is_open_to_some: false,
            steps: Vec::new(),
            advice: None,
        }
    }

    pub(super) fn into_parts(self) -> (Vec<v1::PathStep>, Option<String>) {
        (self.steps, self.advice)
    }

    /// Follows the packet from its source to its destination, and records each stage.
    pub(super) fn follow(&mut self, from: From<'_>, to: To<'_>) -> Step {
        match from {
            From::Port(instance) => self.guest_sends(instance, to),
            From::Internet(source) => {
                let from = source.map_or("any address".to_owned(), |address| address.to_string());
                self.pass("source", format!("{from} of the internet"));
                self.enter(source, to)
            }
        }
    }

    fn pass(&mut self, stage: &str, detail: impl Into<String>) {
        self.steps.push(v1::PathStep {
            stage: stage.to_owned(),
            passes: true,
            detail: detail.into(),
        });
    }

    fn block<T>(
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
        if !matches!(to, To::Service(_)) {
            self.way_out(from)?;
        }
        match to {
            To::Port(to, address) => self.guest_receives(from, to, address),
            To::Balancer(balancer) => self.balancer_receives(from, balancer),
            To::Elastic(held) => self.guest_sends_to_elastic(from, held),
            To::Shared(_, address) => {
                let source = self.leave(from, Some(address.into()))?;
                self.enter(source, to)
            }
            To::Published(published) => {
                let source = self.leave_for_proxy(from)?;
                self.published(source, published)
            }
            To::Internet(address) => {
                let source = self.leave(from, address)?;
                self.check_mail(from, address)?;
                // It may be the public IPv6 address of an instance in another network.
                let mut instances = self
                    .state
                    .instances_of(from.project, None)
                    .filter(|instance| instance.keeps_place());
                let to = instances.find(|instance| {
                    address.is_some() && instance.public_ipv6.map(IpAddr::from) == address
                });
                to.map_or(Ok(()), |instance| {
                    self.enter(source, To::Port(instance, instance.ipv6().into()))
                })
            }
            // From inside, an instance is reached by its private address.
            To::Outside(to, _) => self.guest_receives(from, to, private_ipv4(to).into()),
            To::Service(address) => {
                let detail = format!("{address} is answered by {}'s own host", from.name);
                self.pass("route", detail);
                Ok(())
            }
            To::Nobody(address) => {
                let detail = format!("no instance of the network has {address}");
                self.block("route", detail, "that address is not in use")
            }
        }
    }

    fn guest_sends_to_elastic(&mut self, from: &Instance, held: &Address) -> Step {
        let address = Ipv4Addr::from_bits(held.address);
        let state = self.state;
        // Hairpin NAT: the packet stays in its network, with its private source.
        let has_gateway = self
            .network(from.network)
            .is_some_and(|network| !network.isolated && !exam::is_running(state, network.project));
        let can_hairpin_to = |network| has_gateway && network == from.network;
        let detail = format!("{address} is translated inside the network");
        match held.target {
            Some(AddressTarget::Instance(id)) => {
                if let Some(to) = state
                    .instances
                    .get(&id)
                    .filter(|instance| can_hairpin_to(instance.network))
                {
                    self.pass("elastic address", detail);
                    return self.guest_receives(from, to, private_ipv4(to).into());
                }
            }
            Some(AddressTarget::LoadBalancer(id)) => {
                let balancer = state.load_balancers.get(&id);
                if let Some(to) = balancer.filter(|balancer| can_hairpin_to(balancer.network)) {
                    self.pass("elastic address", detail);
                    return self.balancer_receives(from, to);
                }
            }
            None => {}
        }
        let source = self.leave(from, Some(address.into()))?;
        self.arrive(held, source)
    }

    fn guest_receives(&mut self, from: &Instance, to: &Instance, address: IpAddr) -> Step {
        let is_same_network = from.network == to.network;
        let source_address = match address {
            IpAddr::V4(_) => IpAddr::from(private_ipv4(from)),
            IpAddr::V6(_) => from.ipv6().into(),
        };
        let (source, other) = match is_same_network {
            true => (
                Other::port(self.state, from, source_address),
                Other::port(self.state, to, address),
            ),
            false => (
                Other::internet(Some(source_address)),
                Other::internet(Some(address)),
            ),
        };
        self.egress(from, self.packet, &other)?;
        self.route(from, to)?;
        self.ingress(to, &source)?;
        self.check_running(to)
    }

    fn source(&mut self, from: &Instance) -> Step {
        const STAGE: &str = "source";
        let detail = format!(
            "{} ({}) {} in network {} is {}",
            from.name,
            from.id,
            private_ipv4(from),
            self.network_name(from.network),
            from.state.word()
        );
        match from.state {
            InstanceState::Running => {
                self.pass(STAGE, detail);
                Ok(())
            }
            _ => self.block(STAGE, detail, format!("{} does not run", from.name)),
        }
    }

    /// Blocks the traffic of an instance that was launched without a way out.
    fn way_out(&mut self, instance: &Instance) -> Step {
        if !instance.is_confined() {
            return Ok(());
        }
        let detail = format!(
            "the routed interface of {} leads only to its host",
            instance.name
        );
        self.block(
            "way out",
            detail,
            "use a segment, or a server that has a way out",
        )
    }

    fn egress(&mut self, from: &Instance, packet: Packet, other: &Other) -> Step {
        self.rules(from, Direction::Egress, packet, other)
    }

    fn ingress(&mut self, to: &Instance, source: &Other) -> Step {
        self.way_out(to)?;
        self.sender = source.address.or(source.host);
        self.rules(to, Direction::Ingress, self.packet, source)
    }

    /// Checks the network's ACL. It has no state, so a connection needs both of its directions.
    /// Where one is closed, only traffic within a subnet passes.
    fn acl(&mut self, instance: &Instance, other: &Other) -> Step {
        let Some(network) = self.network(instance.network).filter(|network| {
            network
                .closed()
                .any(|(_, is_ipv6)| is_ipv6 == other.is_ipv6)
        }) else {
            return Ok(());
        };
        let subnet = |address| convert::subnet_of(self.state, network, address);
        // Only a guest of this network has groups. Its IPv6 address ends in its IPv4 address.
        let guest_ipv4 = other
            .address
            .filter(|_| !other.groups.is_empty())
            .map(|address| match address {
                IpAddr::V4(address) => address.to_bits(),
                IpAddr::V6(address) => address.to_bits() as u32,
            });
        match guest_ipv4.map(subnet) == Some(subnet(instance.address)) {
            true => Ok(()),
            false => self.block(
                "network ACL",
                "it lacks an entry for this family",
                format!("`cloudctl network open {}`", network.name()),
            ),
        }
    }

    /// Checks the ACL, and then the instance's security groups in one direction.
    fn rules(
        &mut self,
        instance: &Instance,
        direction: Direction,
        packet: Packet,
        other: &Other,
    ) -> Step {
        self.acl(instance, other)?;
        let groups = security_group::of_instance(self.state, instance);
        self.check_groups(&instance.name, groups, direction, packet, other)
    }

    /// Checks the security groups of an instance or a load balancer with this name.
    fn check_groups(
        &mut self,
        name: &Name,
        mut groups: Vec<SecurityGroup>,
        direction: Direction,
        packet: Packet,
        other: &Other,
    ) -> Step {
        if self.has_logged_in {
            return Ok(());
        }
        groups
            .iter_mut()
            .for_each(|group| group.rules = group.expanded(self.state));
        let checked = rules::check(&groups, direction, packet, other);
        let (word, side, peer) = match direction {
            Direction::Ingress => ("ingress", "--ingress", "--from"),
            Direction::Egress => ("egress", "--egress", "--to"),
        };
        let stage = format!("{word} rules of {name}");
        if checked.passes {
            self.pass(&stage, checked.detail);
            return Ok(());
        }
        self.is_open_to_some = checked.is_open_to_some;
        // A rule in the default group would also open every instance that has no group of its own.
        let is_default =
            |group: &&SecurityGroup| group.id == security_group::default_id(group.project);
        let narrowest = groups.iter().min_by_key(is_default);
        let group = narrowest.map_or("GROUP", |group| group.name.as_str());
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
        self.block(&stage, checked.detail, advice)
    }

    /// Two guests need a common network and an overlay between their hosts.
    fn route(&mut self, from: &Instance, to: &Instance) -> Step {
        const STAGE: &str = "route";
        let here = self.network_name(from.network);
        let there = self.network_name(to.network);
        if from.network != to.network {
            let detail = format!(
                "{} is in network {here}, {} in {there}: networks have no route to each other",
                from.name, to.name
            );
            let advice = "use an elastic address, or put both into one network";
            return self.block(STAGE, detail, advice);
        }
        if from.node == to.node {
            let detail = format!("both are in network {here} on one host");
            self.pass(STAGE, detail);
            return Ok(());
        }
        let has_overlay = |instance: &Instance| {
            let node = self.state.nodes.get(&instance.node);
            node.is_some_and(|node| {
                node.facts.overlay_address.is_some() && node.facts.overlay_key.is_some()
            })
        };
        let lacking = [from, to]
            .into_iter()
            .find(|instance| !has_overlay(instance));
        if let Some(lacking) = lacking {
            let detail = format!(
                "the host of {} has no overlay address or key of its own",
                lacking.name
            );
            let advice = "an operator has to give every host an overlay address of its own";
            return self.block(STAGE, detail, advice);
        }
        let detail = format!("both are in network {here}, on two hosts, by VXLAN in WireGuard");
        self.pass(STAGE, detail);
        Ok(())
    }

    /// Checks that the network has an internet gateway, and that the address's subnet routes to it.
    fn gateway(&mut self, network: NetworkId, address: u32) -> Step {
        const STAGE: &str = "internet gateway";
        let name = self.network_name(network);
        let project = self.network(network).map(|network| network.project);
        if project.is_some_and(|project| exam::is_running(self.state, project)) {
            return self.block(
                STAGE,
                format!("an exam has cut network {name} off"),
                "wait for its end",
            );
        }
        let isolated = self.network(network).is_none_or(|network| network.isolated);
        if isolated {
            let advice = format!("`cloudctl network attach-gateway {name}`");
            return self.block(STAGE, format!("network {name} has none"), advice);
        }
        if nube_state::network::uplink::external::is_revoked(self.state, network) {
            return self.block(
                STAGE,
                format!("network {name} was revoked"),
                "ask the operator",
            );
        }
        self.pass(STAGE, format!("network {name} has one"));
        let state = self.state;
        let table = self.network(network).map(|network| {
            route_table::of_subnet(state, network, convert::subnet_of(state, network, address))
        });
        if let Some(table) = table.filter(|table| !table.has_internet(state)) {
            let detail = format!("{} has no default route to that gateway", table.id);
            let advice = format!("`cloudctl route-table set-route {}`", table.id);
            return self.block("route table", detail, advice);
        }
        Ok(())
    }

    /// Checks that the instance runs and that its host is reachable.
    fn check_running(&mut self, to: &Instance) -> Step {
        const STAGE: &str = "state";
        let name = &to.name;
        let word = to.state.word();
        if to.state != InstanceState::Running {
            let advice = format!("`cloudctl start {name}`");
            return self.block(STAGE, format!("{name} is {word}"), advice);
        }
        let node = self.state.nodes.get(&to.node);
        if !node.is_some_and(|node| node.reachable) {
            let detail = format!("{name} was {word}, and its host is silent");
            return self.block(STAGE, detail, "it is unknown whether it still runs");
        }
        self.check_awake(to)?;
        let word = if to.is_asleep() {
            "asleep, and wakes"
        } else {
            word
        };
        self.pass(STAGE, format!("{name} is {word}"));
        Ok(())
    }

    /// Blocks traffic that does not wake a sleeping instance.
    fn check_awake(&mut self, to: &Instance) -> Step {
        const STAGE: &str = "sleep";
        let name = &to.name;
        if to.is_held_asleep() {
            let detail = format!("{name} sleeps at a spending limit");
            return self.block(STAGE, detail, "`cloudctl budget show` names the limit");
        }
        if !to.takes_requests() {
            let detail = format!("{name} sleeps until it is woken, and no traffic does that");
            return self.block(STAGE, detail, format!("`cloudctl wake {name}`"));
        }
        let sender = self.sender.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        let policy = to.sleep.as_ref().map(|sleep| &sleep.policy);
        if to.is_asleep() && policy.is_some_and(|policy| !policy.admits(sender, self.packet.port)) {
            let detail = format!("{name} sleeps, and this traffic does not wake it");
            let advice =
                format!("`cloudctl wake {name}`, or widen its --wake-ports and --wake-from");
            return self.block(STAGE, detail, advice);
        }
        Ok(())
    }

    fn target(&mut self, id: nube_types::InstanceId) -> Step<&'a Instance> {
        match self.state.instances.get(&id) {
            Some(instance) => Ok(instance),
            None => self.block(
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
