//! Client operations on labs, segments and cables. They are drawn from the reference state, so they
//! may be outdated when they are applied.

use nube_controller::placement::fleet::Hosts;
use nube_state::cluster::version;
use nube_state::command::{ChangeInstance, LaunchInstances, PowerAction, RebuildInstance};
use nube_state::compute::instance::sleep::Request;
use nube_state::compute::lab::change::{ChangeLab, LabEdit, Up};
use nube_state::compute::lab::{self, Definition, Lab, Link, Server, settings};
use nube_state::identity::child::template::SetClassTemplate;
use nube_state::identity::class::reset::Replacement;
use nube_state::network::network;
use nube_state::network::segment::wiring::{Naming, SetCable};
use nube_state::network::segment::{self, Segment};
use nube_state::storage::image;
use nube_state::{Command, DesiredState, Instance, State};
use nube_types::ability::Ability;
use nube_types::sleep::Policy;
use nube_types::{ImageId, LabId, Name, NetworkId, ProjectId, SegmentId};
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom;

use super::ops::{self, Made, name};
use super::room;

/// The limit for labs in a project, and for segments outside them. It is low, so that commands
/// often act on the same resource.
const RESOURCES_MAX: usize = 2;
const SERVERS: [&str; 3] = ["a", "b", "c"];
const SEGMENTS: [&str; 3] = ["x", "y", "z"];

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
    match random.random_range(0..100) {
        0..8 => create_lab(random, state, project, fresh),
        8..20 => {
            let lab = lab::of_project(state, project).choose(random)?;
            change_lab(random, state, lab)
        }
        20..24 => change_segment(random, state, project, fresh),
        24..27 => launch_on_segments(random, state, project, fresh),
        27..33 => set_cable(random, state, project),
        33..38 => change_member(random, state, project),
        38..41 => give_to_class(random, state, project),
        41 => Some(change_settings(random, project)),
        _ => None,
    }
}

fn lab_command(project: ProjectId, id: LabId, change: LabEdit) -> Command {
    Command::ChangeLab(Box::new(ChangeLab {
        project,
        id,
        change,
    }))
}

/// A student whose class has a lab makes a copy of that one.
fn create_lab(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    let lacks_copy =
        lab::of_seat(state, project).is_some() && lab::copy_in(state, project).is_none();
    if !lacks_copy && lab::of_project(state, project).count() >= RESOURCES_MAX {
        return None;
    }
    let network = network::by_name(state, project, lab::NETWORK);
    let lab = Lab {
        reset_at: None,
        id: LabId(random.random()),
        project,
        name: name(if lacks_copy { lab::OF_CLASS } else { fresh }),
        network: network.map_or_else(|| NetworkId(random.random()), |network| network.id),
        own_definition: match lacks_copy {
            true => None,
            false => Some(definition(random, state, project)?),
        },
        created_at: state.time,
        revision: state.index,
    };
    let up = bring_up(random, state, &lab)?;
    Some(lab_command(project, lab.id, LabEdit::Up(up)))
}

fn change_lab(random: &mut StdRng, state: &State, lab: &Lab) -> Option<Command> {
    let change = match random.random_range(0..12) {
        0..3 => LabEdit::Wake,
        3..5 => LabEdit::Sleep,
        5 => LabEdit::Stop,
        6 => LabEdit::Delete,
        7 => LabEdit::EndReset {
            begun_at: state.time,
            undoes_since: lab.reset_at.filter(|_| random.random()),
        },
        _ => {
            let mut edited = lab.clone();
            if lab.own_definition.is_some() && random.random() {
                edited.own_definition = Some(definition(random, state, lab.project)?);
            }
            let mut up = bring_up(random, state, &edited)?;
            if random.random() {
                up.resets = resets(state, &edited)?;
            }
            LabEdit::Up(up)
        }
    };
    Some(lab_command(lab.project, lab.id, change))
}

