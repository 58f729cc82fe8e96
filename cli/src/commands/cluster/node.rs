//! The `node` commands.

pub mod args;

use nube_client::Client;
use nube_client::error::{Error, Result};
use nube_proto::rpc;
use nube_proto::v1::{
    ChangeNodeRequest, GetNodeRequest, JoinRole, ListNodesRequest, ListNodesResponse, Node,
    NodeCeiling, OfferDeviceRequest, RemoveNodeRequest, SetNodeCeilingRequest,
    SetNodeLabelsRequest, SetNodeOvercommitRequest,
};

use self::args::Node as Verb;
use super::member;
use crate::args::Confirm;
use crate::commands::App;
use crate::commands::compute::move_instance;
use crate::commands::label::LabelEdit;
use crate::commands::storage::restore;
use crate::confirm;
use crate::output::progress::warn;

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    let node = match verb {
        Verb::List => {
            let response = list_all(&client).await?;
            return app.output.list(&response, &response.nodes);
        }
        Verb::Add { name, ceiling } => {
            return member::add(app, &client, JoinRole::Agent, &name, Some(ceiling.into())).await;
        }
        Verb::Ceiling { node, ceiling } => return set_ceiling(app, &client, node, ceiling).await,
        Verb::Remove {
            node,
            force,
            confirm,
        } => return remove(app, &client, node, force, confirm).await,
        Verb::Recover(args) => return restore::recover(app, &client, args).await,
        Verb::Maintain(args) => return super::maintenance::run(app, &client, args).await,
        Verb::Show { node } => get(&client, node).await?,
        Verb::Drain {
            node,
            evacuate: true,
            cold,
            wait,
        } => {
            return move_instance::evacuate(app, &client, node, cold, wait).await;
        }
        Verb::Drain { node, .. } => change(&client, node, true).await?,
        Verb::Uncordon { node } => change(&client, node, false).await?,
        Verb::Overcommit {
            node,
            cpu,
            disk,
            sleeping,
        } => {
            let request = SetNodeOvercommitRequest {
                request_id: client.request_id(),
                node,
                vcpu_percent: cpu.unwrap_or_default(),
                disk_percent: disk.unwrap_or_default(),
                sleeping_percent: sleeping.unwrap_or_default(),
            };
            client.call("overcommit", request).await?
        }
        Verb::Devices { node } => return print_devices(app, &get(&client, node).await?),
        Verb::Offer {
            node,
            address,
            name,
        } => return offer(app, &client, node, address, name).await,
        Verb::Withdraw { node, address } => {
            return offer(app, &client, node, address, String::new()).await;
        }
        Verb::Label { node, labels } => label(&client, node, labels).await?,
    };
    app.output.details(&node)
}

fn print_devices(app: &App, node: &Node) -> Result<()> {
    app.output.list(node, &node.devices)
}

/// An empty `name` withdraws the device.
async fn offer(
    app: &App,
    client: &Client,
    node: String,
    address: String,
    name: String,
) -> Result<()> {
    let action = if name.is_empty() {
        "withdraw device"
    } else {
        "offer device"
    };
    let request = OfferDeviceRequest {
        request_id: client.request_id(),
        node,
        address,
        name,
    };
    print_devices(app, &client.call(action, request).await?)
}

impl From<args::Ceiling> for NodeCeiling {
    fn from(ceiling: args::Ceiling) -> Self {
        Self {
            vcpus: ceiling.vcpus.unwrap_or_default(),
            memory_mib: ceiling.memory_mib.unwrap_or_default(),
            disk_mib: ceiling.disk_mib.unwrap_or_default(),
            accelerator: ceiling.accelerator.unwrap_or_default(),
            isolation: ceiling.isolation.unwrap_or_default(),
        }
    }
}

async fn set_ceiling(app: &App, client: &Client, node: String, to: args::Ceiling) -> Result<()> {
    let ceiling = NodeCeiling::from(to);
    if ceiling == NodeCeiling::default() {
        return Err(Error::usage("no limit was given").hint("add one, such as --accelerator kvm"));
    }
    let text = format!("changed the ceiling of {node}");
    let request = SetNodeCeilingRequest {
        request_id: client.request_id(),
        node,
        ceiling: Some(ceiling),
    };
    let done = client.call("change ceiling", request).await?;
    app.output.line(&done, &text)
}

