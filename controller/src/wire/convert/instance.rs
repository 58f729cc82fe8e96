//! Converts instances.

use nube_proto::{machine, v1};
use nube_state as state;
use nube_state::billing::budget;
use nube_state::cluster::operation::moves;
use nube_state::cluster::version;
use nube_state::compute::instance::behavior::Behavior;
use nube_state::compute::instance::keys::{self, KeyState};
use nube_state::compute::instance::sleep::{Request, Sleep};
use nube_state::identity::child::{self, Child};
use nube_state::storage::backup::Origin;
use nube_state::storage::{loss, restore, snapshot, stray};
use nube_state::{DesiredState, HostFailurePolicy, InstanceStage, InstanceState, Reason, State};
use nube_types::hardware::Os;

use super::{fingerprint, image, mac_text, network, price_of, reason};

fn key_state(state: &State, instance: &state::Instance) -> (v1::SshKeyState, String) {
    let state = match keys::state_of(state, instance) {
        None => v1::SshKeyState::Unspecified,
        Some(KeyState::Current) => v1::SshKeyState::Current,
        Some(KeyState::Pending) => v1::SshKeyState::Pending,
        Some(KeyState::AtNextStart) => v1::SshKeyState::AtNextStart,
        Some(KeyState::Failed(problem)) => return (v1::SshKeyState::Failed, problem.to_owned()),
    };
    (state, String::new())
}

/// Converts an instance. Its host is named only with `sees_hosts`.
pub fn instance(state: &State, instance: &state::Instance, sees_hosts: bool) -> v1::Instance {
    let node = state.nodes.get(&instance.node);
    let project = instance.project;
    let image = state.images.get(&instance.image);
    let image_name = image.map(|image| image::image_name(state, image, project));
    let (ssh_key_state, ssh_key_problem) = key_state(state, instance);
    let volumes = state::storage::volume::of_instance(state, instance.id);
    let moving = moves::of_instance(state, instance.id);
    let is_vm = image.is_some_and(|image| !image.is_for_containers());
    let price = price_of(state, project, &instance.instance_type, instance.disk);
    let mut message = v1::Instance {
        id: instance.id.to_string(),
        name: instance.name.to_string(),
        project_id: instance.project.to_string(),
        instance_type: instance.instance_type.clone(),
        image_id: instance.image.to_string(),
        image_name: image_name.unwrap_or_default(),
        desired_state: desired(instance.desired).into(),
        state: instance_state(instance.state).into(),
        stage: stage(instance.stage).into(),
        reason: reason_with_advice(state, instance),
        reason_code: reason::code(Reason::parse(&instance.reason)).into(),
        vcpus: instance.vcpus,
        memory_mib: instance.memory.0,
        disk_mib: instance.disk.0,
        node_id: super::id_or_empty(sees_hosts.then_some(instance.node)),
        node_name: super::id_or_empty(node.filter(|_| sees_hosts).map(|node| &node.facts.name)),
        placement_epoch: instance.epoch.0,
        network_id: instance.network.to_string(),
        private_ip: std::net::Ipv4Addr::from(instance.address).to_string(),
        mac_address: mac_text(instance.mac),
        ssh_key_ids: instance.ssh_keys.iter().map(ToString::to_string).collect(),
        ssh_host_public_key: instance.ssh_host_public_key.clone(),
        ssh_host_key_fingerprint: fingerprint(&instance.ssh_host_public_key),
        user: instance.user.clone(),
        labels: instance.labels.clone(),
        root_disk_labels: super::labels(state, state::Kind::RootDisk, instance.id.0),
        scaling_group_id: super::id_or_empty(instance.scaling_group),
        created_at_ms: instance.created_at.0,
        state_changed_at_ms: instance.state_changed_at.0,
        price_nanos_per_hour: price.running.0,
        always_nanos_per_hour: price.always.0,
        currency: state.prices.currency.clone(),
        revision: instance.revision,
        generation: instance.generation,
        applied_generation: instance.applied_generation,
        node_reachable: node.is_some_and(|node| node.reachable),
        zone: node.map(|node| node.facts.zone.clone()).unwrap_or_default(),
        on_host_failure: host_failure(instance.on_host_failure).into(),
        machine_uuid: machine_uuid(instance, image),
        kind: kind(state, instance).into(),
        has_user_data: !instance.user_data_sealed.is_empty()
            && image.is_none_or(|image| image.spec.disk_format != state::DiskFormat::Application),
        next_instance_type: super::id_or_empty(instance.next_type.as_ref().map(|next| &next.name)),
        ssh_key_state: ssh_key_state.into(),
        ssh_key_problem,
        volume_ids: volumes.map(|volume| volume.id.to_string()).collect(),
        move_operation_id: super::id_or_empty(moving.map(|operation| operation.id)),
        hardware: is_vm.then(|| instance.hardware().into()),
        ..v1::Instance::default()
    };
    network::fill_network(state, instance, &mut message);
    super::lab::fill_wiring(state, instance, &mut message);
    fill_media(state, instance, &mut message);
    fill_lifetime(state, instance, &mut message);
    super::room::fill_room(state, instance, &mut message);
    message
}

