//! The indexes that are derived from the state's tables (`tables.rs`), and the first log entry.
//! Cloning the state is cheap, so views for reads and snapshots are clones.

use imbl::{OrdMap, OrdSet};
use minicbor::{Decode, Encode};
use nube_billing::{PriceBook, Subject};
use nube_types::{
    ImageId, InstanceId, Mib, Name, NetworkId, NodeId, PrincipalId, ProjectId, RequestId,
    TimestampMs,
};

use crate::change_log::ChangeLog;
use crate::cluster::event::{self, EventId};
use crate::cluster::node::{Node, NodeUse};
use crate::compute::eviction::Eviction;
use crate::compute::instance::{Instance, InstanceState};
use crate::compute::instance_type;
use crate::identity::project::{self, Project, ProjectUse, Quota};
use crate::network::network;
use crate::network::network::index::{Holder, NetworkIndex};
use crate::network::overlay::{self, Claim};
use crate::outcome::{Outcome, Refusal};
use crate::ring::Rings;
use crate::storage::volume::mark;
use crate::table::{Change, Record};
pub use crate::tables::State;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Cluster {
    /// The id is generated at bootstrap.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub id: [u8; 16],
    /// When its first entry was applied.
    #[n(1)]
    pub created_at: TimestampMs,
    /// The project `default`.
    #[n(2)]
    pub default_project: ProjectId,
    /// The log index of the backup that it was restored from. Access keys from before are
    /// suspended.
    #[n(3)]
    pub restored_at: Option<u64>,
    /// See `version.rs`; `None` for version 0.
    #[n(4)]
    pub version: Option<u32>,
    #[n(5)]
    pub revoked_operators: Option<crate::cluster::operator::Revoked>,
    /// A restore sets this; see `invoice/numbering.rs`.
    #[cbor(n(6), skip_if = "std::ops::Not::not")]
    pub awaits_invoice_number: bool,
    #[n(7)]
    pub default_schedule: Option<crate::storage::backup::protection::DefaultSchedule>,
    #[n(8)]
    pub roll: Option<crate::cluster::roll::Claim>,
    #[n(9)]
    pub ca: Option<crate::cluster::ca::Rotation>,
    /// The time of the first entry after its last restore, from cluster version 4.
    #[n(10)]
    pub resumed_at: Option<TimestampMs>,
}

/// Indexes over the tables.
#[derive(Debug, Clone, Default)]
pub struct Derived {
    /// Undeleted instances by name.
    pub names: OrdMap<(ProjectId, Name), InstanceId>,
    /// Instances by owner, including deleted ones that are still visible, so that paging does not
    /// scan other projects.
    pub owned: OrdSet<(ProjectId, InstanceId)>,
    pub addresses: OrdMap<(NetworkId, u32), Holder>,
    pub network: NetworkIndex,
    pub changes: ChangeLog,
    /// Which host has an overlay address or key.
    pub overlay: OrdMap<Claim, NodeId>,
    /// Instances with reserved capacity, by node.
    pub placed: OrdSet<(NodeId, InstanceId)>,
    /// Pending evictions, by node.
    pub owed: OrdSet<(NodeId, InstanceId)>,
    pub storage: crate::storage::volume::Index,
    /// Sums over `placed`, `pinned`, `owed`, local volumes and moves.
    pub node_use: OrdMap<NodeId, NodeUse>,
    pub project_names: OrdMap<Name, ProjectId>,
    /// The principals that have a role in each project.
    pub project_members: OrdSet<(ProjectId, PrincipalId)>,
    /// The children in which each e-mail address has a seat.
    pub attendances: OrdSet<(String, ProjectId)>,
    /// The parent and the name of each class in which an e-mail address assists.
    pub assistances: OrdSet<(String, ProjectId, String)>,
    /// The instances that a hard limit, class hours or a collection holds asleep.
    pub held_asleep: OrdSet<InstanceId>,
    /// The instances that wait for room, in the order in which they get it.
    pub waiting: OrdSet<crate::compute::room::queue::Place>,
    /// The instances that hold devices, by the time since which they do.
    pub device_holders: OrdSet<(TimestampMs, InstanceId)>,
    /// Instances with a deadline, by the start of their state.
    pub transitional: OrdSet<(TimestampMs, InstanceId)>,
    /// Instances by their expiry time.
    pub expiring: OrdSet<(TimestampMs, InstanceId)>,
    /// Deleted instances that their hosts have removed, by the time of the delete.
    pub deleted: OrdSet<(TimestampMs, InstanceId)>,
    /// Remembered requests by the log index of their effect.
    pub request_rings: Rings<ProjectId, u64, RequestId>,
    /// See [`event::Ring`].
    pub event_rings: Rings<event::Ring, EventId, ()>,
    /// Subjects with usage or traffic rows in memory.
    pub billed: OrdSet<(ProjectId, Subject)>,
    /// Invoice numbers by project.
    pub invoiced: OrdSet<(ProjectId, u64)>,
    pub totals: crate::billing::ledger::totals::Totals,
    pub files: crate::storage::kept::Index,
    /// The number of instances that reserve an image of this size on a node.
    pub pinned: OrdMap<(NodeId, ImageId, Mib), u32>,
}

