//! `move`, and the evacuation of a host.

use clap::Args;
use nube_client::error::Result;
use nube_client::{Client, wait};
use nube_proto::v1::{DesiredState, EvacuateNodeRequest, InstanceState, MoveInstanceRequest};

use super::instance;
use crate::commands::App;
use crate::commands::cluster::operation::{self, Wait};
use crate::complete;

/// Move an instance and its local volumes to another host.
///
/// A running VM keeps running. A running container is stopped, and started on the new host. The
/// instance keeps its addresses. Sessions of `cloudctl ssh` and connections to the internet that
/// the old host translated end.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl move web
  cloudctl move web --to node-2 --cold")]
pub struct MoveArgs {
    /// Name or id.
    #[arg(value_name = "INSTANCE", add = complete::names("instance"))]
    pub instance: String,

    /// The new host. Requires a role in the cluster. Default: the scheduler chooses.
    #[arg(long, value_name = "NODE", add = complete::names("node"))]
    pub to: Option<String>,

    /// Stop a running VM for the move. This also works between different processors.
    #[arg(long)]
    pub cold: bool,

    #[command(flatten)]
    pub wait: Wait,
}

pub async fn run(app: &App, args: MoveArgs) -> Result<()> {
    let client = app.client()?;
    let request = MoveInstanceRequest {
        request_id: client.request_id(),
        instance: args.instance,
        node: args.to.unwrap_or_default(),
        cold: args.cold,
    };
    let mut operations = [client.call("move", request).await?];
    operation::follow_all(&client, &mut operations, args.wait).await?;
    if !args.wait.no_wait && !operations[0].live {
        await_restart(&client, &operations[0].resource_id).await?;
    }
    app.output.list(&operations[0], &operations)
}

/// A cold move has succeeded before its instance runs again. The start has a deadline.
async fn await_restart(client: &Client, id: &str) -> Result<()> {
    let current = instance::get(client, id).await?;
    if current.desired_state() == DesiredState::Running {
        wait::until(client, &current, InstanceState::Running, |_| {}).await?;
    }
    Ok(())
}

pub async fn evacuate(
    app: &App,
    client: &Client,
    node: String,
    cold: bool,
    wait: Wait,
) -> Result<()> {
    let request = EvacuateNodeRequest {
        request_id: client.request_id(),
        node,
        cold,
    };
    let mut answer = client.call("evacuate", request).await?;
    operation::follow_all(client, &mut answer.operations, wait).await?;
    app.output
        .message(&answer, |style| match answer.operations.as_slice() {
            [] => "the host is drained, and has nothing to move".to_owned(),
            all => crate::output::table::list(style, all),
        })
}
