//! What the operator allows a parent, and what it has passed on to its children.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use nube_billing::UtcDay;
use nube_types::ProjectId;
use nube_types::limits::{CHILDREN_PER_PROJECT_MAX, DELETED_CHILDREN_FACTOR};

use crate::billing::account;
use crate::cluster::event::Note;
use crate::identity::project::{self, QuotaRow};
use crate::table::Record;
use crate::{Kind, Outcome, Quota, Refusal, State};

const INVITATION_WINDOW_DAYS: u64 = 7;
/// The limit on each amount of a child's quota keeps the sum of all children from overflowing.
const CHILD_QUOTA_MAX: u64 = 1 << 40;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Parent {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub children_max: u32,
    /// The limit covers all children and the last 7 days.
    #[n(2)]
    pub invitations_max: u32,
    #[n(3)]
    pub children: u32,
    /// Deleted children count until they are invoiced, because they take memory and an invoice
    /// line.
    #[n(4)]
    pub deleted_children: u32,
    /// The sum of the children's quotas.
    #[n(5)]
    pub delegated: Quota,
    #[n(6)]
    invitations_by_day: BTreeMap<UtcDay, u32>,
}

impl Record for Parent {
    type Key = ProjectId;

    fn key(&self) -> ProjectId {
        self.project
    }
}

impl Parent {
    pub(crate) fn replace_quota(&mut self, old: &Quota, new: &Quota) {
        self.delegated = self.delegated.minus(old).plus(new);
    }

    pub fn recent_invitations(&self, today: UtcDay) -> u32 {
        let days = self.invitations_by_day.iter();
        days.filter(|(day, _)| is_recent(**day, today))
            .map(|(_, count)| count)
            .sum()
    }
}

fn is_recent(day: UtcDay, today: UtcDay) -> bool {
    day.0 + INVITATION_WINDOW_DAYS > today.0
}

/// Returns the sum of the quotas of the project's children.
pub fn delegated(state: &State, project: ProjectId) -> Quota {
    let parent = state.parents.get(&project);
    parent.map_or(Quota::NONE, |parent| parent.delegated)
}

fn find(state: &State, project: ProjectId) -> Result<&Parent, Refusal> {
    let name = &project::find(state, project)?.name;
    let why = "may have no children; the operator can allow them with `cloudctl child allow`";
    let parent = state.parents.get(&project);
    parent.ok_or_else(|| Refusal::conflict(Kind::Project, name, why))
}

fn check_count(what: &str, used: u32, asked: u64, limit: u32) -> Result<(), Refusal> {
    if asked == 0 || u64::from(used) + asked <= limit.into() {
        return Ok(());
    }
    Err(Refusal::LimitReached {
        what: format!(
            "{what}, with {used} used and {asked} asked for; the operator can allow more with \
             `cloudctl child allow`"
        ),
        limit: limit.into(),
    })
}

/// Refuses unless the project may have this many more children.
pub fn check_room(state: &State, project: ProjectId, more: u64) -> Result<(), Refusal> {
    let parent = find(state, project)?;
    check_count("child projects", parent.children, more, parent.children_max)?;
    let uninvoiced = parent.children + parent.deleted_children;
    let uninvoiced_max = parent.children_max * DELETED_CHILDREN_FACTOR;
    check_count(
        "child projects on one invoice",
        uninvoiced,
        more,
        uninvoiced_max,
    )
}

/// Refuses unless the project's children may get this many more invitations.
pub fn check_invitations(state: &State, project: ProjectId, more: u64) -> Result<(), Refusal> {
    let parent = find(state, project)?;
    let sent = parent.recent_invitations(state.time.into());
    check_count(
        "invitations to children in 7 days",
        sent,
        more,
        parent.invitations_max,
    )
}

pub(crate) fn count_invitation(state: &mut State, project: ProjectId) {
    let today = UtcDay::from(state.time);
    state.parents.update(&project, |parent| {
        parent
            .invitations_by_day
            .retain(|day, _| is_recent(*day, today));
        *parent.invitations_by_day.entry(today).or_default() += 1;
    });
}

/// Refuses unless the parent can give its children `new` in place of `old`.
pub fn check_quota(
    state: &State,
    parent: ProjectId,
    old: &Quota,
    new: &Quota,
) -> Result<(), Refusal> {
    let parent = project::find(state, parent)?;
    let limits = parent.quota.amounts();
    let taken = project::used(state, parent).amounts();
    let added = new.minus(old).amounts();
    for (index, resource) in Quota::RESOURCES.into_iter().enumerate() {
        if new.amounts()[index] > CHILD_QUOTA_MAX {
            let rule = "a child's quota comes out of its parent's, so it cannot be unlimited";
            return Err(Refusal::invalid(resource, rule));
        }
        if added[index] > 0 {
            project::check(&[QuotaRow {
                resource,
                limit: limits[index],
                used: taken[index],
                asked: added[index],
            }])?;
        }
    }
    Ok(())
}

/// Checks a project's new quota against its parent and its children, and passes it on to the parent.
pub(crate) fn change_quota(
    state: &mut State,
    project: ProjectId,
    new: &Quota,
) -> Result<(), Refusal> {
    check_covers(new, &delegated(state, project), "its children's quotas")?;
    let Some(parent) = super::parent_of(state, project) else {
        return Ok(());
    };
    let child = project::find(state, project)?;
    let old = child.quota;
    check_quota(state, parent, &old, new)?;
    // Otherwise the parent could hand out again what this child still uses.
    let in_use = project::used(state, child).combine(&old, u64::min);
    check_covers(new, &in_use, "its resources")?;
    state
        .parents
        .update(&parent, |parent| parent.replace_quota(&old, new));
    Ok(())
}

fn check_covers(quota: &Quota, needed: &Quota, takers: &str) -> Result<(), Refusal> {
    let amounts = quota.amounts().into_iter().zip(needed.amounts());
    for (resource, (limit, needed)) in Quota::RESOURCES.into_iter().zip(amounts) {
        if limit < needed {
            let rule =
                format!("{limit} is less than the {needed} that {takers} take; reduce those first");
            return Err(Refusal::invalid(resource, rule));
        }
    }
    Ok(())
}

/// Sets how many children and invitations a project may have. Existing children stay.
pub(crate) fn allow(
    state: &mut State,
    project: ProjectId,
    children_max: u32,
    invitations_max: u32,
) -> Result<Outcome, Refusal> {
    project::find(state, project)?;
    if super::parent_of(state, project).is_some() {
        return Err(Refusal::invalid(
            "project",
            "a child project cannot have children",
        ));
    }
    if children_max > CHILDREN_PER_PROJECT_MAX {
        let rule = format!("{children_max} is not 0 to {CHILDREN_PER_PROJECT_MAX}");
        return Err(Refusal::invalid("children_max", rule));
    }
    let earlier = state.parents.get(&project).cloned().unwrap_or(Parent {
        project,
        children_max,
        invitations_max,
        children: 0,
        deleted_children: 0,
        delegated: Quota::NONE,
        invitations_by_day: BTreeMap::new(),
    });
    state.parents.put(Parent {
        children_max,
        invitations_max,
        ..earlier
    });
    // A parent is invoiced even if it uses nothing itself.
    state.accounts.put(account::get_or_default(state, project));
    Ok(Outcome::Project(project))
}

pub(crate) fn note_allow(
    state: &State,
    project: ProjectId,
    children: u32,
    invitations: u32,
) -> Note {
    account::note("child.allow", state, project)
        .detail(format!("{children} children, {invitations} invitations"))
}
