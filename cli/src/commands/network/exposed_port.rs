//! `expose` and `unexpose`.

use clap::Args;
use nube_client::error::Result;
use nube_proto::v1::{ExposePortRequest, ListExposedPortsRequest, UnexposePortRequest};

use crate::commands::App;
use crate::complete;

/// Give a port of an instance or a load balancer a public address and port.
///
/// The port is billed per hour, and stays the same when the instance moves. The instance's security
/// groups must allow the traffic. Without arguments, lists the exposed ports.
#[derive(Debug, Args)]
#[command(after_help = "Example: cloudctl expose web 80")]
pub struct Expose {
    /// Name or id of an instance, or else of a load balancer.
    #[arg(requires = "port", add = complete::names("instance"))]
    target: Option<String>,
    /// Such as 80, or 53/udp.
    port: Option<String>,
    /// One of the ports that the operator offers. Default: any free one.
    #[arg(long, value_name = "PORT", requires = "port", value_parser = nube_types::port::parse)]
    public_port: Option<u16>,
}

/// Give up an exposed port, and cut its connections.
#[derive(Debug, Args)]
pub struct Unexpose {
    /// Name or id of an instance, or else of a load balancer.
    #[arg(add = complete::names("instance"))]
    target: String,
    /// The target's own port, such as 80, or 53/udp.
    port: String,
}

pub async fn expose(app: &App, args: Expose) -> Result<()> {
    let client = app.client()?;
    let Some((target, port)) = args.target.zip(args.port) else {
        let response = client
            .all("list exposed ports", ListExposedPortsRequest::default())
            .await?;
        return app.output.list(&response, &response.exposed_ports);
    };
    let request = ExposePortRequest {
        request_id: client.request_id(),
        target,
        port,
        public_port: args.public_port.unwrap_or_default().into(),
        ..Default::default()
    };
    let exposed = client.call("expose", request).await?;
    app.output.row(&exposed)
}

pub async fn unexpose(app: &App, Unexpose { target, port }: Unexpose) -> Result<()> {
    let client = app.client()?;
    let text = format!("port {port} of {target} is no longer exposed or billed");
    let request = UnexposePortRequest {
        request_id: client.request_id(),
        target,
        port,
    };
    let response = client.call("unexpose", request).await?;
    app.output.line(&response, &text)
}
