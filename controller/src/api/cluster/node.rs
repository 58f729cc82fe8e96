//! The node service.

use nube_proto::v1;
use nube_proto::v1::node_service_server::NodeService;
use nube_state::cluster::node::overcommit::Overcommit;
use nube_state::cluster::trust::RemoveNode;
use nube_state::command::SetNodeLabels;
use nube_state::{Command, State};
use nube_types::limits::NODE_LABELS_MAX;
use tonic::{Request, Response};

use crate::api::mutate::{self, mutate};
use crate::api::{resolve, warning};
use crate::auth;
use crate::context::SharedContext;
use crate::placement::deleted_files;
use crate::wire::{Reply, convert, page, status};

pub struct Service {
    pub context: SharedContext,
}

/// Warns that a host which is opened during its maintenance does not get its residents back.
fn warn_of_lost_return(host: &nube_state::Node) {
    let maintenance = host.maintenance.as_deref();
    if maintenance.is_some_and(|maintenance| !maintenance.residents.is_empty()) {
        let name = &host.facts.name;
        warning::add(format!(
            "this ends the maintenance of {name}, and unlike `cloudctl node maintain {name} --done` \
             moves nothing back; `cloudctl move INSTANCE --to {name}` does that"
        ));
    }
}

impl Service {
    fn show(&self, state: &State, reference: &str) -> Reply<v1::Node> {
        let node = resolve::node(state, reference)?;
        Ok(Response::new(self.with_health(state, node)))
    }

    fn with_health(&self, state: &State, node: &nube_state::Node) -> v1::Node {
        let health = self.context.agents.health(node.facts.id);
        let mut message = convert::node(state, node);
        let problems = deleted_files::with_names(
            state,
            node.facts.id,
            &health.on_deleted_files,
            health.problems,
        );
        message.problems.extend(problems);
        message.capabilities = health.capabilities;
        for reported in health.pci_devices.unwrap_or_default() {
            let is_same = |offered: &&mut v1::PciDevice| {
                offered.address == reported.address && offered.model == reported.model
            };
            match message.devices.iter_mut().find(is_same) {
                Some(offered) => offered.description = reported.description,
                None => message.devices.push(reported),
            }
        }
        message
            .devices
            .sort_by(|one, other| one.address.cmp(&other.address));
        message
    }

    async fn set_drained(
        &self,
        request: Request<v1::ChangeNodeRequest>,
        drained: bool,
    ) -> Reply<v1::Node> {
        let (permit, change) = mutate::take(request)?;
        let set = |state: &State| {
            let host = resolve::node(state, &change.node)?;
            if !drained {
                warn_of_lost_return(host);
            }
            Ok(Command::SetNodeDrained(host.facts.id, drained))
        };
        let done = mutate(&self.context, &change, &permit, set).await?;
        self.show(&done.state, &change.node)
    }
}

#[tonic::async_trait]
impl NodeService for Service {
    async fn get_node(&self, request: Request<v1::GetNodeRequest>) -> Reply<v1::Node> {
        let state = self.context.read().await?;
        self.show(&state, &request.get_ref().node)
    }

    async fn list_nodes(
        &self,
        request: Request<v1::ListNodesRequest>,
    ) -> Reply<v1::ListNodesResponse> {
        let (_, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let show = |node: &_| self.with_health(&state, node);
        page::list(&message, &state, state.hosts(), |node| node.facts.id, show)
    }

    async fn drain_node(&self, request: Request<v1::ChangeNodeRequest>) -> Reply<v1::Node> {
        self.set_drained(request, true).await
    }

    async fn uncordon_node(&self, request: Request<v1::ChangeNodeRequest>) -> Reply<v1::Node> {
        self.set_drained(request, false).await
    }

    async fn set_node_overcommit(
        &self,
        request: Request<v1::SetNodeOvercommitRequest>,
    ) -> Reply<v1::Node> {
        let (permit, change) = mutate::take(request)?;
        let percent = Overcommit {
            vcpus: Some(change.vcpu_percent).filter(|percent| *percent != 0),
            disk: Some(change.disk_percent).filter(|percent| *percent != 0),
            sleeping: Some(change.sleeping_percent).filter(|percent| *percent != 0),
        };
        let set = |state: &State| {
            let id = resolve::node(state, &change.node)?.facts.id;
            Ok(Command::SetNodeOvercommit(id, percent))
        };
        let done = mutate(&self.context, &change, &permit, set).await?;
        self.show(&done.state, &change.node)
    }

    async fn offer_device(&self, request: Request<v1::OfferDeviceRequest>) -> Reply<v1::Node> {
        let (permit, change) = mutate::take(request)?;
        let offer = |state: &State| super::device::command(&self.context, state, &change);
        let done = mutate(&self.context, &change, &permit, offer).await?;
        self.show(&done.state, &change.node)
    }

    async fn measure_node(&self, request: Request<v1::MeasureNodeRequest>) -> Reply<v1::NodeSpeed> {
        let node = resolve::node(&*self.context.read().await?, &request.get_ref().node)?
            .facts
            .id;
        self.context.agents.measure(node).await.map(Response::new)
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> Reply<v1::RemoveNodeResponse> {
        let (permit, change) = mutate::take(request)?;
        let remove = |state: &State| {
            let node = resolve::node(state, &change.node)?.facts.id;
            let force = change.force;
            Ok(Command::RemoveNode(RemoveNode { node, force }))
        };
        mutate(&self.context, &change, &permit, remove).await?;
        crate::api::warning::add(
            "the host knew neither the CA's key nor the cluster secret. It had its guests' disks, \
             user-data and SSH host keys, its Ceph key if it used Ceph, and the keys of published \
             names if it ran their proxy. Renew those unless its disks are erased"
                .to_owned(),
        );
        Ok(Response::new(v1::RemoveNodeResponse {}))
    }

    async fn set_node_labels(&self, request: Request<v1::SetNodeLabelsRequest>) -> Reply<v1::Node> {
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
        let done = mutate(&self.context, &change, &permit, set).await?;
        self.show(&done.state, &change.node)
    }
}

#[cfg(test)]
mod test {
    use nube_state::command::EvacuateNode;
    use nube_types::OperationId;

    use super::*;
    use crate::fixture::{CARD_HOST, ClusterFixture, NETWORK};

    #[test]
    fn opening_a_host_in_maintenance_warns_that_nothing_moves_back() {
        let warnings = |state: &State| {
            let host = state.nodes.get(&CARD_HOST).expect("it is registered");
            warning::collect(|| warn_of_lost_return(host)).concat()
        };
        let mut cluster = ClusterFixture::with_cards(None);
        cluster.launch("web", CARD_HOST.0, NETWORK, &[]);
        assert_eq!(warnings(&cluster.state), "");
        cluster.done(Command::BeginMaintenance(EvacuateNode {
            node: CARD_HOST,
            first_operation: OperationId(1),
            is_cold: false,
            staying: Vec::new(),
        }));
        assert!(warnings(&cluster.state).contains("moves nothing back"));
    }
}
