//! What a project holds, and the commands that delete it.

use nube_types::{Name, ProjectId};

use crate::billing::account;
use crate::command::Command;
use crate::compute::lab;
use crate::compute::lab::change::{ChangeLab, LabEdit};
use crate::compute::{launch_template, scaling_group};
use crate::identity::{child, ssh_key};
use crate::network::security_group::Peer;
use crate::network::segment;
use crate::network::{address, exposed_port, load_balancer, nat_gateway, network, prefix_list};
use crate::network::{route_table, security_group, subnet};
use crate::storage::{backup, image, snapshot, volume};
use crate::{Kind, Refusal, Resource, State, reference};

/// A project's resources of one kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Holding {
    pub kind: Kind,
    /// The names are sorted.
    pub names: Vec<String>,
}

impl Holding {
    fn new<'a, R: Resource + 'a>(records: impl IntoIterator<Item = &'a R>) -> Self {
        let blocking = records
            .into_iter()
            .filter(|record| record.takes().is_some());
        let mut names = Vec::from_iter(blocking.map(|record| record.name().to_owned()));
        names.sort();
        Self {
            kind: R::KIND,
            names,
        }
    }

    /// Returns the kind in the plural, and the first few names.
    fn describe(&self) -> String {
        let kind = self.kind.word().replace('_', " ");
        let ending = if kind.ends_with('s') { "es" } else { "s" };
        format!("{kind}{ending} ({})", reference::listed(self.names.clone()))
    }
}

/// Returns everything that prevents the project's deletion.
pub fn holdings(state: &State, project: ProjectId) -> Vec<Holding> {
    let owner = (Kind::Project, project.0);
    // The images of snapshots and clones go with their users.
    let images = image::of_project(state, project).filter(|image| image.is_billed());
    let mut holdings = vec![
        Holding::new(scaling_group::of_project(state, project)),
        Holding::new(state.instances_of(project, None)),
        Holding::new(volume::of_project(state, project)),
        Holding::new(backup::of_project(state, project)),
        Holding::new(snapshot::of_project(state, project)),
        Holding::new(images),
        Holding::new(load_balancer::of_project(state, project)),
        Holding::new(nat_gateway::owned_by(state, owner)),
        Holding::new(address::of_project(state, project)),
        Holding::new(exposed_port::owned_by(state, owner)),
        Holding::new(crate::network::published_name::owned_by(state, owner)),
        Holding::new(lab::of_project(state, project)),
        Holding::new(segment::of_project(state, project)),
        Holding::new(network::of_project(state, project)),
        Holding::new(&security_group::of_project(state, project)),
        Holding::new(prefix_list::of_project(state, project)),
        Holding::new(launch_template::of_project(state, project)),
        Holding::new(ssh_key::of_project(state, project)),
    ];
    let children = child::living(state, project);
    let mut names =
        Vec::from_iter(children.map(|child| account::project_name(state, child.project)));
    names.sort();
    holdings.push(Holding {
        kind: Kind::Project,
        names,
    });
    holdings.retain(|holding| !holding.names.is_empty());
    holdings
}

/// Returns the number of resources that prevent the project's deletion.
pub fn count(state: &State, project: ProjectId) -> u64 {
    let records = state
        .tables()
        .map(|(_, table)| table.taken(project).records);
    let children = state
        .parents
        .get(&project)
        .map(|parent| parent.children.into());
    records.chain(children).sum()
}

/// Returns the refusal that names all of the project's holdings, if it has any.
pub(super) fn refusal(state: &State, project: ProjectId, name: &Name) -> Option<Refusal> {
    let holdings = holdings(state, project);
    let (first, others) = holdings.split_first()?;
    let mut what = first.describe();
    for holding in others {
        what += &format!(", {} {}", holding.names.len(), holding.describe());
    }
    Some(Refusal::NotEmpty {
        kind: Kind::Project,
        name: name.clone(),
        what,
        count: first.names.len() as u64,
    })
}

/// Returns the commands that delete all but the project's instances and backups. A resource comes
/// before those that it uses.
pub(super) fn deletes(state: &State, project: ProjectId) -> Vec<Command> {
    let mut commands = Vec::new();
    for group in scaling_group::of_project(state, project) {
        commands.push(Command::DeleteScalingGroup(project, group.id));
    }
    for volume in volume::of_project(state, project) {
        commands.push(Command::DeleteVolume(project, volume.id));
    }
    for lab in lab::of_project(state, project) {
        let delete = ChangeLab {
            project,
            id: lab.id,
            change: LabEdit::Delete,
        };
        commands.push(Command::ChangeLab(Box::new(delete)));
    }
    for snapshot in snapshot::of_project(state, project) {
        commands.push(Command::DeleteSnapshot(project, snapshot.id));
    }
    for image in image::of_project(state, project) {
        commands.push(Command::DeleteImage(project, image.id));
    }
    for template in launch_template::of_project(state, project) {
        let delete = launch_template::Change::Delete;
        commands.push(Command::ChangeTemplate(project, template.id, delete));
    }
    for key in ssh_key::of_project(state, project) {
        commands.push(Command::DeleteSshKey(project, key.id));
    }
    commands.extend(firewall_deletes(state, project));
    commands.extend(network_deletes(state, project));
    commands
}

fn firewall_deletes(state: &State, project: ProjectId) -> Vec<Command> {
    let mut commands = Vec::new();
    let groups = security_group::of_project(state, project);
    // Two groups can refer to each other, so such rules go first.
    for group in &groups {
        for rule in &group.rules {
            if matches!(rule.peer, Peer::Group(_) | Peer::List(_)) {
                commands.push(Command::RemoveSecurityRule(project, group.id, rule.id));
            }
        }
    }
    for group in &groups {
        commands.push(Command::DeleteSecurityGroup(project, group.id));
    }
    for list in prefix_list::of_project(state, project) {
        let delete = prefix_list::Change::Delete;
        commands.push(Command::ChangePrefixList(project, list.id, delete));
    }
    commands
}

fn network_deletes(state: &State, project: ProjectId) -> Vec<Command> {
    let mut commands = Vec::new();
    for segment in segment::of_project(state, project) {
        commands.push(Command::ChangeSegment(
            project,
            segment.id,
            segment::Change::Delete,
        ));
    }
    for balancer in load_balancer::of_project(state, project) {
        commands.push(Command::DeleteLoadBalancer(project, balancer.id));
    }
    for gateway in nat_gateway::owned_by(state, (Kind::Project, project.0)) {
        let delete = nat_gateway::Change::Delete;
        commands.push(Command::ChangeNatGateway(project, gateway.id, delete));
    }
    for address in address::of_project(state, project) {
        commands.push(Command::ReleaseAddress(project, address.id));
    }
    for table in route_table::of_project(state, project) {
        for subnet in &table.subnets {
            commands.push(Command::SetSubnetRouteTable(project, *subnet, None));
        }
        commands.push(Command::DeleteRouteTable(project, table.id));
    }
    for network in network::of_project(state, project) {
        for subnet in subnet::further(state, network.id) {
            commands.push(Command::DeleteSubnet(project, subnet.id));
        }
        commands.push(Command::DeleteNetwork(project, network.id));
    }
    commands
}