fn definition(random: &mut StdRng, state: &State, project: ProjectId) -> Option<Definition> {
    let image = image::of_project(state, project).next()?.id;
    let names = &SERVERS[..random.random_range(1..=SERVERS.len())];
    let size = room::type_of_launch(state)?;
    let servers = names
        .iter()
        .map(|text| server(random, text, image, &size.name));
    Some(Definition {
        servers: servers.collect(),
        idle_sleep_s: random.random_bool(0.7).then_some(10),
    })
}

fn server(random: &mut StdRng, text: &str, image: ImageId, instance_type: &str) -> Server {
    let links = (0..random.random_range(0..=2)).map(|_| Link {
        segment: name(SEGMENTS[random.random_range(0..SEGMENTS.len())]),
        fixed_mac: random.random_bool(0.2).then(|| [2, 0, 0, 0, 0, 1].into()),
    });
    Server {
        name: name(text),
        image,
        instance_type: instance_type.to_owned(),
        links: links.collect(),
        is_confined: random.random(),
        naming: match random.random() {
            true => Naming::RoutedFirst,
            false => Naming::SegmentsFirst,
        },
        user_data_sealed: Vec::new().into(),
        digest: random.random(),
        is_snapshot: false,
    }
}

/// Returns the change that gives the lab its definition, and launches the servers that it lacks.
fn bring_up(random: &mut StdRng, state: &State, lab: &Lab) -> Option<Up> {
    let (definition, _) = lab.definition(state).ok()?;
    let mut launches: Vec<(Name, LaunchInstances)> = Vec::new();
    for server in lab::missing(state, lab.id, definition) {
        let base = lab.instance_name(&server.name);
        let mut launch = launch(random, state, lab.project, &base)?;
        launch.image = server.image;
        launch.instance_type.clone_from(&server.instance_type);
        launch.network = Some(lab.network);
        launch.sleep_policy = definition.idle_sleep_s.map(|seconds| Policy {
            after_seconds: Some(seconds),
            ..Policy::default()
        });
        launches.push((server.name.clone(), launch));
    }
    Some(Up {
        name: lab.name.clone(),
        definition: lab.own_definition.clone(),
        network: lab.network,
        launches,
        resets: Vec::new(),
    })
}

fn resets(state: &State, lab: &Lab) -> Option<Vec<RebuildInstance>> {
    let (definition, _) = lab.definition(state).ok()?;
    let members = lab::members(state, lab.id).into_iter();
    let resets = members.filter_map(|(server, member)| {
        Some(RebuildInstance {
            project: lab.project,
            instance: member.id,
            image: definition.server(server)?.image,
            user_data_sealed: None,
        })
    });
    Some(resets.collect())
}

/// Returns the launch of one instance. Its host is random, so that segments span hosts. A few
/// launches keep the scheduler's host, whose agent may be too old.
pub(super) fn launch(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    base: &str,
) -> Option<LaunchInstances> {
    let placement = (false, random.random_bool(0.3), None);
    let instances = (project, base, 1);
    let Made::Command(command) =
        ops::launch((state, &Hosts::default()), random, instances, placement)
    else {
        return None;
    };
    let Command::LaunchInstances(mut launch) = *command else {
        return None;
    };
    if random.random_bool(0.9) {
        let able = state
            .hosts()
            .filter(|host| host.reachable && host.can(Ability::CarriesSegments));
        let new = launch.instances.first_mut()?;
        new.node = able.choose(random)?.facts.id;
        new.explanation = None;
    }
    Some(launch)
}

fn change_segment(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    let outside_labs = segment::of_project(state, project).filter(|segment| segment.lab.is_none());
    if outside_labs.count() >= RESOURCES_MAX {
        let id = segment::of_project(state, project).choose(random)?.id;
        return Some(Command::ChangeSegment(project, id, segment::Change::Delete));
    }
    let create = segment::Change::Create {
        name: name(fresh),
        network: network::of_project(state, project).choose(random)?.id,
    };
    let id = SegmentId(random.random());
    Some(Command::ChangeSegment(project, id, create))
}

