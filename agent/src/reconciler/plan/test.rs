//! A table of every combination of desired and observed state, and random histories that must
//! converge despite agent crashes, failing verbs and repeated steps.

use std::net::Ipv4Addr;
use std::sync::Arc;

use nube_types::{InstanceId, NetworkId, PlacementEpoch};
use proptest::prelude::*;

use super::{Action, LeasePermit, plan};
use crate::guest::{DiskFormat, GuestSpec, ImageSpec, PortSpec};
use crate::host::process::Run;
use crate::reconciler::instance::record::Found;
use crate::reconciler::instance::{
    Desire, DesiredInstance, Done, Ending, Failure, Goal, LocalInstance, Phase, Verb, Version,
};
use crate::sandbox::watch::GuestExit;

const ID: InstanceId = InstanceId(1);

pub(crate) fn spec(id: InstanceId, epoch: u32) -> GuestSpec {
    GuestSpec {
        root_volume: None,
        instance: id,
        epoch: PlacementEpoch(epoch),
        hostname: "web".to_owned(),
        vcpus: 1,
        memory_mib: 128,
        disk_mib: 512,
        image: ImageSpec {
            layer: None,
            disk_sha256: "a".repeat(64),
            disk_size_bytes: 10,
            disk_format: DiskFormat::Raw,
            boot: None,
            seed_volume: false,
            uefi: false,
        },
        port: PortSpec {
            is_eth0: false,
            network: NetworkId(1),
            network_number: 1,
            address: Ipv4Addr::new(10, 0, 0, 5),
            prefix_length: 24,
            gateway: Ipv4Addr::new(10, 0, 0, 1),
            mac: [2, 0, 0, 0, 0, 5],
            mtu: 1450,
            address_v6: None,
            network_name: String::new(),
            is_confined: false,
        },
        authorized_keys: vec![],
        user_data: vec![],
        ssh_host_private_key: String::new(),
        leased: false,
        lease_extension_ms: 0,
        backup_index: None,
        metadata_only: false,
        cold: false,
        without_token: false,
        requires_kvm: false,
        project: None,
        disk_limits: None,
        without_nesting: false,
        login: crate::guest::keys::Login::default(),
        config_drive: false,
        hardware: nube_types::hardware::Hardware::default(),
        uefi_variables: Vec::new(),
        media: None,
        tpm: None,
        windows: None,
        wiring: crate::guest::Wiring::default(),
        pci_devices: Vec::new(),
        saved_memory: None,
    }
}

pub(crate) fn run(pid: u32) -> Run {
    Run {
        host_boot_id: "boot".to_owned(),
        pid,
        start_ticks: 1,
        resumed: false,
    }
}

fn version(epoch: u32, generation: u64) -> Version {
    Version {
        epoch: PlacementEpoch(epoch),
        generation,
    }
}

fn running(epoch: u32) -> Desire {
    Desire::Running(Arc::new(spec(ID, epoch)))
}

fn desired(desire: Desire, epoch: u32, generation: u64) -> DesiredInstance {
    DesiredInstance {
        instance: ID,
        version: version(epoch, generation),
        desire,
        reboot_count: 0,
        awaits_turn: false,
        force: false,
        has_disk: false,
        stop_grace_ms: nube_types::limits::STOP_GRACE_MS,
    }
}

/// An instance of placement 1 that has applied generation 1.
fn machine(phase: Phase) -> LocalInstance {
    let mut machine = LocalInstance::new(ID);
    machine.accepted = version(1, 1);
    machine.applied = version(1, 1);
    machine.epoch = PlacementEpoch(1);
    machine.touched = !matches!(
        phase,
        Phase::Absent | Phase::Fetching | Phase::Fetched | Phase::Removed
    );
    machine.run = Some(run(1));
    machine.phase = phase;
    machine
}

