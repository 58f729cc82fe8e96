//! The rules of cluster version 4: marks of data directories, missing disks and stray copies.

use nube_state::billing::budget::{self, Action};
use nube_state::cluster::node::data::{self, Cause, Fault, Proof};
use nube_state::cluster::{problem, version};
use nube_state::command::{AdoptVolume, PowerAction, RecoverNode, StartRestore};
use nube_state::storage::backup::Origin;
use nube_state::storage::backup::protection::{self, DefaultSchedule};
use nube_state::storage::loss::{OwnDisk, Presence};
use nube_state::storage::restore::volume::StartVolumeRestore;
use nube_state::storage::stray::UnknownInstance;
use nube_state::storage::volume::{Backend, Content};
use nube_state::{Command, HostFailurePolicy, InstanceState};
use nube_types::lineage::Lineage;
use nube_types::{InstanceId, Mib, NodeId, OperationId, PlacementEpoch, TimestampMs};

use super::cloud::{Cloud, EVERY_S, new_volume};
use super::{DATA, DATA_DISK, HOME, OWN_DISK, SPARE, THIRD, VM};
use crate::fixture::{self, PROJECT, recorded};

/// [`VM`] runs on [`HOME`] with the volume [`DATA`], and its host has reported its disk.
fn server() -> Cloud {
    let mut cloud = Cloud::new();
    cloud.done(fixture::raise_version(4));
    cloud.launch(VM, HOME, HostFailurePolicy::Keep);
    cloud.add_volume(DATA, Backend::Local, VM);
    report(&mut cloud, OWN_DISK, true);
    cloud
}

pub fn report(cloud: &mut Cloud, disk: Origin, exists: bool) {
    let version = match disk {
        Origin::Instance(id) => cloud.instance(id).epoch.0.into(),
        Origin::Volume(id) => cloud.volume(id).writer,
    };
    let presence = Presence {
        disk,
        version,
        exists,
    };
    cloud.done(Command::ReportDisks(HOME, 1, vec![presence]));
}

fn lineage(marks: &[u64]) -> Option<Lineage> {
    let extend = |lineage, mark: &u64| Some(Lineage::extended(lineage, *mark));
    marks.iter().fold(None, extend)
}

fn confirm(cloud: &mut Cloud, marks: &[u64]) {
    let mark = lineage(marks).expect("a mark").newest();
    cloud.done(Command::ConfirmMark(HOME, 1, mark));
}

fn cause(cloud: &Cloud, owner: NodeId, marks: &[u64]) -> Option<Cause> {
    let proof = Proof {
        lineage: lineage(marks),
        owner,
        marked_at: TimestampMs(5),
        is_blank: marks.is_empty(),
    };
    data::find_fault(cloud.state(), cloud.host(HOME), &proof).map(|fault| fault.cause)
}

/// Returns all that the project has been told of.
fn incidents(cloud: &Cloud) -> String {
    let problems = cloud.state().problems.iter();
    let own = problems.filter(|problem: &&problem::Problem| problem.audience == Some(PROJECT));
    own.map(|problem| format!("{}\n", problem.finding.cause))
        .collect()
}

#[test]
fn a_disk_counts_as_made_only_once_its_placement_has_booted() {
    let mut cloud = Cloud::new();
    cloud.done(fixture::raise_version(4));
    cloud.launch(VM, HOME, HostFailurePolicy::Keep);
    cloud.done(fixture::settings::rebuild(VM, fixture::IMAGE, None));
    let instance = cloud.instance(VM).clone();
    for (applied, own_disk) in [(0, None), (instance.generation, Some(OwnDisk::Made))] {
        let mut running = fixture::observed(VM, InstanceState::Running, applied);
        running.epoch = instance.epoch;
        cloud.report(HOME, vec![running], false);
        assert_eq!(cloud.instance(VM).own_disk, own_disk);
    }
}

#[test]
fn only_a_directory_with_the_confirmed_mark_is_the_hosts() {
    let mut cloud = server();
    assert_eq!(
        cause(&cloud, HOME, &[]),
        Some(Cause::Empty),
        "also before the first mark"
    );
    confirm(&mut cloud, &[7, 8]);
    let older = Some(Cause::Older(Some(TimestampMs(5))));
    for (owner, marks, expected) in [
        (HOME, &[7, 8][..], None),
        (HOME, &[7, 8, 9], None),
        (HOME, &[], Some(Cause::Empty)),
        (HOME, &[7], older),
        (HOME, &[7, 6, 9], older),
        (SPARE, &[1, 2], Some(Cause::Foreign(SPARE))),
    ] {
        assert_eq!(cause(&cloud, owner, marks), expected, "{marks:?}");
    }
}

