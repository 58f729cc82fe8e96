//! Commands about projects, and their audit records.

use minicbor::{Decode, Encode};
use nube_types::{Name, NetworkId, ProjectId};

use crate::event::Note;
use crate::{Isolation, Kind, Project, Quota, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateProject {
    /// Drawn by the proposer.
    #[n(0)]
    pub id: ProjectId,
    /// Unique in the cell.
    #[n(1)]
    pub name: Name,
    /// Drawn by the proposer, for its network.
    #[n(2)]
    pub network: NetworkId,
    /// Absent: the default.
    #[n(3)]
    pub quota: Option<Quota>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct SetProjectIsolation {
    /// Which.
    #[n(0)]
    pub project: ProjectId,
    /// The weakest isolation that will do.
    #[n(1)]
    pub min: Isolation,
    /// The cell says so: the project's own minimum stays as it is beside this one.
    #[n(2)]
    pub binding: bool,
}

pub(crate) fn note_create(_: &State, c: &CreateProject) -> Note {
    Note::new("project.create", Kind::Project, c.id, &c.name).of(c.id)
}

pub(crate) fn note_quota(state: &State, id: ProjectId, quota: Quota) -> Note {
    Note::about::<Project>("project.quota", state, &id)
        .of(id)
        .saying(quota_text(&quota))
}

fn quota_text(quota: &Quota) -> String {
    [
        (quota.instances, "instances"),
        (quota.vcpus, "vcpus"),
        (quota.memory_mib, "MiB of memory"),
        (quota.disk_mib, "MiB of disk"),
        (quota.ssh_keys, "keys"),
        (quota.images, "images"),
    ]
    .iter()
    .map(|(limit, what)| match *limit {
        u64::MAX => format!("any {what}"),
        limit => format!("{limit} {what}"),
    })
    .collect::<Vec<_>>()
    .join(", ")
}

pub(crate) fn note_isolation(state: &State, c: &SetProjectIsolation) -> Note {
    let binding = if c.binding { ", binding" } else { "" };
    Note::about::<Project>("project.isolation", state, &c.project)
        .of(c.project)
        .saying(format!("{} at least{binding}", c.min.word()))
}

pub(crate) fn note_delete(state: &State, id: ProjectId) -> Note {
    Note::about::<Project>("project.delete", state, &id)
}
