//! Commands about projects, and their audit records.

use minicbor::{Decode, Encode};
use nube_types::{Name, NetworkId, ProjectId};

use crate::cluster::event::Note;
use crate::{Isolation, Kind, Project, Quota, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateProject {
    /// The proposer generates the id.
    #[n(0)]
    pub id: ProjectId,
    /// The name is unique in the cluster.
    #[n(1)]
    pub name: Name,
    /// The id of the project's default network. The proposer generates it.
    #[n(2)]
    pub network: NetworkId,
    /// `None` for the default quota.
    #[n(3)]
    pub quota: Option<Quota>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct SetProjectIsolation {
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub min: Isolation,
    /// Sets the cluster admins' minimum and leaves the project's own unchanged.
    #[n(2)]
    pub binding: bool,
}

pub(crate) fn note_create(_: &State, command: &CreateProject) -> Note {
    Note::new("project.create", Kind::Project, command.id, &command.name).in_project(command.id)
}

pub(crate) fn note_quota(state: &State, id: ProjectId, quota: Quota) -> Note {
    Note::about::<Project>("project.quota", state, &id)
        .in_project(id)
        .detail(quota_text(&quota))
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

pub(crate) fn note_isolation(state: &State, command: &SetProjectIsolation) -> Note {
    let binding = if command.binding { ", binding" } else { "" };
    Note::about::<Project>("project.isolation", state, &command.project)
        .in_project(command.project)
        .detail(format!("{} at least{binding}", command.min.word()))
}

pub(crate) fn note_delete(state: &State, id: ProjectId) -> Note {
    Note::about::<Project>("project.delete", state, &id)
}
