//! Plays every pair of an action and a condition against a cluster whose hosts are simulated.

use nube_state::billing::budget;
use nube_state::cluster::operation::task::{StartTask, TaskKind};
use nube_state::command::{MoveInstance, PowerAction};
use nube_state::compute::hardware;
use nube_state::compute::instance::admission::{Action, Condition, Rule, rule};
use nube_state::compute::instance::media::{Change, ChangeMedia};
use nube_state::compute::instance::sleep::Request;
use nube_state::storage::backup::Origin;
use nube_state::storage::image::DiskFormat;
use nube_state::storage::volume::Backend;
use nube_state::{Command, HostFailurePolicy, Outcome, Refusal, codec};
use nube_types::{ImageId, Nanos, OperationId, VolumeId};

use super::cloud::{Cloud, new_volume};
use super::{DATA, HOME, MINUTE_MS, OWN_DISK, SPARE, THIRD, VM, loss};
use crate::class;
use crate::fixture::{self, PROJECT, settings};

const DISC: ImageId = ImageId(70);
const RESCUE: ImageId = ImageId(71);
const SPARE_VOLUME: VolumeId = VolumeId(91);

fn media(change: Change) -> Command {
    Command::ChangeMedia(ChangeMedia {
        project: PROJECT,
        instance: VM,
        change,
        force: false,
    })
}

/// [`VM`] runs with a volume and a disc, and has a backup. It is a student's server.
fn server() -> Cloud {
    let mut cloud = Cloud::in_class();
    cloud.done(fixture::raise_version(4));
    let mut disc = fixture::image(DISC, "installer");
    disc.disk_format = DiskFormat::Cd;
    disc.kernel = None;
    disc.cmdline.clear();
    cloud.done(Command::RegisterImage(disc));
    let mut rescue = fixture::image(RESCUE, "rescue");
    rescue.disk.size_bytes = 8 << 20;
    rescue.virtual_size_bytes = 32 << 20;
    cloud.done(Command::RegisterImage(rescue));

    cloud.launch(VM, HOME, HostFailurePolicy::Restore);
    cloud.add_volume(DATA, Backend::Local, VM);
    cloud.done(new_volume(SPARE_VOLUME, Backend::Local, None));
    cloud.done(media(Change::Insert(0, DISC)));
    loss::report(&mut cloud, OWN_DISK, true);
    cloud.back_up(OWN_DISK);
    cloud.settle();
    cloud
}

fn bring_about(cloud: &mut Cloud, condition: Condition) {
    match condition {
        Condition::Lost => {
            cloud.fence(HOME);
            cloud.done(fixture::remove_node(HOME, true));
        }
        Condition::LeaseExpired => {
            cloud.fence(HOME);
            cloud.pass(10 * MINUTE_MS);
            let restore = cloud.expire_lease(VM);
            cloud.done(Command::FailOperation(
                restore,
                "no host has room".to_owned(),
            ));
        }
        Condition::Restoring => play(cloud, Action::Restore),
        Condition::DiskMissing => loss::report(cloud, OWN_DISK, false),
        Condition::Moving => {
            play(cloud, Action::Move);
            let moving = nube_state::cluster::operation::moves::of_instance(cloud.state(), VM);
            cloud.done(Command::BeginMove(moving.expect("a move").id, SPARE));
        }
        Condition::BackingUp => play(cloud, Action::BackUp),
        Condition::Copying => play(cloud, Action::Copy),
        Condition::Rescue => {
            play(cloud, Action::Rescue);
            cloud.settle();
        }
        Condition::HeldAtLimit => {
            cloud.done(Command::SetSleepAtLimit(PROJECT, true));
            cloud.done(fixture::billing::budget(
                Nanos(1),
                &[(100, budget::Action::Stop)],
            ));
            cloud.lead(MINUTE_MS);
            cloud.report_sleep(true);
        }
        Condition::OutsideHours => cloud.done(class::set_hours(false, 60 * MINUTE_MS)),
        Condition::Collecting => {
            // Between two attempts, no backup runs.
            cloud.done(class::collect(1, 0));
            cloud.fail_backup();
        }
        Condition::Asleep => {
            play(cloud, Action::Sleep);
            cloud.report_sleep(true);
        }
    }
}

fn play(cloud: &mut Cloud, action: Action) {
    let command = command(cloud, action);
    cloud.done(command);
}

