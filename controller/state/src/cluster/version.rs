//! The cluster version: which log entries every controller can apply. A controller stops at
//! an entry that it does not know, so none is proposed before all of them support it.
//!
//! | Version | Release |
//! |---|---|
//! | 0 | storage format 3, as first released |
//! | 1 | 0.2.0 |
//! | 2 | 0.3.0 |
//! | 3 | 0.4.0 |
//! | 4 | 0.5.0 |
//!
//! `command.rs` gives the version of each command. A field or a variant that is added to an older
//! command gets its version in [`needed`], and a test in `tests/tidy` fails until it is named there.

use minicbor::{Decode, Encode};
use nube_billing::party::Party;
use nube_types::limits::LABELS_MAX;

use crate::AccessRole;
use crate::billing::archive::Dropped;
use crate::cluster::event::Note;
use crate::command::{Command, LaunchInstances, RegisterImage};
use crate::compute::instance::InstanceStage;
use crate::identity::person::change::ChangePerson;
use crate::network::security_group::{Only, Peer, SecurityRule};
use crate::network::uplink;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::site::site::{OrderStep, Setting};
use crate::state::State;
use crate::storage::image::Datasource;

/// The highest version that this program supports.
pub const MAX: u32 = 4;
/// The version that enables [`InstanceStage::Paused`].
pub const PAUSED: u32 = 1;
/// The version that enables [`crate::storage::image::Hints`].
pub const IMAGE_HINTS: u32 = 1;
/// The version that enables logouts. No session starts before it.
pub const SESSIONS: u32 = 1;

/// The version that enables billing, and keeps the names of deleted resources for bills.
pub const BILLING: u32 = 1;
/// The version that enables [`crate::compute::hardware`].
pub const HARDWARE: u32 = 2;
/// The version of the rules that count everything a tenant uses, and of the newer invoice rules.
pub const ACCOUNTING: u32 = 2;
/// The version that enables [`crate::network::uplink`].
pub const UPLINK: u32 = 2;
/// The version that enables [`crate::compute::instance::sleep`].
pub const SLEEP: u32 = 2;
/// The version of the other commands and rules that are new in 0.3.0.
pub const V2: u32 = 2;
/// The version of the commands and rules that are new in 0.4.0.
pub const V3: u32 = 3;
/// The version of the commands and rules that are new in 0.5.0.
pub const V4: u32 = 4;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RaiseClusterVersion {
    #[n(0)]
    pub version: u32,
}

/// Returns the cluster's current version.
pub fn current(state: &State) -> u32 {
    state
        .cluster
        .and_then(|cluster| cluster.version)
        .unwrap_or(0)
}

/// Returns the lowest version in which a command may enter the log.
pub fn needed(command: &Command) -> u32 {
    command.since().max(needed_by_fields(command))
}

/// Returns the highest version that a value in the command needs. An older controller would fail to
/// decode such a value, or ignore it. The arms of higher versions come first.
fn needed_by_fields(command: &Command) -> u32 {
    match command {
        _ if has_fields_of_version_4(command) => V4,
        _ if has_fields_of_version_3(command) => V3,
        Command::Labeled(labeled)
            if labeled
                .labels
                .iter()
                .any(|(kind, _)| *kind == Kind::Project) =>
        {
            needed(&labeled.command).max(2)
        }
        Command::Labeled(labeled) => needed(&labeled.command),
        _ if has_hardware(command) => HARDWARE,
        _ if has_uplink(command) => UPLINK,
        _ if is_for_tools(command) => V2,
        _ if has_sleep(command) => SLEEP,
        _ if takes_all_disks(command) => V2,
        _ if has_accounting(command) => ACCOUNTING,
        Command::LaunchInstances(launch) if launch.options.is_some() => 1,
        Command::LaunchInstances(launch) if launch.labels.len() > LABELS_MAX => 1,
        Command::CreateNetwork(network) if network.without_subnet => 1,
        Command::CreateSubnet(subnet) if subnet.zone.is_some() || subnet.public_addresses => 1,
        Command::CreateSecurityGroup(group)
            if group.network.is_some() || group.description.is_some() =>
        {
            1
        }
        Command::AddSecurityRule(addition)
            if addition.rule.only.is_some() || addition.rule.description.is_some() =>
        {
            1
        }
        Command::ImportSshKey(key) if key.allow_duplicate => 1,
        // Version 0 applies the rules for hosts' labels to these too.
        Command::CreateLoadBalancer(balancer)
            if nube_types::label::check_node(&balancer.target_labels).is_err() =>
        {
            1
        }
        Command::RegisterImage(image) if image.layer.is_some() => 1,
        Command::CreateSnapshot(snapshot) if snapshot.image.layer.is_some() => 1,
        Command::RegisterImage(image) if image.hints.is_some() => IMAGE_HINTS,
        Command::ReportInstances(report)
            if report
                .observed
                .iter()
                .any(|observed| observed.failed_generation.is_some()) =>
        {
            V2
        }
        Command::ReportInstances(report) => {
            let mut stages = report.observed.iter().map(|observed| observed.stage);
            if stages.any(|stage| stage == InstanceStage::Paused) {
                PAUSED
            } else {
                0
            }
        }
        _ => 0,
    }
}

