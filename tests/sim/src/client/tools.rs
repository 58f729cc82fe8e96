//! Client operations on NAT gateways, prefix lists, ACLs, launch templates and the AWS settings.

use nube_state::command::{AddSecurityRule, AllocateAddress};
use nube_state::compute::launch_template;
use nube_state::network::network::acl::SetAclEntry;
use nube_state::network::security_group::{self, Direction, Peer, Protocol};
use nube_state::network::{address, nat_gateway, network, prefix_list, route_table};
use nube_state::site::aws::AwsSettings;
use nube_state::{Command, Kind, Network, SecurityRule, State};
use nube_types::{
    AddressId, LaunchTemplateId, NatGatewayId, PrefixListId, ProjectId, SecurityRuleId,
};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use super::ops::name;

pub fn draw(random: &mut StdRng, state: &State, network: &Network, fresh: &str) -> Option<Command> {
    let project = network.project;
    Some(match random.random_range(0..16) {
        0..=6 => nat(random, state, network, fresh)?,
        7..=11 => list(random, state, project, fresh)?,
        12..=13 => template(random, state, project, fresh),
        14 => Command::SetAclEntry(SetAclEntry {
            project,
            network: network.id,
            direction: [Direction::Ingress, Direction::Egress]
                .into_iter()
                .choose(random)?,
            number: random.random_range(100..103),
            is_ipv6: random.random_bool(0.6).then(|| random.random()),
        }),
        _ => Command::UpdateAwsSettings(AwsSettings {
            public_default_subnets: Some(random.random_bool(0.3)),
            default_subnet_per_zone: Some(random.random_bool(0.3)),
            zones: ["a", "b"]
                .into_iter()
                .filter_map(|letter| {
                    Some((
                        letter.to_owned(),
                        state.hosts().choose(random)?.facts.zone.clone(),
                    ))
                })
                .collect(),
            ..AwsSettings::default()
        }),
    })
}

fn nat(random: &mut StdRng, state: &State, network: &Network, fresh: &str) -> Option<Command> {
    use nat_gateway::Change;
    let project = network.project;
    if let Some(gateway) = nat_gateway::owned_by(state, (Kind::Project, project.0)).choose(random) {
        let tables = route_table::of_project(state, project);
        return Some(match random.random_bool(0.3) {
            true => Command::ChangeNatGateway(project, gateway.id, Change::Delete),
            false => Command::SetNatRoute(project, tables.iter().choose(random)?.id, gateway.id),
        });
    }
    let Some(free) = address::of_project(state, project).find(|address| address.target.is_none())
    else {
        return Some(Command::AllocateAddress(AllocateAddress {
            project,
            id: AddressId(random.random()),
            name: name(fresh),
        }));
    };
    let subnet = network::subnets(state, network.id)
        .iter()
        .choose(random)?
        .id;
    let change = Change::Create(name(fresh), subnet, free.id);
    Some(Command::ChangeNatGateway(
        project,
        NatGatewayId(random.random()),
        change,
    ))
}

fn list(random: &mut StdRng, state: &State, project: ProjectId, fresh: &str) -> Option<Command> {
    use prefix_list::{Change, Entries};
    let range = format!("172.16.{}.0/24", random.random_range(0..4_u8));
    let entries = Entries::from([(range.parse().ok()?, String::new())]);
    let Some(existing) = prefix_list::of_project(state, project).choose(random) else {
        let change = Change::Create {
            name: name(fresh),
            is_ipv6: false,
            entries,
        };
        return Some(Command::ChangePrefixList(
            project,
            PrefixListId(random.random()),
            change,
        ));
    };
    let change = match random.random_range(0..6) {
        0 => Change::Delete,
        1..=3 => Change::Update {
            add: entries,
            remove: existing
                .entries
                .keys()
                .copied()
                .filter(|_| random.random())
                .collect(),
            if_version: Some(existing.version),
        },
        _ => {
            let group = security_group::of_project(state, project)
                .iter()
                .choose(random)?
                .id;
            let rule = SecurityRule {
                id: SecurityRuleId(random.random()),
                direction: Direction::Ingress,
                protocol: Protocol::Any,
                port_min: 0,
                port_max: 0,
                peer: Peer::List(existing.id),
                only: None,
                description: None,
            };
            return Some(Command::AddSecurityRule(AddSecurityRule {
                project,
                group,
                rule,
            }));
        }
    };
    Some(Command::ChangePrefixList(project, existing.id, change))
}

fn template(random: &mut StdRng, state: &State, project: ProjectId, fresh: &str) -> Command {
    use launch_template::Change;
    let sealed = fresh.as_bytes().to_vec().into();
    let existing = launch_template::of_project(state, project).choose(random);
    let change = match existing {
        None => Change::Create(name(fresh), sealed),
        Some(_) if random.random_bool(0.2) => Change::Delete,
        Some(template) => Change::Update {
            add: Some(sealed),
            remove: vec![random.random_range(0..=template.version_count)],
            default: random
                .random_bool(0.5)
                .then_some(template.version_count + 1),
        },
    };
    let id = existing.map_or_else(|| LaunchTemplateId(random.random()), |template| template.id);
    Command::ChangeTemplate(project, id, change)
}
