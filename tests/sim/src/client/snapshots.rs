//! Client operations on snapshots with memory, of instances and of labs. They are drawn from the
//! reference state, so they may be outdated when they are applied.

use nube_state::cluster::version;
use nube_state::command::RegisterImage;
use nube_state::compute::lab::{self, change};
use nube_state::storage::restore::recovery;
use nube_state::storage::snapshot::lab::{CreateLabSnapshot, parts};
use nube_state::storage::snapshot::memory::{self, Memory, Shape};
use nube_state::storage::snapshot::resume::ResumeSnapshots;
use nube_state::storage::snapshot::{self, CreateSnapshot, Snapshot};
use nube_state::{Blob, Command, Instance, State};
use nube_types::{ImageId, LabId, ProjectId};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use super::labs;
use super::ops::name;

/// With few snapshots in a project, each is restored and copied several times.
const SNAPSHOTS_MAX: usize = 3;

/// Returns `None` if the client makes another kind of call. `fresh` is an unused name.
pub fn draw(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    if version::current(state) < version::V4 {
        return None;
    }
    let has_room = snapshot::of_project(state, project).count() < SNAPSHOTS_MAX;
    let existing = snapshot::of_project(state, project).choose(random);
    match random.random_range(0..100) {
        0..4 if has_room => {
            let source = state.instances_of(project, None).choose(random)?;
            save(random, state, source, fresh).map(Command::CreateSnapshot)
        }
        4..9 if has_room => save_lab(random, state, project, fresh),
        9..13 => restore(random, state, existing?),
        13..15 => {
            let mut launch = labs::launch(random, state, project, fresh)?;
            launch.image = existing?.image();
            launch.options.get_or_insert_default().resumes_memory = true;
            Some(Command::LaunchInstances(launch))
        }
        15..17 => Some(
            match existing?.lab.filter(|id| state.labs.get(id).is_some()) {
                Some(lab) => Command::DeleteLabSnapshot(project, lab),
                None => Command::DeleteSnapshot(project, existing?.id),
            },
        ),
        _ => None,
    }
}

fn save(
    random: &mut StdRng,
    state: &State,
    source: &Instance,
    text: &str,
) -> Option<CreateSnapshot> {
    memory::check_source(state, source).ok()?;
    let memory = Memory {
        file: Blob {
            sha256: random.random(),
            size_bytes: 8 << 20,
        },
        key_id: random.random(),
        shape: Shape::of(state, source),
        instance_type: source.instance_type.clone(),
        accelerator: state.nodes.get(&source.node)?.facts.accelerator,
        hypervisor_version: "7.2.0".to_owned(),
        copy_problem: String::new(),
        pause_ms: 80,
        generation: nube_state::cluster::secret::current(state),
    };
    let image = RegisterImage {
        project: source.project,
        id: ImageId(random.random()),
        name: name(text),
        memory: Some(Box::new(memory)),
        ..state.images.get(&source.image)?.spec.clone()
    };
    Some(CreateSnapshot {
        name: name(text),
        instance: source.id,
        image,
    })
}

fn save_lab(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    let source = lab::of_project(state, project).choose(random)?.id;
    let mut servers = Vec::new();
    for (server, member) in lab::members(state, source) {
        let saved = save(random, state, member, &format!("{fresh}-{server}"))?;
        servers.push((change::as_wired(state, member)?, saved));
    }
    Some(Command::CreateLabSnapshot(Box::new(CreateLabSnapshot {
        project,
        id: LabId(random.random()),
        name: name(fresh),
        source,
        servers,
    })))
}

/// Restores the snapshot, or all of its lab. An instance whose host is lost gets a random other one.
fn restore(random: &mut StdRng, state: &State, chosen: &Snapshot) -> Option<Command> {
    let lab = chosen.lab.and_then(|id| state.labs.get(&id));
    let mut snapshots = Vec::new();
    for snapshot in lab.map_or_else(|| vec![chosen], |lab| parts(state, lab)) {
        let is_lost = recovery::is_lost(state, state.instances.get(&snapshot.instance)?);
        let new_host = state
            .hosts()
            .filter(|host| is_lost && host.reachable)
            .choose(random);
        snapshots.push((snapshot.id, new_host.map(|host| host.facts.id)));
    }
    Some(Command::ResumeSnapshots(ResumeSnapshots {
        project: chosen.project,
        snapshots,
        boots: random.random_bool(0.2),
    }))
}
