//! Weekly timetables, of one instance or of a whole class. They start the instances ahead of a lesson
//! and put them to sleep after it.
//!
//! Controllers may have different rules for time zones, so the state machine knows only the current
//! period, and the leader works out the next one.

use minicbor::{Decode, Encode};
use nube_types::limits::{LEAD_SECONDS_MAX, LESSONS_PER_WEEK_MAX};
use nube_types::{InstanceId, Name, ProjectId, TimestampMs};

use crate::billing::{account, budget};
use crate::cluster::event::Note;
use crate::cluster::problem;
use crate::command::{ChangeInstance, PowerAction};
use crate::compute::instance::sleep::{self, Request};
use crate::compute::instance::{self, DesiredState, Instance, InstanceState, power};
use crate::compute::room;
use crate::identity::class;
use crate::table::Record;
use crate::{Kind, Outcome, Refusal, State};

pub const WEEK_S: u32 = 7 * 86_400;

/// Both times are read off the clock of the week's zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Lesson {
    /// The seconds since Monday began.
    #[n(0)]
    pub start_s: u32,
    #[n(1)]
    pub length_s: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Week {
    /// A name of the IANA database, such as `Europe/Berlin`.
    #[n(0)]
    pub zone: String,
    #[n(1)]
    pub lessons: Vec<Lesson>,
    /// The instances start this long before a lesson.
    #[n(2)]
    pub lead_s: u32,
    /// Between lessons, nobody can start or wake the instances. Only a class can have this.
    #[n(3)]
    pub is_binding: bool,
}

