//! The problems of missing and deleted disks, of stray copies, and of servers that could not be restored.

use nube_present::health::{Check, upkeep};
use nube_state::billing::account::project_name;
use nube_state::cluster::problem::{Finding, Severity};
use nube_state::storage::backup::{Origin, protection};
use nube_state::storage::restore::recovery;
use nube_state::storage::{loss, stray};
use nube_state::{DesiredState, HostFailurePolicy, Instance, State};
use nube_types::{InstanceId, NodeId, ProjectId};

use crate::placement::deleted_files;

/// Returns the disks as `PROJECT/NAME`.
fn names(state: &State, disks: impl Iterator<Item = Origin>) -> Vec<String> {
    let owners = disks.filter_map(|disk| loss::owner(state, disk));
    owners
        .map(|(project, name)| format!("{}/{name}", project_name(state, project)))
        .collect()
}

/// Returns the operator's checks.
pub fn host_checks(state: &State) -> Vec<Check> {
    let mut checks = Vec::new();
    for host in state.hosts() {
        let name = host.facts.name.as_str();
        let missing = names(state, loss::missing_on(state, host.facts.id));
        checks.extend(upkeep::missing_disks(name, &missing));
        checks.extend(upkeep::stray_copies(
            name,
            &names(state, stray::on(state, host)),
        ));
    }
    let unrestorable = state
        .instances
        .iter()
        .filter(|instance| is_unrestorable(state, instance));
    let unrestorable = names(
        state,
        unrestorable.map(|instance| Origin::Instance(instance.id)),
    );
    checks.extend(upkeep::unrestorable(&unrestorable));
    checks
}

/// Returns whether the policy `restore` has neither a backup to use nor a schedule that makes one.
fn is_unrestorable(state: &State, instance: &Instance) -> bool {
    if instance.on_host_failure != HostFailurePolicy::Restore
        || instance.desired == DesiredState::Deleted
    {
        return false;
    }
    let root = protection::root_disk(state, instance.id);
    let is_shared = nube_state::storage::volume::root_of(state, instance.id)
        .is_some_and(|volume| volume.local_size().0 == 0);
    !is_shared
        && loss::last_backup(state, root).is_none()
        && protection::schedule_of(state, root).is_none()
}

/// Returns a finding for each missing disk that is not reported as the outage of a server.
pub fn project_findings(state: &State) -> impl Iterator<Item = (ProjectId, Finding)> {
    let hosts = state.hosts();
    let missing = hosts.flat_map(|host| loss::missing_on(state, host.facts.id));
    missing.filter_map(|disk| {
        let (project, name) = loss::owner(state, disk)?;
        let cause = match disk {
            Origin::Instance(id) => {
                let instance = state.instances.get(&id)?;
                loss::explanation(state, instance).filter(|_| !instance.ran_until_loss)?
            }
            Origin::Volume(id) => {
                let volume = state.volumes.get(&id)?;
                let user = volume.user(state);
                let user = user.and_then(|user| state.instances.get(&user.instance));
                if user.is_some_and(|instance| instance.ran_until_loss) {
                    return None;
                }
                format!(
                    "it is missing on its host; {}",
                    loss::volume_advice(state, volume)
                )
            }
        };
        let finding = Finding {
            name: format!("{} {name}", disk.kind()),
            severity: Severity::Failure,
            cause,
            affected: String::new(),
            next_step: "the operator has been told".to_owned(),
            commands: Vec::new(),
        };
        Some((project, finding))
    })
}

/// Returns a finding for the parent of each child whose server has lost a disk.
pub fn parent_findings(state: &State) -> impl Iterator<Item = (ProjectId, Finding)> {
    recovery::lost_in_children(state).map(move |(parent, instance)| {
        let child = project_name(state, instance.project);
        let finding = Finding {
            name: format!("server {child}/{}", instance.name),
            severity: Severity::Failure,
            cause: "it was lost with its host, or a disk of it is missing there".to_owned(),
            affected: String::new(),
            next_step: format!("see `cloudctl why {}` in that project", instance.name),
            commands: Vec::new(),
        };
        (parent, finding)
    })
}

/// Returns a finding for each server that runs on a deleted file.
pub fn deleted_file_findings(
    state: &State,
    on_deleted_files: impl Fn(NodeId) -> Vec<InstanceId>,
) -> Vec<(ProjectId, Finding)> {
    let hosts = state.hosts().map(|host| host.facts.id);
    let users = hosts.flat_map(|node| deleted_files::users(state, node, &on_deleted_files(node)));
    let with_finding = |instance: &Instance| {
        let finding = Finding {
            name: format!("deleted disk of {}", instance.name),
            severity: Severity::Failure,
            cause: "the file of one of its disks was deleted on its host".to_owned(),
            affected: String::new(),
            next_step: "copy its data out now, because a crash or a power-off loses it".to_owned(),
            commands: Vec::new(),
        };
        (instance.project, finding)
    };
    users.map(with_finding).collect()
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::fixture::{ClusterFixture, NETWORK, PROJECT};

    #[test]
    fn the_owner_of_a_server_on_a_deleted_file_is_warned() {
        let mut cluster = ClusterFixture::new();
        let id = cluster.launch("db", 1, NETWORK, &[]);
        let findings = deleted_file_findings(&cluster.state, |_| vec![id]);
        let names = findings
            .iter()
            .map(|(project, finding)| (*project, finding.name.as_str()));
        assert_eq!(Vec::from_iter(names), [(PROJECT, "deleted disk of db")]);
    }
}
