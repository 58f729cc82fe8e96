//! References between resources. Each record declares its own in [`Record::references`], and its
//! table indexes those that block a delete. One check applies them, and invariant C18 checks them.
//!
//! [`Record::references`]: crate::table::Record::references

use nube_types::{ImageId, Name, PrincipalId, ProjectId};

use crate::cluster::version;
use crate::outcome::{Kind, Refusal};
use crate::state::State;
use crate::storage::backup::Backup;
use crate::tables::USERS_FIRST;
use crate::{Instance, Volume, label};

/// A refusal names this many users, and counts the rest.
const NAMED_MAX: usize = 5;

/// A resource's kind and the digits of its id.
pub type Target = (Kind, u64);

/// What the delete of its target does to a reference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnDelete {
    /// The delete is refused.
    Blocks,
    /// The delete is refused within the referrer's project. The target may be gone nevertheless.
    Guards,
    /// The reference or its record is deleted in the same entry.
    Ends,
    /// The reference stays, and is skipped from then on.
    Outlives,
}

impl OnDelete {
    /// Returns a reference to this resource.
    pub fn reference_to(self, kind: Kind, digits: u64) -> Reference {
        Reference {
            target: (kind, digits),
            on_delete: self,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reference {
    pub target: Target,
    pub on_delete: OnDelete,
}

impl Reference {
    pub(crate) fn may_block(&self) -> bool {
        matches!(self.on_delete, OnDelete::Blocks | OnDelete::Guards)
    }
}

/// The record that holds a reference.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Referrer {
    pub project: Option<ProjectId>,
    /// Its name, or else its id.
    pub name: String,
}

/// A resource whose delete [`check_unused`] decides.
pub(crate) struct Deleted<'a> {
    pub target: Target,
    pub project: ProjectId,
    pub name: &'a Name,
}

impl<'a> Deleted<'a> {
    pub fn new(kind: Kind, digits: u64, project: ProjectId, name: &'a Name) -> Self {
        Self {
            target: (kind, digits),
            project,
            name,
        }
    }
}

impl<'a> From<&'a Instance> for Deleted<'a> {
    fn from(instance: &'a Instance) -> Self {
        Self::new(
            Kind::Instance,
            instance.id.0,
            instance.project,
            &instance.name,
        )
    }
}

impl<'a> From<&'a Volume> for Deleted<'a> {
    fn from(volume: &'a Volume) -> Self {
        Self::new(Kind::Volume, volume.id.0, volume.project, &volume.name)
    }
}

impl<'a> From<&'a Backup> for Deleted<'a> {
    fn from(backup: &'a Backup) -> Self {
        Self::new(Kind::Backup, backup.id.0, backup.project, &backup.name)
    }
}

/// Returns whether any record blocks or guards the target.
pub(crate) fn is_used(state: &State, target: Target) -> bool {
    let mut tables = state.tables();
    tables.any(|(_, table)| table.users(target).next().is_some())
}

/// Refuses the delete of a resource that others use, and names those of its own project.
pub(crate) fn check_unused<'a>(
    state: &State,
    deleted: impl Into<Deleted<'a>>,
) -> Result<(), Refusal> {
    let deleted = deleted.into();
    let (kind, _) = deleted.target;
    let is_disk = matches!(kind, Kind::Instance | Kind::Volume);
    if is_disk && version::current(state) < version::V2 {
        return Ok(());
    }
    // From cluster version 2, other projects cannot block the delete of an image, but pay for it.
    let others_block = version::current(state) < version::ACCOUNTING;
    let mut tables: Vec<_> = state.tables().collect();
    tables.sort_by_key(|(name, _)| {
        USERS_FIRST
            .iter()
            .position(|first| first == name)
            .unwrap_or(usize::MAX)
    });
    for (table_name, table) in tables {
        let mut own_users = Vec::new();
        let mut foreign_count = 0;
        for (referrer, on_delete) in table.users(deleted.target) {
            match referrer.project == Some(deleted.project) {
                true => own_users.push(referrer.name),
                false => foreign_count += u64::from(on_delete == OnDelete::Blocks),
            }
        }
        if !own_users.is_empty() || (foreign_count > 0 && others_block) {
            return Err(refusal(&deleted, table_name, own_users, foreign_count));
        }
    }
    Ok(())
}

/// Builds the refusal. Its variants are those of earlier releases, as clients match their codes.
fn refusal(
    deleted: &Deleted<'_>,
    table: &str,
    own_users: Vec<String>,
    foreign_count: u64,
) -> Refusal {
    let (kind, _) = deleted.target;
    let name = deleted.name.clone();
    let count = own_users.len() as u64;
    let why = match (kind, table, own_users.first()) {
        (_, "operations", Some(id)) => format!(
            "is being backed up; run `cloudctl operation wait {id}` or `cloudctl operation \
             cancel {id}` first"
        ),
        (Kind::Backup, "instances", Some(instance)) => {
            format!(
                "is the disk of `{instance}` until that has run; start or delete the instance first"
            )
        }
        (Kind::Image, "instances", None) => {
            let count = foreign_count;
            return Refusal::UsedElsewhere { kind, name, count };
        }
        (Kind::Image, "instances", Some(_)) => {
            let users = Some(listed(own_users));
            return Refusal::InUse {
                kind,
                name,
                count,
                users,
            };
        }
        (Kind::Image, "volumes" | "backups", None) => {
            format!("is needed to boot {foreign_count} {table} of other projects")
        }
        (Kind::Image, "volumes" | "backups" | "labs", Some(_)) => {
            let names = listed(own_users);
            format!("is needed to boot these {table}: {names}; delete them first")
        }
        _ => return not_empty(kind, name, &table.replace('_', " "), own_users),
    };
    Refusal::Conflict { kind, name, why }
}

/// Returns the refusal that names a resource's users. `users` is their kind in the plural.
pub(crate) fn not_empty(kind: Kind, name: Name, users: &str, names: Vec<String>) -> Refusal {
    let count = names.len() as u64;
    let users = match users.strip_suffix('s') {
        Some(user) if count == 1 => user,
        _ => users,
    };
    Refusal::NotEmpty {
        kind,
        name,
        what: format!("{users} ({})", listed(names)),
        count,
    }
}

/// Returns the first few names in order and quoted, followed by the number of the others.
pub(crate) fn listed(mut names: Vec<String>) -> String {
    names.sort();
    let named = names.iter().take(NAMED_MAX).map(|name| format!("`{name}`"));
    let named = named.collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// Apart from images, a resource refers only to those of its own project.
fn exists(state: &State, project: Option<ProjectId>, (kind, digits): Target) -> bool {
    match kind {
        Kind::Image => state.images.get(&ImageId(digits)).is_some(),
        Kind::Segment => state.segments.get(&nube_types::SegmentId(digits)).is_some(),
        Kind::Lab => state.labs.get(&nube_types::LabId(digits)).is_some(),
        Kind::Principal => state.principals.get(&PrincipalId(digits)).is_some(),
        _ => project.is_some_and(|project| label::find(state, project, kind, digits).is_ok()),
    }
}

/// C18: the target of every reference exists, unless the reference may outlive it.
pub(crate) fn broken(state: &State, violations: &mut Vec<String>) {
    for (name, table) in state.tables() {
        for (referrer, reference) in table.references() {
            let (kind, digits) = reference.target;
            if matches!(reference.on_delete, OnDelete::Blocks | OnDelete::Ends)
                && !exists(state, referrer.project, reference.target)
            {
                let user = referrer.name;
                violations.push(format!("C18: `{user}` of {name} lacks {kind} {digits:x}"));
            }
        }
    }
}
