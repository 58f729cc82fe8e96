//! Converts the plans of restores and recoveries.

use nube_proto::v1;
use nube_state::cluster::node::data::Cause;
use nube_state::identity::class::reset;
use nube_state::network::{proxy, uplink};
use nube_state::storage::loss;
use nube_state::storage::restore::plan::{Disk, Fill, Plan};
use nube_state::storage::restore::recovery;
use nube_state::{DesiredState, Instance, Node, State};
use nube_types::ProjectId;

use super::id_or_empty;

fn project_name(state: &State, project: ProjectId) -> String {
    id_or_empty(state.projects.get(&project).map(|project| &project.name))
}

fn disk(
    state: &State,
    project: ProjectId,
    instance: Option<&Instance>,
    disk: &Disk<'_>,
) -> v1::RestoredDisk {
    let fill = match disk.fill {
        Fill::Backup(_) => v1::DiskFill::Backup,
        Fill::Image => v1::DiskFill::Image,
        Fill::Unchanged => v1::DiskFill::Unchanged,
        Fill::Lost => v1::DiskFill::Lost,
    };
    let backup = disk.fill.backup();
    v1::RestoredDisk {
        project_name: project_name(state, project),
        instance_id: id_or_empty(instance.map(|instance| instance.id)),
        instance_name: id_or_empty(instance.map(|instance| &instance.name)),
        volume_id: id_or_empty(disk.volume.map(|volume| volume.id)),
        volume_name: id_or_empty(disk.volume.map(|volume| &volume.name)),
        fill: fill.into(),
        backup_id: id_or_empty(backup.map(|backup| backup.id)),
        backup_name: id_or_empty(backup.map(|backup| &backup.name)),
        backup_created_at_ms: backup.map_or(0, |backup| backup.created_at.0),
    }
}

pub fn plan(state: &State, plan: &Plan<'_>) -> v1::RestorePlan {
    let instance = plan.instance;
    v1::RestorePlan {
        instance_id: instance.id.to_string(),
        instance_name: instance.name.to_string(),
        host_lost: plan.is_recovery || plan.fills_missing,
        disks: plan
            .disks()
            .map(|planned| disk(state, instance.project, Some(instance), planned))
            .collect(),
    }
}

/// Describes the recovery of a host. `after_loss` is the state in which its loss is recorded.
pub fn recovery(
    state: &State,
    after_loss: &State,
    host: &Node,
    may_rebuild: bool,
) -> v1::RecoveryPlan {
    let node = host.facts.id;
    let plans = recovery::plans(after_loss, node, may_rebuild);
    let in_place = after_loss.hosts().any(|host| host.facts.id == node);
    let cause = host.data_fault().map(|fault| fault.cause);
    let is_rolled_back = in_place && matches!(cause, Some(Cause::Older(_)));
    let mut disks = Vec::new();
    for planned in plans {
        let instance = planned.instance;
        for part in planned.disks() {
            let mut shown = disk(after_loss, instance.project, Some(instance), part);
            let is_local = part.volume.is_none_or(|volume| !volume.backend.is_shared());
            if is_rolled_back && is_local && part.fill == Fill::Unchanged {
                shown.set_fill(v1::DiskFill::OlderCopy);
            }
            disks.push(shown);
        }
    }
    for (volume, backup) in recovery::lone_volumes(after_loss, node) {
        let planned = Disk {
            volume: Some(volume),
            fill: backup.map_or(Fill::Lost, Fill::Backup),
        };
        disks.push(disk(after_loss, volume.project, None, &planned));
    }
    let has_data =
        |disk: &v1::RestoredDisk| !matches!(disk.fill(), v1::DiskFill::Lost | v1::DiskFill::Image);
    // The disks whose data is lost come first.
    disks.sort_by_key(|disk| {
        (
            has_data(disk),
            disk.project_name.clone(),
            disk.instance_name.clone(),
        )
    });
    let mut effects = Vec::from_iter(data_fault(state, host));
    effects.extend(rolled_back(state, after_loss, host));
    effects.extend(reverted_resets(after_loss, host));
    let obstacles = recovery::obstacles(after_loss, node);
    effects.extend(obstacles.map(|refusal| format!("this is not restored yet: {refusal}")));
    let reachable = host.reachable && !host.trust.gone && !in_place;
    if reachable {
        let name = &host.facts.name;
        effects.push(format!(
            "{name} answers and has its disks; this is what its loss would cost"
        ));
    }
    if !in_place {
        effects.extend(replaced_instances(state, host));
        effects.extend(lost_ports(state, host));
        effects.extend(lost_names(state, host));
    }
    let mode = match (in_place, reachable) {
        (true, _) => v1::RecoveryMode::InPlace,
        (false, true) => v1::RecoveryMode::Refused,
        (false, false) => v1::RecoveryMode::Removal,
    };
    v1::RecoveryPlan {
        node_id: node.to_string(),
        node_name: host.facts.name.to_string(),
        reachable,
        mode: mode.into(),
        disks,
        effects,
        operations: Vec::new(),
    }
}

