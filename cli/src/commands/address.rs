//! The `address` commands.

pub mod args;

use nube_client::Client;
use nube_client::error::Result;
use nube_present::text::{escape, money, or_dash, time};
use nube_proto::v1::{
    AddAddressPoolRequest, Address, AddressPool, AllocateAddressRequest, AssociateAddressRequest,
    DisassociateAddressRequest, GetAddressRequest, ListAddressPoolsRequest, ListAddressesRequest,
    ReleaseAddressRequest, RemoveAddressPoolRequest,
};

use self::args::{Address as Verb, Pool};
use super::App;
use crate::output::table::{Fields, Style, Table};

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    app.output.refuse_csv()?;
    let client = app.client()?;
    let request_id = client.request_id();
    let held = match verb {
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
            let all = client.all("list addresses", request).await?;
            return app
                .output
                .message(&all, |style| table(style, &all.addresses));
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
    app.output.message(&held, |_| details(&held))
}

async fn release(app: &App, client: &Client, address: String) -> Result<()> {
    let say = format!("released {}; its billing has ended\n", escape(&address));
    let request = ReleaseAddressRequest {
        request_id: client.request_id(),
        address,
    };
    let done = client.call("release address", request).await?;
    app.output.message(&done, |_| say)
}

async fn pool(app: &App, client: &Client, verb: Pool) -> Result<()> {
    match verb {
        Pool::Add { cidr } => {
            let added = add_pool(client, cidr).await?;
            let pools = std::slice::from_ref(&added);
            app.output.message(&added, |style| pool_table(style, pools))
        }
        Pool::List => {
            let request = ListAddressPoolsRequest {};
            let all = client.call("list address pools", request).await?;
            app.output
                .message(&all, |style| pool_table(style, &all.pools))
        }
        Pool::Remove { cidr } => {
            let say = format!("removed address pool {}\n", escape(&cidr));
            let request = RemoveAddressPoolRequest {
                request_id: client.request_id(),
                cidr,
            };
            let done = client.call("remove address pool", request).await?;
            app.output.message(&done, |_| say)
        }
    }
}

/// Idempotent.
pub async fn add_pool(client: &Client, cidr: String) -> Result<AddressPool> {
    let request = AddAddressPoolRequest {
        request_id: client.request_id(),
        cidr,
    };
    client.call("add address pool", request).await
}

fn table(style: Style, addresses: &[Address]) -> String {
    let header = ["NAME", "ADDRESS", "TARGET", ">PRICE/H", "ID", "+CREATED"];
    let mut table = Table::new(style, &header);
    for held in addresses {
        let mark = if held.ephemeral { " (ephemeral)" } else { "" };
        table.row([
            held.name.as_str().into(),
            held.address.as_str().into(),
            (or_dash(&held.target_name) + mark).into(),
            money(held.price_nanos_per_hour, 4).into(),
            held.id.as_str().into(),
            time(held.created_at_ms).into(),
        ]);
    }
    table.render_or("no addresses; `cloudctl address allocate NAME` allocates one")
}

fn details(held: &Address) -> String {
    let mut fields = Fields::default();
    fields.add("name", &held.name);
    fields.add("address", &held.address);
    fields.add("id", &held.id);
    let kind = match held.load_balancer_id.as_str() {
        "" => "instance",
        _ => "load balancer",
    };
    let target = match held.target_name.as_str() {
        "" => "nothing".to_owned(),
        name => format!("{kind} {name}"),
    };
    fields.add("target", target);
    if held.ephemeral {
        fields.add(
            "ephemeral",
            "released when its instance is deleted or gets another address",
        );
    }
    let price = money(held.price_nanos_per_hour, 4);
    fields.add(
        "price",
        format!("{price} {} per hour until it is released", held.currency),
    );
    fields.add("labels", super::label::text(&held.labels));
    fields.add("created", time(held.created_at_ms));
    fields.render()
}

fn pool_table(style: Style, pools: &[AddressPool]) -> String {
    let mut table = Table::new(style, &["RANGE", ">ADDRESSES", ">HELD"]);
    for pool in pools {
        table.row([
            pool.cidr.as_str().into(),
            pool.addresses_total.to_string().into(),
            pool.addresses_held.to_string().into(),
        ]);
    }
    table.render_or("no ranges; `cloudctl address pool add RANGE` adds one")
}

#[cfg(test)]
mod test {
    use super::*;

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
            table(style, std::slice::from_ref(&held)),
            details(&held),
            pool_table(style, &[pool]),
        ];
        crate::golden::check_narrow("address", &text.join("\n"));
    }
}
