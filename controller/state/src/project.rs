//! Projects: who owns, who pays, and how much of each may exist at once. Use is
//! counted in the entry that creates or deletes (see `Record::takes`), so
//! a quota cannot drift from what is there. And what separates their instances from
//! others at least: containers can be refused here.

pub(crate) mod command;

use minicbor::{Decode, Encode};
use nube_types::limits::PROJECTS_MAX;
use nube_types::{Name, ProjectId, TimestampMs};

use crate::command::{CreateProject, SetProjectIsolation};
use crate::image::Image;
use crate::instance_type::InstanceType;
use crate::isolation::Isolation;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::state::State;
use crate::table::Record;
use crate::upload::Upload;
use crate::{network, resource, security_group};

/// The most that may exist at once. `u64::MAX` is no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Quota {
    /// Not deleted, whatever their state.
    #[n(0)]
    pub instances: u64,
    /// Sum over those.
    #[n(1)]
    pub vcpus: u64,
    /// Sum over those.
    #[n(2)]
    pub memory_mib: u64,
    /// Sum over those.
    #[n(3)]
    pub disk_mib: u64,
    /// Registered keys.
    #[n(4)]
    pub ssh_keys: u64,
    /// Registered images.
    #[n(5)]
    pub images: u64,
    /// Elastic addresses. Absent, as in records of the first version: see
    /// [`Quota::addresses_max`].
    #[n(6)]
    pub addresses: Option<u64>,
    /// Files of images, and those on their way. Absent: see [`Quota::image_mib_max`].
    #[n(7)]
    pub image_mib: Option<u64>,
}

impl Quota {
    /// For the default project: whoever owns the cell owns it.
    pub const UNLIMITED: Self = Self {
        instances: u64::MAX,
        vcpus: u64::MAX,
        memory_mib: u64::MAX,
        disk_mib: u64::MAX,
        ssh_keys: u64::MAX,
        images: u64::MAX,
        addresses: None,
        image_mib: None,
    };
    /// For a new project that names none: a small team.
    pub const DEFAULT: Self = Self {
        instances: 50,
        vcpus: 100,
        memory_mib: 256 * 1024,
        disk_mib: 2 * 1024 * 1024,
        ssh_keys: 100,
        images: 50,
        addresses: None,
        image_mib: None,
    };

    /// Where none is set: five, as in EC2, or no limit where nothing is limited.
    #[must_use]
    pub fn addresses_max(&self) -> u64 {
        let unlimited = self.instances == u64::MAX;
        self.addresses
            .unwrap_or(if unlimited { u64::MAX } else { 5 })
    }

    /// Where none is set: 20 GiB, or no limit where nothing is limited.
    #[must_use]
    pub fn image_mib_max(&self) -> u64 {
        let unlimited = self.instances == u64::MAX;
        let default = if unlimited { u64::MAX } else { 20 * 1024 };
        self.image_mib.unwrap_or(default)
    }
}

/// One project.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Project {
    /// Its id.
    #[n(0)]
    pub id: ProjectId,
    /// Unique in the cell.
    #[n(1)]
    pub name: Name,
    /// The most it may have.
    #[n(2)]
    pub quota: Quota,
    /// When it was made.
    #[n(3)]
    pub created_at: TimestampMs,
    /// Log index of the last change.
    #[n(4)]
    pub revision: u64,
    /// Files that no image refers to yet.
    #[n(5)]
    pub uploads: Vec<Upload>,
    /// What separates its instances from others at least, as its own admins say.
    #[n(6)]
    pub isolation_min: Option<Isolation>,
    /// The same, as admins of the cell say: its own cannot go below that.
    #[n(7)]
    pub isolation_min_binding: Option<Isolation>,
}

impl Project {
    /// The stricter of both minimums.
    #[must_use]
    pub fn isolation(&self) -> Isolation {
        let stricter = self.isolation_min.max(self.isolation_min_binding);
        stricter.unwrap_or(Isolation::None)
    }

    /// What the host of an image's guests must guarantee. Containers have the same on every
    /// host, and are refused where that is not enough.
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

/// What something takes of its project's quota, or everything together.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProjectUse {
    /// How many that are not deleted.
    pub instances: u64,
    /// Virtual CPUs.
    pub vcpus: u64,
    /// Guest memory.
    pub memory_mib: u64,
    /// Disks.
    pub disk_mib: u64,
}

impl ProjectUse {
    fn with(self, other: Self, sum: fn(u64, u64) -> u64) -> Self {
        Self {
            instances: sum(self.instances, other.instances),
            vcpus: sum(self.vcpus, other.vcpus),
            memory_mib: sum(self.memory_mib, other.memory_mib),
            disk_mib: sum(self.disk_mib, other.disk_mib),
        }
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        self.with(other, u64::saturating_add)
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        self.with(other, u64::saturating_sub)
    }
}

