//! The command that makes, resets, starts, stops or deletes a lab. It changes all servers or none.

use minicbor::{Decode, Encode};
use nube_types::limits::{LABS_PER_PROJECT_MAX, SERVERS_PER_LAB_MAX};
use nube_types::{InstanceId, LabId, Name, NetworkId, ProjectId, SegmentId, TimestampMs};

use super::{Definition, Lab, Link, Member, Server, aside, together};
use crate::billing::budget;
use crate::cluster::event::Note;
use crate::command::{
    ChangeInstance, CreateNetwork, LaunchInstances, PowerAction, RebuildInstance,
};
use crate::compute::instance::sleep::Request;
use crate::compute::instance::{launch, power, rebuild, resize};
use crate::identity::project::Quota;
use crate::identity::{child, project};
use crate::network::segment::wiring::{self, Interface, Wiring};
use crate::network::{network, segment};
use crate::storage::snapshot::memory;
use crate::{DesiredState, Instance, Kind, Outcome, Refusal, State, resource};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ChangeLab {
    #[n(0)]
    pub project: ProjectId,
    /// The proposer generates the id of a new lab.
    #[n(1)]
    pub id: LabId,
    #[n(2)]
    pub change: LabEdit,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum LabEdit {
    #[n(0)]
    Up(#[n(0)] Up),
    /// Wakes the members, and starts those that are stopped.
    #[n(1)]
    Wake,
    #[n(2)]
    Sleep,
    #[n(3)]
    Stop,
    #[n(4)]
    Delete,
    /// The leader proposes this.
    #[n(5)]
    SleepIfIdle,
    /// Follows the commands of a class's reset or undo, which began at `begun_at`.
    #[n(6)]
    EndReset {
        #[n(0)]
        begun_at: TimestampMs,
        /// An undo returns to this time.
        #[n(1)]
        undoes_since: Option<TimestampMs>,
    },
}

/// Makes the lab unless it exists, and then its missing segments.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Up {
    #[n(0)]
    pub name: Name,
    /// `None` keeps the definition. A new lab without one is a copy of its class's.
    #[n(1)]
    pub definition: Option<Definition>,
    /// The id for the project's network of labs, in case that is missing.
    #[n(2)]
    pub network: NetworkId,
    /// Each is the launch of one instance, with the name of its server.
    #[n(3)]
    pub launches: Vec<(Name, LaunchInstances)>,
    /// These members get a new disk, and the cables of the definition.
    #[n(4)]
    pub resets: Vec<RebuildInstance>,
}

pub(crate) fn change(state: &mut State, command: &ChangeLab) -> Result<Outcome, Refusal> {
    let &ChangeLab { project, id, .. } = command;
    if !matches!(command.change, LabEdit::Up(_)) {
        resource::owned::<Lab>(state, project, &id)?;
    }
    state.atomically(|state| {
        match &command.change {
            LabEdit::Up(up) => bring_up(state, project, id, up)?,
            LabEdit::Wake => power_all(state, id, PowerAction::Start)?,
            LabEdit::Sleep => together::request_of_all(state, id, Request::Sleep)?,
            LabEdit::Stop => power_all(state, id, PowerAction::Stop)?,
            LabEdit::Delete => delete(state, id)?,
            &LabEdit::EndReset {
                begun_at,
                undoes_since,
            } => {
                match undoes_since {
                    Some(since) => aside::undo(state, id, since),
                    None => aside::follow_definition(state, id)?,
                }
                state.labs.update(&id, |lab| lab.reset_at = Some(begun_at));
            }
            LabEdit::SleepIfIdle => together::sleep_if_idle(state, id),
        }
        Ok(Outcome::Made(id.0))
    })
}

fn bring_up(state: &mut State, project: ProjectId, id: LabId, up: &Up) -> Result<(), Refusal> {
    let mut lab = match state.labs.get(&id) {
        Some(_) => resource::owned::<Lab>(state, project, &id)?.clone(),
        None => new_lab(state, project, id, up)?,
    };
    if let Some(definition) = &up.definition {
        check_definition(state, &lab, definition)?;
        lab.own_definition = Some(definition.clone());
    }
    lab.revision = state.index;
    state.derived.network.labs.insert((project, id));
    state.labs.put(lab.clone());
    state.derived.files.touched.insert(project);

    for reset in &up.resets {
        let server = member_of(state, id, reset.instance)?.server.clone();
        retype(state, reset.instance)?;
        rebuild::rebuild(state, reset)?;
        wire(state, &lab, &server, reset.instance)?;
    }
    for (server, launch) in &up.launches {
        let is_taken = super::members(state, id)
            .iter()
            .any(|(name, _)| *name == server.as_str());
        let ([new], false) = (&launch.instances[..], is_taken) else {
            return Err(Refusal::StaleName {
                kind: Kind::Lab,
                reference: lab.name.to_string(),
            });
        };
        launch::launch(state, launch)?;
        wire(state, &lab, server, new.id)?;
    }
    if !up.resets.is_empty() {
        aside::follow_definition(state, id)?;
    }
    if !up.launches.is_empty() {
        together::wake_all(state, id);
    }
    delete_empty_segments(state, &lab)
}

fn new_lab(state: &mut State, project: ProjectId, id: LabId, up: &Up) -> Result<Lab, Refusal> {
    project::find(state, project)?;
    resource::check_name(super::of_project(state, project), &up.name)?;
    resource::check_room(
        "labs",
        super::of_project(state, project).count(),
        LABS_PER_PROJECT_MAX,
    )?;

    let existing = network::by_name(state, project, super::NETWORK).map(|network| network.id);
    if existing.is_none() {
        let command = CreateNetwork {
            project,
            id: up.network,
            name: Name::new(super::NETWORK).expect("a host name"),
            range: super::NETWORK_RANGE,
            isolated: false,
            without_subnet: false,
            restrict_dns: false,
        };
        network::create(state, &command)?;
    }
    let lab = Lab {
        id,
        project,
        name: up.name.clone(),
        network: existing.unwrap_or(up.network),
        own_definition: up.definition.clone(),
        created_at: state.time,
        revision: state.index,
        reset_at: None,
    };
    lab.definition(state)?;
    Ok(lab)
}

fn check_definition(state: &State, lab: &Lab, definition: &Definition) -> Result<(), Refusal> {
    if lab.name.as_str() == super::OF_CLASS && super::of_seat(state, lab.project).is_some() {
        let why = "is the name of the class's lab; give your own another name";
        return Err(Refusal::conflict(Kind::Lab, &lab.name, why));
    }
    if !(1..=SERVERS_PER_LAB_MAX).contains(&definition.servers.len()) {
        return Err(Refusal::invalid(
            "servers",
            format!("a lab has 1 to {SERVERS_PER_LAB_MAX}"),
        ));
    }
    let is_for_class = !classes_of(state, lab).is_empty();
    for server in &definition.servers {
        let image = state
            .images
            .get(&server.image)
            .filter(|image| image.is_for(state, lab.project));
        let image = image.ok_or_else(|| resource::absent::<crate::Image>(&server.image))?;
        if is_for_class {
            child::template::check(lab.project, image)?;
        }
    }
    Ok(())
}

fn member_of(state: &State, lab: LabId, id: InstanceId) -> Result<&Member, Refusal> {
    let member = state.instances.get(&id).and_then(Instance::member);
    member
        .filter(|member| member.lab == lab)
        .ok_or_else(|| resource::absent::<Instance>(&id))
}

/// Gives a member its server's type, which takes effect with its next disk.
pub(crate) fn retype(state: &mut State, id: InstanceId) -> Result<(), Refusal> {
    let instance = resource::get::<Instance>(state, &id)?;
    let Some(member) = instance.member() else {
        return Ok(());
    };
    let (definition, _) = resource::get::<Lab>(state, &member.lab)?.definition(state)?;
    let present = instance
        .next_type
        .as_ref()
        .map_or(&instance.instance_type, |size| &size.name);
    let Some(server) = definition
        .server(member.server.as_str())
        .filter(|server| server.instance_type != *present)
    else {
        return Ok(());
    };
    let command = resize::ResizeInstance {
        project: instance.project,
        instance: id,
        instance_type: Some(server.instance_type.clone()),
        disk: None,
        keeps_disk: false,
    };
    resize::resize(state, &command).map(drop)
}

/// Returns a member's present cables, as a server of a definition without its files.
pub fn as_wired(state: &State, instance: &Instance) -> Option<Server> {
    let wiring = instance.wiring.as_ref()?;
    let member = wiring.member.as_ref()?;
    let prefix = format!("{}.", state.labs.get(&member.lab)?.name);
    let link = |interface: &Interface| {
        let name = state.segments.get(&interface.segment)?.name.as_str();
        Some(Link {
            segment: Name::general(name.strip_prefix(&prefix).unwrap_or(name)).ok()?,
            fixed_mac: Some(interface.mac.into()),
        })
    };
    Some(Server {
        name: member.server.clone(),
        image: instance.image,
        instance_type: instance.instance_type.clone(),
        links: wiring.interfaces.iter().map(link).collect::<Option<_>>()?,
        is_confined: wiring.is_confined,
        naming: wiring.naming,
        user_data_sealed: Vec::new().into(),
        digest: member.digest,
        is_snapshot: false,
    })
}

/// Gives a member that has got another disk the cables that go with it: those of `earlier`, or else of
/// the lab's definition.
pub(crate) fn rewire(
    state: &mut State,
    id: InstanceId,
    earlier: Option<Server>,
) -> Result<(), Refusal> {
    let Some(member) = state.instances.get(&id).and_then(Instance::member).cloned() else {
        return Ok(());
    };
    let lab = resource::get::<Lab>(state, &member.lab)?.clone();
    match earlier {
        Some(server) => connect(state, &lab, server, Quota::NONE, id)?,
        None => wire(state, &lab, &member.server, id)?,
    }
    delete_empty_segments(state, &lab)
}

/// Gives the instance the cables and the idle time of its server in the definition.
fn wire(state: &mut State, lab: &Lab, server: &Name, id: InstanceId) -> Result<(), Refusal> {
    let (definition, _) = lab.definition(state)?;
    let idle_sleep_s = definition.idle_sleep_s;
    let server = definition.server(server.as_str()).cloned().ok_or_else(|| {
        Refusal::conflict(
            Kind::Lab,
            &lab.name,
            format!("no longer has the server `{server}`"),
        )
    })?;
    let mut instance = resource::owned::<Instance>(state, lab.project, &id)?.clone();
    if instance.member().map_or(idle_sleep_s.is_some(), |member| {
        member.digest != server.digest
    }) {
        instance.sleep.get_or_insert_default().policy.after_seconds = idle_sleep_s;
        child::limits::impose_idle_sleep(state, &mut instance);
        crate::compute::instance::store(state, instance);
    }
    let granted = Quota::of_instance(&server.size(state)?);
    let image = server.image;
    // The definition may have changed since the proposer chose the member's image.
    let resumes = server.is_snapshot && resource::get::<Instance>(state, &id)?.image == image;
    connect(state, lab, server, granted, id)?;
    if resumes {
        if let Some(saved) = &resource::get::<crate::Image>(state, &image)?.spec.memory {
            saved.check_copyable()?;
        }
        memory::arm(state, id)?;
        rejoin_running_lab(state, lab, id)?;
    }
    Ok(())
}

/// Starts a stopped server that is about to resume, because the memory of its neighbours expects it.
fn rejoin_running_lab(state: &mut State, lab: &Lab, id: InstanceId) -> Result<(), Refusal> {
    let instance: &Instance = resource::get(state, &id)?;
    let is_left_behind = instance.resumes_memory && instance.desired == DesiredState::Stopped;
    let members = super::members(state, lab.id);
    let is_lab_running = members
        .iter()
        .any(|(_, member)| member.desired == DesiredState::Running);
    let may_run =
        !budget::is_halted(state, lab.project) && budget::admit(state, lab.project).is_ok();
    if !(is_left_behind && is_lab_running && may_run) {
        return Ok(());
    }
    let start = ChangeInstance {
        project: lab.project,
        instance: id,
        action: PowerAction::Start,
        force: false,
        by_name: false,
    };
    power::change(state, &start).map(drop)
}

/// Gives the instance the server's interfaces, all plugged in, and makes their missing segments.
fn connect(
    state: &mut State,
    lab: &Lab,
    server: Server,
    granted: Quota,
    id: InstanceId,
) -> Result<(), Refusal> {
    let instance = resource::owned::<Instance>(state, lab.project, &id)?.clone();
    let mut interfaces = Vec::new();
    for (position, link) in server.links.iter().enumerate() {
        let segment = ensure_segment(state, lab, &link.segment)?;
        // A generated MAC is kept, because the neighbours of a server that is reset alone still
        // have it in their caches. A fixed MAC may belong to another server by now.
        let earlier_mac = instance
            .interfaces()
            .get(position)
            .map(|interface| interface.mac);
        let kept_mac = earlier_mac.filter(|mac| mac[0] == wiring::GENERATED_MAC_PREFIX);
        interfaces.push(match link.fixed_mac.map(|mac| *mac).or(kept_mac) {
            Some(mac) => Interface {
                segment,
                mac,
                is_unplugged: false,
            },
            None => wiring::new_interface(state, segment),
        });
    }
    let member = Member {
        lab: lab.id,
        server: server.name,
        digest: server.digest,
        is_aside: instance.is_aside(),
        since: instance.member().map_or(state.time, |member| member.since),
        granted: instance
            .member()
            .map_or(granted, |member| member.granted.at_least(&granted)),
    };
    let wiring = Wiring {
        interfaces,
        is_confined: server.is_confined,
        naming: server.naming,
        member: Some(member),
    };
    wiring::set(state, id, wiring)
}

fn ensure_segment(state: &mut State, lab: &Lab, name: &Name) -> Result<SegmentId, Refusal> {
    let name = Name::general(&lab.segment_name(name));
    let name = name.map_err(|error| Refusal::invalid("segment", error.to_string()))?;
    let existing = segment::by_name(state, lab.project, name.as_str());
    if let Some(segment) = existing.filter(|segment| segment.lab == Some(lab.id)) {
        return Ok(segment.id);
    }
    // The id is unique because the lab's id is random, and each new segment raises the counter.
    let id = SegmentId(lab.id.0.wrapping_add(state.network_number_max.into()));
    segment::create(state, lab.project, id, name, lab.network, Some(lab.id))?;
    Ok(id)
}

fn segments(state: &State, lab: &Lab) -> Vec<SegmentId> {
    let own = segment::of_project(state, lab.project).filter(|segment| segment.lab == Some(lab.id));
    own.map(|segment| segment.id).collect()
}

fn delete_empty_segments(state: &mut State, lab: &Lab) -> Result<(), Refusal> {
    for id in segments(state, lab) {
        if segment::members(state, id).next().is_none() {
            segment::delete(state, lab.project, id)?;
        }
    }
    Ok(())
}

fn power_all(state: &mut State, id: LabId, action: PowerAction) -> Result<(), Refusal> {
    let members = super::members(state, id).into_iter();
    let members = members.filter(|(_, member)| action != PowerAction::Start || !member.is_aside());
    let commands = members.map(|(_, member)| ChangeInstance {
        project: member.project,
        instance: member.id,
        action,
        force: false,
        by_name: false,
    });
    for command in Vec::from_iter(commands) {
        power::change(state, &command)?;
    }
    Ok(())
}

/// Returns the names of the classes whose students have copies of the lab.
fn classes_of<'a>(state: &'a State, lab: &Lab) -> std::collections::BTreeSet<&'a str> {
    let seats = child::living(state, lab.project).filter_map(|child| child.seat.as_ref());
    seats
        .filter(|seat| seat.lab == Some(lab.id))
        .map(|seat| seat.class.as_str())
        .collect()
}

