//! Client operations on networks, gateways, route tables, rules and public addresses. They are drawn
//! from the reference state, so they may be outdated when they are applied.

use nube_state::command::{
    AllocateAddress, AssociateAddress, ChangeSecurityRules, CreateNetwork, CreateSecurityGroup,
    CreateSubnet, ImportSshKey, Labeled,
};
use nube_state::network::security_group::{self, Direction, Only, Peer, Protocol};
use nube_state::network::{address, gateway, network, route_table};
use nube_state::{Command, Kind, Network, SecurityRule, State};
use nube_types::{
    AddressId, GatewayId, Labels, NetworkId, ProjectId, RouteTableId, SecurityGroupId,
    SecurityRuleId, SshKeyId, SubnetId,
};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use super::ops::{Made, TYPE, name};

/// The limit for each kind in a project. With few resources, commands meet the same ones.
const RESOURCES_MAX: usize = 3;

/// What a launch has beyond the defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Port {
    network: NetworkId,
    public_address: Option<bool>,
    is_labeled: bool,
}

impl Port {
    pub fn draw(random: &mut StdRng, state: &State, project: ProjectId) -> Option<Self> {
        let has_subnet = |network: &&Network| !network::subnets(state, network.id).is_empty();
        let networks = network::of_project(state, project).filter(has_subnet);
        Some(Self {
            network: networks.choose(random)?.id,
            public_address: random.random_bool(0.4).then(|| random.random_bool(0.7)),
            is_labeled: random.random_bool(0.3),
        })
    }

    pub fn apply(self, made: Made) -> Made {
        let Made::Command(mut command) = made else {
            return made;
        };
        if let Command::LaunchInstances(launch) = &mut *command {
            launch.network = Some(self.network);
            if self.public_address.is_some() {
                launch.options.get_or_insert_default().public_address = self.public_address;
            }
            if self.is_labeled {
                let project = launch.project;
                let kinds = [Kind::Instance, Kind::RootDisk, Kind::Port];
                return Made::Command(Box::new(labeled(project, *command, &kinds)));
            }
        }
        Made::Command(command)
    }
}

fn labels() -> Labels {
    Labels::from([("a".to_owned(), "b".to_owned())])
}

fn labeled(project: ProjectId, command: Command, kinds: &[Kind]) -> Command {
    Command::Labeled(Box::new(Labeled {
        project,
        command,
        labels: kinds.iter().map(|kind| (*kind, labels())).collect(),
    }))
}

/// Returns `None` if the client makes another kind of call. `fresh` is an unused name.
pub fn draw(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    if state.address_pools.is_empty() {
        return Some(Command::AddAddressPool("198.18.0.0/24".parse().ok()?));
    }
    let network = network::of_project(state, project).choose(random)?;
    let command = match random.random_range(0..100) {
        0..=11 => subnets(random, state, network, fresh)?,
        12..=31 => routes(random, state, network)?,
        32..=38 => groups(random, state, network, fresh)?,
        39..=44 => addresses(random, state, project, fresh)?,
        45 => {
            let name = random.random_bool(0.7).then(|| TYPE.to_owned());
            Command::SetInstanceTypeAlias("t3.micro".to_owned(), name)
        }
        46 => duplicate_key(random, state, project, fresh)?,
        47..=58 => super::uplink::draw(random, state, network)?,
        59..=68 => super::tools::draw(random, state, network, fresh)?,
        69..=80 => super::names::draw(random, state, network, fresh)?,
        _ => return None,
    };
    let kind = match command {
        Command::CreateNetwork(_) => Kind::Network,
        Command::CreateSubnet(_) => Kind::Subnet,
        Command::CreateGateway(..) => Kind::Gateway,
        Command::CreateRouteTable(..) => Kind::RouteTable,
        Command::AllocateAddress(_) => Kind::Address,
        _ => return Some(command),
    };
    Some(match random.random_range(0..10) {
        // Refused after the resource is created: hosts have no such labels.
        0 => labeled(project, command, &[kind, Kind::Node]),
        1..=4 => labeled(project, command, &[kind]),
        _ => command,
    })
}

fn subnets(random: &mut StdRng, state: &State, network: &Network, fresh: &str) -> Option<Command> {
    let project = network.project;
    let subnets = network::subnets(state, network.id);
    let subnet = subnets.iter().choose(random).map(|subnet| subnet.id);
    let has_room = network::of_project(state, project).count() < RESOURCES_MAX;
    Some(match (random.random_range(0..10), subnet) {
        (0..=3, _) if has_room => Command::CreateNetwork(CreateNetwork {
            project,
            id: NetworkId(random.random()),
            name: name(fresh),
            range: "172.16.0.0/16".parse().ok()?,
            isolated: true,
            without_subnet: true,
            restrict_dns: false,
        }),
        (4, _) => Command::DeleteNetwork(project, network.id),
        (5, Some(id)) => Command::DeleteSubnet(project, id),
        (6..=8, Some(id)) => Command::SetSubnetPublicAddresses(project, id, random.random()),
        _ => Command::CreateSubnet(CreateSubnet {
            project,
            network: network.id,
            id: SubnetId(random.random()),
            name: name(fresh),
            range: format!("172.16.{}.0/24", random.random_range(0..RESOURCES_MAX))
                .parse()
                .ok()?,
            zone: None,
            public_addresses: random.random_bool(0.3),
        }),
    })
}

