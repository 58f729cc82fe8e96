//! The node service.

use nube_proto::v1;
use nube_proto::v1::node_service_server::NodeService;
use nube_state::command::SetNodeLabels;
use nube_state::node::overcommit::Overcommit;
use nube_state::trust::RemoveNode;
use nube_state::{Command, State};
use nube_types::limits::NODE_LABELS_MAX;
use tonic::{Request, Response, Status};

use super::mutate::{self, mutate};
use super::resolve;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::{convert, page, status};

pub struct Service(pub SharedContext);

impl Service {
    fn show(&self, state: &State, reference: &str) -> Result<Response<v1::Node>, Status> {
        let node = resolve::node(state, reference)?;
        Ok(Response::new(self.with_health(state, node)))
    }

    fn with_health(&self, state: &State, node: &nube_state::Node) -> v1::Node {
        let health = self.0.agents.health(node.facts.id);
        v1::Node {
            problems: health.problems,
            capabilities: health.capabilities,
            ..convert::node(state, node)
        }
    }

    async fn set_drained(
        &self,
        request: Request<v1::ChangeNodeRequest>,
        drained: bool,
    ) -> Result<Response<v1::Node>, Status> {
        let (permit, change) = mutate::take(request)?;
        let set = |state: &State| {
            let id = resolve::node(state, &change.node)?.facts.id;
            Ok(Command::SetNodeDrained(id, drained))
        };
        let done = mutate(&self.0, &change, &permit, set).await?;
        self.show(&done.state, &change.node)
    }
}

#[tonic::async_trait]
impl NodeService for Service {
    async fn get_node(
        &self,
        request: Request<v1::GetNodeRequest>,
    ) -> Result<Response<v1::Node>, Status> {
        let state = self.0.read().await?;
        self.show(&state, &request.get_ref().node)
    }

    async fn list_nodes(
        &self,
        request: Request<v1::ListNodesRequest>,
    ) -> Result<Response<v1::ListNodesResponse>, Status> {
        let (_, message) = auth::take(request)?;
        let state = self.0.read().await?;
        let (page, next_page_token) = page::cut(
            state.hosts(),
            |node| node.facts.id,
            message.page_size,
            &message.page_token,
        )?;
        let nodes = page
            .into_iter()
            .map(|node| self.with_health(&state, node))
            .collect();
        let revision = state.index;
        Ok(Response::new(v1::ListNodesResponse {
            nodes,
            next_page_token,
            revision,
        }))
    }

    async fn drain_node(
        &self,
        request: Request<v1::ChangeNodeRequest>,
    ) -> Result<Response<v1::Node>, Status> {
        self.set_drained(request, true).await
    }

    async fn uncordon_node(
        &self,
        request: Request<v1::ChangeNodeRequest>,
    ) -> Result<Response<v1::Node>, Status> {
        self.set_drained(request, false).await
    }

    async fn set_node_overcommit(
        &self,
        request: Request<v1::SetNodeOvercommitRequest>,
    ) -> Result<Response<v1::Node>, Status> {
        let (permit, change) = mutate::take(request)?;
        let percent = Overcommit {
            vcpus: Some(change.vcpu_percent).filter(|percent| *percent != 0),
            disk: Some(change.disk_percent).filter(|percent| *percent != 0),
        };
        let set = |state: &State| {
            let id = resolve::node(state, &change.node)?.facts.id;
            Ok(Command::SetNodeOvercommit(id, percent))
        };
        let done = mutate(&self.0, &change, &permit, set).await?;
        self.show(&done.state, &change.node)
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> Result<Response<v1::RemoveNodeResponse>, Status> {
        let (permit, change) = mutate::take(request)?;
        let remove = |state: &State| {
            let node = resolve::node(state, &change.node)?.facts.id;
            let force = change.force;
            Ok(Command::RemoveNode(RemoveNode { node, force }))
        };
        mutate(&self.0, &change, &permit, remove).await?;
        Ok(Response::new(v1::RemoveNodeResponse {}))
    }

    async fn set_node_labels(
        &self,
        request: Request<v1::SetNodeLabelsRequest>,
    ) -> Result<Response<v1::Node>, Status> {
        let (permit, change) = mutate::take(request)?;
        let labels = &change.labels;
        nube_types::label::check_node(labels).map_err(|rule| status::invalid("labels", rule))?;
        if change.remove.len() > NODE_LABELS_MAX {
            let rule = format!("at most {NODE_LABELS_MAX} keys");
            return Err(status::invalid("remove", rule));
        }
        let set = |state: &State| {
            Ok(Command::SetNodeLabels(SetNodeLabels {
                node: resolve::node(state, &change.node)?.facts.id,
                set: labels.clone(),
                remove: change.remove.clone(),
            }))
        };
        let done = mutate(&self.0, &change, &permit, set).await?;
        self.show(&done.state, &change.node)
    }
}
