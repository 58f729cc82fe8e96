//! Projects, which own and pay for resources, with their quotas and minimum isolation. Usage is
//! counted in the entry that creates or deletes a resource (see `Record::takes`), so it cannot
//! drift from the records.

pub mod closure;
pub(crate) mod command;
pub mod contents;
mod quota;

use minicbor::{Decode, Encode};
use nube_types::limits::PROJECTS_MAX;
use nube_types::{Mib, Name, OperationId, ProjectId, TimestampMs};

pub use self::quota::Quota;
use crate::cluster::version;
use crate::command::{CreateProject, SetProjectIsolation};
use crate::compute::instance_type::InstanceType;
use crate::compute::isolation::Isolation;
use crate::identity::child::{self, parent};
use crate::network::{network, security_group};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::resource;
use crate::state::State;
use crate::storage::image::{self, Image};
use crate::storage::upload::Upload;
use crate::table::Record;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Project {
    #[n(0)]
    pub id: ProjectId,
    /// The name is unique in the cluster.
    #[n(1)]
    pub name: Name,
    #[n(2)]
    pub quota: Quota,
    #[n(3)]
    pub created_at: TimestampMs,
    /// Log index of the last change.
    #[n(4)]
    pub revision: u64,
    /// Files that no image refers to yet.
    #[n(5)]
    pub uploads: Vec<Upload>,
    /// The minimum isolation of its instances, set by the project's admins.
    #[n(6)]
    pub isolation_min: Option<Isolation>,
    /// The minimum set by cluster admins, which the project's admins cannot lower.
    #[n(7)]
    pub isolation_min_binding: Option<Isolation>,
    /// The last operation that was started to close it.
    #[n(8)]
    pub closure: Option<OperationId>,
}

impl Project {
    /// The stricter of both minimums.
    pub fn isolation(&self) -> Isolation {
        let stricter = self.isolation_min.max(self.isolation_min_binding);
        stricter.unwrap_or(Isolation::None)
    }

    /// The isolation that a host must offer for this image. Containers have the same isolation on
    /// every host, and are refused if that is not enough.
    pub fn isolation_of_host(&self, image: &Image) -> Result<Isolation, Refusal> {
        let min = self.isolation();
        match image.is_for_containers() {
            false => Ok(min),
            true if min <= Isolation::SharedKernel => Ok(Isolation::None),
            true => Err(Refusal::SharesKernel {
                project: self.name.clone(),
                min: min.word().to_owned(),
            }),
        }
    }
}

impl Record for Project {
    type Key = ProjectId;
    fn key(&self) -> ProjectId {
        self.id
    }
}

impl crate::Resource for Project {
    const KIND: Kind = Kind::Project;
    fn project(&self) -> Option<ProjectId> {
        Some(self.id)
    }
    fn name(&self) -> &str {
        self.name.as_str()
    }
    fn revision(&self) -> u64 {
        self.revision
    }
}

/// The quota usage of one record or of a whole project.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProjectUse {
    /// Instances that are not deleted.
    pub instances: u64,
    pub vcpus: u64,
    pub memory_mib: u64,
    pub disk_mib: u64,
    pub devices: u64,
}

impl ProjectUse {
    pub(crate) fn disk(size: Mib) -> Self {
        Self {
            disk_mib: size.0,
            ..Self::default()
        }
    }

    fn with(self, other: Self, sum: fn(u64, u64) -> u64) -> Self {
        Self {
            instances: sum(self.instances, other.instances),
            vcpus: sum(self.vcpus, other.vcpus),
            memory_mib: sum(self.memory_mib, other.memory_mib),
            disk_mib: sum(self.disk_mib, other.disk_mib),
            devices: sum(self.devices, other.devices),
        }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        self.with(other, u64::saturating_add)
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        self.with(other, u64::saturating_sub)
    }
}

/// One resource of a quota check, as shown in a preview.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotaRow {
    /// A field name of [`Quota`].
    pub resource: &'static str,
    pub limit: u64,
    pub used: u64,
    pub asked: u64,
}

impl QuotaRow {
    pub fn fits(&self) -> bool {
        self.used.saturating_add(self.asked) <= self.limit
    }
}

/// Returns the project's own use plus its children's whole quotas, since its quota covers both.
fn use_with_children(state: &State, project: ProjectId) -> ProjectUse {
    let delegated = parent::delegated(state, project);
    state.project_use(project).plus(ProjectUse {
        instances: delegated.instances,
        vcpus: delegated.vcpus,
        memory_mib: delegated.memory_mib,
        disk_mib: delegated.disk_mib,
        devices: delegated.devices_max(),
    })
}