impl Derived {
    pub(crate) fn count(&mut self, node: NodeId, reserved: NodeUse, is_added: bool) {
        let used = self.node_use.entry(node).or_default();
        *used = used.with(reserved, is_added);
    }

    fn rebuild_storage(&mut self, state: &State) {
        state
            .volumes
            .iter()
            .for_each(|volume| self.index_volume(volume, true));
        state
            .backups
            .iter()
            .for_each(|backup| self.index_backup(backup, true));
        state
            .operations
            .iter()
            .for_each(|operation| self.index_operation(operation, true));
        for remnant in state.remnants.iter() {
            self.count_disk(remnant.node, remnant.local_size, true);
        }
    }

    pub(crate) fn index_deadlines(&mut self, instance: &Instance, is_present: bool) {
        let id = instance.id;
        let since = Some((instance.state_changed_at, id));
        let transitional = since.filter(|_| instance.state.is_transitional());
        mark(&mut self.transitional, transitional, is_present);
        let deleted = since.filter(|_| !instance.keeps_place());
        mark(&mut self.deleted, deleted, is_present);
        let expiry = instance.expires_at.zip(Some(id));
        mark(&mut self.expiring, expiry, is_present);
        let held = instance.is_held_asleep().then_some(id);
        mark(&mut self.held_asleep, held, is_present);
        mark(&mut self.waiting, instance.place_in_queue(), is_present);
        let holder = instance
            .room
            .as_ref()
            .filter(|room| !room.devices.is_empty() && instance.keeps_place());
        mark(
            &mut self.device_holders,
            holder.map(|room| (room.granted_at, id)),
            is_present,
        );
    }

    /// Returns whether `note_instance` adds the same for both. It ignores mere progress.
    pub(crate) fn indexes_alike(before: &Instance, after: &Instance) -> bool {
        let place = |instance: &Instance| {
            (
                instance.node,
                instance.network,
                instance.address,
                instance.image,
                instance.pinned,
            )
        };
        ![before.state, after.state].contains(&InstanceState::Deleted)
            && before.media == after.media
            && before.public_ipv6 == after.public_ipv6
            && (place(before), NodeUse::of_instance(before))
                == (place(after), NodeUse::of_instance(after))
            && (before.project, &before.name, &before.security_groups)
                == (after.project, &after.name, &after.security_groups)
    }

    pub(crate) fn note_instance(&mut self, instance: &Instance) {
        if instance.state == InstanceState::Deleted {
            self.totals.count_deleted(instance, true);
        } else {
            self.files.index_instance(instance, true);
            self.names
                .insert((instance.project, instance.name.clone()), instance.id);
        }
        if instance.keeps_place() {
            let place = (instance.network, instance.address);
            self.addresses.insert(place, Holder::Instance(instance.id));
            self.network.note_port(instance);
            self.placed.insert((instance.node, instance.id));
            self.count(instance.node, NodeUse::of_instance(instance), true);
            self.pin(instance, true);
        }
    }

