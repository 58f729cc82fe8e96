//! The `type` commands.

pub mod args;

use nube_client::error::Result;
use nube_present::text::{kind_word, mib, money};
use nube_proto::v1::instance_type_service_client::InstanceTypeServiceClient as Service;
use nube_proto::v1::{
    CreateInstanceTypeRequest, InstanceKind, InstanceType, ListInstanceTypesRequest,
    SetInstanceTypeRetiredRequest,
};

use self::args::Type as Verb;
use super::App;
use crate::output::table::{Style, Table};

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    app.output.refuse_csv()?;
    let client = app.client()?;
    let retired = matches!(verb, Verb::Retire { .. });
    let size = match verb {
        Verb::List { all } => {
            let request = ListInstanceTypesRequest {
                include_retired: all,
            };
            let all = call!(client, "list types", Service.list_instance_types(request))?;
            let table = |style| table(style, &all.instance_types);
            return app.output.message(&all, table);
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
            };
            call!(client, "create type", Service.create_instance_type(request))?
        }
        Verb::Retire { name } | Verb::Offer { name } => {
            let request = SetInstanceTypeRetiredRequest {
                request_id: client.request_id(),
                name,
                retired,
            };
            call!(client, "type", Service.set_instance_type_retired(request))?
        }
    };
    let table = |style| table(style, std::slice::from_ref(&size));
    app.output.message(&size, table)
}

fn table(style: Style, types: &[InstanceType]) -> String {
    let header = [
        "NAME",
        "FOR",
        ">VCPUS",
        ">MEMORY",
        ">DISK",
        ">PRICE/HOUR",
        ">PRICE/MONTH",
        "CURRENCY",
        "",
    ];
    let mut table = Table::new(style, &header);
    for size in types {
        table.row([
            size.name.as_str().into(),
            kind_word(size.kind()).into(),
            size.vcpus.to_string().into(),
            mib(size.memory_mib).into(),
            mib(size.disk_mib).into(),
            money(size.price_nanos_per_hour, 4).into(),
            money(size.price_nanos_per_month, 2).into(),
            size.currency.as_str().into(),
            if size.retired { "retired" } else { "" }.into(),
        ]);
    }
    table.render_or("no instance types")
}

#[cfg(test)]
mod test {
    use super::*;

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
        };
        let types = [
            size("c1.micro", InstanceKind::Container, 1, 1_500_000),
            size("n1.micro", InstanceKind::Machine, 1, 2_000_000),
            size("n1.large", InstanceKind::Machine, 8, 61_500_000),
        ];
        crate::golden::check("type_list", &table(Style::default(), &types));
    }
}