/// Returns how much of its quota the project uses or has given to its children.
pub fn used(state: &State, project: &Project) -> Quota {
    let id = project.id;
    let counted = state.project_use(id);
    let own = Quota {
        instances: counted.instances,
        vcpus: counted.vcpus,
        memory_mib: counted.memory_mib,
        disk_mib: counted.disk_mib,
        ssh_keys: state.ssh_keys.taken(id).records,
        images: image::of_project(state, id).count() as u64,
        addresses: Some(state.addresses.taken(id).records),
        image_mib: Some(crate::storage::upload::bytes(state, project).div_ceil(1024 * 1024)),
        exposed_ports: Some(state.exposed_ports.taken(id).records),
        names: Some(state.published_names.taken(id).records),
        devices: Some(counted.devices),
    };
    own.plus(&parent::delegated(state, id))
}

/// The quota rows for `count` more instances of a size.
pub fn quota_rows(
    state: &State,
    project: ProjectId,
    size: &InstanceType,
    count: u64,
) -> Vec<QuotaRow> {
    let quota = state
        .projects
        .get(&project)
        .map_or(Quota::UNLIMITED, |project| project.quota);
    let used = use_with_children(state, project);
    let row = |resource, limit, used, per_instance: u64| QuotaRow {
        resource,
        limit,
        used,
        asked: per_instance.saturating_mul(count),
    };
    let mut rows = vec![
        row("instances", quota.instances, used.instances, 1),
        row("vcpus", quota.vcpus, used.vcpus, size.vcpus.into()),
        row(
            "memory_mib",
            quota.memory_mib,
            used.memory_mib,
            size.memory.0,
        ),
        row("disk_mib", quota.disk_mib, used.disk_mib, size.disk.0),
    ];
    if size.devices.is_some() {
        rows.push(device_row(
            state,
            project,
            size.device_count().saturating_mul(count),
        ));
    }
    rows
}

pub(crate) fn device_row(state: &State, project: ProjectId, asked: u64) -> QuotaRow {
    let quota = state.projects.get(&project).map(|project| project.quota);
    QuotaRow {
        resource: "devices",
        limit: quota.unwrap_or(Quota::UNLIMITED).devices_max(),
        used: use_with_children(state, project).devices,
        asked,
    }
}

pub(crate) fn check(rows: &[QuotaRow]) -> Result<(), Refusal> {
    match rows.iter().find(|row| !row.fits()) {
        None => Ok(()),
        Some(row) => Err(exceeded(row)),
    }
}

pub fn exceeded(row: &QuotaRow) -> Refusal {
    Refusal::QuotaExceeded {
        resource: row.resource.to_owned(),
        limit: row.limit,
        used: row.used,
        asked: row.asked,
    }
}

/// Checks the quota for one more resource of a kind that is counted by a scan.
pub(crate) fn check_one_more(
    state: &State,
    project: ProjectId,
    resource: &'static str,
    used: u64,
    limit: impl Fn(&Quota) -> u64,
) -> Result<(), Refusal> {
    let used = used + limit(&parent::delegated(state, project));
    let limit = limit(&find(state, project)?.quota);
    check(&[QuotaRow {
        resource,
        limit,
        used,
        asked: 1,
    }])
}

/// Checks the quota for more volume or backup storage.
pub(crate) fn check_disk(state: &State, project: ProjectId, more: Mib) -> Result<(), Refusal> {
    let row = QuotaRow {
        resource: "disk_mib",
        limit: find(state, project)?.quota.disk_mib,
        used: use_with_children(state, project).disk_mib,
        asked: more.0,
    };
    if more.0 == 0 { Ok(()) } else { check(&[row]) }
}

pub(crate) fn find(state: &State, project: ProjectId) -> Result<&Project, Refusal> {
    resource::get(state, &project)
}

pub fn by_name<'a>(state: &'a State, name: &Name) -> Option<&'a Project> {
    state.projects.get(state.derived.project_names.get(name)?)
}

pub(crate) fn put(state: &mut State, project: Project) {
    state
        .derived
        .project_names
        .insert(project.name.clone(), project.id);
    state.projects.put(project);
}

pub(crate) fn create(state: &mut State, command: &CreateProject) -> Result<Outcome, Refusal> {
    resource::check_room("projects", state.projects.len(), PROJECTS_MAX)?;
    resource::check_name(by_name(state, &command.name).into_iter(), &command.name)?;
    // A project's id shares its digits with its default security group.
    let taken = state.projects.get(&command.id).is_some()
        || !network::id_is_free(state, command.network.0)
        || state
            .security_groups
            .get(&security_group::default_id(command.id))
            .is_some();
    if taken {
        return Err(Refusal::IdTaken(command.id.to_string()));
    }
    // Numbers are never reused: a host may still have a namespace with an old one.
    state.network_number_max += 1;
    let number = state.network_number_max;
    network::put(
        state,
        crate::Network {
            public_addresses: crate::site::aws::current(state).public_default_subnets == Some(true),
            ..network::default_network(command.network, command.id, number)
        },
    );
    let project = Project {
        id: command.id,
        name: command.name.clone(),
        quota: command.quota.unwrap_or(Quota::DEFAULT),
        created_at: state.time,
        revision: state.index,
        uploads: Vec::new(),
        isolation_min: None,
        isolation_min_binding: None,
        closure: None,
    };
    put(state, project);
    crate::site::aws::default_subnet::add_missing(state, command.id);
    Ok(Outcome::Project(command.id))
}

