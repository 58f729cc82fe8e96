//! Child projects, one level deep. A child is an ordinary project, except that its parent gives it
//! its quota and its limits, pays its bill, and administers it.
//!
//! ```text
//! active ──► warned ──► ended ──► closing ──► deleted ──► forgotten, once it is invoiced
//!    ▲──────────┴─────────┘ a later end
//! ```

pub mod end;
pub mod limits;
pub mod parent;
pub mod seat;
pub mod template;

use minicbor::{Decode, Encode};
use nube_billing::UtcMonth;
use nube_types::{Name, Nanos, NetworkId, ProjectId};

use self::end::Phase;
use self::limits::Limits;
use self::seat::Seat;
use crate::billing::budget::child_limit;
use crate::billing::{account, budget};
use crate::cluster::event::Note;
use crate::command::CreateProject;
use crate::identity::project::{self, Project, closure};
use crate::table::Record;
use crate::{Account, Kind, Outcome, Quota, Refusal, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Child {
    #[n(0)]
    pub parent: ProjectId,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub limits: Limits,
    #[n(3)]
    pub phase: Phase,
    /// The seat is `None` for a child that belongs to no class.
    #[n(4)]
    pub seat: Option<Seat>,
    /// The sum of its lines on the parent's invoices.
    #[n(5)]
    pub invoiced: Nanos,
    /// The spending limit does not act on earlier months than the one in which it was set.
    #[n(6)]
    pub limit_set_in: UtcMonth,
    /// The last month in which the spending limit was reached.
    #[n(7)]
    pub limit_reached_in: Option<UtcMonth>,
    /// Its people were taken off the roster, and it waits for its deletion.
    #[n(8)]
    pub removed: Option<seat::Removed>,
}

impl Record for Child {
    type Key = (ProjectId, ProjectId);

    fn key(&self) -> Self::Key {
        (self.parent, self.project)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateChild {
    #[n(0)]
    pub parent: ProjectId,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub name: Name,
    #[n(3)]
    pub network: NetworkId,
    #[n(4)]
    pub quota: Quota,
    #[n(5)]
    pub limits: Limits,
    #[n(6)]
    pub seat: Option<Seat>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct UpdateChild {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub quota: Quota,
    #[n(2)]
    pub limits: Limits,
}

/// Returns the parent of a child, also after the child's deletion.
pub fn parent_of(state: &State, project: ProjectId) -> Option<ProjectId> {
    state.accounts.get(&project)?.parent
}

/// Returns the project whose invoice has this project's usage.
pub fn payer(state: &State, project: ProjectId) -> ProjectId {
    parent_of(state, project).unwrap_or(project)
}

/// Returns the project's record as a child. A deleted child keeps it until it is invoiced.
pub fn get(state: &State, project: ProjectId) -> Option<&Child> {
    state.children.get(&(parent_of(state, project)?, project))
}

/// Returns the children in id order, with the deleted ones that are not invoiced yet.
pub fn billed_to(state: &State, parent: ProjectId) -> impl Iterator<Item = &Child> {
    let children = state.children.range_from((parent, ProjectId(0)));
    children.take_while(move |child| child.parent == parent)
}

/// Returns the children that exist, in id order.
pub fn living(state: &State, parent: ProjectId) -> impl Iterator<Item = &Child> {
    billed_to(state, parent).filter(|child| !matches!(child.phase, Phase::Deleted(_)))
}

/// Returns the project and those that it pays for.
pub fn family(state: &State, project: ProjectId) -> impl Iterator<Item = ProjectId> {
    let children = billed_to(state, project).map(|child| child.project);
    std::iter::once(project).chain(children)
}

/// Returns a child that can still be changed.
pub(crate) fn find(state: &State, project: ProjectId) -> Result<&Child, Refusal> {
    let name = &project::find(state, project)?.name;
    if closure::running(state, project).is_some() {
        return Err(Refusal::conflict(Kind::Project, name, "is being closed"));
    }
    get(state, project).ok_or_else(|| Refusal::conflict(Kind::Project, name, "is no child"))
}

/// Refuses a setting of invoices for a project that gets none.
pub(crate) fn check_pays_itself(state: &State, project: ProjectId) -> Result<(), Refusal> {
    let Some(parent) = parent_of(state, project) else {
        return Ok(());
    };
    let parent = account::project_name(state, parent);
    let why = format!("is billed to its parent; do this in `{parent}`");
    Err(Refusal::blocked(
        Kind::Project,
        account::project_name(state, project),
        why,
    ))
}

pub(crate) fn create(state: &mut State, command: &CreateChild) -> Result<Outcome, Refusal> {
    let isolation = project::find(state, command.parent)?.isolation();
    budget::check_limit(state, command.parent)?;
    command.limits.check(state, &Limits::default())?;
    parent::check_room(state, command.parent, 1)?;
    parent::check_quota(state, command.parent, &Quota::NONE, &command.quota)?;
    if let Some(lab) = command.seat.as_ref().and_then(|seat| seat.lab) {
        template::check_lab(state, crate::resource::owned(state, command.parent, &lab)?)?;
    }
    // A deleted project's usage must not reach another payer.
    let has_history = state.accounts.get(&command.project).is_some();
    if has_history {
        return Err(Refusal::IdTaken(command.project.to_string()));
    }
    let new_project = CreateProject {
        id: command.project,
        name: command.name.clone(),
        network: command.network,
        quota: Some(command.quota),
    };
    project::create(state, &new_project)?;
    project::bind_isolation(state, command.project, isolation);
    state.accounts.put(Account {
        parent: Some(command.parent),
        ..account::get_or_default(state, command.project)
    });
    state.parents.update(&command.parent, |parent| {
        parent.children += 1;
        parent.replace_quota(&Quota::NONE, &command.quota);
    });
    let child = Child {
        parent: command.parent,
        project: command.project,
        limits: command.limits.clone(),
        phase: Phase::Active,
        seat: command.seat.clone(),
        invoiced: Nanos(0),
        limit_set_in: UtcMonth::containing(state.time),
        limit_reached_in: None,
        removed: None,
    };
    store(state, child);
    crate::identity::class::exam::join(state, command.project);
    Ok(Outcome::Project(command.project))
}

pub(crate) fn update(state: &mut State, command: &UpdateChild) -> Result<Outcome, Refusal> {
    let project = command.project;
    let child = find(state, project)?;
    let key = child.key();
    let old = child.limits.clone();
    let new = &command.limits;
    new.check(state, &old)?;
    if child.removed.is_some() && new.ends_at != old.ends_at {
        let why = "was removed from its class; put its people on the roster again first";
        return Err(Refusal::conflict(
            Kind::Project,
            &project::find(state, project)?.name,
            why,
        ));
    }
    project::set_quota(state, project, command.quota)?;
    // The old limit acts first, so that its excess is waived.
    budget::act_and_waive(state, project);
    state.children.update(&key, |child| {
        child.limits = new.clone();
        if new.ends_at != old.ends_at {
            child.phase = Phase::Active;
        }
    });
    if (new.spending, new.is_monthly) != (old.spending, old.is_monthly) {
        child_limit::restart(state, project);
    }
    if new.idle_sleep_s != old.idle_sleep_s {
        limits::replace_idle_sleep(state, project, old.idle_sleep_s);
    }
    Ok(Outcome::Project(project))
}

/// Stores a child whose seat may have changed.
fn store(state: &mut State, child: Child) {
    let before = state.children.get(&child.key());
    for attendance in before.into_iter().flat_map(Child::attendances) {
        state.derived.attendances.remove(&attendance);
    }
    state.derived.attendances.extend(child.attendances());
    state.children.put(child);
}

/// Returns a deleted child's quota to its parent, and drops the names of its people.
pub(crate) fn forget_project(state: &mut State, project: &Project) {
    let Some(mut child) = get(state, project.id).cloned() else {
        return state.parents.remove(&project.id);
    };
    state.parents.update(&child.parent, |parent| {
        parent.children -= 1;
        parent.deleted_children += 1;
        parent.replace_quota(&project.quota, &Quota::NONE);
    });
    let seat = child.seat.take();
    let parent = child.parent;
    child.removed = None;
    child.limits = Limits::default();
    child.phase = Phase::Deleted(UtcMonth::containing(state.time));
    store(state, child);
    if let Some(seat) = seat {
        crate::identity::class::forget_seat(state, parent, &seat.class, project.id);
    }
}

/// Drops the deleted children whose last month is invoiced.
pub(crate) fn forget_invoiced(state: &mut State, invoiced: UtcMonth) {
    let is_settled =
        |child: &&Child| matches!(child.phase, Phase::Deleted(last) if last <= invoiced);
    let settled = state.children.iter().filter(is_settled);
    for (parent, project) in Vec::from_iter(settled.map(Child::key)) {
        state.children.remove(&(parent, project));
        state.parents.update(&parent, |parent| {
            parent.deleted_children = parent.deleted_children.saturating_sub(1);
        });
    }
}

/// Returns an event in the parent's audit log, which outlasts the child.
pub(crate) fn note(action: &'static str, state: &State, project: ProjectId) -> Note {
    account::note(action, state, project).in_project(payer(state, project))
}

pub(crate) fn note_create(state: &State, command: &CreateChild) -> Note {
    note("child.create", state, command.project).detail(command.limits.to_string())
}

pub(crate) fn note_update(state: &State, command: &UpdateChild) -> Note {
    note("child.update", state, command.project).detail(command.limits.to_string())
}