fn has_fields_of_version_4(command: &Command) -> bool {
    let has_new_options = |launch: &LaunchInstances| {
        let options = launch.options.unwrap_or_default();
        options.publishes_with_login
            || options.is_confined
            || options.awaits_lesson
            || options.resumes_memory
            || launch.segments.is_some()
    };
    match command {
        Command::PublishName(name) => name.options.is_some(),
        Command::RegisterImage(image) => image.memory.is_some(),
        Command::CreateSnapshot(snapshot) => snapshot.image.memory.is_some(),
        Command::ImportSshKey(key) => key.added_by.is_some(),
        Command::Invite(invite) => invite.role == AccessRole::Assistant,
        Command::LaunchInstances(launch) => has_new_options(launch),
        Command::LaunchWithVolumes(with_volumes) => has_new_options(&with_volumes.launch),
        Command::AdoptInstance(adopt) => {
            let new = adopt.new.as_ref();
            adopt.new_image.is_some() || new.is_some_and(|new| has_new_options(&new.launch))
        }
        Command::CreateChild(child) => {
            child.quota.devices.is_some()
                || child.seat.as_ref().is_some_and(|seat| seat.lab.is_some())
        }
        Command::UpdateChild(child) => child.quota.devices.is_some(),
        Command::CreateProject(project) => {
            project.quota.is_some_and(|quota| quota.devices.is_some())
        }
        Command::OnboardProject(onboarding) => onboarding
            .project
            .quota
            .is_some_and(|quota| quota.devices.is_some()),
        Command::SetProjectQuota(_, quota) => quota.devices.is_some(),
        Command::CreateInstanceType(size, _) => size.releases_memory || size.devices.is_some(),
        Command::ReportSleep(report) => report.entries.values().any(|(_, entry)| {
            entry.is_idle || entry.released > 0 || entry.wants_room || entry.wants_room_for_work
        }),
        Command::ChangeUplink(change) => {
            matches!(
                change,
                uplink::Change::AllowMail(_)
                    | uplink::Change::BlockMail(_)
                    | uplink::Change::MovePorts(..)
            )
        }
        Command::ChangePerson(_, ChangePerson::Credentials(new)) => new.generation.is_some(),
        Command::ChangePerson(_, ChangePerson::LockForReset(_)) => true,
        Command::RegisterNode(facts) => facts.abilities.is_some(),
        Command::RecoverNode(recovery) => recovery.lacking.is_some(),
        Command::InspectNode(inspection) => inspection.copies.is_some(),
        Command::EvacuateNode(evacuation) | Command::BeginMaintenance(evacuation) => {
            !evacuation.staying.is_empty()
        }
        Command::UpdateInstance(update) => update.stop_timeout_s.is_some(),
        Command::SetBudget(_, _, if_etag) => if_etag.is_some(),
        Command::SetInstanceSecurityGroups(_, _, _, if_revision) => if_revision.is_some(),
        Command::SetClusterBackupSchedule(Some(plan)) => {
            plan.is_encrypted || plan.s3.as_ref().is_some_and(|s3| s3.sends_checksums)
        }
        _ => false,
    }
}

