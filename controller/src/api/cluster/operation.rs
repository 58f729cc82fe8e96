//! The operation service, which also starts moves. `reconcile::moves` chooses their targets.

use nube_proto::v1;
use nube_proto::v1::operation_service_server::OperationService;
use nube_state::cluster::operation::moves::begin;
use nube_state::command::{EvacuateNode, MoveInstance};
use nube_state::{Command, Kind, Operation, State};
use nube_types::{BackupId, OperationId};
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, Done, mutate};
use crate::api::{resolve, warning};
use crate::auth::{self, Caller};
use crate::context::{Context, SharedContext};
use crate::reconcile::moves::{self, Target};
use crate::wire::convert::storage;
use crate::wire::{Reply, page, status};

pub struct Service {
    pub context: SharedContext,
}

pub(crate) fn shown(done: &Done, caller: &Caller) -> Reply<v1::Operation> {
    show(&done.state, done.record(OperationId)?, caller)
}

fn show(state: &State, operation: &Operation, caller: &Caller) -> Reply<v1::Operation> {
    // How a disk was copied is known only once its backup exists. Both ids have the same digits.
    if operation.as_backup().is_some()
        && let Some(backup) = state.backups.get(&BackupId(operation.id.0))
    {
        warning::review_backup(state, backup.origin, backup.disk_use);
    }
    let message = storage::operation(state, operation, caller.sees_hosts());
    Ok(Response::new(message))
}

fn find<'a>(state: &'a State, caller: &Caller, reference: &str) -> Result<&'a Operation, Status> {
    let id: OperationId = resolve::id(Kind::Operation, reference)?;
    let operation = state.operations.get(&id);
    let operation = operation
        .filter(|operation| operation.project == caller.project || caller.sees_all_projects());
    operation.ok_or_else(|| status::not_found(Kind::Operation, reference))
}

/// Builds the command for a move. A move that the leader would fail is refused at once.
fn move_command(
    context: &Context,
    state: &State,
    caller: &Caller,
    request: &v1::MoveInstanceRequest,
) -> Result<Command, Status> {
    let to = match request.node.as_str() {
        "" => None,
        _ if !caller.is_operator() => {
            let text = "node: choosing a host needs a role in the cluster; leave it out";
            return Err(status::forbidden(text));
        }
        named => Some(resolve::node(state, named)?.facts.id),
    };
    let command = MoveInstance {
        operation: OperationId(rand::random()),
        project: caller.project,
        instance: resolve::instance(state, caller.project, &request.instance)?.id,
        to,
        is_cold: request.cold,
        by_operator: caller.is_operator(),
    };
    let instance =
        begin::check(state, &command).map_err(|refusal| status::from_refusal(&refusal))?;
    let operation = begin::operation_of(state, &command, instance);
    match moves::target(state, &operation, &context.agents) {
        Target::None(reason) => Err(status::no_capacity(format!(
            "`{}` cannot be moved: {reason}",
            instance.name
        ))),
        Target::Host(_) | Target::Later => Ok(Command::MoveInstance(command)),
    }
}

#[tonic::async_trait]
impl OperationService for Service {
    async fn move_instance(
        &self,
        request: Request<v1::MoveInstanceRequest>,
    ) -> Reply<v1::Operation> {
        let (permit, change) = mutate::take(request)?;
        let command = |state: &State| move_command(&self.context, state, &permit, &change);
        let done = mutate(&self.context, &change, &permit, command).await?;
        shown(&done, &permit)
    }

    async fn evacuate_node(
        &self,
        request: Request<v1::EvacuateNodeRequest>,
    ) -> Reply<v1::EvacuateNodeResponse> {
        let (permit, change) = mutate::take(request)?;
        let evacuate = |state: &State| {
            Ok(Command::EvacuateNode(EvacuateNode {
                node: resolve::node(state, &change.node)?.facts.id,
                first_operation: OperationId(rand::random()),
                is_cold: change.cold,
                staying: Vec::new(),
            }))
        };
        let done = mutate(&self.context, &change, &permit, evacuate).await?;
        let node = resolve::node(&done.state, &change.node)?.facts.id;
        super::maintenance::warn_of_device_users(&done.state, node);
        let operations = super::maintenance::moves(&done, |moving| moving.from == node);
        Ok(Response::new(v1::EvacuateNodeResponse { operations }))
    }

    async fn get_operation(
        &self,
        request: Request<v1::GetOperationRequest>,
    ) -> Reply<v1::Operation> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let operation = find(&state, &caller, &message.operation)?;
        show(&state, operation, &caller)
    }

    async fn list_operations(
        &self,
        request: Request<v1::ListOperationsRequest>,
    ) -> Reply<v1::ListOperationsResponse> {
        let (caller, message) = auth::take(request)?;
        let only = caller.scope(message.all_projects)?;
        let state = self.context.read().await?;
        let operations = state.operations.iter();
        let operations =
            operations.filter(|operation| only.is_none_or(|project| project == operation.project));
        let show = |operation: &_| storage::operation(&state, operation, caller.sees_hosts());
        page::list(&message, &state, operations, |operation| operation.id, show)
    }

    async fn cancel_operation(
        &self,
        request: Request<v1::CancelOperationRequest>,
    ) -> Reply<v1::Operation> {
        let (permit, change) = mutate::take(request)?;
        let cancel = |state: &State| {
            let operation = find(state, &permit, &change.operation)?;
            if operation.by_operator && operation.is_running() && !permit.is_operator() {
                let text = "an operator started this operation, and only an operator can cancel it";
                return Err(status::precondition("STARTED_BY_OPERATOR", text.to_owned()));
            }
            Ok(Command::CancelOperation(operation.project, operation.id))
        };
        let done = mutate(&self.context, &change, &permit, cancel).await?;
        shown(&done, &permit)
    }
}