/// Adds what the stored reason cannot say, because it changes later: the newest backup of a lost
/// instance or a missing disk, or that the limit which stopped an instance has ended.
fn reason_with_advice(state: &State, instance: &state::Instance) -> String {
    let name = &instance.name;
    match Reason::parse(&instance.reason) {
        Reason::HostRemoved { host } if version::current(state) >= version::V3 => {
            if let Some(advice) = stray::advice(state, Origin::Instance(instance.id)) {
                return format!("its host {host} was removed for ever; {advice}");
            }
            let advice = match restore::plan::newest_backup(state, instance) {
                Some(backup) => format!(
                    "`cloudctl restore {name}` brings it back from backup {}",
                    backup.name
                ),
                None => snapshot::advice_after_loss(state, instance).unwrap_or_else(|| {
                    format!(
                        "it has no backup, and `cloudctl restore {name} --from-image` makes a new disk"
                    )
                }),
            };
            format!("its host {host} was removed for ever, and its disk with it; {advice}")
        }
        Reason::DiskMissing { .. } if instance.desired == DesiredState::Stopped => {
            loss::explanation(state, instance).unwrap_or_else(|| {
                format!("it no longer lacks a disk; `cloudctl start {name}` starts it")
            })
        }
        Reason::HostLost
            if instance.failover.is_some()
                && restore::of_instance(state, instance.id).is_none() =>
        {
            format!(
                "its host was lost, and its restore has ended early; `cloudctl restore {name}` tries again"
            )
        }
        reason if reason.is_limit() => {
            let child = child::get(state, instance.project);
            if state::billing::account::suspension::reason(state, instance.project).is_some() {
                Reason::Suspended.to_string()
            } else if child.is_some_and(Child::has_ended) {
                Reason::ProjectEnded.to_string()
            } else if budget::in_force(state, instance.project) >= Some(budget::Action::Refuse) {
                Reason::SpendingLimit.to_string()
            } else if state::compute::timetable::is_closed(state, instance.project)
                || (reason == Reason::OutsideHours
                    && !state::compute::room::is_in_lesson(state, instance))
            {
                Reason::OutsideHours.to_string()
            } else {
                format!("its project may run instances again; `cloudctl start {name}` starts it")
            }
        }
        _ => instance.reason.clone(),
    }
}