    pub(crate) fn forget_instance(&mut self, instance: &Instance) {
        match instance.state {
            InstanceState::Deleted => self.totals.count_deleted(instance, false),
            _ => self.files.index_instance(instance, false),
        }
        let name = (instance.project, instance.name.clone());
        if self.names.get(&name) == Some(&instance.id) {
            self.names.remove(&name);
        }
        if instance.keeps_place() {
            self.addresses.remove(&(instance.network, instance.address));
            self.network.forget_port(instance);
            self.placed.remove(&(instance.node, instance.id));
            self.count(instance.node, NodeUse::of_instance(instance), false);
            self.pin(instance, false);
        }
    }

    pub(crate) fn note_eviction(&mut self, eviction: &Eviction) {
        self.owed.insert((eviction.node, eviction.instance));
        self.count(eviction.node, NodeUse::of_eviction(eviction), true);
    }

    pub(crate) fn forget_eviction(&mut self, eviction: &Eviction) {
        self.owed.remove(&(eviction.node, eviction.instance));
        self.count(eviction.node, NodeUse::of_eviction(eviction), false);
    }

    /// Builds the indexes from the tables alone, as after a restart.
    pub fn rebuild(state: &State) -> Self {
        let mut derived = Self {
            changes: ChangeLog::after(state.index),
            ..Self::default()
        };
        for instance in state.instances.iter() {
            derived.owned.insert((instance.project, instance.id));
            derived.note_instance(instance);
            derived.index_deadlines(instance, true);
        }
        for eviction in state.evictions.iter() {
            derived.note_eviction(eviction);
        }
        derived.rebuild_storage(state);
        derived.overlay = overlay::rebuild(state);
        derived.network.rebuild_all_but_ports(state);
        for balancer in state.load_balancers.iter() {
            let place = (balancer.network, balancer.address);
            let holder = Holder::LoadBalancer(balancer.id);
            derived.addresses.insert(place, holder);
        }
        for project in state.projects.iter() {
            derived
                .project_names
                .insert(project.name.clone(), project.id);
        }
        for principal in state.principals.iter() {
            derived.project_members.extend(principal.memberships());
        }
        for child in state.children.iter() {
            derived.attendances.extend(child.attendances());
        }
        for class in state.classes.iter() {
            derived.assistances.extend(class.assistances());
        }
        for request in state.requests.iter() {
            let project = &request.request.project;
            let id = request.request.id;
            derived.request_rings.put(project, request.index, id, 1);
        }
        for event in state.events.iter() {
            derived.event_rings.put(&event.ring(), event.key(), (), 1);
        }
        let usage = state.usage.iter().map(|run| (run.project, run.subject));
        let traffic = state.traffic_usage.iter();
        let traffic = traffic.map(|row| (row.project, Subject::from(row.instance)));
        derived.billed = usage.chain(traffic).collect();
        let invoices = state.invoices.iter();
        derived.invoiced = invoices
            .map(|invoice| (invoice.document.project, invoice.key()))
            .collect();
        derived.totals.rebuild(state);
        derived.files.rebuild(state);
        derived
    }
}

impl State {
    pub fn node_use(&self, node: NodeId) -> NodeUse {
        self.derived
            .node_use
            .get(&node)
            .copied()
            .unwrap_or_default()
    }

    /// Returns a project's quota usage.
    pub fn project_use(&self, project: ProjectId) -> ProjectUse {
        let taken = self.tables().map(|(_, table)| table.taken(project).used);
        taken.fold(ProjectUse::default(), ProjectUse::plus)
    }

    /// Returns the instances with reserved capacity on a node, in id order.
    pub fn instances_on(&self, node: NodeId) -> impl Iterator<Item = &Instance> {
        self.derived
            .placed
            .range((node, InstanceId(0))..=(node, InstanceId(u64::MAX)))
            .filter_map(|(_, id)| self.instances.get(id))
    }

    /// Returns a node's pending evictions, in instance order.
    pub fn evictions_on(&self, node: NodeId) -> impl Iterator<Item = &Eviction> {
        self.derived
            .owed
            .range((node, InstanceId(0))..=(node, InstanceId(u64::MAX)))
            .filter_map(move |(_, id)| self.evictions.get(&(*id, node)))
    }