fn command(cloud: &mut Cloud, action: Action) -> Command {
    let power = |action| fixture::action(VM, action, false);
    match action {
        Action::Start => power(PowerAction::Start),
        Action::Stop => power(PowerAction::Stop),
        Action::Reboot => power(PowerAction::Reboot),
        Action::Delete => power(PowerAction::Delete),
        Action::Sleep => Command::RequestSleep(PROJECT, VM, Request::Sleep),
        Action::Connect => fixture::exec(VM),
        Action::Resize => fixture::resize(VM, None, Some(cloud.instance(VM).disk.0 + 1_024)),
        Action::ChangeHardware => settings::update(VM, |update| {
            let mut change = hardware::Change::default();
            change.devices.tpm = Some(nube_types::hardware::Switch::On);
            update.hardware = Some(change);
        }),
        Action::ChangePolicy => settings::update(VM, |update| {
            update.on_host_failure = Some(HostFailurePolicy::Keep);
        }),
        Action::ChangeDisc => media(Change::Eject(0)),
        Action::BootFromDisc => media(Change::Boot(0)),
        Action::Rescue => media(Change::Rescue(RESCUE)),
        Action::Rebuild => settings::rebuild(VM, fixture::IMAGE, None),
        Action::Restore => cloud.restore_command(VM, None),
        Action::Copy => Command::StartTask(StartTask {
            operation: OperationId(cloud.new_id()),
            project: PROJECT,
            kind: TaskKind::Clone,
            instance: Some(VM),
            name: fixture::name("copy"),
        }),
        Action::BackUp => cloud.backup_command(Origin::Instance(VM)).1,
        Action::Attach => cloud.attach_command(SPARE_VOLUME, VM),
        Action::Detach => Command::DetachVolume(PROJECT, DATA),
        Action::Move => Command::MoveInstance(MoveInstance {
            operation: OperationId(cloud.new_id()),
            project: PROJECT,
            instance: VM,
            to: Some(if cloud.instance(VM).node == SPARE {
                THIRD
            } else {
                SPARE
            }),
            is_cold: false,
            by_operator: false,
        }),
    }
}

/// Returns the action's refusal, and checks that a refusal has changed nothing.
fn attempt(action: Action, condition: Condition) -> Option<Refusal> {
    let mut cloud = server();
    let needs_stop = matches!(action, Action::ChangeHardware | Action::ChangePolicy);
    if needs_stop
        && !matches!(
            condition,
            Condition::Asleep
                | Condition::HeldAtLimit
                | Condition::LeaseExpired
                | Condition::Rescue
        )
    {
        play(&mut cloud, Action::Stop);
        cloud.settle();
    }
    bring_about(&mut cloud, condition);
    if needs_stop && condition == Condition::Rescue {
        play(&mut cloud, Action::Stop);
        cloud.settle();
    }
    let is_in_condition = condition.refusal(cloud.state(), cloud.instance(VM), action);
    assert!(is_in_condition.is_some(), "{action:?}: not {condition:?}");

    let command = command(&mut cloud, action);
    let before = codec::replica_hash(cloud.state());
    let Outcome::Refused(refusal) = cloud.apply(command) else {
        // The cluster goes on, and each entry is checked against the invariants and the bill.
        cloud.settle();
        return None;
    };
    assert_eq!(
        before,
        codec::replica_hash(cloud.state()),
        "{action:?} {condition:?}"
    );
    Some(refusal)
}

#[test]
fn every_pair_is_refused_or_admitted_by_its_rule() {
    let mut wrong = Vec::new();
    for &action in Action::ALL {
        for &condition in Condition::ALL {
            match (rule(action, condition), attempt(action, condition)) {
                (Rule::Admits, Some(refusal)) => {
                    wrong.push(format!(
                        "{action:?} in {condition:?} was refused: {refusal}"
                    ));
                }
                (Rule::Refuses | Rule::RefusesSince(_), None) => {
                    wrong.push(format!("{action:?} in {condition:?} was admitted"));
                }
                _ => {}
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn a_pair_that_older_controllers_admit_is_admitted_until_version_4() {
    let mut cloud = super::server(HostFailurePolicy::Keep);
    play(&mut cloud, Action::BackUp);
    let rebuild = command(&mut cloud, Action::Rebuild);
    assert_eq!(nube_state::apply::preview(cloud.state(), &rebuild), Ok(()));
    cloud.done(fixture::raise_version(4));
    cloud.refuses(rebuild, "is being backed up; wait for operation");
}

#[test]
fn the_manual_has_the_table() {
    let mut page = "# What a busy instance admits\n\nThis page is generated from the rules of the \
                    state machine. An action that is not listed for a condition is admitted, if the \
                    instance's state, the quota and the host allow it.\n\n\
                    | The instance is | Refused | Admitted in some cases |\n|---|---|---|\n"
        .to_owned();
    for &condition in Condition::ALL {
        let mut refused = Vec::new();
        let mut restricted = std::collections::BTreeMap::<_, Vec<_>>::new();
        for &action in Action::ALL {
            match rule(action, condition) {
                Rule::Admits => {}
                Rule::Refuses | Rule::RefusesSince(_) => refused.push(action.words()),
                Rule::AdmitsIf(when) => restricted.entry(when).or_default().push(action.words()),
            }
        }
        let restricted = restricted
            .iter()
            .map(|(when, actions)| format!("{}: if {when}", actions.join("; ")));
        let restricted = Vec::from_iter(restricted).join("<br>");
        page += &format!(
            "| {} | {} | {restricted} |\n",
            condition.words(),
            refused.join("<br>")
        );
    }
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    nube_golden::check(root.join("docs/reference/conditions.md"), &page);
}