pub(crate) fn set_quota(
    state: &mut State,
    project: ProjectId,
    quota: Quota,
) -> Result<Outcome, Refusal> {
    let mut changed = find(state, project)?.clone();
    parent::change_quota(state, project, &quota)?;
    changed.quota = quota;
    changed.revision = state.index;
    state.projects.put(changed);
    state.placement_revision = state.index;
    Ok(Outcome::Project(project))
}

pub(crate) fn set_isolation(
    state: &mut State,
    command: &SetProjectIsolation,
) -> Result<Outcome, Refusal> {
    let mut changed = find(state, command.project)?.clone();
    // The parent's next change would overwrite it.
    if command.binding && child::parent_of(state, command.project).is_some() {
        let rule = "a child project is bound by its parent's minimum; set it on the parent";
        return Err(Refusal::invalid("project", rule));
    }
    let min = Some(command.min).filter(|min| *min != Isolation::None);
    match command.binding {
        true => changed.isolation_min_binding = min,
        false => changed.isolation_min = min,
    }
    let children = child::living(state, command.project).map(|child| child.project);
    for child in Vec::from_iter(children) {
        bind_isolation(state, child, changed.isolation());
    }
    changed.revision = state.index;
    state.projects.put(changed);
    state.placement_revision = state.index;
    Ok(Outcome::Project(command.project))
}

/// Binds a child to its parent's minimum isolation.
pub(crate) fn bind_isolation(state: &mut State, child: ProjectId, min: Isolation) {
    let index = state.index;
    state.projects.update(&child, |child| {
        child.isolation_min_binding = Some(min).filter(|min| *min != Isolation::None);
        child.revision = index;
    });
}

/// Refuses the deletion of a project that has to stay, whatever it holds.
fn check_deletable(state: &State, id: ProjectId) -> Result<(), Refusal> {
    if state
        .cluster
        .is_some_and(|cluster| cluster.default_project == id)
    {
        return Err(Refusal::Invalid {
            field: "project".to_owned(),
            rule: "the default project stays".to_owned(),
        });
    }
    Ok(())
}

pub(crate) fn delete(state: &mut State, id: ProjectId) -> Result<Outcome, Refusal> {
    let project = find(state, id)?.clone();
    check_deletable(state, id)?;
    // The images of deleted clones would expire by themselves.
    let spare: Vec<_> = image::of_project(state, id)
        .filter(|image| version::current(state) >= version::V2 && image::is_spare(state, image))
        .map(|image| image.id)
        .collect();
    // Any record that counts towards the project prevents its deletion, except for those images.
    let mut tables = state.tables();
    let first_in_use = tables.find_map(|(table_name, table)| {
        let spare_count = if table_name == "images" {
            spare.len()
        } else {
            0
        };
        let count = table.taken(id).records.saturating_sub(spare_count as u64);
        (count > 0).then(|| (table_name.replace('_', " "), count))
    });
    let children = child::living(state, id).count() as u64;
    let with_children = (children > 0).then(|| ("projects".to_owned(), children));
    if let Some((what, count)) = first_in_use.or(with_children) {
        let with_names = contents::refusal(state, id, &project.name);
        return Err(with_names.unwrap_or(Refusal::NotEmpty {
            kind: Kind::Project,
            name: project.name,
            what,
            count,
        }));
    }
    drop(tables);
    spare
        .into_iter()
        .for_each(|image| image::forget(state, image));
    // The default group and network are deleted with the project.
    security_group::forget_default(state, id);
    if let Some(network) = network::default_of(state, id).map(|network| network.id) {
        network::forget(state, id, network);
    }
    crate::network::gateway::forget_project(state, id);
    crate::compute::lab::settings::revoke(state, id);
    let admins = crate::identity::principal::admin_addresses(state, Some(id));
    crate::identity::principal::forget_project(state, id);
    crate::identity::access_key::forget_project(state, id);
    crate::billing::account::forget_project(state, &project, admins);
    child::forget_project(state, &project);
    crate::site::webhook::forget_project(state, id);
    crate::identity::invitation::forget_project(state, id);
    crate::billing::ledger::keep_description(state, nube_billing::Subject::Kept(id));
    state.released.remove(&id);
    state.derived.project_names.remove(&project.name);
    state.projects.remove(&id);
    state.revoked_keys.remove(&id);
    crate::label::forget(state, Kind::Project, id.0);
    Ok(Outcome::Done)
}
