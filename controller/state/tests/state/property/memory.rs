//! The scenario of snapshots with memory, with a few interruptions.

use nube_state::Command;
use nube_state::command::{ChangeInstance, PowerAction};
use nube_types::SnapshotId;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use crate::fixture::memory::{self, COPY, HOST, MEMBER, OWNER, SAVED_LAB};
use crate::fixture::{self, at_ms};

fn interruption() -> impl Strategy<Value = Command> {
    let change = |instance, action| {
        Command::ChangeInstance(ChangeInstance {
            project: OWNER,
            instance,
            action,
            force: false,
            by_name: false,
        })
    };
    select(vec![
        fixture::tick(),
        fixture::reachable(HOST, false, at_ms(0)),
        fixture::remove_node(HOST, true),
        change(MEMBER, PowerAction::Stop),
        change(MEMBER, PowerAction::Delete),
        change(COPY, PowerAction::Delete),
        memory::resume(OWNER, &[(SnapshotId(MEMBER.0), None)], true),
        Command::DeleteSnapshot(OWNER, SnapshotId(MEMBER.0)),
        Command::DeleteLabSnapshot(OWNER, SAVED_LAB),
    ])
}

pub fn sequence() -> impl Strategy<Value = Vec<Command>> {
    let scenario = memory::scenario();
    prop::collection::vec((interruption(), any::<Index>()), 0..4).prop_map(move |interruptions| {
        let mut commands = scenario.clone();
        for (command, at) in interruptions {
            commands.insert(at.index(commands.len() + 1), command);
        }
        commands
    })
}
