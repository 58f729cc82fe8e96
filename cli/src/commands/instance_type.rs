//! `type list`: lists instance types and their prices.

use nube_client::error::Result;
use nube_present::text::{kind_word, mib, money};
use nube_proto::v1::instance_type_service_client::InstanceTypeServiceClient;
use nube_proto::v1::{InstanceType, ListInstanceTypesRequest};

use super::App;
use crate::output::table::{Style, Table};

pub async fn list(app: &App) -> Result<()> {
    let client = app.client()?;
    let list = |channel| async move {
        InstanceTypeServiceClient::new(channel)
            .list_instance_types(ListInstanceTypesRequest {})
            .await
    };
    let answer = client.call("list types", list).await?;
    app.output
        .message(&answer, |style| table(style, &answer.instance_types))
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
        ]);
    }
    table.render_or("no instance types")
}

#[cfg(test)]
mod test {
    use nube_proto::v1::InstanceKind;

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
        };
        let types = [
            size("c1.micro", InstanceKind::Container, 1, 1_500_000),
            size("n1.micro", InstanceKind::Machine, 1, 2_000_000),
            size("n1.large", InstanceKind::Machine, 8, 61_500_000),
        ];
        crate::golden::check("type_list", &table(Style::default(), &types));
    }
}