fn routes(random: &mut StdRng, state: &State, network: &Network) -> Option<Command> {
    let project = network.project;
    let gateways = gateway::of_project(state, project);
    let mut tables = route_table::of_project(state, project);
    tables.retain(|table| table.network == network.id);
    let gateway = gateways.iter().choose(random);
    let table = tables.iter().choose(random)?.id;
    Some(match random.random_range(0..14) {
        0..=1 if gateways.len() < RESOURCES_MAX => {
            Command::CreateGateway(project, GatewayId(random.random()))
        }
        2..=5 => {
            let to = gateway?.network.is_none().then_some(network.id);
            Command::AttachGateway(project, gateway?.id, to)
        }
        6 => Command::DeleteGateway(project, gateway?.id),
        7 => Command::SetInternetGateway(project, network.id, network.isolated),
        8..=9 if tables.len() < RESOURCES_MAX => {
            Command::CreateRouteTable(project, RouteTableId(random.random()), network.id)
        }
        10 => Command::DeleteRouteTable(project, table),
        11..=12 => {
            let subnet = network::subnets(state, network.id)
                .into_iter()
                .choose(random)?;
            let table = random.random_bool(0.7).then_some(table);
            Command::SetSubnetRouteTable(project, subnet.id, table)
        }
        _ => {
            let attached = gateway::of_network(state, network);
            Command::SetDefaultRoute(project, table, attached.map(|gateway| gateway.id))
        }
    })
}

fn groups(random: &mut StdRng, state: &State, network: &Network, fresh: &str) -> Option<Command> {
    let project = network.project;
    let groups = security_group::of_project(state, project);
    let group = groups.iter().choose(random)?;
    let existing = group.rules.iter().choose(random).map(|rule| rule.id);
    // Few different ones, so that some are duplicates.
    let number = random.random_range(50..54);
    let mut rule = SecurityRule {
        id: SecurityRuleId(random.random()),
        direction: Direction::Ingress,
        protocol: Protocol::Any,
        port_min: 0,
        port_max: 0,
        peer: Peer::Group(group.id),
        only: Some(Only::Number(number)),
        description: Some(fresh.to_owned()),
    };
    let mut change = ChangeSecurityRules {
        project,
        group: group.id,
        remove: Vec::new(),
        replace: Vec::new(),
        add: Vec::new(),
    };
    match random.random_range(0..7) {
        0 if groups.len() <= RESOURCES_MAX => {
            return Some(Command::CreateSecurityGroup(CreateSecurityGroup {
                project,
                id: SecurityGroupId(random.random()),
                name: name(fresh),
                rules: (rule.id, SecurityRuleId(random.random())),
                network: Some(network.id),
                description: rule.description,
            }));
        }
        1 => return Some(Command::DeleteSecurityGroup(project, group.id)),
        2 => {
            rule.id = existing?;
            change.replace.push(rule);
        }
        _ => {
            change.remove.extend(existing.filter(|_| random.random()));
            change.add.push((rule, labels()));
        }
    }
    Some(Command::ChangeSecurityRules(change))
}

/// Elastic addresses replace ephemeral ones.
fn addresses(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    let address = address::of_project(state, project).choose(random);
    Some(match random.random_range(0..6) {
        0..=1 => Command::AllocateAddress(AllocateAddress {
            project,
            id: AddressId(random.random()),
            name: name(fresh),
        }),
        2 => Command::ReleaseAddress(project, address?.id),
        3 => Command::DisassociateAddress(project, address?.id),
        _ => Command::AssociateAddress(AssociateAddress {
            project,
            address: address?.id,
            instance: state.instances_of(project, None).choose(random)?.id,
            take: true,
        }),
    })
}

fn duplicate_key(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    let key = state.ssh_keys.iter().find(|key| key.project == project)?;
    Some(Command::ImportSshKey(ImportSshKey {
        added_by: None,
        project,
        id: SshKeyId(random.random()),
        name: name(fresh),
        public_key: key.public_key.clone(),
        fingerprint: key.fingerprint.clone(),
        algorithm: key.algorithm.clone(),
        allow_duplicate: true,
    }))
}