/// One row of the question whether a launch fits: also what a preview shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuotaRow {
    /// As in [`Quota`].
    pub resource: &'static str,
    /// The most.
    pub limit: u64,
    /// What exists.
    pub used: u64,
    /// What is asked for.
    pub asked: u64,
}

impl QuotaRow {
    /// It fits.
    #[must_use]
    pub fn fits(&self) -> bool {
        self.used.saturating_add(self.asked) <= self.limit
    }
}

/// What `count` instances of a size would take of a project's quota.
#[must_use]
pub fn quota_rows(
    state: &State,
    project: ProjectId,
    size: &InstanceType,
    count: u64,
) -> [QuotaRow; 4] {
    let quota = state
        .projects
        .get(&project)
        .map_or(Quota::UNLIMITED, |project| project.quota);
    let used = state.project_use(project);
    let row = |resource, limit, used, each: u64| QuotaRow {
        resource,
        limit,
        used,
        asked: each.saturating_mul(count),
    };
    [
        row("instances", quota.instances, used.instances, 1),
        row("vcpus", quota.vcpus, used.vcpus, size.vcpus.into()),
        row(
            "memory_mib",
            quota.memory_mib,
            used.memory_mib,
            size.memory.0,
        ),
        row("disk_mib", quota.disk_mib, used.disk_mib, size.disk.0),
    ]
}

/// Refuses what does not fit.
pub(crate) fn check(rows: &[QuotaRow]) -> Result<(), Refusal> {
    match rows.iter().find(|row| !row.fits()) {
        None => Ok(()),
        Some(row) => Err(exceeded(row)),
    }
}

/// The refusal of a row that does not fit.
#[must_use]
pub fn exceeded(row: &QuotaRow) -> Refusal {
    Refusal::QuotaExceeded {
        resource: row.resource.to_owned(),
        limit: row.limit,
        used: row.used,
        asked: row.asked,
    }
}

/// One more of a kind that is counted by a scan.
pub(crate) fn check_one_more(
    state: &State,
    project: ProjectId,
    resource: &'static str,
    used: u64,
    limit: impl FnOnce(&Quota) -> u64,
) -> Result<(), Refusal> {
    let limit = limit(&find(state, project)?.quota);
    check(&[QuotaRow {
        resource,
        limit,
        used,
        asked: 1,
    }])
}

/// The project, which must be there.
pub(crate) fn find(state: &State, project: ProjectId) -> Result<&Project, Refusal> {
    resource::get(state, &project)
}

/// By name.
#[must_use]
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
    // The digits of a project are its default group's as well.
    let taken = state.projects.get(&command.id).is_some()
        || !network::id_is_free(state, command.network.0)
        || state
            .security_groups
            .get(&security_group::default_id(command.id))
            .is_some();
    if taken {
        return Err(Refusal::IdTaken(command.id.to_string()));
    }
    // Never a number that some host may still have a namespace of.
    state.network_number_max += 1;
    let number = state.network_number_max;
    network::put(
        state,
        network::default_network(command.network, command.id, number),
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
    };
    put(state, project);
    Ok(Outcome::Project(command.id))
}

pub(crate) fn set_quota(
    state: &mut State,
    project: ProjectId,
    quota: Quota,
) -> Result<Outcome, Refusal> {
    let mut changed = find(state, project)?.clone();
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
    let min = Some(command.min).filter(|min| *min != Isolation::None);
    match command.binding {
        true => changed.isolation_min_binding = min,
        false => changed.isolation_min = min,
    }
    changed.revision = state.index;
    state.projects.put(changed);
    state.placement_revision = state.index;
    Ok(Outcome::Project(command.project))
}

pub(crate) fn delete(state: &mut State, id: ProjectId) -> Result<Outcome, Refusal> {
    let project = find(state, id)?.clone();
    if state.cluster.is_some_and(|c| c.default_project == id) {
        return Err(Refusal::Invalid {
            field: "project".to_owned(),
            rule: "the default project stays".to_owned(),
        });
    }
    let mut tables = state.tables();
    let left = tables.find_map(|(what, table)| match table.taken(id).records {
        0 => None,
        count => Some((what.replace('_', " "), count)),
    });
    if let Some((what, count)) = left {
        return Err(Refusal::NotEmpty {
            kind: Kind::Project,
            name: project.name,
            what,
            count,
        });
    }
    drop(tables);
    // What was made with it goes with it.
    security_group::forget_default(state, id);
    if let Some(network) = network::default_of(state, id).map(|network| network.id) {
        network::forget(state, id, network);
    }
    crate::principal::forget_project(state, id);
    crate::access_key::forget_project(state, id);
    state.derived.project_names.remove(&project.name);
    state.projects.remove(&id);
    Ok(Outcome::Done)
}
