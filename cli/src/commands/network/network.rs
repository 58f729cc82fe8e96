//! The `network` commands.

pub mod args;

use std::path::{Path, PathBuf};

use nube_client::Client;
use nube_client::error::{Context, Result};
use nube_present::text::escape;
use nube_proto::v1::{
    CreateNetworkRequest, DeleteNetworkRequest, GetNetworkMapRequest, GetNetworkRequest,
    ListNetworksRequest, SetInternetGatewayRequest,
};

use self::args::Network as Verb;
use crate::commands::App;
use crate::output::print;

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    match verb {
        Verb::Create {
            name,
            cidr,
            isolated,
            without_subnet,
            restrict_dns,
        } => {
            let request = CreateNetworkRequest {
                request_id: client.request_id(),
                name,
                cidr: cidr.unwrap_or_default(),
                isolated: isolated || without_subnet,
                without_subnet,
                restrict_dns,
                ..Default::default()
            };
            let network = client.call("create network", request).await?;
            app.output.details(&network)
        }
        Verb::List(filter) => {
            let request = ListNetworksRequest {
                labels: filter.labels(),
                ..Default::default()
            };
            let response = client.all("list networks", request).await?;
            app.output.list(&response, &response.networks)
        }
        Verb::Show { network } => {
            let request = GetNetworkRequest { network };
            let network = client.call("show network", request).await?;
            app.output.details(&network)
        }
        Verb::AttachGateway { network } => gateway(app, &client, network, true).await,
        Verb::DetachGateway { network } => gateway(app, &client, network, false).await,
        Verb::Open { network } => open(app, &client, network).await,
        Verb::Map { network, svg } => map(app, &client, network, svg).await,
        Verb::Delete { network } => {
            let request = DeleteNetworkRequest {
                request_id: client.request_id(),
                network: network.clone(),
            };
            let done = client.call("delete network", request).await?;
            app.output
                .line(&done, &format!("deleted network {network}"))
        }
    }
}

/// Adds the entries that the network's ACL lacks.
async fn open(app: &App, client: &Client, network: String) -> Result<()> {
    let mut current = client
        .call("show network", GetNetworkRequest { network })
        .await?;
    let missing = nube_present::resource::network::network::missing_acl(&current);
    client.allow_mutations(missing.len())?;
    for entry in missing {
        let request = nube_proto::v1::SetAclEntryRequest {
            request_id: client.request_id(),
            network: current.id,
            entry: Some(entry),
            remove: false,
        };
        current = client.call("change the ACL", request).await?;
    }
    app.output.details(&current)
}

async fn gateway(app: &App, client: &Client, network: String, attached: bool) -> Result<()> {
    let request = SetInternetGatewayRequest {
        request_id: client.request_id(),
        network,
        attached,
    };
    let current = client.call("change the gateway", request).await?;
    app.output.details(&current)
}

async fn map(
    app: &App,
    client: &Client,
    network: Option<String>,
    svg: Option<PathBuf>,
) -> Result<()> {
    let request = GetNetworkMapRequest {
        network: network.unwrap_or_default(),
    };
    let map = client.call("map networks", request).await?;
    match svg {
        None => app
            .output
            .message(&map, |_| nube_present::network_map::tree::text(&map)),
        Some(file) if file == Path::new("-") => {
            print(&nube_present::network_map::picture::svg(&map))
        }
        Some(file) => {
            let shown = escape(&file.display().to_string());
            std::fs::write(&file, nube_present::network_map::picture::svg(&map))
                .context(format!("`{shown}`"))?;
            app.output
                .message(&map, |_| format!("written to {shown}\n"))
        }
    }
}

#[cfg(test)]
mod test;
