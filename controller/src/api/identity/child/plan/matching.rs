//! Finds the existing child for each seat of a roster.

use std::collections::BTreeMap;

use nube_state::State;
use nube_state::identity::child::Child;
use nube_state::identity::child::seat::Seat;
use nube_state::identity::class;
use nube_state::identity::project::closure;
use tonic::Status;

use super::spec::Spec;
use crate::api::warning;
use crate::wire::status;

pub type Seated<'a> = (&'a Child, &'a Seat);

pub struct Matching<'a> {
    /// The child of each of the roster's seats, in their order.
    pub existing: Vec<Option<Seated<'a>>>,
    /// The children that the roster lacks.
    pub unlisted: Vec<Seated<'a>>,
}

/// Returns the key that matches a seat with the roster: a team's name, or else the person's address.
pub fn identity(seat: &Seat) -> (String, &str) {
    let single = seat.people.first().filter(|_| seat.team.is_empty());
    (
        seat.team.to_lowercase(),
        single.map_or("", |person| &person.email),
    )
}

/// Returns the identity as a teacher types it.
fn typed(seat: &Seat) -> String {
    let (team, email) = identity(seat);
    team + email
}

impl<'a> Matching<'a> {
    pub fn new(state: &'a State, spec: &Spec) -> Result<Self, Status> {
        let mut by_identity = BTreeMap::new();
        let mut unlisted = Vec::new();
        for child in class::seats(state, spec.parent, &spec.class) {
            if let Some(seat) = child
                .seat
                .as_ref()
                .filter(|_| closure::running(state, child.project).is_none())
            {
                unlisted.extend(by_identity.insert(identity(seat), (child, seat)));
            }
        }
        let existing = spec
            .seats
            .iter()
            .map(|wanted| by_identity.remove(&identity(wanted)))
            .collect();
        unlisted.extend(by_identity.into_values());
        let mut matching = Self { existing, unlisted };
        for (old, new) in &spec.renames {
            matching.rename(&spec.seats, old, new)?;
        }
        matching.follow_teams(&spec.seats);
        matching.warn_of_namesakes(&spec.seats);
        Ok(matching)
    }

    /// Gives the child of an earlier address or team to the seat with the new one.
    fn rename(&mut self, seats: &[Seat], old: &str, new: &str) -> Result<(), Status> {
        let invalid = |rule: String| Err(status::invalid("renames", rule));
        let [old, new] = [old, new].map(|name| name.trim().to_lowercase());
        let [shown_old, shown_new] =
            [&old, &new].map(|name| format!("`{:.80}`", name.escape_debug().to_string()));
        let is_in_team = seats.iter().any(|seat| {
            !seat.team.is_empty() && seat.people.iter().any(|person| person.email == new)
        });
        let slot = seats
            .iter()
            .zip(&mut self.existing)
            .find(|(seat, _)| typed(seat) == new);
        let position = self
            .unlisted
            .iter()
            .position(|(_, seat)| typed(seat) == old);
        match (slot.map(|(_, slot)| slot), position) {
            // A team keeps its project whatever its members' addresses are.
            (None, _) if is_in_team => {}
            (None, _) => return invalid(format!("{shown_new} is not in the roster")),
            (Some(slot @ None), Some(position)) => *slot = Some(self.unlisted.remove(position)),
            (Some(None), None) => {
                return invalid(format!(
                    "{shown_old} is not in the class, or is still in the roster"
                ));
            }
            // An earlier run has renamed the seat.
            (Some(Some(_)), None) => {}
            (Some(Some(_)), Some(_)) => {
                return invalid(format!(
                    "{shown_new} has a project already; delete that first with `cloudctl class delete`"
                ));
            }
        }
        Ok(())
    }

    /// Recognizes a team that has another name but the same people.
    fn follow_teams(&mut self, seats: &[Seat]) {
        let addresses =
            |seat: &Seat| Vec::from_iter(seat.people.iter().map(|person| person.email.clone()));
        for (wanted, slot) in seats
            .iter()
            .zip(&mut self.existing)
            .filter(|(_, slot)| slot.is_none())
        {
            let position = self
                .unlisted
                .iter()
                .position(|(_, seat)| addresses(seat) == addresses(wanted));
            *slot = position.map(|position| self.unlisted.remove(position));
        }
    }

    /// Suggests a rename if a new person has the name of one who leaves. A name alone must not give
    /// a person another's files, so the teacher decides.
    fn warn_of_namesakes(&self, seats: &[Seat]) {
        let single = |seat: &Seat| {
            seat.people
                .first()
                .filter(|person| seat.team.is_empty() && !person.name.is_empty())
                .cloned()
        };
        let leaving = self.unlisted.iter().filter_map(|(_, seat)| single(seat));
        let leaving = BTreeMap::from_iter(leaving.map(|person| (person.name, person.email)));
        let new_seats = seats
            .iter()
            .zip(&self.existing)
            .filter(|(_, slot)| slot.is_none());
        for person in new_seats.filter_map(|(seat, _)| single(seat)) {
            if let Some(old) = leaving.get(&person.name) {
                warning::add(format!(
                    "if {} has a new address, rename it to keep the work: `{old}={}`",
                    person.name, person.email
                ));
            }
        }
    }
}
