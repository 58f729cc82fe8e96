//! The `nat-gateway` commands.

use clap::Subcommand;
use nube_client::error::Result;
use nube_proto::v1::{CreateNatGatewayRequest, DeleteNatGatewayRequest, ListNatGatewaysRequest};

use super::network::args::Place;
use crate::commands::App;
use crate::complete;

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Create a gateway. Its address and its instances' traffic are billed.
    ///
    /// Then route a private subnet to it with `cloudctl route-table set-route TABLE --gateway NAME`.
    #[command(after_help = "Example: cloudctl nat-gateway create out --address office")]
    Create {
        /// Unique in the project.
        name: String,
        /// A free elastic address, from `cloudctl address allocate`.
        #[arg(long, add = complete::names("address"))]
        address: String,
        /// A subnet with a route to an internet gateway.
        #[arg(long, default_value = "default", add = complete::names("subnet"))]
        subnet: String,
        #[command(flatten)]
        place: Place,
    },
    /// List the project's NAT gateways.
    #[command(visible_alias = "ls")]
    List(crate::args::Filter),
    /// Delete a gateway, which cuts its connections. The project keeps the address.
    #[command(visible_alias = "rm")]
    Delete {
        /// Name or id.
        #[arg(add = complete::names("nat_gateway"))]
        nat_gateway: String,
    },
}

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    let request_id = client.request_id();
    match verb {
        Verb::Create {
            name,
            address,
            subnet,
            place,
        } => {
            let request = CreateNatGatewayRequest {
                request_id,
                name,
                subnet,
                address,
                network: place.network.unwrap_or_default(),
                ..Default::default()
            };
            app.output
                .row(&client.call("create NAT gateway", request).await?)
        }
        Verb::List(filter) => {
            let request = ListNatGatewaysRequest {
                labels: filter.labels(),
                ..Default::default()
            };
            let response = client.all("list NAT gateways", request).await?;
            app.output.list(&response, &response.nat_gateways)
        }
        Verb::Delete { nat_gateway } => {
            let text = format!(
                "deleted NAT gateway {nat_gateway}; its address is billed until you release it"
            );
            let request = DeleteNatGatewayRequest {
                request_id,
                nat_gateway,
            };
            let response = client.call("delete NAT gateway", request).await?;
            app.output.line(&response, &text)
        }
    }
}
