//! What records that people know have in common: a kind, an id, an owner, a name.
//! Refusals about them are made here, so that all nouns refuse in the same words.

use std::fmt;

use nube_types::{Name, ProjectId};

use crate::outcome::{Kind, Refusal};
use crate::state::State;
use crate::table::Record;

/// A record that people know by its id or name.
pub trait Resource: Record<Key: fmt::Display> {
    /// What it is called.
    const KIND: Kind;
    /// Whose it is; `None`: the cell's.
    fn project(&self) -> Option<ProjectId>;
    /// Unique among its kind and owner; empty where there are no names.
    fn name(&self) -> &str;
    /// The log index at which it last changed in a way that people see.
    fn revision(&self) -> u64;
    /// The owner's living one of this name. Looks at all that there are, unless a noun
    /// has an index and says so.
    fn by_name<'a>(state: &'a State, owner: Option<ProjectId>, name: &str) -> Option<&'a Self> {
        let mut all = Self::table(state).iter();
        all.find(|one| one.project() == owner && one.name() == name)
    }
}

/// [`Record`] and [`Resource`] for what a project owns, if it has the usual fields: `id`,
/// `project`, `name` and `revision`. `by_name` finds a project's own by an index; `takes`
/// says what one takes of the project, which otherwise is nothing but to be there.
macro_rules! owned_resource {
    (@takes $one:ident) => { Some($crate::project::ProjectUse::default()) };
    (@takes $one:ident $takes:ident) => { $takes($one) };
    ($record:ident, $id:ident $(, by_name: $by_name:ident)? $(, takes: $takes:ident)?) => {
        impl $crate::table::Record for $record {
            type Key = $id;
            fn key(&self) -> $id {
                self.id
            }
            fn takes(&self) -> Option<$crate::project::ProjectUse> {
                $crate::resource::owned_resource!(@takes self $($takes)?)
            }
        }

        impl $crate::Resource for $record {
            const KIND: $crate::Kind = $crate::Kind::$record;
            fn project(&self) -> Option<nube_types::ProjectId> {
                Some(self.project)
            }
            fn name(&self) -> &str {
                self.name.as_str()
            }
            fn revision(&self) -> u64 {
                self.revision
            }
            $(fn by_name<'a>(
                state: &'a $crate::State,
                owner: Option<nube_types::ProjectId>,
                name: &str,
            ) -> Option<&'a Self> {
                $by_name(state, owner?, name)
            })?
        }
    };
}

pub(crate) use owned_resource;

/// The refusal for a noun that is not there.
pub(crate) fn absent<N: Resource>(id: &N::Key) -> Refusal {
    Refusal::NotFound {
        kind: N::KIND,
        reference: id.to_string(),
    }
}

/// Empty if there is no such resource.
pub(crate) fn name_of<'a, N: Resource + 'a>(state: &'a State, id: &N::Key) -> &'a str {
    N::table(state).get(id).map_or("", Resource::name)
}

/// The noun with this id.
pub(crate) fn get<'a, N: Resource>(state: &'a State, id: &N::Key) -> Result<&'a N, Refusal> {
    N::table(state).get(id).ok_or_else(|| absent::<N>(id))
}

/// The project's noun with this id: another project's is absent.
pub(crate) fn owned<'a, N: Resource>(
    state: &'a State,
    project: ProjectId,
    id: &N::Key,
) -> Result<&'a N, Refusal> {
    let found = N::table(state).get(id);
    found
        .filter(|found| found.project() == Some(project))
        .ok_or_else(|| absent::<N>(id))
}

/// Refuses a name that one of these has already.
pub(crate) fn check_name<'a, N: Resource + 'a>(
    mut others: impl Iterator<Item = &'a N>,
    name: &Name,
) -> Result<(), Refusal> {
    if others.any(|other| other.name() == name.as_str()) {
        let (kind, name) = (N::KIND, name.clone());
        return Err(Refusal::NameTaken { kind, name });
    }
    Ok(())
}

/// Refuses an id that was drawn before.
pub(crate) fn check_id<N: Resource>(state: &State, id: &N::Key) -> Result<(), Refusal> {
    match N::table(state).get(id) {
        None => Ok(()),
        Some(_) => Err(Refusal::IdTaken(id.to_string())),
    }
}

/// Refuses one more where there are as many as there may be.
pub(crate) fn check_room(what: &str, count: usize, max: usize) -> Result<(), Refusal> {
    if count < max {
        return Ok(());
    }
    Err(Refusal::LimitReached {
        what: what.to_owned(),
        limit: max as u64,
    })
}
