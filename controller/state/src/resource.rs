//! What all API resources have in common: a kind, an id, an owner and a name. Common refusals are
//! built here, so that they are worded the same for every resource.

use std::fmt;
use std::str::FromStr;

use nube_types::{Name, ProjectId};

use crate::outcome::{Kind, Refusal};
use crate::state::State;
use crate::table::Record;

/// A record that users refer to by id or name.
pub trait Resource: Record<Key: fmt::Display> {
    const KIND: Kind;
    /// The owner; `None` for the cluster.
    fn project(&self) -> Option<ProjectId>;
    /// Returns the name, which is unique among its kind and owner, or empty if it has none.
    fn name(&self) -> &str;
    /// Returns the log index of the last change that is visible to users.
    fn revision(&self) -> u64;
    /// The owner's undeleted resource with this name. The default implementation scans the table.
    fn by_name<'a>(state: &'a State, owner: Option<ProjectId>, name: &str) -> Option<&'a Self> {
        let mut records = Self::table(state).iter();
        records.find(|record| record.project() == owner && record.name() == name)
    }
    /// An id also matches a recently deleted record, but a name matches only live ones.
    fn resolve<'a>(state: &'a State, owner: Option<ProjectId>, reference: &str) -> Option<&'a Self>
    where
        Self::Key: FromStr,
    {
        match reference.parse::<Self::Key>() {
            Ok(id) => Self::table(state)
                .get(&id)
                .filter(|record| record.project() == owner),
            Err(_) => Self::by_name(state, owner, reference),
        }
    }
}

/// Implements [`Record`] and [`Resource`] for a project's resource with the fields `id`, `project`,
/// `name` and `revision`. `by_name` is an indexed lookup. `takes` returns the quota usage; by
/// default a record uses no quota but prevents the project's deletion. `refers` returns its
/// references.
macro_rules! owned_resource {
    (@takes $one:ident) => { Some($crate::identity::project::ProjectUse::default()) };
    (@takes $one:ident $takes:ident) => { $takes($one) };
    (
        $record:ident, $id:ident $(, by_name: $by_name:ident)? $(, takes: $takes:ident)?
        $(, refers: $refers:ident)?
    ) => {
        impl $crate::table::Record for $record {
            type Key = $id;
            const LABELS: Option<$crate::label::Access> = Some($crate::label::Access {
                resolve: |state, project, reference| {
                    <Self as $crate::Resource>::resolve(state, Some(project), reference)
                        .map(|record| record.id.0)
                },
                find: |state, project, id| {
                    let record = $crate::resource::owned::<Self>(state, project, &$id(id));
                    record.map($crate::label::Target::from_record)
                },
                touch: |state, id| {
                    let index = state.index;
                    let table = <Self as $crate::table::Listed>::table_mut(state);
                    table.update(&$id(id), |record| record.revision = index)
                },
            });
            fn key(&self) -> $id {
                self.id
            }
            fn takes(&self) -> Option<$crate::identity::project::ProjectUse> {
                $crate::resource::owned_resource!(@takes self $($takes)?)
            }
            $(fn references(&self) -> Vec<$crate::reference::Reference> {
                $refers(self)
            })?
            fn referrer(&self) -> $crate::reference::Referrer {
                $crate::reference::Referrer {
                    project: Some(self.project),
                    // An operation has its subject's name.
                    name: match $crate::Kind::$record {
                        $crate::Kind::Operation => self.id.to_string(),
                        _ => self.name.to_string(),
                    },
                }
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

pub(crate) fn absent<N: Resource>(id: &N::Key) -> Refusal {
    Refusal::NotFound {
        kind: N::KIND,
        reference: id.to_string(),
    }
}

/// Returns the resource's name, or an empty string if there is no such resource.
pub(crate) fn name_of<'a, N: Resource + 'a>(state: &'a State, id: &N::Key) -> &'a str {
    N::table(state).get(id).map_or("", Resource::name)
}

pub(crate) fn get<'a, N: Resource>(state: &'a State, id: &N::Key) -> Result<&'a N, Refusal> {
    N::table(state).get(id).ok_or_else(|| absent::<N>(id))
}

/// Returns the project's resource. Another project's resource is not found.
pub(crate) fn owned<'a, N: Resource>(
    state: &'a State,
    project: ProjectId,
    id: &N::Key,
) -> Result<&'a N, Refusal> {
    let record = N::table(state).get(id);
    record
        .filter(|record| record.project() == Some(project))
        .ok_or_else(|| absent::<N>(id))
}

/// Refuses a name that one of these has already.
pub(crate) fn check_name<'a, N: Resource + 'a>(
    mut others: impl Iterator<Item = &'a N>,
    name: &Name,
) -> Result<(), Refusal> {
    if others.any(|other| other.name() == name.as_str()) {
        return Err(Refusal::NameTaken {
            kind: N::KIND,
            name: name.clone(),
        });
    }
    Ok(())
}

/// Refuses an edit that was based on an earlier revision.
pub(crate) fn check_revision(kind: Kind, changed: u64, asked: Option<u64>) -> Result<(), Refusal> {
    match asked {
        Some(asked) if changed > asked => Err(Refusal::ResourceChanged {
            kind,
            asked,
            changed,
        }),
        _ => Ok(()),
    }
}

/// Refuses an id that is in use.
pub(crate) fn check_id<N: Resource>(state: &State, id: &N::Key) -> Result<(), Refusal> {
    match N::table(state).get(id) {
        None => Ok(()),
        Some(_) => Err(Refusal::IdTaken(id.to_string())),
    }
}

/// Refuses one more if `count` has reached `max`.
pub(crate) fn check_room(what: &str, count: usize, max: usize) -> Result<(), Refusal> {
    if count < max {
        return Ok(());
    }
    Err(Refusal::LimitReached {
        what: what.to_owned(),
        limit: max as u64,
    })
}
