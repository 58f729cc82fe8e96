//! The `address` commands.

pub mod args;

use nube_client::Client;
use nube_client::error::Result;
use nube_proto::v1::{
    AddAddressPoolRequest, AddressPool, AllocateAddressRequest, AssociateAddressRequest,
    DisassociateAddressRequest, GetAddressRequest, ListAddressPoolsRequest, ListAddressesRequest,
    ReleaseAddressRequest, RemoveAddressPoolRequest,
};

use self::args::{Address as Verb, Pool};
use crate::commands::App;

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    let request_id = client.request_id();
    let address = match verb {
        Verb::Allocate { name } => {
            let name = name.unwrap_or_default();
            let request = AllocateAddressRequest {
                request_id,
                name,
                ..Default::default()
            };
            client.call("allocate address", request).await?
        }
        Verb::List(filter) => {
            let request = ListAddressesRequest {
                labels: filter.labels(),
                ..Default::default()
            };
            let response = client.all("list addresses", request).await?;
            return app.output.list(&response, &response.addresses);
        }
        Verb::Show { address } => {
            let request = GetAddressRequest { address };
            client.call("show address", request).await?
        }
        Verb::Associate {
            address,
            instance,
            take,
        } => {
            let request = AssociateAddressRequest {
                request_id,
                address,
                instance,
                r#move: take,
            };
            client.call("associate address", request).await?
        }
        Verb::Disassociate { address } => {
            let request = DisassociateAddressRequest {
                request_id,
                address,
            };
            client.call("disassociate address", request).await?
        }
        Verb::Release { address } => return release(app, &client, address).await,
        Verb::Pool(verb) => return pool(app, &client, verb).await,
    };
    app.output.details(&address)
}

async fn release(app: &App, client: &Client, address: String) -> Result<()> {
    let text = format!("released {address}; its billing has ended");
    let request = ReleaseAddressRequest {
        request_id: client.request_id(),
        address,
    };
    let done = client.call("release address", request).await?;
    app.output.line(&done, &text)
}

async fn pool(app: &App, client: &Client, verb: Pool) -> Result<()> {
    match verb {
        Pool::Add { cidr } => {
            let added = add_pool(client, cidr).await?;
            app.output.row(&added)
        }
        Pool::List => {
            let request = ListAddressPoolsRequest {};
            let response = client.call("list address pools", request).await?;
            app.output.list(&response, &response.pools)
        }
        Pool::Remove { cidr } => {
            let text = format!("removed address pool {cidr}");
            let request = RemoveAddressPoolRequest {
                request_id: client.request_id(),
                cidr,
            };
            let done = client.call("remove address pool", request).await?;
            app.output.line(&done, &text)
        }
    }
}

/// Adds a pool of public addresses. The call is idempotent.
pub async fn add_pool(client: &Client, cidr: String) -> Result<AddressPool> {
    let request = AddAddressPoolRequest {
        request_id: client.request_id(),
        cidr,
    };
    client.call("add address pool", request).await
}

#[cfg(test)]
mod test {
    use nube_proto::v1::Address;

    use super::*;
    use crate::golden::details;
    use crate::output::table::{Style, list};

    #[test]
    fn addresses_are_golden() {
        let held = Address {
            id: "addr-0000000000000007".into(),
            address: "198.18.7.5".into(),
            name: "www".into(),
            instance_id: "i-0000000000000001".into(),
            target_name: "web".into(),
            price_nanos_per_hour: 5_000_000,
            currency: "EUR".into(),
            created_at_ms: 1_790_000_000_000,
            ..Address::default()
        };
        let pool = AddressPool {
            cidr: "198.18.7.0/24".into(),
            addresses_total: 256,
            addresses_held: 1,
            revision: 1,
        };
        let style = Style::default();
        let text = [
            list(style, std::slice::from_ref(&held)),
            details(&held),
            list(style, &[pool]),
        ];
        crate::golden::check_narrow("address", &text.join("\n"));
    }
}