fn has_fields_of_version_3(command: &Command) -> bool {
    let keeps_name =
        |image: &RegisterImage| image.hints.is_some_and(|hints| hints.keeps_interface_name);
    let has_new_options = |launch: &LaunchInstances| {
        let options = launch.options.unwrap_or_default();
        launch.on_host_failure == crate::HostFailurePolicy::Restore
            || options.restore_delay_s.is_some()
            || options.start_priority.is_some()
            || options.published_port.is_some()
    };
    match command {
        Command::LaunchInstances(launch) => has_new_options(launch),
        Command::LaunchWithVolumes(with_volumes) => has_new_options(&with_volumes.launch),
        Command::UpdateInstance(update) => {
            update.on_host_failure.is_some()
                || update.restore_delay_s.is_some()
                || update.start_priority.is_some()
        }
        Command::AdoptInstance(adopt) => {
            let new = adopt.new.as_ref();
            new.is_some_and(|new| new.root.is_some() || has_new_options(&new.launch))
        }
        Command::CreateLoadBalancer(balancer) => {
            !balancer.options.is_default()
                || balancer.subnet.is_some()
                || balancer.allocates_address
        }
        Command::UpdateAwsSettings(settings) => settings.default_subnet_per_zone.is_some(),
        Command::CreateScalingGroup(group) => group.policy.ready_port.is_some(),
        Command::UpdateScalingGroup(update) => {
            update.policy.ready_port.is_some()
                || update.replaces_members
                || update.load_balancer.is_some()
                || update.leaves_load_balancer
        }
        Command::CreateProject(project) => project.quota.is_some_and(|quota| quota.names.is_some()),
        Command::OnboardProject(onboarding) => onboarding
            .project
            .quota
            .is_some_and(|quota| quota.names.is_some()),
        Command::SetProjectQuota(_, quota) => quota.names.is_some(),
        Command::SetLabels(labels) => labels.kind == Kind::PublishedName,
        Command::OfferImage(offer) => offer.to_children,
        Command::StartBackup(backup) => backup.reads_all,
        Command::AnnounceBackup(_, files) => files.is_from_bitmap || files.contradicts_bitmap,
        Command::SetBackupSchedule(schedule) => schedule.retention.is_some(),
        Command::CreateInstanceType(size, _) => size.without_nesting,
        Command::CreateNetwork(network) => network.restrict_dns,
        Command::RotateAccessKey(_, _, rotated_by) => rotated_by.is_some(),
        Command::ChangePerson(_, change) => *change == ChangePerson::ResetCodes,
        Command::UpdateSite(settings) => settings
            .iter()
            .any(|setting| matches!(setting, Setting::AcmeBinding(_) | Setting::Heartbeat(_))),
        Command::RecordOrder(order) => matches!(order.step, OrderStep::Postponed(..)),
        Command::RegisterImage(image) => keeps_name(image),
        Command::CreateSnapshot(snapshot) => keeps_name(&snapshot.image),
        _ => false,
    }
}

fn has_accounting(command: &Command) -> bool {
    let has_new_fields = |party: &Party| !party.endpoint.is_empty() || !party.phone.is_empty();
    match command {
        Command::SetSeller(seller) => has_new_fields(&seller.party) || !seller.iban.is_empty(),
        Command::SetBuyer(_, buyer) => has_new_fields(buyer),
        Command::CreateInstanceType(instance_type, _) => instance_type.disk_limits.is_some(),
        Command::ArchiveRows(archive) => matches!(archive.dropped, Dropped::Invoices { .. }),
        _ => false,
    }
}

fn has_uplink(command: &Command) -> bool {
    match command {
        Command::LaunchInstances(launch) => launch.expose.is_some(),
        Command::LaunchWithVolumes(with_volumes) => with_volumes.launch.expose.is_some(),
        Command::CreateInstanceType(instance_type, _) => instance_type.bandwidth_mbit.is_some(),
        Command::CreateProject(project) => project
            .quota
            .is_some_and(|quota| quota.exposed_ports.is_some()),
        Command::OnboardProject(onboarding) => onboarding
            .project
            .quota
            .is_some_and(|quota| quota.exposed_ports.is_some()),
        Command::SetProjectQuota(_, quota) => quota.exposed_ports.is_some(),
        Command::SetLabels(labels) => labels.kind == Kind::ExposedPort,
        _ => false,
    }
}

