//! Random histories of two small hosts whose agents keep their promises. Each step is chosen from
//! the current state, so that most steps take effect.

#![expect(
    clippy::disallowed_methods,
    reason = "the number of cases is asked for"
)]

use nube_state::cluster::operation;
use nube_state::cluster::operation::moves::{self, Task};
use nube_state::command::{MoveInstance, PowerAction, RebuildInstance};
use nube_state::compute::instance::sleep::Request;
use nube_state::{Command, InstanceState};
use nube_types::limits::ROOM_WAIT_MS;
use nube_types::{InstanceId, NodeId, OperationId};
use proptest::prelude::*;

use super::{Cloud, furnished};
use crate::class::{HOUR_MS, class_owner, period, week};
use crate::fixture::room::{self, CARD, CONTAINER, GPU, HALF, ORDINARY, WHOLE};
use crate::fixture::{OTHER, PROJECT};
use crate::storage::restore::{HOME, SPARE};

const HOSTS: [NodeId; 2] = [HOME, SPARE];

/// A step's kind, and two numbers that choose its subjects.
type Step = (u8, usize, usize);

fn pick<T: Copy>(choices: &[T], number: usize) -> Option<T> {
    Some(choices[number.checked_rem(choices.len())?])
}

fn hours(cloud: &Cloud, is_binding: bool, is_open: bool) -> Command {
    let period = period(is_open, cloud.cluster.now_ms + 100 * HOUR_MS);
    Command::SetTimetable(class_owner(), Some((week(is_binding), period)))
}

/// A student and another project have more servers waiting than both hosts can run.
fn overbooked() -> Cloud {
    let mut cloud = furnished(Cloud::in_class());
    cloud.done(hours(&cloud, true, true));
    cloud.done(Command::SetProjectQuota(OTHER, room::quota(2)));
    for host in HOSTS {
        cloud.done(room::offer(host, CARD, "gpu"));
    }
    let of_student = [ORDINARY, HALF].map(|size| (PROJECT, size));
    let of_other = [WHOLE, HALF, CONTAINER, GPU, GPU].map(|size| (OTHER, size));
    for (id, (project, size)) in (1..).zip(of_student.into_iter().chain(of_other)) {
        cloud.launch_on_home(project, InstanceId(id), size);
    }
    cloud
}

fn any_instance(cloud: &Cloud, number: usize) -> Option<InstanceId> {
    let ids = cloud.state().instances.iter().map(|instance| instance.id);
    pick(&Vec::from_iter(ids), number)
}

/// The host does what is due for the instance's sleep. Traffic may come for it.
fn journal_step(cloud: &mut Cloud, id: InstanceId, has_traffic: bool) -> Option<()> {
    let instance = cloud.instance(id);
    let last = &instance.sleep.as_ref()?.last;
    let lacks_room = last.released > instance.undone_release();
    let is_up = instance.state == InstanceState::Running;
    if !cloud.host(instance.node).reachable || moves::of_instance(cloud.state(), id).is_some() {
        return None;
    }
    match cloud.open_request(id) {
        _ if !is_up && last.is_asleep => cloud.journal(id, |entry| {
            entry.is_asleep = false;
            entry.saved_mib = 0;
            entry.wants_room = lacks_room;
        }),
        _ if !is_up => {}
        Some(Request::Sleep | Request::SleepUntilWoken) => cloud.answer(id, true),
        Some(Request::Wake) if !lacks_room => cloud.answer(id, false),
        _ if !last.is_asleep => {}
        _ if lacks_room => cloud.journal(id, |entry| entry.wants_room |= has_traffic),
        _ if has_traffic || last.wants_room => cloud.answer(id, false),
        _ if last.saved_mib > 0 => cloud.release(id),
        _ => {}
    }
    Some(())
}

