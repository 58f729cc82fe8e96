//! The `type` commands.

pub mod args;

use nube_client::Client;
use nube_client::error::Result;
use nube_proto::v1::{
    CreateInstanceTypeRequest, InstanceKind, ListInstanceTypesRequest, SetInstanceTypeAliasRequest,
    SetInstanceTypeRetiredRequest,
};

use self::args::Type as Verb;
use crate::commands::App;

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    let retired = matches!(verb, Verb::Retire { .. });
    let size = match verb {
        Verb::List { all } => {
            let request = ListInstanceTypesRequest {
                include_retired: all,
            };
            let response = client.call("list types", request).await?;
            return app.output.list(&response, &response.instance_types);
        }
        Verb::Create(args) => {
            let kind = match args.containers {
                true => InstanceKind::Container,
                false => InstanceKind::Machine,
            };
            let request = CreateInstanceTypeRequest {
                request_id: client.request_id(),
                name: args.name,
                vcpus: args.vcpus,
                memory_mib: args.memory,
                disk_mib: args.disk,
                kind: kind.into(),
                price_nanos_per_hour: args.price,
                bandwidth_mbit_per_second: args.bandwidth_mbit.unwrap_or_default(),
                disk_iops: args.disk_iops.unwrap_or_default(),
                disk_mib_per_second: args.disk_mib_per_second.unwrap_or_default(),
                nested_virtualization: args.nested_virtualization,
                releases_memory: args.release_memory,
                devices: args.device.map(|name| nube_proto::v1::TypeDevices {
                    name,
                    count: args.device_count.unwrap_or(1),
                    turn_seconds: args.turn.unwrap_or_default(),
                    idle_stop_seconds: args.stop_when_idle.unwrap_or_default(),
                }),
            };
            client.call("create type", request).await?
        }
        Verb::Alias { alias, name } => return set_alias(app, &client, alias, name).await,
        Verb::Unalias { alias } => return set_alias(app, &client, alias, String::new()).await,
        Verb::Retire { name } | Verb::Offer { name } => {
            let request = SetInstanceTypeRetiredRequest {
                request_id: client.request_id(),
                name,
                retired,
            };
            client.call("type", request).await?
        }
    };
    app.output.row(&size)
}

/// An empty `name` removes the alias.
async fn set_alias(app: &App, client: &Client, alias: String, name: String) -> Result<()> {
    let text = match name.as_str() {
        "" => format!("removed alias {alias}"),
        name => format!("{alias} stands for {name}"),
    };
    let request = SetInstanceTypeAliasRequest {
        request_id: client.request_id(),
        alias,
        name,
    };
    let done = client.call("alias", request).await?;
    app.output.line(&done, &text)
}

#[cfg(test)]
mod test {
    use nube_proto::v1::InstanceType;

    use super::*;
    use crate::output::table::{Style, list};

    #[test]
    fn prices_stand_beside_sizes() {
        let size = |name: &str, kind: InstanceKind, vcpus: u32, hour: i64| InstanceType {
            kind: kind.into(),
            name: name.into(),
            vcpus,
            memory_mib: u64::from(vcpus) * 256,
            disk_mib: 1024,
            price_nanos_per_hour: hour,
            price_nanos_per_month: hour * 730,
            currency: "USD".into(),
            retired: false,
            ..Default::default()
        };
        let types = [
            size("c1.micro", InstanceKind::Container, 1, 1_500_000),
            size("n1.micro", InstanceKind::Machine, 1, 2_000_000),
            size("n1.large", InstanceKind::Machine, 8, 61_500_000),
        ];
        crate::golden::check("type_list", &list(Style::default(), &types));
    }
}