#[test]
fn an_instance_without_a_disk_stays_off_until_the_disk_is_back() {
    for disk in [OWN_DISK, DATA_DISK] {
        let mut cloud = server();
        cloud.back_up(OWN_DISK);
        report(&mut cloud, disk, false);
        assert_eq!(cloud.instance(VM).state, InstanceState::Failed);
        assert!(cloud.backup(cloud.backups_of(disk)[0]).is_held, "{disk}");
        let start = fixture::action(VM, PowerAction::Start, false);
        cloud.refuses(start, "`cloudctl restore web-90` brings back its backup");

        report(&mut cloud, disk, true);
        cloud.settle();
        assert_eq!(cloud.instance(VM).state, InstanceState::Running, "{disk}");
    }
}

#[test]
fn a_limit_that_only_refuses_does_not_keep_a_server_from_continuing() {
    for (action, expected) in [
        (Action::Refuse, InstanceState::Running),
        (Action::Stop, InstanceState::Stopped),
    ] {
        let mut cloud = server();
        cloud.pass(3_600_000);
        report(&mut cloud, OWN_DISK, false);
        cloud.done(fixture::billing::budget(
            nube_types::Nanos(1),
            &[(100, action)],
        ));
        for command in budget::plan(cloud.state()) {
            cloud.done(command);
        }
        report(&mut cloud, OWN_DISK, true);
        cloud.settle();
        assert_eq!(cloud.instance(VM).state, expected);
        assert_eq!(
            incidents(&cloud).contains("start it when"),
            action == Action::Stop
        );
    }
}

#[test]
fn a_host_that_cannot_start_guests_is_given_no_restore() {
    let mut cloud = server();
    cloud.back_up(OWN_DISK);
    let restore = || {
        Command::StartRestore(StartRestore {
            operation: OperationId(0xf011),
            project: PROJECT,
            instance: VM,
            backup: None,
            may_rebuild: false,
        })
    };
    cloud.done(Command::SetNodeImpairment(HOME, Some("full".to_owned())));
    cloud.refuses(restore(), "cannot start guests now");
    cloud.done(Command::SetNodeImpairment(HOME, None));
    cloud.done(restore());
}

#[test]
fn a_recovery_reports_a_lost_volume_to_its_tenant() {
    let mut cloud = Cloud::new();
    cloud.done(fixture::raise_version(4));
    cloud.launch(VM, HOME, HostFailurePolicy::Keep);
    cloud.back_up(OWN_DISK);
    cloud.add_volume(DATA, Backend::Local, VM);
    cloud.silence(HOME);
    cloud.recover(HOME, false);
    cloud.finish_restore(VM, SPARE);
    let told = incidents(&cloud);
    for words in ["was restored without it", "cloudctl backup acknowledge"] {
        assert!(told.contains(words), "{told}");
    }
}

/// After a restore of the cluster, a volume that the state has never attached may have data.
#[test]
fn a_copy_of_a_volume_without_content_is_kept_only_once_one_is_adopted() {
    let mut cloud = Cloud::new();
    cloud.done(fixture::raise_version(4));
    cloud.done(new_volume(DATA, Backend::Local, None));
    let size = cloud.volume(DATA).size;
    let keep = |node| Command::KeepCopy(node, DATA_DISK, size, None);
    cloud.refuses(keep(SPARE), "adopt it without `--as-volume`");

    cloud.done(Command::AdoptVolume(Box::new(AdoptVolume {
        node: SPARE,
        id: DATA,
        size,
        content: Content::Block,
        new: None,
    })));
    cloud.done(keep(THIRD));
    let kept = cloud.inspect(THIRD, THIRD, &[DATA_DISK]);
    assert_eq!(cloud.volume(kept[0]).content, Some(Content::Block));
    assert!(cloud.state().remnants.is_empty());
}

