//! Chooses a client's next operation.

use nube_state::command::PowerAction;
use nube_state::{Command, State};
use nube_types::ProjectId;
use rand::Rng;
use rand::rngs::StdRng;

use super::networks::{self, Port};
use super::ops::{LARGER, Op, TYPE};
use super::{
    Client, Known, billing, children, classes, groups, labs, restores, room, settings, site,
    snapshots, storage,
};
use crate::checker::Checker;
use crate::scenario::Scenario;

/// Draws a command of one part of the workload, or none. The text is an unused name.
type Draw = fn(&mut StdRng, &State, ProjectId, &str) -> Option<Command>;

/// Returns each part of the workload, with whether it is on and the prefix of its names.
fn parts(scenario: &Scenario) -> [(bool, &'static str, Draw); 12] {
    [
        (scenario.room, "m", room::draw),
        (scenario.labs, "l", labs::draw),
        (scenario.labs, "v", snapshots::draw),
        (scenario.bills, "c", children::draw),
        (scenario.bills, "t", classes::draw),
        (scenario.restores, "r", restores::draw),
        (scenario.bills, "b", billing::draw),
        (scenario.edits, "e", settings::draw),
        (scenario.groups, "g", groups::draw),
        (scenario.storage, "s", storage::draw),
        (scenario.networks, "n", networks::draw),
        (scenario.bills, "w", site::draw),
    ]
}

pub fn draw(random: &mut StdRng, client: &mut Client, check: &Checker, scenario: &Scenario) -> Op {
    let known = &mut client.known;
    known.names += 1;
    let fresh = |prefix: &str, known: &Known| format!("{prefix}{}-{}", client.id, known.names);
    let own_project = known.projects[random.random_range(0..known.projects.len())];
    let state = check.reference.state();
    let project = children::member(random, state, own_project);
    if nube_state::storage::image::of_project(state, project)
        .next()
        .is_none()
    {
        let name = fresh("image", known);
        return Op::RegisterImage { project, name };
    }
    for (is_on, prefix, draw) in parts(scenario) {
        if is_on && let Some(command) = draw(random, state, project, &fresh(prefix, known)) {
            return Op::Prepared(Box::new(command));
        }
    }
    match random.random_range(0..100) {
        0..=2 => Op::CreateProject {
            name: fresh("p", known),
        },
        // The model of these three knows nothing of children.
        3 if known.projects.len() > 1 => Op::DeleteProject {
            project: own_project,
        },
        4..=9 => Op::SetQuota {
            project: own_project,
            instances: random.random_range(1..40),
        },
        10..=17 => Op::GetQuota {
            project: own_project,
        },
        18..=19 => Op::RevokeCertificates {
            with_certificate: random.random_bool(0.7),
        },
        20..=22 => Op::ImportKey {
            project,
            name: fresh("key", known),
        },
        23..=32 => Op::List { project },
        33..=60 => Op::Launch {
            project,
            name: fresh("vm", known),
            count: if random.random_bool(0.8) {
                1
            } else {
                random.random_range(2..6)
            },
            pack: random.random_bool(0.3),
            replace: random.random_bool(0.5),
            options: scenario
                .edits
                .then(|| settings::launch_options(random, state))
                .flatten(),
            port: scenario
                .networks
                .then(|| Port::draw(random, state, project))
                .flatten(),
        },
        _ => change(random, known).unwrap_or(Op::List { project }),
    }
}

fn change(random: &mut StdRng, known: &mut Known) -> Option<Op> {
    if known.instances.is_empty() {
        return None;
    }
    let at = random.random_range(0..known.instances.len());
    let (project, instance) = known.instances[at];
    let action = match random.random_range(0..12) {
        10..=11 => {
            return Some(Op::Resize {
                project,
                instance,
                instance_type: [TYPE, LARGER][random.random_range(0..2)],
                grows: random.random_bool(0.3),
            });
        }
        0..=1 => PowerAction::Stop,
        2..=3 => PowerAction::Start,
        4..=5 => PowerAction::Reboot,
        _ => PowerAction::Delete,
    };
    if action == PowerAction::Delete {
        known.instances.swap_remove(at);
    }
    Some(Op::Change {
        project,
        instance,
        action,
        force: random.random_bool(0.2),
    })
}