fn phases() -> Vec<(&'static str, Phase)> {
    let failed = |retry_at_ms| {
        let verb = Some(Verb::Start);
        Phase::Failed(Failure {
            verb,
            reason: String::new(),
            retry_at_ms,
            version: version(1, 1),
        })
    };
    vec![
        ("absent", Phase::Absent),
        ("fetched", Phase::Fetched),
        ("prepared", Phase::Prepared { fresh: true }),
        ("prepared, old", Phase::Prepared { fresh: false }),
        ("running", Phase::Running),
        ("stopping", Phase::Stopping { cut_at_ms: 100 }),
        ("stopping, late", Phase::Stopping { cut_at_ms: 0 }),
        ("stopped, asked", Phase::Stopped(Ending::Asked)),
        ("stopped, itself", Phase::Stopped(Ending::PoweredOff)),
        (
            "dead, untold",
            Phase::Stopped(Ending::FoundDead { told: false }),
        ),
        (
            "dead, told",
            Phase::Stopped(Ending::FoundDead { told: true }),
        ),
        (
            "fenced, untold",
            Phase::Stopped(Ending::Fenced { told: false }),
        ),
        (
            "fenced, told",
            Phase::Stopped(Ending::Fenced { told: true }),
        ),
        ("fencing", Phase::Fencing { retry_at_ms: 0 }),
        ("fencing, again", Phase::Fencing { retry_at_ms: 100 }),
        ("removing", Phase::Removing { retry_at_ms: 0 }),
        ("removed", Phase::Removed),
        ("failed, again", failed(Some(100))),
        ("failed, due", failed(Some(0))),
        ("failed", failed(None)),
    ]
}

fn short(desired: Option<&DesiredInstance>, permit: LeasePermit, phase: &Phase) -> String {
    let planned = plan(desired, &machine(phase.clone()), permit, 50);
    match (planned.action, planned.wake_at_ms) {
        (Some(Action::Do(verb)), _) => format!("{verb:?}"),
        (Some(Action::Refuse(_)), _) => "Refuse".to_owned(),
        (Some(action), _) => format!("{action:?}"),
        (None, Some(at_ms)) => format!("wait {at_ms}"),
        (None, None) => "-".to_owned(),
    }
}

fn table(columns: &[(&str, LeasePermit, Option<DesiredInstance>)]) -> String {
    let mut text = format!("{:16}", "");
    columns
        .iter()
        .for_each(|(name, _, _)| text.push_str(&format!("| {name:12}")));
    text.push('\n');
    for (name, phase) in phases() {
        text.push_str(&format!("{name:16}"));
        for (_, permit, desired) in columns {
            text.push_str(&format!(
                "| {:12}",
                short(desired.as_ref(), *permit, &phase)
            ));
        }
        text.push('\n');
    }
    // Trailing blanks are not kept in the snapshot.
    text.lines()
        .map(|line| format!("{}\n", line.trim_end()))
        .collect()
}

