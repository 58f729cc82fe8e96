//! The room that class hours reserve. At each lesson, the servers of all classes that meet then must
//! fit beside the firm instances, which neither sleep nor stop for a lesson. Every other instance
//! only borrows that room.

use std::collections::{BTreeMap, BTreeSet};

use nube_state::compute::room;
use nube_state::compute::timetable::{Period, Week};
use nube_state::identity::child;
use nube_state::identity::class::Class;
use nube_state::{Command, DesiredState, Instance, State, apply};
use nube_types::{Mib, NodeId, ProjectId, TimestampMs};
use tonic::Status;

use crate::wire::status;
use crate::wire::timetable::period_at;

/// Timetables repeat each week.
const WEEK_MS: u64 = 7 * 86_400_000;
pub const CLASS_ADVICE: &str =
    "choose other times or smaller servers, or ask the operator for more room";
const INSTANCE_ADVICE: &str = "choose a smaller type, or a VM of a type that releases its memory";

/// How many servers need each amount of memory and vCPUs.
pub type Demand = BTreeMap<(Mib, u32), u64>;

/// A class's claim on the hosts.
pub struct Claim {
    pub class: (ProjectId, String),
    pub demand: Demand,
    /// The start and end of its lessons in the coming week, with their lead times.
    lessons: Vec<(TimestampMs, TimestampMs)>,
}

impl Claim {
    pub fn new(state: &State, class: (ProjectId, String), (week, period): (&Week, Period)) -> Self {
        let mut lessons = Vec::new();
        let mut start = state.time;
        let mut next = Some(period);
        while let Some(period) = next.filter(|_| start.since_ms(state.time) <= WEEK_MS) {
            if period.is_open && start < period.until {
                lessons.push((start, period.until));
            }
            start = start.max(period.until);
            // The loop of the timetables reports a time zone that cannot be used.
            next = period_at(week, start)
                .ok()
                .filter(|next| next.until > start);
        }
        let demand = state
            .classes
            .get(&class)
            .map(|stored| demand_of(state, stored));
        Self {
            class,
            demand: demand.unwrap_or_default(),
            lessons,
        }
    }

    pub fn add(&mut self, (vcpus, memory, _): room::Size, count: u64) {
        *self.demand.entry((memory, vcpus)).or_default() += count;
    }

    fn meets_at(&self, time: TimestampMs) -> bool {
        self.lessons
            .iter()
            .any(|(start, end)| (*start..*end).contains(&time))
    }
}

/// Counts the servers of a class by size. A VM with a device is left out, because it waits in the
/// queue even during a lesson.
fn demand_of(state: &State, class: &Class) -> Demand {
    let mut demand = Demand::new();
    let has_ended =
        |project: &ProjectId| child::get(state, *project).is_some_and(child::Child::has_ended);
    let students = class
        .students(state)
        .into_iter()
        .filter(|project| !has_ended(project));
    for instance in students.flat_map(|project| state.instances_of(project, None)) {
        if instance.desired != DesiredState::Deleted
            && !instance.is_aside()
            && instance.device_need().is_none()
        {
            let (vcpus, memory, _) = instance.running_size();
            *demand.entry((memory, vcpus)).or_default() += 1;
        }
    }
    demand
}

/// A lesson whose servers do not all fit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortfall {
    pub servers: u64,
    pub at: TimestampMs,
    pub classes: Vec<(ProjectId, String)>,
}

pub struct Reservations {
    /// The memory and the vCPUs of each host that a lesson can get.
    room: BTreeMap<NodeId, (u64, u64)>,
    pub claims: Vec<Claim>,
}

impl Reservations {
    /// Computes the claims and the room. A host that is down or drained counts, because that state is
    /// temporary.
    pub fn of(state: &State) -> Self {
        let claims = state.classes.iter().filter_map(|class| {
            let hours = class.hours.as_ref()?;
            Some(Claim::new(
                state,
                (class.parent, class.name.to_string()),
                (&hours.week, hours.period),
            ))
        });
        let room = state.hosts().map(|host| {
            let used = state.node_use(host.facts.id);
            let memory = host
                .memory_promised_max()
                .0
                .saturating_sub(used.firm_memory.0);
            let vcpus = host
                .vcpus_promised_max()
                .saturating_sub(used.firm_vcpus.into());
            (host.facts.id, (memory, vcpus))
        });
        Self {
            room: room.collect(),
            claims: claims.collect(),
        }
    }

