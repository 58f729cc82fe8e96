//! The cluster version: which log entries every controller can apply. A controller stops at
//! an entry that it does not know, so none is proposed before all of them support it.
//!
//! | version | enables |
//! |---|---|
//! | 0 | everything in storage format 3 as first released |
//! | 1 | revoked operator certificates; paused VMs; hints of images; metering of storage migrated from format 1; prices, invoices, budgets, webhooks, archives and overcommit; editable labels and SSH keys, rebuilds, delete protection, expiry, onboarding, scaling groups, volumes, backups, moves and image layers; login sessions; networks with a range, gateways, route tables, addresses at launch, rule descriptions and type aliases |
//! | 2 | hardware versions, devices, UEFI variables and TPMs; config drives; CD drives and rescue; moves that scaling groups and load balancers allow for; root volumes of withdrawn images; placements that are newer than a restored state, and their adoption; gaps in cluster time that need a confirmation; backups that block deletes, record their instance or take all of its disks; a container's root as data; changes of a host's ceiling; billing until a guest has stopped; kept files; reserved images; limits on history; disk limits of types; approved buyers, VAT territories, exchange rates, cumulative credit notes and archived invoices; labels of a new project; the generation of a failed start; people, the site, mail, suspensions, one-off charges, rotated keys and tasks; the uplink, exposed ports and bandwidth limits; NAT gateways, ACLs, prefix lists, launch templates, settings for AWS tools, instances' behavior, volumes of a launch, and backups of unused volumes; sleep |
//! | 3 | hardware version 3, types without nesting, and imports that keep their interface's name; what ends with a role or a password; reset of one-time codes; ACME bindings and postponed orders; metered streams; sleep prices of new container types; approval of buyers at a change of the seller; last admins; notices of withdrawn images; members that wait out a limit; networks that restrict DNS; a sleep until woken that lasts through a cold move or a restart |

use minicbor::{Decode, Encode};
use nube_billing::party::Party;
use nube_types::limits::LABELS_MAX;

use crate::archive::Dropped;
use crate::command::{Command, LaunchInstances, RegisterImage};
use crate::event::Note;
use crate::image::Datasource;
use crate::instance::InstanceStage;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::person::change::ChangePerson;
use crate::security_group::{Only, Peer, SecurityRule};
use crate::site::{OrderStep, Setting};
use crate::state::State;

/// The highest version that this program supports.
pub const MAX: u32 = 3;
/// The version that enables [`InstanceStage::Paused`].
pub const PAUSED: u32 = 1;
/// The version that enables [`crate::image::Hints`].
pub const IMAGE_HINTS: u32 = 1;
/// The version that enables logouts. No session starts before it.
pub const SESSIONS: u32 = 1;

/// The version that enables billing, and keeps the names of deleted resources for bills.
pub const BILLING: u32 = 1;
/// The version that enables [`crate::hardware`].
pub const HARDWARE: u32 = 2;
/// The version of the rules that carry an instance through a move, a backup, a restore, a wrong
/// clock or the withdrawal of its image.
pub const CONTINUITY: u32 = 2;
/// The version of the rules that count everything a tenant uses, and of the newer invoice rules.
pub const ACCOUNTING: u32 = 2;
/// The version that enables [`crate::uplink`].
pub const UPLINK: u32 = 2;
/// The version that enables what AWS tools need.
pub const TOOLS: u32 = 2;
/// The version that enables [`crate::instance::sleep`].
pub const SLEEP: u32 = 2;
/// The version of the commands and rules that are new in 0.4.0.
pub const V3: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RaiseClusterVersion {
    #[n(0)]
    pub version: u32,
}

pub fn of(state: &State) -> u32 {
    state
        .cluster
        .and_then(|cluster| cluster.version)
        .unwrap_or(0)
}

/// The lowest version in which a command may enter the log.
pub fn needed(command: &Command) -> u32 {
    command.since().max(needed_by_fields(command))
}