/// A lesson with its lead time, or the time between two of those.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Period {
    #[n(0)]
    pub is_open: bool,
    #[n(1)]
    pub until: TimestampMs,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Timetable {
    #[n(0)]
    pub week: Week,
    #[n(1)]
    pub period: Period,
    /// When it last opened or closed.
    #[n(2)]
    pub since: TimestampMs,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct InstanceTimetable {
    #[n(0)]
    pub instance: InstanceId,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub timetable: Timetable,
}

impl Record for InstanceTimetable {
    type Key = InstanceId;

    fn key(&self) -> InstanceId {
        self.instance
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Owner {
    #[n(0)]
    Instance(#[n(0)] ProjectId, #[n(1)] InstanceId),
    #[n(1)]
    Class(#[n(0)] ProjectId, #[n(1)] Name),
}

impl Week {
    pub fn check(&self) -> Result<(), Refusal> {
        if !(1..=LESSONS_PER_WEEK_MAX).contains(&self.lessons.len()) {
            let rule = format!(
                "{} is not 1 to {LESSONS_PER_WEEK_MAX} in a week",
                self.lessons.len()
            );
            return Err(Refusal::invalid("lessons", rule));
        }
        let fits =
            |lesson: &Lesson| lesson.start_s < WEEK_S && (1..=WEEK_S).contains(&lesson.length_s);
        if !self.lessons.iter().all(fits) {
            return Err(Refusal::invalid(
                "lessons",
                "each begins within the week, and lasts at most a week",
            ));
        }
        if self.lead_s > LEAD_SECONDS_MAX {
            let rule = format!("{} s is more than {LEAD_SECONDS_MAX} s", self.lead_s);
            return Err(Refusal::invalid("lead_seconds", rule));
        }
        Ok(())
    }
}

pub fn all(state: &State) -> impl Iterator<Item = (Owner, &Timetable)> {
    let of_instances = state.timetables.iter().map(|record| {
        (
            Owner::Instance(record.project, record.instance),
            &record.timetable,
        )
    });
    let of_classes = state.classes.iter().filter_map(|class| {
        let timetable = class.hours.as_ref()?;
        Some((Owner::Class(class.parent, class.name.clone()), timetable))
    });
    of_instances.chain(of_classes)
}

pub fn get<'a>(state: &'a State, owner: &Owner) -> Option<&'a Timetable> {
    match owner {
        Owner::Instance(project, id) => {
            let record = state
                .timetables
                .get(id)
                .filter(|record| record.project == *project);
            record.map(|record| &record.timetable)
        }
        Owner::Class(parent, name) => state
            .classes
            .get(&(*parent, name.to_string()))?
            .hours
            .as_ref(),
    }
}

fn binding(state: &State, project: ProjectId) -> Option<&Timetable> {
    let hours = class::of_child(state, project)?.hours.as_ref();
    hours.filter(|timetable| timetable.week.is_binding)
}

/// Returns whether the hours of the project's class forbid its instances to run now.
pub fn is_closed(state: &State, project: ProjectId) -> bool {
    binding(state, project).is_some_and(|timetable| !timetable.period.is_open)
}

/// Returns the beginning and the end of the time for which the project's instances may be billed, if
/// its class limits that. It holds even if the entry that closes the class comes late.
pub(crate) fn billable_window(
    state: &State,
    project: ProjectId,
) -> Option<(TimestampMs, TimestampMs)> {
    let open = binding(state, project).filter(|timetable| timetable.period.is_open)?;
    Some((open.since, open.period.until))
}

/// Returns the earliest time from which a wake that a host reports late can be billed. Before it,
/// the hours of the project's class may have forbidden the instance to run.
pub(crate) fn billable_since(state: &State, project: ProjectId) -> Option<TimestampMs> {
    let opened_at = billable_window(state, project).map(|(since, _)| since);
    opened_at.max(class::of_child(state, project)?.binding_changed_at)
}

/// Refuses to let an instance run outside its class's hours.
pub(crate) fn check_open(state: &State, instance: &Instance) -> Result<(), Refusal> {
    if !is_closed(state, instance.project) {
        return Ok(());
    }
    let why = "runs only during its class's hours; the teacher can open the class now with \
               `cloudctl class open`";
    Err(Refusal::conflict(Kind::Instance, &instance.name, why))
}

/// Leaves an instance that is launched outside its class's hours stopped until the next lesson.
pub(crate) fn defer_first_start(state: &State, instance: &mut Instance, awaits_lesson: bool) {
    let hours = class::of_child(state, instance.project).and_then(|class| class.hours.as_ref());
    if hours.is_some_and(|hours| !hours.period.is_open && (hours.week.is_binding || awaits_lesson))
    {
        instance.desired = DesiredState::Stopped;
        instance.state = InstanceState::Stopping;
        instance.reason = crate::Reason::OutsideHours.to_string();
    }
}

/// Sets or removes a timetable. It acts on the instances only if it begins or ends a lesson, or is
/// binding between lessons.
pub(crate) fn set(
    state: &mut State,
    owner: Owner,
    plan: Option<(Week, Period)>,
) -> Result<Outcome, Refusal> {
    match &owner {
        Owner::Instance(project, id) => drop(instance::living(state, *project, *id)?),
        Owner::Class(parent, name) => drop(class::find(state, *parent, name)?),
    }
    if let Some((week, _)) = &plan {
        week.check()?;
        if week.is_binding && matches!(owner, Owner::Instance(..)) {
            return Err(Refusal::invalid(
                "binding",
                "only the hours of a class can be binding",
            ));
        }
    }
    let old = get(state, &owner).cloned();
    if old.as_ref().is_some_and(|old| {
        old.week.is_binding && old.period.is_open && old.period.until < state.time
    }) {
        let why = "the last lesson is just ending; try again in a few seconds";
        return Err(Refusal::blocked(
            Kind::Project,
            account::project_name(state, project_of(&owner)),
            why,
        ));
    }
    let was_open = old.as_ref().is_some_and(|old| old.period.is_open);
    match plan {
        None => put(state, &owner, None),
        Some((week, period)) if period.is_open != was_open || (week.is_binding && !was_open) => {
            enter(state, &owner, week, period)
        }
        Some((week, period)) => put(
            state,
            &owner,
            Some(Timetable {
                week,
                period,
                since: old.map_or(state.time, |old| old.since),
            }),
        ),
    }
    Ok(Outcome::Done)
}

fn project_of(owner: &Owner) -> ProjectId {
    match owner {
        Owner::Instance(project, _) | Owner::Class(project, _) => *project,
    }
}

/// Begins the period that follows the one that ends at `after`. Nothing changes if the timetable
/// has another period by now.
#[allow(clippy::unnecessary_wraps, reason = "the signature of an effect")]
pub(crate) fn advance(
    state: &mut State,
    owner: Owner,
    after: TimestampMs,
    next: Period,
) -> Result<Outcome, Refusal> {
    let due = get(state, &owner)
        .filter(|timetable| timetable.period.until == after && after <= state.time);
    match due.cloned() {
        None => {}
        Some(timetable) if timetable.period.is_open == next.is_open => {
            put(
                state,
                &owner,
                Some(Timetable {
                    period: next,
                    ..timetable
                }),
            );
        }
        Some(timetable) => enter(state, &owner, timetable.week, next),
    }
    Ok(Outcome::Done)
}

fn put(state: &mut State, owner: &Owner, timetable: Option<Timetable>) {
    match (owner, timetable) {
        (Owner::Instance(_, id), None) => state.timetables.remove(id),
        (&Owner::Instance(project, instance), Some(timetable)) => {
            state.timetables.put(InstanceTimetable {
                instance,
                project,
                timetable,
            });
        }
        (Owner::Class(parent, name), hours) => {
            if let Ok(mut class) = class::find(state, *parent, name) {
                let new_week = hours.as_ref().map(|new| &new.week);
                let old_week = class.hours.as_ref().map(|old| &old.week);
                if old_week.is_some_and(|old| old.is_binding) && old_week != new_week {
                    class.binding_changed_at = Some(state.time);
                }
                class::store(state, class::Class { hours, ..class });
                let seats = class::seats(state, *parent, name);
                let instances = seats.flat_map(|child| state.instances_of(child.project, None));
                for id in Vec::from_iter(instances.map(|instance| instance.id)) {
                    room::review(state, id);
                }
            }
        }
    }
}

/// Stores the timetable with this period, and starts, halts or puts to sleep its instances.
fn enter(state: &mut State, owner: &Owner, week: Week, period: Period) {
    let projects = match owner {
        Owner::Instance(project, _) => vec![*project],
        Owner::Class(parent, name) => class::seats(state, *parent, name)
            .map(|child| child.project)
            .collect(),
    };
    // The runs end while the old period still limits them.
    let halts = week.is_binding && !period.is_open;
    for project in projects.iter().filter(|_| halts) {
        budget::halt_outside_hours(state, *project);
    }
    let continued = get(state, owner).filter(|old| old.period.is_open == period.is_open);
    let since = continued.map_or(state.time, |old| old.since);
    put(
        state,
        owner,
        Some(Timetable {
            week,
            period,
            since,
        }),
    );

    let instances = projects
        .iter()
        .flat_map(|project| state.instances_of(*project, None));
    let affected = instances.filter(|instance| match owner {
        Owner::Instance(_, id) => instance.id == *id,
        Owner::Class(..) => {
            instance.desired != DesiredState::Deleted && !(period.is_open && instance.is_aside())
        }
    });
    for id in Vec::from_iter(affected.map(|instance| instance.id)) {
        // The instance is read again, because starting another server of its lab may change it.
        let Some(instance) = state.instances.get(&id).cloned() else {
            continue;
        };
        if budget::is_halted(state, instance.project) {
            // A limit or an end has told the project why. When it is lifted, the period decides.
            if instance.is_held_asleep() && !halts {
                sleep::hold::set_awake_afterwards(state, instance, period.is_open);
            }
        } else if let Err(refusal) = apply_period(state, &instance, period) {
            let name = format!("timetable of {}", instance.name);
            problem::record_incident(state, instance.project, name, refusal.to_string());
        }
    }
}

/// Starts or wakes the instance, or puts it to sleep.
fn apply_period(state: &mut State, instance: &Instance, period: Period) -> Result<(), Refusal> {
    if instance.is_held_asleep() && class::collection::is_being_collected(state, instance) {
        sleep::hold::set_awake_afterwards(state, instance.clone(), period.is_open);
        return Ok(());
    }
    if period.is_open {
        let start = ChangeInstance {
            project: instance.project,
            instance: instance.id,
            action: PowerAction::Start,
            force: false,
            by_name: false,
        };
        return power::change(state, &start).map(drop);
    }
    if instance.wait().is_some() && instance.desired == DesiredState::Running {
        room::queue::leave(state, instance.clone(), crate::Reason::OutsideTimetable);
        return Ok(());
    } else if instance.device_need().is_some() && instance.desired == DesiredState::Running {
        power::stop_unless_lost(state, instance.clone(), crate::Reason::OutsideTimetable);
        return Ok(());
    } else if let Some(room) = instance.room.as_ref().filter(|room| room.resumes) {
        let room = Some(Box::new(room::Room {
            resumes: false,
            ..(**room).clone()
        }));
        instance::store(
            state,
            Instance {
                room,
                ..instance.clone()
            },
        );
    }
    let is_running =
        (instance.desired, instance.state) == (DesiredState::Running, InstanceState::Running);
    if is_running && !instance.is_asleep() && !instance.is_hibernated() {
        sleep::request(state, instance.project, instance.id, Request::Sleep)?;
    }
    Ok(())
}

pub(crate) fn note(state: &State, owner: Owner, plan: Option<(Week, Period)>) -> Note {
    // The same week with another open period is an extra lesson.
    if let (Owner::Class(parent, name), Some((week, period))) = (&owner, &plan)
        && period.is_open
        && get(state, &owner).is_some_and(|old| old.week == *week && old.period != *period)
    {
        let detail = format!("{name}: until {}", nube_billing::rfc3339(period.until));
        return account::note("class.open", state, *parent).detail(detail);
    }
    let change = plan.map_or("removed".to_owned(), |(week, _)| {
        format!("{} a week in {}", week.lessons.len(), week.zone)
    });
    match owner {
        Owner::Instance(project, id) => {
            Note::of_instance("instance.timetable", state, project, id).detail(change)
        }
        Owner::Class(parent, name) => {
            account::note("class.hours", state, parent).detail(format!("{name}: {change}"))
        }
    }
}