    pub fn shortfall(&self) -> Option<Shortfall> {
        worst(self.shortfalls_with(&self.room))
    }

    /// Returns whether a firm instance could run on the host without taking room from a lesson.
    pub fn admit(&self, host: NodeId, size: room::Size) -> bool {
        let mut room = self.room.clone();
        subtract(&mut room, host, size);
        total(&self.shortfalls_with(&room)) <= total(&self.shortfalls_with(&self.room))
    }

    /// Returns a host that could take the instance, if lessons need every such host, so that the
    /// instance would wait in vain.
    fn shut_out_of(&self, state: &State, instance: &Instance) -> Option<NodeId> {
        let needs_firm_room = instance
            .room
            .as_ref()
            .is_some_and(|room| room.is_firm && !room.is_held);
        if !needs_firm_room || instance.desired == DesiredState::Deleted {
            return None;
        }
        let size = instance.running_size();
        let mut hosts = state
            .hosts()
            .filter(|host| room::could_fit(host, size, instance.device_need()))
            .map(|host| host.facts.id)
            .peekable();
        let first = *hosts.peek()?;
        hosts.all(|host| !self.admit(host, size)).then_some(first)
    }

    /// Subtracts a planned firm instance from the host's room.
    pub fn take(&mut self, host: NodeId, size: room::Size) {
        subtract(&mut self.room, host, size);
    }

    /// Returns the lessons that do not fit into `room`. Demand peaks at the start of some lesson, so
    /// only those times are tried.
    fn shortfalls_with(&self, room: &BTreeMap<NodeId, (u64, u64)>) -> Vec<Shortfall> {
        let starts = self
            .claims
            .iter()
            .flat_map(|claim| &claim.lessons)
            .map(|(start, _)| *start);
        let shortfalls = BTreeSet::from_iter(starts).into_iter().map(|at| {
            let meeting = || self.claims.iter().filter(move |claim| claim.meets_at(at));
            let mut demand = Demand::new();
            for (size, count) in meeting().flat_map(|claim| &claim.demand) {
                *demand.entry(*size).or_default() += count;
            }
            Shortfall {
                servers: left_over(Vec::from_iter(room.values().copied()), &demand),
                at,
                classes: meeting().map(|claim| claim.class.clone()).collect(),
            }
        });
        shortfalls
            .filter(|shortfall| shortfall.servers > 0)
            .collect()
    }
}

fn subtract(room: &mut BTreeMap<NodeId, (u64, u64)>, host: NodeId, (vcpus, memory, _): room::Size) {
    if let Some((free_memory, free_vcpus)) = room.get_mut(&host) {
        *free_memory = free_memory.saturating_sub(memory.0);
        *free_vcpus = free_vcpus.saturating_sub(vcpus.into());
    }
}

fn total(shortfalls: &[Shortfall]) -> u64 {
    shortfalls.iter().map(|shortfall| shortfall.servers).sum()
}

fn worst(shortfalls: Vec<Shortfall>) -> Option<Shortfall> {
    shortfalls
        .into_iter()
        .max_by_key(|shortfall| (shortfall.servers, std::cmp::Reverse(shortfall.at)))
}

/// Packs the servers onto the hosts, the largest first. Returns the number of those that do not fit.
fn left_over(mut hosts: Vec<(u64, u64)>, demand: &Demand) -> u64 {
    let mut left_over = 0;
    for (&(Mib(memory), vcpus), &count) in demand.iter().rev() {
        let mut unplaced = count;
        for (free_memory, free_vcpus) in &mut hosts {
            let placed = unplaced
                .min(*free_memory / memory.max(1))
                .min(*free_vcpus / u64::from(vcpus.max(1)));
            *free_memory -= placed * memory;
            *free_vcpus -= placed * u64::from(vcpus);
            unplaced -= placed;
        }
        left_over += unplaced;
    }
    left_over
}

/// Returns whether any class has hours.
pub fn exist(state: &State) -> bool {
    state.classes.iter().any(|class| class.hours.is_some())
}

