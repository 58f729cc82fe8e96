//! Labels of a project's resources. An instance has them in its record. All others are in one
//! table, because some resources, such as a network's first subnet, have no record.

pub mod along;
pub mod history;

use minicbor::{Decode, Encode};
use nube_billing::Subject;
use nube_types::limits::RULE_LABELS_BYTES_MAX;
use nube_types::{
    AddressId, BackupId, ExposedPortId, GatewayId, ImageId, InstanceId, Labels, NetworkId,
    OperationId, ProjectId, RouteTableId, SecurityGroupId, SecurityRuleId, SnapshotId, SubnetId,
    VolumeId, label,
};

use crate::Operation;
use crate::cluster::event::Note;
use crate::compute::instance;
use crate::identity::project;
use crate::network::{gateway, network, route_table, security_group, subnet};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::resource::{self, Resource};
use crate::state::State;
use crate::table::Record;
use crate::tables::Watched;
use crate::{Backup, Image, Subnet};

/// The labels of one resource; never empty.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LabelSet {
    #[n(0)]
    pub kind: Kind,
    /// The digits of the resource's id.
    #[n(1)]
    pub id: u64,
    #[n(2)]
    pub project: ProjectId,
    #[n(3)]
    pub labels: Labels,
}

impl Record for LabelSet {
    type Key = (u32, u64);