#[test]
fn every_combination() {
    let reboot = DesiredInstance {
        reboot_count: 1,
        ..desired(running(1), 1, 2)
    };
    let forced = DesiredInstance {
        force: true,
        ..desired(Desire::Stopped, 1, 2)
    };
    insta::assert_snapshot!(table(&[
        ("unlisted", LeasePermit::Start, None),
        ("run, same", LeasePermit::Start, Some(desired(running(1), 1, 1))),
        ("run, newer", LeasePermit::Start, Some(desired(running(1), 1, 2))),
        ("reboot", LeasePermit::Start, Some(reboot)),
        ("run, epoch 2", LeasePermit::Start, Some(desired(running(2), 2, 1))),
        ("stop", LeasePermit::Start, Some(desired(Desire::Stopped, 1, 2))),
        ("stop, force", LeasePermit::Start, Some(forced)),
        ("delete", LeasePermit::Start, Some(desired(Desire::Deleted, 1, 2))),
        ("refused", LeasePermit::Start, Some(desired(Desire::Refused("no".to_owned()), 1, 2))),
    ]), @r"
                    | unlisted    | run, same   | run, newer  | reboot      | run, epoch 2| stop        | stop, force | delete      | refused
    absent          | Forget      | Fetch       | Fetch       | Fetch       | Fetch       | Fulfil      | Fulfil      | Remove      | Refuse
    fetched         | Forget      | Prepare     | Prepare     | Prepare     | Fetch       | Fulfil      | Fulfil      | Remove      | Refuse
    prepared        | -           | Start       | Start       | Start       | Fetch       | Fulfil      | Fulfil      | Remove      | Refuse
    prepared, old   | -           | Fetch       | Fetch       | Fetch       | Fetch       | Fulfil      | Fulfil      | Remove      | Refuse
    running         | -           | -           | Fulfil      | PowerButton | PowerCut    | PowerButton | PowerCut    | Remove      | -
    stopping        | -           | wait 100    | wait 100    | wait 100    | PowerCut    | wait 100    | PowerCut    | Remove      | wait 100
    stopping, late  | -           | PowerCut    | PowerCut    | PowerCut    | PowerCut    | PowerCut    | PowerCut    | Remove      | PowerCut
    stopped, asked  | -           | Fetch       | Fetch       | Fetch       | Fetch       | Fulfil      | Fulfil      | Remove      | Refuse
    stopped, itself | -           | -           | Fetch       | Fetch       | Fetch       | Fulfil      | Fulfil      | Remove      | Refuse
    dead, untold    | -           | -           | -           | -           | Fetch       | Fulfil      | Fulfil      | Remove      | -
    dead, told      | -           | Fetch       | Fetch       | Fetch       | Fetch       | Fulfil      | Fulfil      | Remove      | Refuse
    fenced, untold  | -           | -           | -           | -           | Fetch       | Fulfil      | Fulfil      | Remove      | -
    fenced, told    | -           | Fetch       | Fetch       | Fetch       | Fetch       | Fulfil      | Fulfil      | Remove      | Refuse
    fencing         | Fence       | Fence       | Fence       | Fence       | Fence       | Fence       | Fence       | Remove      | Fence
    fencing, again  | wait 100    | wait 100    | wait 100    | wait 100    | wait 100    | wait 100    | wait 100    | Remove      | wait 100
    removing        | -           | Remove      | Remove      | Remove      | Remove      | Remove      | Remove      | Remove      | Remove
    removed         | Forget      | -           | -           | -           | Fetch       | -           | -           | Fulfil      | -
    failed, again   | -           | wait 100    | Fetch       | Fetch       | Fetch       | PowerCut    | PowerCut    | Remove      | Refuse
    failed, due     | -           | Fetch       | Fetch       | Fetch       | Fetch       | PowerCut    | PowerCut    | Remove      | Refuse
    failed          | -           | -           | Fetch       | Fetch       | Fetch       | PowerCut    | PowerCut    | Remove      | Refuse
    ");
}

/// The columns are what the host's lease allows a leased guest.
#[test]
fn every_combination_with_a_lease() {
    let run = || Some(desired(running(1), 1, 1));
    let stop = Some(desired(Desire::Stopped, 1, 2));
    let delete = Some(desired(Desire::Deleted, 1, 2));
    insta::assert_snapshot!(table(&[
        ("run, granted", LeasePermit::Start, run()),
        ("run on", LeasePermit::RunOn, run()),
        ("run, over", LeasePermit::Stop, run()),
        ("stop, over", LeasePermit::Stop, stop),
        ("delete, over", LeasePermit::Stop, delete),
        ("unlisted", LeasePermit::RunOn, None),
        ("unl., over", LeasePermit::Stop, None),
    ]), @r"
                    | run, granted| run on      | run, over   | stop, over  | delete, over| unlisted    | unl., over
    absent          | Fetch       | Fetch       | Fetch       | Fulfil      | Remove      | Forget      | Forget
    fetched         | Prepare     | Prepare     | Prepare     | Fulfil      | Remove      | Forget      | Forget
    prepared        | Start       | -           | -           | Fulfil      | Remove      | -           | -
    prepared, old   | Fetch       | Fetch       | Fetch       | Fulfil      | Remove      | -           | -
    running         | -           | -           | Fence       | Fence       | Remove      | -           | Fence
    stopping        | wait 100    | wait 100    | Fence       | Fence       | Remove      | -           | Fence
    stopping, late  | PowerCut    | PowerCut    | Fence       | Fence       | Remove      | -           | Fence
    stopped, asked  | Fetch       | -           | -           | Fulfil      | Remove      | -           | -
    stopped, itself | -           | -           | -           | Fulfil      | Remove      | -           | -
    dead, untold    | -           | -           | -           | Fulfil      | Remove      | -           | -
    dead, told      | Fetch       | -           | -           | Fulfil      | Remove      | -           | -
    fenced, untold  | -           | -           | -           | Fulfil      | Remove      | -           | -
    fenced, told    | Fetch       | -           | -           | Fulfil      | Remove      | -           | -
    fencing         | Fence       | Fence       | Fence       | Fence       | Remove      | Fence       | Fence
    fencing, again  | wait 100    | wait 100    | wait 100    | wait 100    | Remove      | wait 100    | wait 100
    removing        | Remove      | Remove      | Remove      | Remove      | Remove      | -           | Fence
    removed         | -           | -           | -           | -           | Fulfil      | Forget      | Forget
    failed, again   | wait 100    | wait 100    | wait 100    | PowerCut    | Remove      | -           | -
    failed, due     | Fetch       | Fetch       | Fetch       | PowerCut    | Remove      | -           | -
    failed          | -           | -           | -           | PowerCut    | Remove      | -           | -
    ");
}

#[test]
fn the_end_of_a_lease_waits_for_no_more_than_the_step_under_way() {
    let fence = |machine: &LocalInstance| plan(None, machine, LeasePermit::Stop, 0).action;
    let mut reboot = machine(Phase::Prepared { fresh: true });
    assert_eq!(fence(&reboot), None, "nothing runs");
    // A rebooting instance is reported as running, so it must be fenced too.
    reboot.rebooting = true;
    assert_eq!(fence(&reboot), Some(Action::Fence));
    let mut busy = machine(Phase::Running);
    let verb = Verb::PowerButton;
    busy.busy = Some(crate::reconciler::instance::Busy { verb, token: 1 });
    assert_eq!(fence(&busy), None);
}

#[test]
fn while_a_verb_is_under_way_only_delete_overtakes_a_fetch() {
    for verb in [
        Verb::Fetch,
        Verb::Prepare,
        Verb::Start,
        Verb::PowerButton,
        Verb::PowerCut,
        Verb::Remove,
    ] {
        let mut busy = machine(Phase::Fetching);
        busy.busy = Some(crate::reconciler::instance::Busy { verb, token: 1 });
        for desire in [running(1), Desire::Stopped] {
            assert_eq!(
                plan(Some(&desired(desire, 1, 9)), &busy, LeasePermit::Start, 0),
                super::Plan::default()
            );
        }
        let planned = plan(
            Some(&desired(Desire::Deleted, 1, 9)),
            &busy,
            LeasePermit::Start,
            0,
        )
        .action;
        assert_eq!(
            planned,
            (verb == Verb::Fetch).then_some(Action::Do(Verb::Remove))
        );
    }
}

#[test]
fn older_requests_are_refused() {
    let mut machine = machine(Phase::Running);
    machine.accepted = version(2, 5);
    assert!(!machine.take(&desired(running(1), 1, 9)), "older placement");
    assert!(
        !machine.take(&desired(Desire::Deleted, 2, 4)),
        "older generation"
    );
    assert!(
        machine.take(&desired(Desire::Stopped, 2, 5)),
        "the same again"
    );
    assert!(
        machine.take(&desired(Desire::Stopped, 3, 0)),
        "a newer placement"
    );
}

/// A fake host that performs verbs and counts them.
#[derive(Debug, Default)]
struct Host {
    disk: bool,
    process: Option<u32>,
    next_pid: u32,
    starts: u32,
    disks_made: u32,
}

impl Host {
    fn perform(&mut self, verb: Verb) -> Done {
        match verb {
            Verb::Fetch | Verb::PowerButton => {}
            Verb::Prepare => {
                self.disks_made += u32::from(!self.disk);
                self.disk = true;
            }
            Verb::Start => {
                assert!(self.disk, "start without a disk");
                if self.process.is_none() {
                    self.next_pid += 1;
                    self.starts += 1;
                    self.process = Some(self.next_pid);
                }
                return Done::Started(run(self.process.unwrap_or_default()));
            }
            Verb::PowerCut => self.process = None,
            Verb::Remove => (self.disk, self.process) = (false, None),
        }
        Done::Ok
    }

    fn found(&self) -> Found {
        match (self.disk, self.process) {
            (_, Some(pid)) => Found::Running(PlacementEpoch(1), run(pid)),
            (true, None) => Found::Prepared(PlacementEpoch(1)),
            (false, None) => Found::Absent,
        }
    }
}

/// What may happen between two calls of `plan`.
#[derive(Debug, Clone)]
enum Event {
    Want(u8),
    Reboot,
    NewEpoch,
    Plan,
    /// The verb under way is done, and answers.
    Answer,
    /// It is done, but fails (or its answer is lost on the way).
    Fail,
    AnswerTwice,
    GuestOff,
    GuestCrash,
    /// The agent dies: before or after the verb under way was done.
    AgentDies {
        done: bool,
    },
    Told,
    Later,
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let event = prop_oneof![
        2 => (0..8_u8).prop_map(Event::Want),
        1 => Just(Event::Reboot),
        1 => Just(Event::NewEpoch),
        8 => Just(Event::Plan),
        8 => Just(Event::Answer),
        2 => Just(Event::Fail),
        1 => Just(Event::AnswerTwice),
        1 => Just(Event::GuestOff),
        1 => Just(Event::GuestCrash),
        1 => any::<bool>().prop_map(|done| Event::AgentDies { done }),
        1 => Just(Event::Told),
        2 => Just(Event::Later),
    ];
    prop::collection::vec(event, 1..80)
}

struct World {
    machine: LocalInstance,
    host: Host,
    desired: DesiredInstance,
    token: u64,
    now_ms: u64,
    deleted: bool,
}

impl World {
    fn new() -> Self {
        let desired = desired(running(1), 1, 1);
        let mut machine = LocalInstance::new(ID);
        machine.take(&desired);
        Self {
            machine,
            host: Host::default(),
            desired,
            token: 0,
            now_ms: 0,
            deleted: false,
        }
    }

    fn want(&mut self, change: impl FnOnce(&mut DesiredInstance)) {
        if self.deleted {
            return;
        }
        change(&mut self.desired);
        self.desired.version.generation += 1;
        self.deleted = self.desired.desire == Desire::Deleted;
        assert!(self.machine.take(&self.desired));
    }

    fn step(&mut self, event: Event) {
        let epoch = self.desired.version.epoch.0;
        match event {
            Event::Want(0) => self.want(|desired| desired.desire = Desire::Deleted),
            Event::Want(1 | 2) => self.want(|desired| desired.desire = Desire::Stopped),
            Event::Want(3) => {
                self.want(|desired| (desired.desire, desired.force) = (Desire::Stopped, true))
            }
            Event::Want(_) => {
                self.want(|desired| (desired.desire, desired.force) = (running(epoch), false))
            }
            Event::Reboot => self.want(|desired| desired.reboot_count += 1),
            Event::NewEpoch => self.want(|desired| desired.version.epoch.0 += 1),
            Event::Plan => self.plan(),
            Event::Answer => self.answer(false),
            Event::Fail => self.answer(true),
            Event::AnswerTwice => {
                let late = self.token.saturating_sub(1);
                self.machine.finished(
                    late,
                    Done::Started(run(999)),
                    Some(&self.desired),
                    self.now_ms,
                );
            }
            Event::GuestOff => self.guest_ends(GuestExit::PoweredOff),
            Event::GuestCrash => self.guest_ends(GuestExit::Crashed("signal 11".to_owned())),
            Event::AgentDies { done } => self.agent_dies(done),
            Event::Told => self.machine.acknowledge_exit(),
            Event::Later => self.now_ms += 60_000,
        }
        self.check();
    }

    fn plan(&mut self) {
        let planned = plan(
            Some(&self.desired),
            &self.machine,
            LeasePermit::Start,
            self.now_ms,
        );
        let Some(action) = planned.action else {
            return;
        };
        assert!(self.machine.busy.is_none() || action == Action::Do(Verb::Remove));
        if action == Action::Do(Verb::Start) {
            assert_eq!(self.host.process, None, "a start while it runs");
        }
        self.token += 1;
        self.machine
            .begin(&action, &self.desired, self.token, self.now_ms);
    }

    fn answer(&mut self, fails: bool) {
        let Some(busy) = self.machine.busy else {
            return;
        };
        let mut done = self.host.perform(busy.verb);
        if fails {
            // The shell cuts what a failed start may have left.
            if busy.verb == Verb::Start {
                self.host.process = None;
            }
            done = Done::Failed("no".to_owned());
        }
        self.machine
            .finished(busy.token, done, Some(&self.desired), self.now_ms);
    }

    fn guest_ends(&mut self, exit: GuestExit) {
        if let Some(pid) = self.host.process.take() {
            self.machine.ended(&run(pid), exit);
        }
    }

    fn agent_dies(&mut self, done: bool) {
        let record = self.machine.record();
        if let Some(busy) = self.machine.busy.filter(|_| done) {
            self.host.perform(busy.verb);
        }
        let record = record.map(|record| {
            let json = serde_json::to_string(&record).expect("json");
            serde_json::from_str(&json).expect("the same record")
        });
        self.machine = LocalInstance::recovered(ID, record, self.host.found());
        // The leader's list comes again; a removed one may be unknown by now.
        self.machine.take(&self.desired);
    }

    fn check(&self) {
        assert!(self.host.starts >= self.host.process.map_or(0, |_| 1));
        if let (Phase::Stopped(_) | Phase::Removed, Some(pid)) =
            (&self.machine.phase, self.host.process)
        {
            panic!("{:?} but process {pid} runs", self.machine.phase);
        }
    }

    /// Runs without further faults, after which the desired state must be reached.
    fn come_to_rest(&mut self) {
        for _ in 0..60 {
            self.plan();
            self.answer(false);
            self.machine.acknowledge_exit();
            if let Phase::Stopping { .. } = self.machine.phase {
                self.guest_ends(GuestExit::PoweredOff);
            }
            self.now_ms += 60_000;
        }
        let rest = plan(
            Some(&self.desired),
            &self.machine,
            LeasePermit::Start,
            self.now_ms,
        );
        assert_eq!(
            rest,
            super::Plan::default(),
            "no flapping: {:?}",
            self.machine
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1_000, ..ProptestConfig::default() })]

    #[test]
    fn any_history_comes_to_rest(history in events()) {
        let mut world = World::new();
        history.into_iter().for_each(|event| world.step(event));
        world.come_to_rest();
        let machine = &world.machine;
        match world.desired.desire {
            Desire::Deleted => {
                prop_assert_eq!(&machine.phase, &Phase::Removed);
                prop_assert!(!world.host.disk && world.host.process.is_none());
                prop_assert!(machine.record().is_none());
            }
            Desire::Stopped => {
                prop_assert!(matches!(machine.phase, Phase::Stopped(_)), "{:?}", machine);
                prop_assert!(world.host.process.is_none());
                prop_assert_eq!(machine.applied, world.desired.version);
            }
            _ => {
                // It runs, or its owner must decide: it ended by itself.
                let runs = machine.phase == Phase::Running;
                prop_assert_eq!(runs, world.host.process.is_some());
                let waits = matches!(
                    &machine.phase,
                    Phase::Stopped(Ending::PoweredOff) | Phase::Failed(Failure { retry_at_ms: None, .. })
                );
                prop_assert!(runs || waits, "{:?}", machine);
                if runs {
                    prop_assert_eq!(machine.applied, world.desired.version);
                    prop_assert_eq!(machine.reboots, Some(world.desired.reboot_count));
                }
            }
        }
    }

    #[test]
    fn a_newer_request_to_run_always_runs(history in events()) {
        let mut world = World::new();
        history.into_iter().for_each(|event| world.step(event));
        if !world.deleted {
            let epoch = world.desired.version.epoch.0;
            world.want(|desired| desired.desire = running(epoch));
            world.come_to_rest();
            prop_assert_eq!(&world.machine.phase, &Phase::Running);
            prop_assert!(world.host.disks_made <= 1, "the disk is kept");
        }
    }

    #[test]
    fn an_agent_crash_at_any_step_of_a_reboot_boots_once(steps in 0..14_usize, done: bool) {
        let mut world = World::new();
        world.come_to_rest();
        let before = world.host.starts;
        world.want(|desired| desired.reboot_count += 1);
        for step in 0..steps {
            if step % 2 == 0 { world.plan() } else { world.answer(false) }
            if step == 3 { world.guest_ends(GuestExit::PoweredOff) }
        }
        world.agent_dies(done);
        world.come_to_rest();
        prop_assert_eq!(world.host.starts, before + 1);
        prop_assert_eq!(world.machine.reboots, Some(1));
    }
}

#[test]
fn a_rebuild_ends_a_reboot() {
    for (epoch, is_rebooting) in [(1, true), (2, false)] {
        let mut machine = machine(Phase::Fetched);
        machine.rebooting = true;
        assert!(machine.take(&desired(running(epoch), epoch, 2)));
        assert_eq!(machine.rebooting, is_rebooting);
    }
}

#[test]
fn a_goal_is_kept_in_the_record_of_a_start() {
    let mut starting = machine(Phase::Starting(Goal {
        version: version(1, 3),
        reboot_count: 2,
    }));
    starting.prepared = true;
    let recovered = LocalInstance::recovered(
        ID,
        starting.record(),
        Found::Running(PlacementEpoch(1), run(7)),
    );
    assert_eq!(recovered.phase, Phase::Running);
    assert_eq!(
        (recovered.applied, recovered.reboots),
        (version(1, 3), Some(2))
    );
}

#[test]
fn without_a_record_nothing_running_is_touched() {
    let mut found = LocalInstance::recovered(ID, None, Found::Running(PlacementEpoch(1), run(7)));
    let asked_before = DesiredInstance {
        reboot_count: 3,
        ..desired(running(1), 1, 5)
    };
    assert!(found.take(&asked_before));
    assert_eq!(
        plan(Some(&asked_before), &found, LeasePermit::Start, 0).action,
        Some(Action::Fulfil)
    );
    let dead = LocalInstance::recovered(ID, None, Found::Prepared(PlacementEpoch(1)));
    assert_eq!(
        dead.phase,
        Phase::Stopped(Ending::FoundDead { told: false })
    );
}

#[test]
fn a_lost_disk_is_reported_and_not_replaced_silently() {
    let mut before = machine(Phase::Running);
    before.prepared = true;
    let lost = LocalInstance::recovered(ID, before.record(), Found::Absent);
    assert!(
        matches!(&lost.phase, Phase::Failed(failure) if failure.reason.contains("record is gone"))
    );
    assert_eq!(
        plan(
            Some(&desired(running(1), 1, 1)),
            &lost,
            LeasePermit::Start,
            0
        )
        .action,
        None
    );
    let newer = desired(running(1), 1, 2);
    assert_eq!(
        plan(Some(&newer), &lost, LeasePermit::Start, 0).action,
        Some(Action::Do(Verb::Fetch))
    );
}