    /// Returns the hosts that were not removed.
    pub fn hosts(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| !node.trust.gone)
    }

    /// Returns a project's instances in id order, starting after `after`.
    pub fn instances_of(
        &self,
        project: ProjectId,
        after: Option<InstanceId>,
    ) -> impl Iterator<Item = &Instance> {
        // No id follows the highest one.
        let begin = after.map_or(Some(0), |after| after.0.checked_add(1));
        let ids = begin.map(|begin| {
            let keys = (project, InstanceId(begin))..=(project, InstanceId(u64::MAX));
            self.derived.owned.range(keys)
        });
        ids.into_iter()
            .flatten()
            .filter_map(|(_, id)| self.instances.get(id))
    }

    /// Runs steps of which any may refuse, on a copy that replaces the state if none does.
    pub(crate) fn atomically(
        &mut self,
        steps: impl FnOnce(&mut Self) -> Result<Outcome, Refusal>,
    ) -> Result<Outcome, Refusal> {
        let mut next = self.clone();
        let outcome = steps(&mut next)?;
        *self = next;
        Ok(outcome)
    }

    /// Moves out what changed since the last call, for the store.
    pub fn take_changes(&mut self) -> Vec<Change> {
        let mut changes = Vec::new();
        for table in self.tables_mut() {
            table.take_changes(&mut changes);
        }
        changes
    }
}

/// Applies the first entry, which creates the default project, its network, types and prices.
pub(crate) fn init(state: &mut State, command: &InitCluster) -> Result<Outcome, Refusal> {
    if state.cluster.is_some() {
        return Err(Refusal::Initialisation("initialised already".to_owned()));
    }
    state.cluster = Some(Cluster {
        id: command.cluster_id,
        created_at: state.time,
        default_project: command.project,
        restored_at: None,
        default_schedule: None,
        roll: None,
        ca: None,
        resumed_at: None,
        version: None,
        revoked_operators: None,
        awaits_invoice_number: false,
    });
    let mut prices = match command.network_prices {
        true => PriceBook::complete(state.time),
        false => PriceBook::default_book(state.time),
    };
    if command.defaults_of_0_4 {
        prices.price_sleeping_containers();
    }
    state.prices = prices.into();
    for mut size in instance_type::default_types() {
        size.without_nesting = command.defaults_of_0_4 && !size.for_containers;
        state.instance_types.put(size);
    }
    if command.defaults_of_0_5 {
        state.uplink.put(crate::network::uplink::Uplink {
            mail_projects: Some(Default::default()),
            ..Default::default()
        });
    }
    state.network_number_max = 1;
    network::put(
        state,
        network::default_network(command.network, command.project, 1),
    );
    let default = Project {
        id: command.project,
        name: Name::new("default").expect("a host name"),
        quota: Quota::UNLIMITED,
        created_at: state.time,
        revision: state.index,
        uploads: Vec::new(),
        isolation_min: None,
        isolation_min_binding: None,
        closure: None,
    };
    project::put(state, default);
    Ok(Outcome::Done)
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct InitCluster {
    /// The id is generated at bootstrap, and included in every certificate and message.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub cluster_id: [u8; 16],
    /// The project `default`.
    #[n(1)]
    pub project: ProjectId,
    #[n(2)]
    pub network: NetworkId,
    /// Whether the price book includes addresses, traffic and storage. False in clusters of the
    /// first version.
    #[n(3)]
    pub network_prices: bool,
    /// From 0.4.0 on, a sleeping container has a price, and the VM types have no nesting.
    #[cbor(n(4), skip_if = "std::ops::Not::not")]
    pub defaults_of_0_4: bool,
    /// From 0.5.0 on, port 25 is blocked.
    #[cbor(n(5), skip_if = "std::ops::Not::not")]
    pub defaults_of_0_5: bool,
}

impl State {
    /// Returns whether what was stored at this log index has come from a backup.
    pub fn was_restored_since(&self, index: u64) -> bool {
        self.cluster.and_then(|cluster| cluster.restored_at) >= Some(index)
    }
}