    fn key(&self) -> (u32, u64) {
        (self.kind.number(), self.id)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SetLabels {
    /// Another project's resource is not found.
    #[n(0)]
    pub project: ProjectId,
    #[n(1)]
    pub kind: Kind,
    /// The digits of the resource's id.
    #[n(2)]
    pub id: u64,
    #[n(3)]
    pub set: Labels,
    #[n(4)]
    pub remove: Vec<String>,
    /// Refuse if the resource has changed since.
    #[n(5)]
    pub if_revision: Option<u64>,
}

impl SetLabels {
    pub(crate) fn adding(project: ProjectId, kind: Kind, id: u64, labels: &Labels) -> Self {
        Self {
            project,
            kind,
            id,
            set: labels.clone(),
            remove: Vec::new(),
            if_revision: None,
        }
    }
}

/// How labels reach the records of one kind, by the digits of their ids. `owned_resource!` declares
/// it, so this module names only the kinds that are stored in another way.
pub struct Access {
    /// Finds a project's record by its id or name.
    pub resolve: fn(&State, ProjectId, &str) -> Option<u64>,
    pub(crate) find: fn(&State, ProjectId, u64) -> Result<Target, Refusal>,
    /// Gives it a new revision, and returns whether it exists.
    pub(crate) touch: fn(&mut State, u64) -> bool,
}

impl Access {
    pub fn for_kind(kind: Kind) -> Option<Self> {
        Watched::label_access(kind).filter(|_| Kind::LABELED.contains(&kind))
    }
}

/// A resource that can have labels.
pub struct Target {
    pub id: String,
    pub name: String,
    pub revision: u64,
}

impl Target {
    pub(crate) fn from_record(record: &impl Resource) -> Self {
        Self {
            id: record.key().to_string(),
            name: record.name().to_owned(),
            revision: record.revision(),
        }
    }

    fn unnamed(id: impl ToString, revision: u64) -> Self {
        Self {
            id: id.to_string(),
            name: String::new(),
            revision,
        }
    }
}

/// Returns the project's resource of this kind whose id has the number `id`.
pub fn find(state: &State, project: ProjectId, kind: Kind, id: u64) -> Result<Target, Refusal> {
    use resource::owned;
    Ok(match kind {
        Kind::Instance | Kind::RootDisk | Kind::Port => {
            Target::from_record(instance::living(state, project, InstanceId(id))?)
        }
        Kind::Gateway => {
            let gateway = gateway::find(state, project, GatewayId(id))?;
            Target::unnamed(gateway.id, gateway.revision)
        }
        Kind::RouteTable => {
            let table = route_table::find(state, project, RouteTableId(id))?;
            Target::unnamed(table.id, table.revision)
        }
        Kind::SecurityRule => {
            let group = security_group::with_rule(state, project, SecurityRuleId(id))?;
            Target::unnamed(SecurityRuleId(id), group.revision)
        }
        Kind::Image => Target::from_record(owned::<Image>(state, project, &ImageId(id))?),
        // A backup can have labels while its operation is running.
        Kind::Backup => match owned::<Operation>(state, project, &OperationId(id)) {
            Ok(operation) if operation.is_running() && operation.as_backup().is_some() => {
                Target::unnamed(BackupId(id), operation.revision)
            }
            _ => Target::from_record(owned::<Backup>(state, project, &BackupId(id))?),
        },
        Kind::Network | Kind::NetworkAcl => {
            Target::from_record(network::find(state, project, NetworkId(id))?)
        }
        // A network's first subnet has no record, and its id has the network's number.
        Kind::Subnet => match network::find(state, project, NetworkId(id)) {
            Ok(network) if !network.without_subnet => Target {
                id: subnet::first_id(network.id).to_string(),
                name: network::DEFAULT.to_owned(),
                revision: network.revision,
            },
            _ => Target::from_record(owned::<Subnet>(state, project, &SubnetId(id))?),
        },
        Kind::SecurityGroup => {
            let id = SecurityGroupId(id);
            let group = security_group::find(state, project, id);
            Target::from_record(
                &group.ok_or_else(|| resource::absent::<crate::SecurityGroup>(&id))?,
            )
        }
        Kind::Project if id == project.0 => Target::from_record(project::find(state, project)?),
        Kind::Project => return Err(resource::absent::<crate::Project>(&ProjectId(id))),
        _ if let Some(access) = Access::for_kind(kind) => (access.find)(state, project, id)?,
        _ => return Err(Refusal::invalid("kind", format!("a {kind} has no labels"))),
    })
}

/// Returns a resource's labels. They are empty if there is no such resource.
pub fn labels_of(state: &State, kind: Kind, id: u64) -> &Labels {
    static NONE: Labels = Labels::new();
    let labels = match kind {
        Kind::Instance => state
            .instances
            .get(&InstanceId(id))
            .map(|instance| &instance.labels),
        _ => state
            .labels
            .get(&(kind.number(), id))
            .map(|set| &set.labels),
    };
    labels.unwrap_or(&NONE)
}

/// Returns whether the resource has every label of `selector`.
pub fn selects(state: &State, kind: Kind, id: u64, selector: &Labels) -> bool {
    selector.is_empty() || label::matches(labels_of(state, kind, id), selector)
}

/// Drops the labels of a resource that is removed.
pub(crate) fn forget(state: &mut State, kind: Kind, id: u64) {
    state.labels.remove(&(kind.number(), id));
}

pub(crate) fn set(state: &mut State, command: &SetLabels) -> Result<Outcome, Refusal> {
    let &SetLabels {
        project, kind, id, ..
    } = command;
    let target = find(state, project, kind, id)?;
    resource::check_revision(kind, target.revision, command.if_revision)?;
    let before = labels_of(state, kind, id).clone();
    let mut labels = before.clone();
    for key in &command.remove {
        labels.remove(key);
    }
    labels.extend(command.set.clone());
    label::check(&labels).map_err(|rule| Refusal::invalid("labels", rule))?;
    if kind == Kind::SecurityRule && label::bytes(&labels) > RULE_LABELS_BYTES_MAX {
        let rule = format!("a rule has at most {RULE_LABELS_BYTES_MAX} bytes of labels");
        return Err(Refusal::invalid("labels", rule));
    }
    if labels == before {
        return Ok(Outcome::Made(id));
    }
    if let Some(subject) = billed_subject(kind, id) {
        // This is the last check that can fail, and the first change of the state.
        history::keep(state, project, subject, before)?;
    }
    if kind == Kind::Instance {
        let mut instance = instance::living(state, project, InstanceId(id))?.clone();
        instance.labels = labels;
        instance::store(state, instance);
    } else {
        match labels.is_empty() {
            true => forget(state, kind, id),
            false => state.labels.put(LabelSet {
                kind,
                id,
                project,
                labels,
            }),
        }
        touch(state, project, kind, id);
    }
    Ok(Outcome::Made(id))
}

/// Returns the resource as a subject of the ledger, or `None` if its kind is not billed.
fn billed_subject(kind: Kind, id: u64) -> Option<Subject> {
    match kind {
        Kind::Instance => Some(Subject::Instance(InstanceId(id))),
        Kind::Image => Some(Subject::Image(ImageId(id))),
        Kind::Snapshot => Some(Subject::Snapshot(SnapshotId(id))),
        Kind::Volume => Some(Subject::Volume(VolumeId(id))),
        Kind::Backup => Some(Subject::Backup(BackupId(id))),
        Kind::ExposedPort => Some(Subject::ExposedPort(ExposedPortId(id))),
        Kind::Address => Some(Subject::Address(AddressId(id))),
        _ => None,
    }
}

/// Gives the resource a new revision, so that watchers and conditional edits see the change.
fn touch(state: &mut State, project: ProjectId, kind: Kind, id: u64) {
    let index = state.index;
    macro_rules! touch {
        ($table:ident, $id:ident) => {
            state
                .$table
                .update(&$id(id), |record| record.revision = index)
        };
    }
    let is_touched = match kind {
        Kind::Image => touch!(images, ImageId),
        Kind::Network | Kind::NetworkAcl => touch!(networks, NetworkId),
        Kind::Subnet => touch!(subnets, SubnetId) || touch!(networks, NetworkId),
        Kind::RootDisk | Kind::Port => touch!(instances, InstanceId),
        Kind::Project => touch!(projects, ProjectId),
        _ => Access::for_kind(kind).is_some_and(|access| (access.touch)(state, id)),
    };
    // These may have no record until they are first changed.
    match kind {
        _ if is_touched => {}
        Kind::SecurityGroup | Kind::SecurityRule => {
            let of_rule = || security_group::with_rule(state, project, SecurityRuleId(id)).ok();
            let group = security_group::find(state, project, SecurityGroupId(id));
            if let Some(group) = group.or_else(of_rule) {
                security_group::store(state, group);
            }
        }
        Kind::Gateway if let Ok(gateway) = gateway::find(state, project, GatewayId(id)) => {
            gateway::store(state, gateway);
        }
        Kind::RouteTable if let Ok(table) = route_table::find(state, project, RouteTableId(id)) => {
            route_table::store(state, table);
        }
        _ => {}
    }
}

pub(crate) fn note(state: &State, command: &SetLabels) -> Option<Note> {
    let target = find(state, command.project, command.kind, command.id).ok()?;
    let set = command
        .set
        .iter()
        .map(|(key, value)| format!("{key}={value}"));
    let removed = command.remove.iter().map(|key| format!("{key}-"));
    let detail = set.chain(removed).collect::<Vec<_>>().join(" ");
    let note = Note::new("labels.set", command.kind, target.id, target.name);
    Some(note.in_project(command.project).detail(detail))
}