/// Refuses a change after which more servers of the week's lessons would lack room than before. The
/// caller's project learns the names of its own classes only.
pub fn check_change(
    before: &Reservations,
    after: &Reservations,
    project: ProjectId,
    advice: &str,
) -> Result<(), Status> {
    let old = before.shortfalls_with(&before.room);
    let mut new = after.shortfalls_with(&after.room);
    let has_grown = total(&new) > total(&old);
    new.retain(|shortfall| !old.contains(shortfall));
    let Some(shortfall) = worst(new).filter(|_| has_grown) else {
        return Ok(());
    };
    let (own, others): (Vec<_>, Vec<_>) = shortfall
        .classes
        .iter()
        .partition(|(parent, _)| *parent == project);
    let mut names = Vec::from_iter(own.iter().map(|(_, name)| format!("`{name}`")));
    names.extend(
        (!others.is_empty()).then(|| format!("{} of other projects' classes", others.len())),
    );
    Err(status::no_capacity(format!(
        "the hosts would lack room for {} at {}, during the lesson or lead time of {}; {advice}",
        nube_present::text::plural(shortfall.servers as usize, "server"),
        nube_present::text::time(shortfall.at.0),
        names.join(", ")
    )))
}

/// Returns whether the command can add to a lesson's demand, or to the firm instances.
fn takes_room(command: &Command) -> bool {
    use nube_state::compute::lab::change::LabEdit;
    use nube_state::compute::timetable::Owner;
    match command {
        Command::LaunchInstances(_)
        | Command::LaunchWithVolumes(_)
        | Command::ResizeInstance(_)
        | Command::StepScalingGroup(_)
        | Command::SetTimetable(Owner::Class(..), _) => true,
        Command::ChangeLab(lab) => matches!(lab.change, LabEdit::Up(_)),
        _ => false,
    }
}

/// Returns the project whose instances the command changes. A parent launches in its children.
fn target_project(command: &Command, caller: ProjectId) -> ProjectId {
    match command {
        Command::LaunchInstances(launch) => launch.project,
        Command::ChangeLab(lab) => lab.project,
        _ => caller,
    }
}

/// Refuses a client's command that would take a lesson's room. `project` is the caller's.
pub fn check(state: &State, project: ProjectId, command: &Command) -> Result<(), Status> {
    if !takes_room(command) || !(exist(state) || matches!(command, Command::SetTimetable(..))) {
        return Ok(());
    }
    // A command that is refused gets its own error when it is applied.
    let Ok(changed) = apply::previewed(state, command) else {
        return Ok(());
    };
    let (before, after) = (Reservations::of(state), Reservations::of(&changed));
    if let Command::SetTimetable(_, plan) = command {
        let advice = if plan.is_some() {
            CLASS_ADVICE
        } else {
            "stop the class's servers first"
        };
        return check_change(&before, &after, project, advice);
    }
    check_change(&before, &after, project, INSTANCE_ADVICE)?;

    let was_shut_out = |id| {
        state
            .instances
            .get(id)
            .is_some_and(|old| before.shut_out_of(state, old).is_some())
    };
    let mut instances = changed.instances_of(target_project(command, project), None);
    let shut_out = instances.find_map(|instance| {
        let host = after.shut_out_of(&changed, instance)?;
        (!was_shut_out(&instance.id)).then_some((instance, host))
    });
    let Some((instance, host)) = shut_out else {
        return Ok(());
    };
    // The refusal names the lesson that would lack room if the instance ran.
    let mut if_running = Reservations::of(&changed);
    if_running.take(host, instance.running_size());
    let advice = format!(
        "`{}` cannot give way to lessons, so it could never start; {INSTANCE_ADVICE}",
        instance.name
    );
    check_change(&after, &if_running, project, &advice)
}

#[cfg(test)]
mod test {
    use nube_state::compute::lab::change::{ChangeLab, LabEdit};

    use super::*;

    #[test]
    fn a_change_that_a_parent_makes_in_a_child_is_checked_in_that_child() {
        let (parent, child) = (ProjectId(1), ProjectId(2));
        let in_child = Command::ChangeLab(Box::new(ChangeLab {
            project: child,
            id: nube_types::LabId(1),
            change: LabEdit::Wake,
        }));
        assert_eq!(target_project(&in_child, parent), child);
        assert_eq!(target_project(&Command::ConfirmClock(), parent), parent);
    }

    #[test]
    fn servers_are_packed_host_by_host_within_both_memory_and_vcpus() {
        let demand = Demand::from([((Mib(600), 1), 2), ((Mib(300), 1), 3)]);
        assert_eq!(left_over(vec![(1200, 8), (900, 8)], &demand), 0);
        assert_eq!(left_over(vec![(1100, 8), (1100, 8)], &demand), 1);
        assert_eq!(left_over(vec![(9000, 2), (9000, 1)], &demand), 2);
    }
}