/// The leader begins a move, or a host finishes its task in one.
fn move_step(cloud: &Cloud, number: usize) -> Option<Command> {
    let open = Vec::from_iter(operation::open(cloud.state()));
    let operation = pick(&open, number)?;
    let work = operation.as_move()?;
    let to = work
        .to
        .or(HOSTS.into_iter().find(|host| *host != work.from))?;
    let owed = [to, work.from].into_iter().find_map(|host| {
        let task = work.task(host).filter(|task| *task != Task::Send)?;
        cloud
            .host(host)
            .reachable
            .then(|| room::finished(operation.id, host, task))
    });
    Some(owed.unwrap_or(Command::BeginMove(operation.id, to)))
}

fn command(cloud: &mut Cloud, (kind, first, second): Step) -> Option<Command> {
    use PowerAction::{Reboot, Start, Stop};
    let operation = OperationId(cloud.new_id());
    let instance = any_instance(cloud, first)?;
    let host = pick(&HOSTS, second)?;
    Some(match kind {
        0..=6 => room::grant(&[(pick(&cloud.waiting(), first)?, host)], operation),
        7..=11 => move_step(cloud, first)?,
        12..=14 => cloud.power_command(instance, pick(&[Start, Start, Stop, Reboot], second)?),
        15..=17 => cloud.sleep_command(instance, pick(&[Request::Sleep, Request::Wake], second)?),
        18 => room::vacate(instance),
        19 => hours(cloud, first % 2 == 0, second % 3 != 0),
        20 => room::observe(host, 0, CARD, pick(&["", "", "it has vanished"], first)?),
        21..=22 => cloud.resize_command(instance, pick(&[WHOLE, HALF, GPU], second)?),
        23 => {
            let running = Vec::from_iter(operation::running(cloud.state()));
            let cancelled = pick(&running, first)?;
            Command::CancelOperation(cancelled.project, cancelled.id)
        }
        24 if second % 4 == 0 => cloud.power_command(instance, PowerAction::Delete),
        24 => Command::RebuildInstance(RebuildInstance {
            project: cloud.instance(instance).project,
            instance,
            image: cloud.instance(instance).image,
            user_data_sealed: None,
        }),
        _ => Command::MoveInstance(MoveInstance {
            operation,
            project: cloud.instance(instance).project,
            instance,
            to: Some(host),
            is_cold: second % 4 < 2,
            by_operator: true,
        }),
    })
}

fn take_step(cloud: &mut Cloud, step: Step) -> Option<()> {
    let (kind, first, second) = step;
    match kind {
        0..=25 => {
            let command = command(cloud, step)?;
            cloud.apply(command);
        }
        26..=32 => {
            for id in Vec::from_iter(cloud.state().instances.iter().map(|instance| instance.id)) {
                journal_step(cloud, id, (id.0 + second as u64).is_multiple_of(5));
            }
        }
        33..=38 => cloud.settle(),
        39 if second % 2 == 0 => cloud.silence(pick(&HOSTS, first)?),
        39..=41 => cloud.done(room::host(pick(&HOSTS, first)?)),
        _ => cloud.lead(pick(&[1_000, 130_000, HOUR_MS], first)?),
    }
    Some(())
}

proptest! {
    #![proptest_config(ProptestConfig {
        // A step depends on all earlier ones, so shrinking takes long and gains little.
        max_shrink_iters: 512,
        ..ProptestConfig::with_cases(
            std::env::var("PROPTEST_CASES").ok().and_then(|cases| cases.parse().ok()).unwrap_or(48)
        )
    })]

    #[test]
    #[ignore = "suite compute"]
    fn no_history_oversubscribes_a_host_or_waits_for_ever(
        steps in prop::collection::vec((0..44_u8, 0..840_usize, 0..840_usize), 1..200)
    ) {
        let mut cloud = overbooked();
        for step in steps {
            // A step without a subject is skipped.
            take_step(&mut cloud, step);
            for host in HOSTS {
                prop_assert!(cloud.memory_used_mib(host) <= 1_024, "after {:?}", cloud.log.last());
            }
        }
        // The first day ends the moves, after which a wait may begin.
        for _ in 0..3 {
            cloud.pass(ROOM_WAIT_MS);
        }
        prop_assert_eq!(cloud.waiting(), []);
    }
}
