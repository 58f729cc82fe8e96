//! The assistants of a class. An address on the class's list counts only for an account that has a
//! role in the parent. [`AccessRole::Assistant`] is the role of those who need no other there.

use nube_types::limits::ASSISTANTS_PER_CLASS_MAX;
use nube_types::{Name, PrincipalId, ProjectId};

use super::Class;
use crate::identity::child::seat;
use crate::identity::{invitation, principal};
use crate::table::Record;
use crate::{AccessRole, Refusal, State, resource};

impl Class {
    /// Returns its keys in the index of classes by their assistants' addresses.
    pub(crate) fn assistances(&self) -> impl Iterator<Item = (String, ProjectId, String)> {
        let addresses = self.assistants.iter();
        addresses.map(|email| (email.clone(), self.parent, self.name.to_string()))
    }
}

/// Returns the parent and the name of each class that lists the address.
pub(crate) fn of_address<'a>(
    state: &'a State,
    email: &'a str,
) -> impl Iterator<Item = (ProjectId, &'a str)> {
    let first = (email.to_owned(), ProjectId(0), String::new());
    let keys = state.derived.assistances.range(first..);
    keys.take_while(move |(address, ..)| address == email)
        .map(|(_, parent, class)| (*parent, class.as_str()))
}

/// Returns the names of the project's classes in which the principal assists.
pub fn classes(state: &State, id: PrincipalId, parent: ProjectId) -> impl Iterator<Item = &str> {
    let member = state
        .principals
        .get(&id)
        .filter(|principal| principal.role_at(Some(parent)).is_some());
    let person = member.and_then(|_| state.people.get(&id));
    let listed = person
        .into_iter()
        .flat_map(|person| of_address(state, &person.email));
    listed.filter_map(move |(owner, class)| (owner == parent).then_some(class))
}

/// Returns whether the principal assists in the class in which the project has its seat.
pub fn assists_with(state: &State, id: PrincipalId, project: ProjectId) -> bool {
    let class = super::of_child(state, project);
    class.is_some_and(|class| {
        classes(state, id, class.parent).any(|name| name == class.name.as_str())
    })
}

pub(super) fn add(state: &mut State, mut class: Class, email: &str) -> Result<(), Refusal> {
    if !class.assistants.contains(email) {
        let count = class.assistants.len();
        resource::check_room("assistants in a class", count, ASSISTANTS_PER_CLASS_MAX)?;
    }
    class.assistants.insert(email.to_owned());
    super::store(state, class);
    Ok(())
}

pub(super) fn remove(state: &mut State, mut class: Class, email: &str) -> Result<(), Refusal> {
    if !class.assistants.remove(email) {
        return Err(not_listed(&class.name, email));
    }
    let parent = class.parent;
    super::store(state, class);
    end_unless_needed(state, parent, email);
    Ok(())
}

fn not_listed(class: &Name, email: &str) -> Refusal {
    Refusal::invalid("email", format!("{email} is no assistant of `{class}`"))
}

/// Ends the role and the invitation of an address that assists in none of the project's classes.
pub(super) fn end_unless_needed(state: &mut State, parent: ProjectId, email: &str) {
    if of_address(state, email).any(|(owner, _)| owner == parent) {
        return;
    }
    let invitations = invitation::of_scope(state, Some(parent))
        .filter(|sent| sent.spec.email == email && sent.spec.role == AccessRole::Assistant);
    for key in Vec::from_iter(invitations.map(Record::key)) {
        state.invitations.update(&key, |sent| sent.is_closed = true);
    }
    let only_assists = |id: &PrincipalId| {
        let member = state.principals.get(id);
        member.is_some_and(|member| member.role_at(Some(parent)) == Some(AccessRole::Assistant))
    };
    for member in Vec::from_iter(seat::accounts(state, parent, email).filter(only_assists)) {
        principal::expel(state, member, parent);
    }
}

/// Takes a former member of the project off its classes, so that no later role brings them back.
pub(crate) fn forget_member(state: &mut State, parent: ProjectId, email: &str) {
    let listing = super::of_parent(state, parent).filter(|class| class.assistants.contains(email));
    for mut class in Vec::from_iter(listing.cloned()) {
        class.assistants.remove(email);
        super::store(state, class);
    }
}
