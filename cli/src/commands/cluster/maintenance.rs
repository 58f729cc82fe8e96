//! `node maintain`: empties a host for its maintenance, and brings its servers back.

use clap::Args;
use nube_client::Client;
use nube_client::error::Result;
use nube_present::health::cluster::runs_on;
use nube_present::health::named;
use nube_proto::v1::{
    BeginMaintenanceRequest, CheckMaintenanceRequest, EndMaintenanceRequest, MaintenanceMoves,
};

use super::controllers::Controllers;
use super::node;
use super::operation::{self, Wait};
use crate::commands::App;
use crate::complete;
use crate::output::progress::{Progress, warn};
use crate::output::table::list;

/// Prepare a node for maintenance, or end it.
///
/// Hands over leadership, and moves the node's instances, local volumes and NAT gateways away. Running
/// VMs keep running, and containers restart. If something cannot leave, it says so and changes nothing.
/// For two hours, nobody is told that the node is down. Repeat the command to retry failed moves.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl node maintain h2
  cloudctl node maintain h1 --stay
  cloudctl node maintain h2 --done")]
pub struct Maintain {
    /// Name or id of the node, from `cloudctl node list`.
    #[arg(add = complete::names("node"))]
    pub node: String,
    /// End the maintenance, and move back what the node had.
    #[arg(long)]
    pub done: bool,
    /// Stop running VMs for their moves, in both directions.
    #[arg(long, conflicts_with = "done")]
    pub cold: bool,
    /// Let what cannot leave stay, and restart with the node.
    #[arg(long, conflicts_with = "done")]
    pub stay: bool,
    #[command(flatten)]
    pub wait: Wait,
}

pub async fn run(app: &App, client: &Client, args: Maintain) -> Result<()> {
    let host = node::get(client, args.node).await?;
    let name = &host.name;
    let (moves, result) = if args.done {
        let moves = end(client, name, args.wait).await?;
        (moves, format!("the maintenance of {name} is over"))
    } else {
        if !args.stay {
            check(client, name, args.cold).await?;
        }
        let controllers = Controllers::survey(client).await?;
        let members = controllers.all.iter().map(|controller| &controller.member);
        let leaving = members.filter(|member| runs_on(member, &host));
        let leaving = Vec::from_iter(leaving.map(|member| member.id));
        if let Some(warning) = controllers.quorum_without(&leaving).warning(name) {
            warn(&warning);
        }
        controllers
            .hand_over(client, &leaving, &Progress::new())
            .await?;
        let request = BeginMaintenanceRequest {
            node: name.clone(),
            cold: args.cold,
            stay: args.stay,
            ..Default::default()
        };
        let moves = begin(client, request, args.wait).await?;
        let state = match (args.wait.no_wait, moves.staying.is_empty()) {
            (true, _) => "being emptied",
            (false, true) => "empty",
            (false, false) => "ready for its restart",
        };
        (
            moves,
            format!("{name} is {state}; afterwards, run `cloudctl node maintain {name} --done`"),
        )
    };
    app.output
        .message(&moves, |style| match moves.operations.as_slice() {
            [] => format!("{result}\n"),
            operations => format!("{}{result}\n", list(style, operations)),
        })
}

/// Fails if something cannot leave the host. It passes if the controller lacks this check, as those
/// of 0.4.0 do.
pub async fn check(client: &Client, host: &str, cold: bool) -> Result<()> {
    let request = CheckMaintenanceRequest {
        node: host.to_owned(),
        cold,
    };
    match client.call("check maintenance", request).await {
        Err(error) if !error.is_unimplemented() => Err(error),
        _ => Ok(()),
    }
}

/// Puts the host into maintenance, and follows the moves that empty it.
pub async fn begin(
    client: &Client,
    mut request: BeginMaintenanceRequest,
    wait: Wait,
) -> Result<MaintenanceMoves> {
    let host = request.node.clone();
    request.request_id = client.request_id();
    let mut moves = client.call("begin maintenance", request).await?;
    moves.warnings.iter().for_each(|warning| warn(warning));
    if !moves.staying.is_empty() {
        let staying = named(moves.staying.iter().map(String::as_str));
        warn(&format!(
            "these stay on {host}, and restart with it: {staying}"
        ));
    }
    let followed = operation::follow_all(client, &mut moves.operations, wait).await;
    followed.map_err(|error| {
        error.hint(format!(
            "{host} is not empty, so keep it running; remove the cause and repeat the command, or \
             undo it with `cloudctl node maintain {host} --done`"
        ))
    })?;
    Ok(moves)
}

/// Ends the host's maintenance, and follows the moves that bring its servers back.
pub async fn end(client: &Client, host: &str, wait: Wait) -> Result<MaintenanceMoves> {
    let request = EndMaintenanceRequest {
        request_id: client.request_id(),
        node: host.to_owned(),
    };
    let mut moves = client.call("end maintenance", request).await?;
    let followed = operation::follow_all(client, &mut moves.operations, wait).await;
    let advice =
        format!("the maintenance is over; `cloudctl move INSTANCE --to {host}` tries again");
    followed.map_err(|error| error.hint(advice))?;
    Ok(moves)
}