pub async fn list_all(client: &Client) -> Result<ListNodesResponse> {
    client.all("list nodes", ListNodesRequest::default()).await
}

pub async fn get(client: &Client, node: String) -> Result<Node> {
    let request = GetNodeRequest { node };
    client.call("show node", request).await
}

async fn change(client: &Client, node: String, drain: bool) -> Result<Node> {
    let request = ChangeNodeRequest {
        request_id: client.request_id(),
        node,
    };
    match drain {
        true => client.call("drain", rpc::DrainNode(request)).await,
        false => client.call("uncordon", rpc::UncordonNode(request)).await,
    }
}

async fn remove(
    app: &App,
    client: &Client,
    node: String,
    force: bool,
    confirm: Confirm,
) -> Result<()> {
    let node = get(client, node).await?;
    match restore::preview(client, node.id.clone(), false).await {
        Ok(plan) if plan.disks.is_empty() => restore::show_plan(&plan),
        Ok(plan) => {
            restore::show_plan(&plan);
            warn(&format!(
                "`cloudctl node recover {}` restores these disks from their backups",
                node.name
            ));
        }
        // A cluster before version 3 has no plan to show.
        Err(error) if error.is_unimplemented() || error.reason() == "UPGRADE_PENDING" => {}
        Err(error) => return Err(error),
    }
    let loss = format!("host {} and the disks of its instances", node.name);
    confirm::ask(confirm, &loss, &node.name)?;
    let request = RemoveNodeRequest {
        request_id: client.request_id(),
        node: node.id,
        force,
    };
    let done = client.call("remove node", request).await?;
    let text = format!("removed host {}; its key is revoked", node.name);
    app.output.line(&done, &text)
}

async fn label(client: &Client, node: String, edits: Vec<LabelEdit>) -> Result<Node> {
    let (labels, remove) = crate::commands::label::merge(edits)?;
    let request = SetNodeLabelsRequest {
        request_id: client.request_id(),
        node,
        labels,
        remove,
    };
    client.call("label", request).await
}

#[cfg(test)]
pub mod test {
    use super::*;
    use crate::golden::details;
    use crate::output::table::{Style, list};
    use nube_proto::v1::{IsolationClassOffered, NodeState};

    pub fn sample(name: &str, state: NodeState) -> Node {
        Node {
            id: "n-0000000000000001".into(),
            name: name.into(),
            zone: "local".into(),
            state: state as i32,
            vcpus_total: 2,
            vcpus_used: 1,
            vcpu_overcommit_percent: 400,
            memory_mib_total: 4096,
            memory_mib_used: 256,
            disk_mib_total: 40_960,
            disk_mib_used: 1024,
            accelerator: "tcg".into(),
            accelerator_reason: "guest code hangs under KVM here".into(),
            isolation: IsolationClassOffered::None as i32,
            instances: 1,
            agent_version: "0.1.0".into(),
            hypervisor_version: "7.2.22".into(),
            kernel_version: "6.1.0".into(),
            drivers: vec!["qemu".into()],
            ..Node::default()
        }
    }

    #[test]
    fn nodes_are_golden() {
        let mut drained = sample("node-2", NodeState::Ready);
        drained.drained = true;
        let nodes = [
            sample("node-1", NodeState::Ready),
            drained,
            sample("node-3", NodeState::Unreachable),
        ];
        let text = list(Style::default(), &nodes);
        assert!(
            text.lines().all(|line| line.chars().count() <= 80),
            "{text}"
        );
        crate::golden::check("node_list", &text);
        crate::golden::check("node_show", &details(&nodes[0]));
        let mut lost = sample("node-3", NodeState::Unreachable);
        (lost.fenced, lost.fence_epoch) = (true, 2);
        let mut back = sample("node-4", NodeState::Ready);
        (back.fence_epoch, back.evictions) = (1, 3);
        let nodes = [lost, back];
        let text = format!(
            "{}\n{}\n{}",
            list(Style::default(), &nodes),
            details(&nodes[0]),
            details(&nodes[1])
        );
        crate::golden::check("node_lost", &text);
    }
}