fn data_fault(state: &State, host: &Node) -> Option<String> {
    let cause = host.data_fault()?.cause.describe(state);
    Some(format!(
        "{}: {cause}; if the right one can come back, mount it instead, and nothing is lost",
        host.facts.name
    ))
}

/// Describes what each disk may lose if the host's data directory is an older copy.
fn rolled_back(state: &State, after_loss: &State, host: &Node) -> Vec<String> {
    let Some(Cause::Older(marked_at)) = host.data_fault().map(|fault| fault.cause) else {
        return Vec::new();
    };
    let time = nube_billing::rfc3339;
    let since = marked_at.map_or("an unknown time".to_owned(), time);
    let describe = |disk| {
        let (project, name) = loss::owner(state, disk)?;
        let backup = loss::last_backup(state, disk);
        let newer = backup.filter(|backup| Some(backup.created_at) > marked_at);
        let remark = newer.map_or(String::new(), |backup| {
            let made_at = time(backup.created_at);
            format!("; its backup {} of {made_at} may have more", backup.name)
        });
        let project = project_name(state, project);
        Some(format!(
            "{project}/{name} may lose what was written since {since}{remark}"
        ))
    };
    let kept = loss::expected_on(after_loss, host.facts.id);
    kept.filter_map(describe).collect()
}

/// Names the students' servers whose newest backup holds a disk that a reset has replaced.
fn reverted_resets(after_loss: &State, host: &Node) -> Vec<String> {
    let is_reverted = |plan: &Plan<'_>| {
        plan.root_backup()
            .is_some_and(|backup| reset::is_reverted_by(after_loss, backup))
    };
    let plans = recovery::plans(after_loss, host.facts.id, false).filter(is_reverted);
    let describe = |plan: Plan<'_>| {
        let project = project_name(after_loss, plan.instance.project);
        let name = &plan.instance.name;
        format!("{project}/{name} gets back the disk from before its class's reset")
    };
    plans.map(describe).collect()
}

/// Published names need the proxy, which runs on one host.
fn lost_names(state: &State, host: &Node) -> Option<String> {
    let settings = proxy::settings(state).filter(|settings| settings.edge == host.facts.id)?;
    state.published_names.iter().next()?;
    Some(format!(
        "the published names stop working, because this host runs their proxy; choose another with \
         `cloudctl uplink set-domain {} --node HOST`, and point the DNS records at it",
        settings.domain
    ))
}

fn replaced_instances(state: &State, host: &Node) -> impl Iterator<Item = String> {
    let instances = state.instances_on(host.facts.id);
    let replaced = instances
        .filter(|instance| !instance.keeps_disks() && instance.desired != DesiredState::Deleted);
    replaced.map(|instance| {
        let project = project_name(state, instance.project);
        format!(
            "{project}/{} is replaced with a new disk, as its policy demands",
            instance.name
        )
    })
}

/// The exposed ports on the host's own address stop working, because no other host can take it over.
fn lost_ports(state: &State, host: &Node) -> impl Iterator<Item = String> {
    let ranges = uplink::current(state).port_ranges.iter();
    let on_host = ranges.filter(|range| range.node == host.facts.id && !range.is_pooled);
    let ports = on_host
        .flat_map(|range| range.ports.exposed(state))
        .filter_map(|id| state.exposed_ports.get(&id));
    ports.map(|port| {
        let project = project_name(state, port.project);
        format!(
            "{project}/{} loses {}, which was on this host; expose it again",
            port.name,
            port.public()
        )
    })
}
