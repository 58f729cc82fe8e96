//! Prefix lists: named sets of address ranges. Hosts get one rule for each range.

use std::collections::BTreeMap;

use minicbor::{Decode, Encode};
use nube_types::limits::{PREFIX_LISTS_PER_PROJECT_MAX, RULES_PER_SECURITY_GROUP_MAX};
use nube_types::net::IpPrefix;
use nube_types::{Name, PrefixListId, ProjectId};

use crate::cluster::event::Note;
use crate::identity::project;
use crate::network::network;
use crate::network::security_group::{self, Peer};
use crate::reference::{self, Deleted};
use crate::resource::{self, owned_resource};
use crate::{Kind, Outcome, Refusal, State, label};

/// Each range with its description.
pub type Entries = BTreeMap<IpPrefix, String>;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct PrefixList {
    #[n(0)]
    pub id: PrefixListId,
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub name: Name,
    #[n(3)]
    pub is_ipv6: bool,
    #[n(4)]
    pub entries: Entries,
    #[n(5)]
    pub version: u64,
    #[n(6)]
    pub revision: u64,
}

owned_resource!(PrefixList, PrefixListId, by_name: by_name);

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Change {
    #[n(0)]
    Create {
        #[n(0)]
        name: Name,
        #[n(1)]
        is_ipv6: bool,
        #[n(2)]
        entries: Entries,
    },
    #[n(1)]
    Update {
        #[n(0)]
        add: Entries,
        #[n(1)]
        remove: Vec<IpPrefix>,
        #[n(2)]
        if_version: Option<u64>,
    },
    #[n(2)]
    Delete,
}

/// Returns the project's prefix lists in id order.
pub fn of_project(state: &State, project: ProjectId) -> impl Iterator<Item = &PrefixList> {
    let keys = (project, PrefixListId(0))..=(project, PrefixListId(u64::MAX));
    state
        .derived
        .network
        .prefix_lists
        .range(keys)
        .filter_map(|(_, id)| state.prefix_lists.get(id))
}

fn by_name<'a>(state: &'a State, project: ProjectId, name: &str) -> Option<&'a PrefixList> {
    of_project(state, project).find(|list| list.name.as_str() == name)
}

pub(crate) fn change(
    state: &mut State,
    project: ProjectId,
    id: PrefixListId,
    change: Change,
) -> Result<Outcome, Refusal> {
    let existing = resource::owned::<PrefixList>(state, project, &id);
    let list = match change {
        Change::Create {
            name,
            is_ipv6,
            entries,
        } => {
            project::find(state, project)?;
            resource::check_id::<PrefixList>(state, &id)?;
            resource::check_name(of_project(state, project), &name)?;
            resource::check_room(
                "prefix lists",
                of_project(state, project).count(),
                PREFIX_LISTS_PER_PROJECT_MAX,
            )?;
            PrefixList {
                id,
                project,
                name,
                is_ipv6,
                entries,
                version: 1,
                revision: 0,
            }
        }
        Change::Update {
            add,
            remove,
            if_version,
        } => {
            let existing = existing?;
            let mut list = existing.clone();
            resource::check_revision(Kind::PrefixList, list.version, if_version)?;
            if let Some(range) = remove
                .iter()
                .find(|range| !list.entries.contains_key(range))
            {
                return Err(Refusal::invalid(
                    "remove",
                    format!("{range} is no entry of `{}`", list.name),
                ));
            }
            list.entries.retain(|range, _| !remove.contains(range));
            list.entries.extend(add);
            if list != *existing {
                list.version += 1;
            }
            list
        }
        Change::Delete => {
            reference::check_unused(
                state,
                Deleted::new(Kind::PrefixList, id.0, project, &existing?.name),
            )?;
            state.derived.network.prefix_lists.remove(&(project, id));
            state.prefix_lists.remove(&id);
            label::forget(state, Kind::PrefixList, id.0);
            return Ok(Outcome::Done);
        }
    };
    state.atomically(|state| store(state, list))
}

/// Stores a list, and checks that the security groups that use it stay within their size limit.
fn store(state: &mut State, mut list: PrefixList) -> Result<Outcome, Refusal> {
    let project = list.project;
    let id = list.id;
    if let Some(range) = list
        .entries
        .keys()
        .find(|range| range.address().is_ipv6() != list.is_ipv6)
    {
        let rule = format!(
            "{range} is of another family than the list; use one list for IPv4 and one for IPv6"
        );
        return Err(Refusal::invalid("entries", rule));
    }
    // `check_room` makes room for one more, but the list has its new entries already.
    resource::check_room(
        "entries of a prefix list",
        list.entries.len().saturating_sub(1),
        RULES_PER_SECURITY_GROUP_MAX,
    )?;
    list.revision = state.index;
    state.derived.network.prefix_lists.insert((project, id));
    state.prefix_lists.put(list);
    for group in security_group::of_project(state, project) {
        if group.rules.iter().any(|rule| rule.peer == Peer::List(id)) {
            security_group::check_size(state, &group)?;
            network::touch_group(state, group.id);
        }
    }
    Ok(Outcome::Made(id.0))
}

pub(crate) fn note(state: &State, project: ProjectId, id: PrefixListId, change: Change) -> Note {
    let about = |action| Note::about::<PrefixList>(action, state, &id);
    let (note, add, remove) = match change {
        Change::Create { name, entries, .. } => (
            Note::new("prefix_list.create", Kind::PrefixList, id, name),
            entries,
            Vec::new(),
        ),
        Change::Update { add, remove, .. } => (about("prefix_list.update"), add, remove),
        Change::Delete => return about("prefix_list.delete").in_project(project),
    };
    let parts = add
        .keys()
        .map(|range| format!("added {range}"))
        .chain(remove.iter().map(|range| format!("removed {range}")));
    note.in_project(project)
        .detail(Vec::from_iter(parts).join(", "))
}