fn delete(state: &mut State, id: LabId) -> Result<(), Refusal> {
    let lab = resource::get::<Lab>(state, &id)?.clone();
    if let Some(class) = classes_of(state, &lab).first() {
        let why = format!(
            "is the lab of class `{class}`; give the class another with `cloudctl class template`, or \
             delete the class first"
        );
        return Err(Refusal::conflict(Kind::Lab, &lab.name, why));
    }
    power_all(state, id, PowerAction::Delete)?;
    for segment in segments(state, &lab) {
        segment::delete(state, lab.project, segment)?;
    }
    state.derived.network.labs.remove(&(lab.project, id));
    state.labs.remove(&id);
    state.derived.files.touched.insert(lab.project);
    Ok(())
}

pub(crate) fn note(state: &State, command: &ChangeLab) -> Note {
    let about = |action| Note::about::<Lab>(action, state, &command.id);
    let note = match &command.change {
        LabEdit::Up(up) if up.resets.is_empty() => {
            Note::new("lab.up", Kind::Lab, command.id, &up.name)
                .detail(format!("{} launched", up.launches.len()))
        }
        LabEdit::Up(_) | LabEdit::EndReset { .. } => about("lab.reset"),
        LabEdit::Wake => about("lab.wake"),
        LabEdit::Sleep | LabEdit::SleepIfIdle => about("lab.sleep"),
        LabEdit::Stop => about("lab.stop"),
        LabEdit::Delete => about("lab.delete"),
    };
    note.in_project(command.project)
}
