//! The maintenance service. `reconcile::moves` carries its moves out.

use std::collections::BTreeMap;

use nube_present::health::named;
use nube_proto::v1;
use nube_proto::v1::maintenance_service_server::MaintenanceService;
use nube_state::billing::account::project_name;
use nube_state::cluster::node::device;
use nube_state::cluster::operation;
use nube_state::cluster::operation::moves::Move;
use nube_state::command::EvacuateNode;
use nube_state::network::uplink;
use nube_state::storage::backup::Origin;
use nube_state::storage::loss;
use nube_state::storage::volume;
use nube_state::{Command, DesiredState, Kind, Node, Refusal, State};
use nube_types::{NodeId, OperationId};
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, Done, mutate};
use crate::api::{resolve, warning};
use crate::auth;
use crate::context::SharedContext;
use crate::reconcile::moves::immovable;
use crate::wire::convert::storage;
use crate::wire::{Reply, status};

pub struct Service {
    pub context: SharedContext,
}

/// Returns the wanted moves that are running, or that have ended since the call.
pub(super) fn moves(done: &Done, is_wanted: impl Fn(&Move) -> bool) -> Vec<v1::Operation> {
    let operations = done.state.operations.iter();
    operations
        .filter(|operation| operation.is_running() || operation.revision >= done.revision)
        .filter(|operation| operation.as_move().is_some_and(&is_wanted))
        .map(|operation| storage::operation(&done.state, operation, true))
        .collect()
}

/// Warns of the VMs that the evacuation of a host stops, because they have its devices.
pub(super) fn warn_of_device_users(state: &State, node: NodeId) {
    let users = BTreeMap::from_iter(device::users(state, node).map(|(_, user)| (user.id, user)));
    for user in users
        .into_values()
        .filter(|user| operation::moves::of_instance(state, user.id).is_some())
    {
        let name = format!("{}/{}", project_name(state, user.project), user.name);
        warning::add(format!(
            "`{name}` has a device, so it cannot move live; it is stopped, and starts on a host that offers one"
        ));
    }
}

/// Describes what enters the cluster through this host and cannot move.
fn fixed_entries(state: &State, node: NodeId) -> Vec<String> {
    let uplink = uplink::current(state);
    let ranges = uplink.port_ranges.iter().filter(|range| range.node == node);
    let ranges = ranges.map(|range| format!("the ports {}", range.ports));
    let prefixes = uplink
        .prefixes
        .iter()
        .filter(|(_, edge)| **edge == Some(node));
    let prefixes = prefixes.map(|(prefix, _)| format!("the addresses of {}", prefix.whole()));
    let entries = ranges.chain(prefixes);
    entries
        .map(|entry| {
            format!("{entry} enter through this host, and may be unreachable while it is down")
        })
        .collect()
}

fn full_name(state: &State, disk: Origin) -> String {
    let owner = loss::owner(state, disk);
    owner.map_or_else(String::new, |(project, name)| {
        format!("{}/{name}", project_name(state, project))
    })
}

/// Returns the refusal of a maintenance, which says what cannot leave the host and why.
fn refusal(state: &State, host: &Node, immovable: &[(Origin, String)]) -> Status {
    let mut by_cause = BTreeMap::<&str, Vec<String>>::new();
    for (disk, cause) in immovable {
        by_cause
            .entry(cause)
            .or_default()
            .push(full_name(state, *disk));
    }
    let describe = |(cause, names): (&&str, &Vec<String>)| {
        format!("{} ({cause})", named(names.iter().map(String::as_str)))
    };
    let listed = Vec::from_iter(by_cause.iter().map(describe)).join("; ");
    let why = format!(
        "cannot be emptied, so nothing was changed. These cannot leave: {listed}. With --stay, they \
         stay and restart with the host"
    );
    status::from_refusal(&Refusal::conflict(Kind::Node, &host.facts.name, why))
}

/// Returns the instances and detached local volumes on a host that are not being moved.
fn staying(state: &State, node: NodeId) -> Vec<String> {
    let instances = state.instances_on(node).filter(|instance| {
        instance.desired != DesiredState::Deleted
            && operation::moves::of_instance(state, instance.id).is_none()
    });
    let volumes = volume::on_node(state, node).filter(|volume| {
        !volume.backend.is_shared()
            && volume.attachment.is_none()
            && operation::moves::of_volume(state, volume.id).is_none()
    });
    let disks = instances
        .map(|instance| Origin::Instance(instance.id))
        .chain(volumes.map(|volume| Origin::Volume(volume.id)));
    disks.map(|disk| full_name(state, disk)).collect()
}