/// Returns a segment of the project, or sometimes one of any project, which must then be refused.
fn some_segment<'a>(
    random: &mut StdRng,
    state: &'a State,
    project: ProjectId,
) -> Option<&'a Segment> {
    match random.random_bool(0.85) {
        true => segment::of_project(state, project).choose(random),
        false => state.segments.iter().choose(random),
    }
}

fn launch_on_segments(
    random: &mut StdRng,
    state: &State,
    project: ProjectId,
    fresh: &str,
) -> Option<Command> {
    let first = segment::of_project(state, project).choose(random)?;
    let second = some_segment(random, state, project).filter(|_| random.random());
    let segments = [first].into_iter().chain(second);
    let mut launch = launch(random, state, project, fresh)?;
    launch.network = Some(first.network);
    launch.segments = Some(segments.map(|segment| segment.id).collect());
    launch.options.get_or_insert_default().is_confined = random.random();
    Some(Command::LaunchInstances(launch))
}

fn living(state: &State, project: ProjectId) -> impl Iterator<Item = &Instance> {
    let instances = state.instances_of(project, None);
    instances.filter(|instance| instance.desired != DesiredState::Deleted)
}

/// Changes a random cable. The position after the last one adds an interface, which only a stopped
/// instance accepts.
fn set_cable(random: &mut StdRng, state: &State, project: ProjectId) -> Option<Command> {
    let is_suitable = |instance: &&Instance| {
        instance.wiring.is_some() || instance.desired == DesiredState::Stopped
    };
    let instance = living(state, project).filter(is_suitable).choose(random)?;
    let position = random.random_range(0..=instance.interfaces().len());
    let segment = some_segment(random, state, project).filter(|_| random.random_bool(0.7));
    Some(Command::SetCable(SetCable {
        project,
        instance: instance.id,
        position: u8::try_from(position).ok()?,
        segment: segment.map(|segment| segment.id),
        is_unplugged: random.random_bool(0.4),
    }))
}

/// Acts on one instance of a lab or a segment. The ordinary operations miss these, because a client
/// remembers only the instances of its plain launches.
fn change_member(random: &mut StdRng, state: &State, project: ProjectId) -> Option<Command> {
    let wired = living(state, project).filter(|instance| instance.wiring.is_some());
    let instance = wired.choose(random)?.id;
    let action = match random.random_range(0..9) {
        0 => return Some(Command::RequestSleep(project, instance, Request::Sleep)),
        1 => return Some(Command::RequestSleep(project, instance, Request::Wake)),
        2 => {
            let request = Request::SleepUntilWoken;
            return Some(Command::RequestSleep(project, instance, request));
        }
        3 => PowerAction::Stop,
        4 | 5 => PowerAction::Start,
        6 => PowerAction::Reboot,
        _ => PowerAction::Delete,
    };
    Some(Command::ChangeInstance(ChangeInstance {
        project,
        instance,
        action,
        force: random.random_bool(0.2),
        by_name: false,
    }))
}

/// A teacher gives a lab to the class, or resets one server of a student's copy.
fn give_to_class(random: &mut StdRng, state: &State, project: ProjectId) -> Option<Command> {
    if let Some(copy) = lab::copy_in(state, project) {
        let (_, member) = lab::members(state, copy.id).into_iter().choose(random)?;
        let template = Replacement::Template(member.image, Vec::new().into());
        return Some(Command::ResetSeat(project, template, Some(member.id)));
    }
    state.parents.get(&project)?;
    let lab = lab::of_project(state, project).choose(random)?;
    Some(Command::SetClassTemplate(SetClassTemplate {
        parent: project,
        class: name("class"),
        image: lab.own_definition.as_ref()?.servers.first()?.image,
        lab: Some(lab.id),
    }))
}

fn change_settings(random: &mut StdRng, project: ProjectId) -> Command {
    Command::ChangeLabSettings(match random.random_bool(0.7) {
        true => settings::Change::AllowNetworkAdmin(project, random.random()),
        false => {
            let image = random.random_bool(0.7).then(|| "router".to_owned());
            settings::Change::MapImage("kathara/frr".to_owned(), image)
        }
    })
}