fn fill_lifetime(state: &State, instance: &state::Instance, message: &mut v1::Instance) {
    message.delete_protection = instance.protected;
    message.behavior = instance.behavior.map(behavior);
    message.started_at_ms = instance.started_at.unwrap_or(instance.created_at).0;
    message.expires_at_ms = instance.expires_at.map_or(0, |at| at.0);
    message.sleep = instance.sleep.as_deref().map(sleep);
    message.start_priority = instance.start_priority.unwrap_or_default();
    message.stop_timeout_seconds = instance.stop_timeout_s.unwrap_or_default();
    message.timetable = state
        .timetables
        .get(&instance.id)
        .map(|record| crate::wire::timetable::message(&record.timetable));
    if instance.is_held_asleep() {
        let (reason, code) = why_held(state, instance);
        message.reason = reason.to_owned();
        message.set_reason_code(code);
    }
    if instance.queued_since.is_some() {
        message.reason = "it waits for the instances with a higher start priority".to_owned();
    }
    message.restore_delay_seconds = instance.failover.map_or(0, |failover| failover.delay_s);
    if let Some(restored) = instance.restored {
        message.restored_backup_id = restored.backup.to_string();
        message.restored_at_ms = restored.at.0;
    }
}

fn sleep(sleep: &Sleep) -> v1::InstanceSleep {
    v1::InstanceSleep {
        policy: Some(sleep.policy.clone().into()),
        asleep: sleep.last.is_asleep,
        changed_at_ms: sleep.last.at_ms,
        saved_mib: sleep.last.saved_mib,
        until_woken: sleep.request == Request::SleepUntilWoken,
        pending: sleep.pending.is_some(),
        woken_by: sleep.last.cause.clone(),
        problem: sleep.last.problem.clone(),
        without_guest_agent: sleep.last.lacks_guest_agent,
        awake_because: String::new(),
    }
}

fn why_held(state: &State, instance: &state::Instance) -> (&'static str, v1::ReasonCode) {
    if state::compute::timetable::is_closed(state, instance.project) {
        (
            "it sleeps until the next lesson of its class",
            v1::ReasonCode::OutsideHours,
        )
    } else if state::identity::class::collection::is_being_collected(state, instance) {
        (
            "it sleeps while its class collects its work",
            v1::ReasonCode::Unspecified,
        )
    } else {
        (
            "it sleeps until its project's spending limit is raised",
            v1::ReasonCode::SpendingLimit,
        )
    }
}

fn machine_uuid(instance: &state::Instance, image: Option<&state::Image>) -> String {
    let metadata_only = image.is_some_and(|image| image.spec.datasource == state::Datasource::Ec2)
        && instance.hardware().devices.os != Os::Windows;
    machine::uuid(&instance.id.to_string(), metadata_only)
}

fn fill_media(state: &State, instance: &state::Instance, message: &mut v1::Instance) {
    let snapshot = snapshot::of_image(state, instance.image);
    let own_snapshot = snapshot.filter(|snapshot| snapshot.project == instance.project);
    message.snapshot_name = super::id_or_empty(own_snapshot.map(|snapshot| &snapshot.name));

    let find = |id: Option<_>| state.images.get(&id?);
    let name = |image| image::image_name(state, image, instance.project);
    for (drive, id) in (1..).zip(instance.discs()) {
        message.cd_drives.extend(find(id).map(|image| v1::CdDrive {
            drive,
            image_id: image.id.to_string(),
            image_name: name(image),
        }));
    }
    if let Some(rescue) = find(instance.rescue()) {
        message.rescue_image_id = rescue.id.to_string();
        message.rescue_image_name = name(rescue);
        message.user.clone_from(&rescue.spec.user);
    } else if instance.hardware().devices.os == Os::Windows {
        message.user = instance.hardware().windows_user(&instance.user).to_owned();
    }
}

/// The instance's kind, which its image determines.
pub fn kind(state: &State, instance: &state::Instance) -> v1::InstanceKind {
    let image = state.images.get(&instance.image);
    match image.map(|image| image.spec.disk_format) {
        None => v1::InstanceKind::Unspecified,
        Some(state::DiskFormat::Raw | state::DiskFormat::Qcow2 | state::DiskFormat::Cd) => {
            v1::InstanceKind::Machine
        }
        Some(state::DiskFormat::Rootfs) => v1::InstanceKind::Container,
        Some(state::DiskFormat::Application) => v1::InstanceKind::Application,
    }
}