/// The highest version that a value in the command needs. An older controller would fail to decode
/// such a value, or ignore it. The arms of higher versions come first.
fn needed_by_fields(command: &Command) -> u32 {
    match command {
        _ if has_fields_of_version_3(command) => V3,
        Command::Labeled(it) if it.labels.iter().any(|it| it.0 == Kind::Project) => {
            needed(&it.command).max(2)
        }
        Command::Labeled(it) => needed(&it.command),
        _ if has_hardware(command) => HARDWARE,
        _ if has_uplink(command) => UPLINK,
        _ if is_for_tools(command) => TOOLS,
        _ if has_sleep(command) => SLEEP,
        _ if takes_all_disks(command) => CONTINUITY,
        _ if has_accounting(command) => ACCOUNTING,
        Command::LaunchInstances(launch) if launch.options.is_some() => 1,
        Command::LaunchInstances(launch) if launch.labels.len() > LABELS_MAX => 1,
        Command::CreateNetwork(it) if it.without_subnet => 1,
        Command::CreateSubnet(it) if it.zone.is_some() || it.public_addresses => 1,
        Command::CreateSecurityGroup(it) if it.network.is_some() || it.description.is_some() => 1,
        Command::AddSecurityRule(it) if it.rule.only.is_some() || it.rule.description.is_some() => {
            1
        }
        Command::ImportSshKey(it) if it.allow_duplicate => 1,
        // Version 0 applies the rules for hosts' labels to these too.
        Command::CreateLoadBalancer(it)
            if nube_types::label::check_node(&it.target_labels).is_err() =>
        {
            1
        }
        Command::RegisterImage(image) if image.layer.is_some() => 1,
        Command::CreateSnapshot(it) if it.image.layer.is_some() => 1,
        Command::RegisterImage(image) if image.hints.is_some() => IMAGE_HINTS,
        Command::ReportInstances(it)
            if it.observed.iter().any(|it| it.failed_generation.is_some()) =>
        {
            CONTINUITY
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

fn has_fields_of_version_3(command: &Command) -> bool {
    let keeps_name =
        |image: &RegisterImage| image.hints.is_some_and(|hints| hints.keeps_interface_name);
    match command {
        Command::CreateInstanceType(size, _) => size.without_nesting,
        Command::CreateNetwork(network) => network.restrict_dns,
        Command::RotateAccessKey(_, _, rotated_by) => rotated_by.is_some(),
        Command::ChangePerson(_, change) => *change == ChangePerson::ResetCodes,
        Command::UpdateSite(settings) => settings
            .iter()
            .any(|setting| matches!(setting, Setting::AcmeBinding(_))),
        Command::RecordOrder(order) => matches!(order.step, OrderStep::Postponed(..)),
        Command::RegisterImage(image) => keeps_name(image),
        Command::CreateSnapshot(snapshot) => keeps_name(&snapshot.image),
        _ => false,
    }
}

fn has_accounting(command: &Command) -> bool {
    let is_new = |it: &Party| !it.endpoint.is_empty() || !it.phone.is_empty();
    match command {
        Command::SetSeller(it) => is_new(&it.party) || !it.iban.is_empty(),
        Command::SetBuyer(_, it) => is_new(it),
        Command::CreateInstanceType(it, _) => it.disk_limits.is_some(),
        Command::ArchiveRows(it) => matches!(it.dropped, Dropped::Invoices { .. }),
        _ => false,
    }
}

fn has_uplink(command: &Command) -> bool {
    match command {
        Command::LaunchInstances(it) => it.expose.is_some(),
        Command::LaunchWithVolumes(it) => it.launch.expose.is_some(),
        Command::CreateInstanceType(it, _) => it.bandwidth_mbit.is_some(),
        Command::CreateProject(it) => it.quota.is_some_and(|it| it.exposed_ports.is_some()),
        Command::OnboardProject(it) => it
            .project
            .quota
            .is_some_and(|it| it.exposed_ports.is_some()),
        Command::SetProjectQuota(_, quota) => quota.exposed_ports.is_some(),
        Command::SetLabels(it) => it.kind == Kind::ExposedPort,
        _ => false,
    }
}

fn is_for_tools(command: &Command) -> bool {
    let launch = |it: &LaunchInstances| {
        it.new_volumes.is_some() || it.options.is_some_and(|it| it.behavior.is_some())
    };
    let rule = |it: &SecurityRule| {
        matches!(it.peer, Peer::List(_)) || matches!(it.only, Some(Only::Icmpv4(..)))
    };
    match command {
        Command::LaunchInstances(it) => launch(it),
        Command::LaunchWithVolumes(it) => launch(&it.launch),
        Command::UpdateInstance(it) => it.behavior.is_some(),
        Command::ResizeInstance(it) => it.keeps_disk,
        Command::UpdateVolume(it) => it.is_bound.is_some(),
        Command::AddSecurityRule(it) => rule(&it.rule),
        Command::ChangeSecurityRules(it) => it.rules().any(rule),
        Command::CreateScalingGroup(it) => it.template.extras.is_some(),
        Command::UpdateScalingGroup(it) => it.template.is_some(),
        Command::SetLabels(it) => it.kind >= Kind::NatGateway,
        _ => false,
    }
}

fn has_sleep(command: &Command) -> bool {
    match command {
        Command::LaunchInstances(it) => it.sleep_policy.is_some(),
        Command::LaunchWithVolumes(it) => it.launch.sleep_policy.is_some(),
        Command::UpdateInstance(it) => it.sleep_policy.is_some(),
        Command::SetNodeOvercommit(_, it) => it.sleeping.is_some(),
        _ => false,
    }
}

fn takes_all_disks(command: &Command) -> bool {
    match command {
        Command::StartBackup(it) => it.all_disks,
        Command::SetBackupSchedule(it) => it.all_disks,
        _ => false,
    }
}

fn has_hardware(command: &Command) -> bool {
    let chooses = |it: &LaunchInstances| it.options.is_some_and(|it| it.devices.is_some());
    let needs = |it: &RegisterImage| it.boot.is_some() || it.datasource == Datasource::ConfigDrive;
    match command {
        Command::LaunchInstances(it) => chooses(it),
        Command::LaunchWithVolumes(it) => chooses(&it.launch),
        Command::UpdateInstance(it) => it.hardware.is_some(),
        Command::RegisterImage(it) => needs(it),
        Command::CreateSnapshot(it) => needs(&it.image),
        Command::AnnounceBackup(_, files) => files.boot.is_some(),
        Command::ReportStorage(it) => {
            let mut volumes = it.volumes.iter();
            volumes
                .any(|it| it.awaits_start || it.uefi_variables.is_some() || it.tpm_state.is_some())
        }
        _ => false,
    }
}

pub(crate) fn raise(state: &mut State, command: &RaiseClusterVersion) -> Result<Outcome, Refusal> {
    if of(state) < BILLING && command.version >= BILLING {
        crate::closing::hold_past_months(state);
    }
    if of(state) < ACCOUNTING && command.version >= ACCOUNTING {
        crate::kept::review_all(state);
    }
    if command.version > of(state)
        && let Some(cluster) = &mut state.cluster
    {
        cluster.version = Some(command.version);
        crate::usage::meter_storage(state);
        if command.version == TOOLS {
            crate::volume::host::review_restore(state);
        }
    }
    Ok(Outcome::Done)
}

pub(crate) fn note(_: &State, command: &RaiseClusterVersion) -> Note {
    Note::new("cluster.upgrade", Kind::Member, "", "").detail(command.version.to_string())
}