fn is_for_tools(command: &Command) -> bool {
    let uses_launch_fields = |launch: &LaunchInstances| {
        launch.new_volumes.is_some()
            || launch
                .options
                .is_some_and(|options| options.behavior.is_some())
    };
    let uses_rule_fields = |rule: &SecurityRule| {
        matches!(rule.peer, Peer::List(_)) || matches!(rule.only, Some(Only::Icmpv4(..)))
    };
    match command {
        Command::LaunchInstances(launch) => uses_launch_fields(launch),
        Command::LaunchWithVolumes(with_volumes) => uses_launch_fields(&with_volumes.launch),
        Command::UpdateInstance(update) => update.behavior.is_some(),
        Command::ResizeInstance(resize) => resize.keeps_disk,
        Command::UpdateVolume(update) => update.is_bound.is_some(),
        Command::AddSecurityRule(addition) => uses_rule_fields(&addition.rule),
        Command::ChangeSecurityRules(change) => change.rules().any(uses_rule_fields),
        Command::CreateScalingGroup(group) => group.template.extras.is_some(),
        Command::UpdateScalingGroup(update) => update.template.is_some(),
        Command::SetLabels(labels) => labels.kind >= Kind::NatGateway,
        _ => false,
    }
}

fn has_sleep(command: &Command) -> bool {
    match command {
        Command::LaunchInstances(launch) => launch.sleep_policy.is_some(),
        Command::LaunchWithVolumes(with_volumes) => with_volumes.launch.sleep_policy.is_some(),
        Command::UpdateInstance(update) => update.sleep_policy.is_some(),
        Command::SetNodeOvercommit(_, overcommit) => overcommit.sleeping.is_some(),
        _ => false,
    }
}

fn takes_all_disks(command: &Command) -> bool {
    match command {
        Command::StartBackup(backup) => backup.all_disks,
        Command::SetBackupSchedule(schedule) => schedule.all_disks,
        _ => false,
    }
}

fn has_hardware(command: &Command) -> bool {
    let chooses_devices = |launch: &LaunchInstances| {
        launch
            .options
            .is_some_and(|options| options.devices.is_some())
    };
    let has_boot_settings =
        |image: &RegisterImage| image.boot.is_some() || image.datasource == Datasource::ConfigDrive;
    match command {
        Command::LaunchInstances(launch) => chooses_devices(launch),
        Command::LaunchWithVolumes(with_volumes) => chooses_devices(&with_volumes.launch),
        Command::UpdateInstance(update) => update.hardware.is_some(),
        Command::RegisterImage(image) => has_boot_settings(image),
        Command::CreateSnapshot(snapshot) => has_boot_settings(&snapshot.image),
        Command::AnnounceBackup(_, files) => files.boot.is_some(),
        Command::ReportStorage(report) => {
            let mut volumes = report.volumes.iter();
            volumes.any(|volume| {
                volume.awaits_start || volume.uefi_variables.is_some() || volume.tpm_state.is_some()
            })
        }
        _ => false,
    }
}

pub(crate) fn raise(state: &mut State, command: &RaiseClusterVersion) -> Result<Outcome, Refusal> {
    if current(state) < BILLING && command.version >= BILLING {
        crate::billing::closing::defer_past_months(state);
    }
    if current(state) < ACCOUNTING && command.version >= ACCOUNTING {
        crate::storage::kept::review_all(state);
    }
    if command.version > current(state)
        && let Some(cluster) = &mut state.cluster
    {
        cluster.version = Some(command.version);
        crate::billing::usage::meter_storage(state);
        if command.version == V2 {
            crate::storage::volume::host::review_restore(state);
        }
        if command.version == V3 {
            crate::network::load_balancer::edge::follow_hosts(state);
        }
        if command.version == V4 {
            crate::network::proxy::follow_sockets(state, &Default::default());
        }
    }
    Ok(Outcome::Done)
}

pub(crate) fn note(_: &State, command: &RaiseClusterVersion) -> Note {
    Note::new("cluster.upgrade", Kind::Member, "", "").detail(command.version.to_string())
}