pub fn host_failure(policy: HostFailurePolicy) -> v1::HostFailurePolicy {
    match policy {
        HostFailurePolicy::Keep => v1::HostFailurePolicy::Keep,
        HostFailurePolicy::Replace => v1::HostFailurePolicy::Replace,
        HostFailurePolicy::Restore => v1::HostFailurePolicy::Restore,
    }
}

pub fn desired(desired: DesiredState) -> v1::DesiredState {
    match desired {
        DesiredState::Running => v1::DesiredState::Running,
        DesiredState::Stopped => v1::DesiredState::Stopped,
        DesiredState::Deleted => v1::DesiredState::Deleted,
    }
}

pub fn instance_state(state: InstanceState) -> v1::InstanceState {
    match state {
        InstanceState::Pending => v1::InstanceState::Pending,
        InstanceState::Starting => v1::InstanceState::Starting,
        InstanceState::Running => v1::InstanceState::Running,
        InstanceState::Stopping => v1::InstanceState::Stopping,
        InstanceState::Stopped => v1::InstanceState::Stopped,
        InstanceState::Deleting => v1::InstanceState::Deleting,
        InstanceState::Deleted => v1::InstanceState::Deleted,
        InstanceState::Failed => v1::InstanceState::Failed,
    }
}

fn stage(stage: InstanceStage) -> v1::InstanceStage {
    match stage {
        InstanceStage::None => v1::InstanceStage::Unspecified,
        InstanceStage::Image => v1::InstanceStage::Image,
        InstanceStage::Prepare => v1::InstanceStage::Prepare,
        InstanceStage::Boot => v1::InstanceStage::Boot,
        InstanceStage::Running => v1::InstanceStage::Running,
        InstanceStage::Continued => v1::InstanceStage::Continued,
        InstanceStage::Paused => v1::InstanceStage::Paused,
    }
}

fn behavior(behavior: Behavior) -> v1::InstanceBehavior {
    v1::InstanceBehavior {
        metadata_without_token: behavior.metadata_without_token,
        metadata_hop_limit: behavior.metadata_hop_limit.map(u32::from),
        delete_on_shutdown: behavior.delete_on_shutdown,
    }
}

/// What a clone or a restored instance takes over: its programs rely on the metadata service.
pub fn inherited_behavior(source: Option<Behavior>) -> Option<v1::InstanceBehavior> {
    source.map(|source| {
        behavior(Behavior {
            delete_on_shutdown: None,
            ..source
        })
    })
}

#[cfg(test)]
mod test {
    use nube_state::Command;
    use nube_types::NodeId;

    use super::*;
    use crate::fixture::{self, ClusterFixture, NETWORK};

    #[test]
    fn the_advice_for_a_missing_disk_follows_the_state() {
        let mut cluster = ClusterFixture::new();
        let id = cluster.launch("web", 1, NETWORK, &[]);
        cluster.raise_version(4);
        for exists in [true, false] {
            let presence = loss::Presence {
                disk: Origin::Instance(id),
                version: 1,
                exists,
            };
            cluster.done(Command::ReportDisks(NodeId(1), 1, vec![presence]));
        }
        let mut changed = cluster.instance(id).clone();
        assert!(
            changed.reason.contains("`cloudctl restore web "),
            "{changed:?}"
        );

        changed.name = fixture::name("shop");
        let reason = reason_with_advice(&cluster.state, &changed);
        assert!(reason.contains("`cloudctl restore shop "), "{reason}");
        changed.own_disk = Some(loss::OwnDisk::Made);
        let reason = reason_with_advice(&cluster.state, &changed);
        assert!(reason.contains("`cloudctl start shop`"), "{reason}");
    }
}
