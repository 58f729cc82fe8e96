//! Client operations of a parent on its children. The other operations reach the children through
//! [`member`].

use nube_state::billing::budget::{self, child_limit};
use nube_state::cluster::version;
use nube_state::command::CloseProject;
use nube_state::compute::lab;
use nube_state::identity::child::limits::Limits;
use nube_state::identity::child::seat::{Attendee, Seat};
use nube_state::identity::child::{self, CreateChild, UpdateChild};
use nube_state::identity::project::closure;
use nube_state::{Command, Quota, State};
use nube_types::{ImageId, Nanos, NetworkId, OperationId, ProjectId, TimestampMs};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use super::billing::cents;
use super::ops::{TYPE, name};

/// Returns the project, or sometimes one of its children.
pub fn member(random: &mut StdRng, state: &State, project: ProjectId) -> ProjectId {
    let child = child::living(state, project).choose(random);
    child
        .filter(|_| random.random_bool(0.4))
        .map_or(project, |child| child.project)
}

/// Returns `None` if the client makes another kind of call. `fresh` is an unused name.
pub fn draw(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    if version::current(state) < version::V3 || !random.random_bool(0.1) {
        return None;
    }
    let Some(child) = child::get(state, project) else {
        return Some(match state.parents.get(&project) {
            None => Command::AllowChildren(project, 2, 5),
            Some(_) if random.random_bool(0.3) => {
                Command::SetSleepAtLimit(project, !budget::sleeps_at_limit(state, project))
            }
            Some(_) if version::current(state) >= version::V4 && random.random_bool(0.3) => {
                Command::SetClassTemplate(child::template::SetClassTemplate {
                    parent: project,
                    class: name("class"),
                    image: state.images.iter().choose(random)?.id,
                    lab: None,
                })
            }
            Some(_) => create(random, state, project, fresh),
        });
    };
    let used = child_limit::used(state, child, nube_billing::UtcMonth::containing(state.time));
    Some(match random.random_range(0..10) {
        0 => Command::CloseProject(CloseProject {
            operation: OperationId(random.random()),
            project,
            confirmed: closure::protected(state, project)
                .map(|instance| instance.id)
                .collect(),
        }),
        1 => Command::SetSeatPeople(project, people(fresh)),
        _ => Command::UpdateChild(Box::new(UpdateChild {
            project,
            quota: quota(random, state),
            limits: limits(random, state, used),
        })),
    })
}

fn create(random: &mut StdRng, state: &State, parent: ProjectId, fresh: &str) -> Command {
    Command::CreateChild(Box::new(CreateChild {
        parent,
        project: ProjectId(random.random()),
        name: name(fresh),
        network: NetworkId(random.random()),
        quota: quota(random, state),
        limits: limits(random, state, Nanos(0)),
        seat: Some(Seat {
            class: name("class"),
            team: String::new(),
            people: people(fresh),
            image: ImageId(0),
            instance_type: TYPE.to_owned(),
            lab: lab::of_project(state, parent).next().map(|lab| lab.id),
        }),
    }))
}

pub fn people(fresh: &str) -> Vec<Attendee> {
    vec![Attendee {
        email: format!("{fresh}@example.com"),
        name: fresh.to_owned(),
    }]
}

fn quota(random: &mut StdRng, state: &State) -> Quota {
    let instances = random.random_range(1..12);
    Quota {
        instances,
        vcpus: 24,
        memory_mib: 32 * 1024,
        disk_mib: 512 * 1024,
        ssh_keys: 10,
        images: 10,
        addresses: Some(1),
        image_mib: Some(8 * 1024),
        exposed_ports: Some(2),
        names: Some(1),
        devices: super::room::device_quota(state, instances),
    }
}

fn limits(random: &mut StdRng, state: &State, used: Nanos) -> Limits {
    let end = TimestampMs(state.time.0 + random.random_range(5_000..60_000));
    Limits {
        spending: Some(used.saturating_add(cents(random, 200))),
        is_monthly: random.random(),
        sleeps_at_limit: random.random_bool(0.8),
        instance_types: Vec::from_iter(random.random_bool(0.3).then(|| TYPE.to_owned())),
        idle_sleep_s: random.random_bool(0.3).then_some(10),
        ends_at: random.random_bool(0.2).then_some(end),
        grace_s: random.random_range(0..20),
    }
}
