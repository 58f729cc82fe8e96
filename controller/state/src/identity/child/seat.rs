//! A child's place in a class. A class exists for as long as a seat names it.

use minicbor::{Decode, Encode};
use nube_types::{ImageId, Name, PrincipalId, ProjectId, TimestampMs};

use super::Child;
use super::end::Phase;
use crate::billing::budget;
use crate::cluster::event::Note;
use crate::cluster::version;
use crate::identity::invitation;
use crate::identity::principal::{self, SetRole};
use crate::table::Record;
use crate::{AccessRole, Outcome, Refusal, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Seat {
    #[n(0)]
    pub class: Name,
    /// The name is empty for one person without a team.
    #[n(1)]
    pub team: String,
    #[n(2)]
    pub people: Vec<Attendee>,
    /// The class's template. Before cluster version 4, its owner may have deleted it.
    #[n(3)]
    pub image: ImageId,
    #[n(4)]
    pub instance_type: String,
    /// The parent's lab of which the seat has a copy. The image and the type are then those of one of
    /// its servers, and are only shown.
    #[n(5)]
    pub lab: Option<nube_types::LabId>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct Attendee {
    #[n(0)]
    pub email: String,
    #[n(1)]
    pub name: String,
}

/// What a removal has changed, so that it can be undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Removed {
    #[n(0)]
    pub earlier_end: Option<TimestampMs>,
}

impl Child {
    pub fn people(&self) -> &[Attendee] {
        self.seat.as_ref().map_or(&[], |seat| &seat.people)
    }

    /// Returns its keys in the index of seats by address.
    pub(crate) fn attendances(&self) -> impl Iterator<Item = (String, ProjectId)> {
        let people = self.people().iter().filter(|_| self.removed.is_none());
        people.map(|attendee| (attendee.email.clone(), self.project))
    }
}

/// Returns the children in which this address has a seat.
pub(crate) fn of_address(state: &State, email: &str) -> impl Iterator<Item = ProjectId> {
    let keys = (email.to_owned(), ProjectId(0))..=(email.to_owned(), ProjectId(u64::MAX));
    state
        .derived
        .attendances
        .range(keys)
        .map(|(_, project)| *project)
}

/// Returns the project's members who have this address.
pub fn accounts(
    state: &State,
    project: ProjectId,
    email: &str,
) -> impl Iterator<Item = PrincipalId> {
    let members = principal::of_project(state, project);
    let people = members.filter_map(|member| state.people.get(&member.id));
    people
        .filter(move |person| person.email == email)
        .map(|person| person.id)
}

/// Replaces a seat's people. Those who are left out lose their access.
pub(crate) fn set_people(
    state: &mut State,
    project: ProjectId,
    people: Vec<Attendee>,
) -> Result<Outcome, Refusal> {
    let mut child = super::find(state, project)?.clone();
    let Some(seat) = &mut child.seat else {
        return Err(Refusal::invalid("child", "it belongs to no class"));
    };
    let mut leaving = std::mem::replace(&mut seat.people, people);
    leaving.retain(|old| seat.people.iter().all(|new| new.email != old.email));
    super::store(state, child);
    for attendee in leaving {
        end_access(state, project, &attendee.email)?;
    }
    Ok(Outcome::Project(project))
}

/// Takes a seat off the roster. Its servers stop, and its grace time begins unless it has ended.
pub(crate) fn remove(state: &mut State, project: ProjectId) -> Result<Outcome, Refusal> {
    let child = super::find(state, project)?;
    if child.seat.is_none() {
        return Err(Refusal::invalid("child", "it belongs to no class"));
    }
    if child.removed.is_some() {
        return Ok(Outcome::Project(project));
    }
    budget::act_and_waive(state, project);
    let mut child = super::find(state, project)?.clone();
    child.removed = Some(Removed {
        earlier_end: child.limits.ends_at,
    });
    if !child.has_ended() {
        child.limits.ends_at = Some(state.time);
        child.phase = Phase::Ended(state.time);
    }
    let people = child.people().to_vec();
    super::store(state, child);
    budget::halt_all(state, project);
    for attendee in people {
        end_access(state, project, &attendee.email)?;
    }
    Ok(Outcome::Project(project))
}

/// Renames a seat's team and replaces its people. A removed seat gets its earlier end back.
pub(crate) fn reseat(
    state: &mut State,
    project: ProjectId,
    team: String,
    people: Vec<Attendee>,
) -> Result<Outcome, Refusal> {
    set_people(state, project, people)?;
    let mut child = super::find(state, project)?.clone();
    if let Some(seat) = &mut child.seat {
        seat.team = team;
    }
    let was_removed = child.removed.is_some();
    if let Some(removed) = child.removed.take()
        && removed.earlier_end != child.limits.ends_at
    {
        child.limits.ends_at = removed.earlier_end;
        child.phase = Phase::Active;
    }
    super::store(state, child);
    if was_removed {
        crate::identity::class::exam::join(state, project);
    }
    Ok(Outcome::Project(project))
}

/// Ends the invitations and the role of an address, and its account if that has no other role.
fn end_access(state: &mut State, project: ProjectId, email: &str) -> Result<(), Refusal> {
    let invitations = invitation::of_scope(state, Some(project))
        .filter(|invitation| invitation.spec.email == email);
    for key in Vec::from_iter(invitations.map(Record::key)) {
        invitation::close(state, key)?;
    }
    for member in Vec::from_iter(accounts(state, project, email)) {
        follow_to_new_team(state, member, project, email);
        principal::expel(state, member, project);
    }
    Ok(())
}

/// Gives a member who changes teams the role in the new one, so that the account stays. People of
/// an identity provider are left out: it keeps their logins, and may let them choose their address.
fn follow_to_new_team(state: &mut State, member: PrincipalId, left: ProjectId, email: &str) {
    let has_provider = state
        .people
        .get(&member)
        .is_some_and(|person| person.identity.is_some());
    if has_provider || version::current(state) < version::V4 {
        return;
    }
    let class_of = |project| {
        let child = super::get(state, project)?;
        Some((child.parent, &child.seat.as_ref()?.class))
    };
    let joined = of_address(state, email).find(|project| class_of(*project) == class_of(left));
    let Some(joined) = joined.filter(|joined| accounts(state, *joined, email).next().is_none())
    else {
        return;
    };
    let role = SetRole {
        principal: member,
        project: Some(joined),
        role: Some(AccessRole::Member),
    };
    // Only the limit of roles refuses this, and the member then has the invitation.
    let _ = principal::bind(state, &role);
}

pub(crate) fn note(state: &State, project: ProjectId, people: Vec<Attendee>) -> Note {
    let addresses = Vec::from_iter(people.into_iter().map(|attendee| attendee.email));
    super::note("child.people", state, project).detail(addresses.join(" "))
}

pub(crate) fn note_remove(state: &State, project: ProjectId) -> Note {
    super::note("child.remove", state, project)
}

pub(crate) fn note_reseat(
    state: &State,
    project: ProjectId,
    _: String,
    people: Vec<Attendee>,
) -> Note {
    note(state, project, people)
}
