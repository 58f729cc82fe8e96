//! The scenario of room and devices, with a few interruptions.

use nube_state::Command;
use nube_state::cluster::operation::moves::Task;
use nube_state::command::{ChangeInstance, PowerAction};
use nube_state::compute::instance::sleep::Request;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use crate::fixture::room::{self, CARD, MOVE, NEWCOMER, OWNER, SLEEPER, SOURCE, TARGET, TRAINER};
use crate::fixture::{self, at_ms};

pub fn command() -> impl Strategy<Value = Command> {
    use PowerAction::{Delete, Reboot, Start, Stop};
    let instance = || select(vec![TRAINER, SLEEPER, NEWCOMER]);
    let host = || select(vec![SOURCE, TARGET]);
    let action = select(vec![Start, Stop, Reboot, Delete]);
    let request = select(vec![
        Request::Wake,
        Request::Sleep,
        Request::SleepUntilWoken,
    ]);
    let faults = vec![
        fixture::tick(),
        fixture::reachable(SOURCE, false, at_ms(0)),
        fixture::reachable(TARGET, false, at_ms(0)),
        fixture::remove_node(SOURCE, true),
        fixture::remove_node(TARGET, true),
        Command::CancelOperation(OWNER, MOVE),
        room::finished(MOVE, TARGET, Task::Discard),
        room::observe(SOURCE, 0, CARD, "it has vanished"),
        room::withdraw(SOURCE, CARD),
        room::offer(TARGET, CARD, "gpu"),
    ];
    prop_oneof![
        3 => select(faults),
        3 => (instance(), action, any::<bool>()).prop_map(|(instance, action, force)| {
            Command::ChangeInstance(ChangeInstance { project: OWNER, instance, action, force, by_name: false })
        }),
        1 => (instance(), request).prop_map(|(id, request)| Command::RequestSleep(OWNER, id, request)),
        2 => (instance(), host()).prop_map(|place| room::grant(&[place], MOVE)),
        1 => instance().prop_map(room::vacate),
    ]
}

pub fn sequence() -> impl Strategy<Value = Vec<Command>> {
    prop::collection::vec((command(), any::<Index>()), 0..4).prop_map(|interruptions| {
        let mut commands = room::scenario();
        for (command, at) in interruptions {
            commands.insert(at.index(commands.len() + 1), command);
        }
        commands
    })
}