impl Service {
    /// Plans the moves that empty a host. What cannot leave is refused, unless it may stay.
    fn plan(
        &self,
        state: &State,
        node: &str,
        is_cold: bool,
        may_stay: bool,
    ) -> Result<EvacuateNode, Status> {
        let host = resolve::node(state, node)?;
        let mut evacuation = EvacuateNode {
            node: host.facts.id,
            first_operation: OperationId(rand::random()),
            is_cold,
            staying: Vec::new(),
        };
        let immovable = immovable(state, &evacuation, &self.context.agents);
        if !immovable.is_empty() && !may_stay {
            return Err(refusal(state, host, &immovable));
        }
        evacuation.staying = immovable.into_iter().map(|(disk, _)| disk).collect();
        Ok(evacuation)
    }
}

#[tonic::async_trait]
impl MaintenanceService for Service {
    async fn check_maintenance(
        &self,
        request: Request<v1::CheckMaintenanceRequest>,
    ) -> Reply<v1::CheckMaintenanceResponse> {
        let (_, message) = auth::take(request)?;
        let state = self.context.read().await?;
        self.plan(&state, &message.node, message.cold, false)?;
        Ok(Response::new(v1::CheckMaintenanceResponse {}))
    }

    async fn begin_maintenance(
        &self,
        request: Request<v1::BeginMaintenanceRequest>,
    ) -> Reply<v1::MaintenanceMoves> {
        let (permit, change) = mutate::take(request)?;
        let begin = |state: &State| {
            let command = self.plan(state, &change.node, change.cold, change.stay)?;
            Ok(Command::BeginMaintenance(command))
        };
        let done = mutate(&self.context, &change, &permit, begin).await?;
        let node = resolve::node(&done.state, &change.node)?.facts.id;
        warn_of_device_users(&done.state, node);
        Ok(Response::new(v1::MaintenanceMoves {
            operations: moves(&done, |moving| moving.from == node),
            warnings: fixed_entries(&done.state, node),
            staying: staying(&done.state, node),
        }))
    }

    async fn end_maintenance(
        &self,
        request: Request<v1::EndMaintenanceRequest>,
    ) -> Reply<v1::MaintenanceMoves> {
        let (permit, change) = mutate::take(request)?;
        let end = |state: &State| {
            let node = resolve::node(state, &change.node)?.facts.id;
            Ok(Command::EndMaintenance(node, OperationId(rand::random())))
        };
        let done = mutate(&self.context, &change, &permit, end).await?;
        let node = resolve::node(&done.state, &change.node)?.facts.id;
        Ok(Response::new(v1::MaintenanceMoves {
            operations: moves(&done, |moving| moving.to == Some(node)),
            ..v1::MaintenanceMoves::default()
        }))
    }

    async fn claim_roll(
        &self,
        request: Request<v1::ClaimRollRequest>,
    ) -> Reply<v1::ClaimRollResponse> {
        let (permit, change) = mutate::take(request)?;
        let claim = |_: &State| match change.release {
            true => Ok(Command::ReleaseRoll(change.roll)),
            false => Ok(Command::ClaimRoll(change.roll)),
        };
        mutate(&self.context, &change, &permit, claim).await?;
        Ok(Response::new(v1::ClaimRollResponse {}))
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::fixture::{CARD_HOST, ClusterFixture, NETWORK};

    #[test]
    fn an_evacuation_warns_of_each_vm_that_it_stops_for_its_device() {
        let mut cluster = ClusterFixture::with_cards(None);
        cluster.run_with_card("trainer");
        let staying = cluster.run_with_card("stays");
        cluster.launch("web", CARD_HOST.0, NETWORK, &[]);
        cluster.done(Command::EvacuateNode(EvacuateNode {
            node: CARD_HOST,
            first_operation: OperationId(1),
            is_cold: false,
            staying: vec![Origin::Instance(staying)],
        }));
        let warnings = warning::collect(|| warn_of_device_users(&cluster.state, CARD_HOST));
        assert_eq!(warnings.len(), 1, "{warnings:?}");
        assert!(
            warnings[0].starts_with("`default/trainer` has a device"),
            "{warnings:?}"
        );
    }
}
