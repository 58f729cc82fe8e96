//! The maintenance service. `reconcile::moves` carries its moves out.

use nube_proto::v1;
use nube_proto::v1::maintenance_service_server::MaintenanceService;
use nube_state::cluster::operation::moves::Move;
use nube_state::command::EvacuateNode;
use nube_state::network::uplink;
use nube_state::{Command, State};
use nube_types::{NodeId, OperationId};
use tonic::{Request, Response};

use crate::api::mutate::{self, Done, mutate};
use crate::api::resolve;
use crate::context::SharedContext;
use crate::wire::Reply;
use crate::wire::convert::storage;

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

#[tonic::async_trait]
impl MaintenanceService for Service {
    async fn begin_maintenance(
        &self,
        request: Request<v1::BeginMaintenanceRequest>,
    ) -> Reply<v1::MaintenanceMoves> {
        let (permit, change) = mutate::take(request)?;
        let begin = |state: &State| {
            Ok(Command::BeginMaintenance(EvacuateNode {
                node: resolve::node(state, &change.node)?.facts.id,
                first_operation: OperationId(rand::random()),
                is_cold: change.cold,
            }))
        };
        let done = mutate(&self.context, &change, &permit, begin).await?;
        let node = resolve::node(&done.state, &change.node)?.facts.id;
        Ok(Response::new(v1::MaintenanceMoves {
            operations: moves(&done, |moving| moving.from == node),
            warnings: fixed_entries(&done.state, node),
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
            warnings: Vec::new(),
        }))
    }
}