#[test]
fn an_unknown_instance_is_removed_only_after_its_disk_has_become_a_volume() {
    let mut cloud = Cloud::new();
    cloud.done(fixture::raise_version(4));
    let keep = |unknown| Command::KeepCopy(SPARE, OWN_DISK, Mib(1_024), unknown);
    cloud.refuses(keep(None), "has no second copy");
    cloud.done(keep(Some(UnknownInstance {
        project: PROJECT,
        name: fixture::name("server"),
        image: None,
        epoch: PlacementEpoch(1),
    })));
    let kept = cloud.inspect(SPARE, SPARE, &[OWN_DISK]);
    let volume = cloud.volume(kept[0]);
    assert_eq!(volume.name.as_str(), "server-displaced");
    assert_eq!(
        (volume.project, volume.content),
        (PROJECT, Some(Content::Block))
    );
    assert!(cloud.state().evictions.is_empty());

    cloud.report_volumes(SPARE);
    assert!(cloud.volume(kept[0]).is_filled);
    assert!(cloud.state().evictions.get(&(VM, SPARE)).is_some());
}

#[test]
fn a_running_backup_does_not_block_the_other_schedules_of_its_project() {
    let mut cloud = server();
    let other = InstanceId(91);
    cloud.launch(other, SPARE, HostFailurePolicy::Keep);
    cloud.schedule(Origin::Instance(other), 1, None);
    let (_, slow_backup) = cloud.backup_command(OWN_DISK);
    cloud.done(slow_backup);
    cloud.pass(EVERY_S * 1000);
    let due = nube_state::storage::backup::schedule::due(cloud.state());
    assert_eq!(
        Vec::from_iter(due.map(|schedule| schedule.origin)),
        [Origin::Instance(other)]
    );
}

#[test]
fn the_last_traffic_before_a_rebuild_is_billed_once_although_it_is_reported_late() {
    use fixture::networks::{totals, traffic};
    let mut cloud = server();
    cloud.pass(10_000);
    cloud.done(traffic(HOME, vec![totals(VM, 1, 100, 0)]));
    cloud.done(fixture::settings::rebuild(VM, fixture::IMAGE, None));
    cloud.done(traffic(HOME, vec![totals(VM, 2, 5, 0)]));
    for _repeated in 0..2 {
        cloud.done(traffic(HOME, vec![totals(VM, 1, 700, 0)]));
    }
    cloud.done(traffic(SPARE, vec![totals(VM, 1, 9_000, 0)]));
    let counter = cloud.state().traffic_counters.get(&VM).expect("a counter");
    assert_eq!(counter.bytes_out, 705);
}

#[test]
fn the_commands_about_lost_data_are_recorded_and_need_version_4() {
    let mut cloud = server();
    let default = DefaultSchedule {
        every_s: EVERY_S,
        keep: 2,
    };
    cloud.done(Command::SetDefaultSchedule(Some(default)));
    confirm(&mut cloud, &[7]);
    let unprotected =
        |cloud: &Cloud| protection::unprotected(cloud.state(), PROJECT, TimestampMs(0));
    assert_eq!(unprotected(&cloud), [OWN_DISK, DATA_DISK]);
    cloud.back_up(OWN_DISK);
    assert_eq!(unprotected(&cloud), []);

    let empty = Fault {
        cause: Cause::Empty,
        offered: None,
    };
    cloud.done(Command::ReportDataFault(HOME, empty));
    assert!(!cloud.host(HOME).reachable);
    let first_operation = OperationId(cloud.new_id());
    cloud.done(Command::RecoverNode(RecoverNode {
        node: HOME,
        first_operation,
        may_rebuild: false,
        lacking: Some(vec![OWN_DISK, DATA_DISK]),
    }));
    cloud.connect(HOME);
    cloud.inspect(HOME, HOME, &[]);
    cloud.finish_restore(VM, HOME);
    assert_eq!(cloud.instance(VM).state, InstanceState::Running);

    cloud.done(fixture::action(VM, PowerAction::Stop, false));
    cloud.settle();
    let operation = OperationId(cloud.new_id());
    cloud.done(Command::StartVolumeRestore(StartVolumeRestore {
        operation,
        project: PROJECT,
        volume: DATA,
        backup: None,
    }));
    cloud.begin(operation, HOME);
    assert_eq!(cloud.source_of(DATA), cloud.backups_of(DATA_DISK).pop());
    cloud.done(Command::KeepCopy(SPARE, OWN_DISK, Mib(1_024), None));
    cloud.done(Command::ClaimRoll(7));
    cloud.done(Command::ReleaseRoll(7));

    recorded::record("version_4_data", &cloud.log);
    for number in 195..=202 {
        let command = cloud.log.iter().find(|command| command.number() == number);
        assert_eq!(command.map(version::needed), Some(version::V4), "{number}");
    }
}
