//! Adds and retires instance types, for the owner.

use nube_client::error::{Error, Result};
use nube_proto::v1::{CreateInstanceTypeRequest, InstanceKind, SetInstanceTypeRetiredRequest};
use nube_types::Nanos;

use crate::action::Done;
use crate::pages::cluster::controller::require_operator;
use crate::route::Route;
use crate::view::{Command, Field, Form};
use crate::visit::Visit;

pub fn routes() -> Vec<Route> {
    vec![
        Route::action("/prices/create", create_form, create),
        Route::variant("/prices/{id}/retire", true, (retire_form, retire)),
        Route::variant("/prices/{id}/offer", false, (retire_form, retire)),
    ]
}

async fn create_form(visit: Visit) -> Result<Form> {
    require_operator(&visit).await?;
    let fields = [
        ("name", "Name", "m1.xlarge", ""),
        ("vcpus", "vCPUs", "8", "--vcpus"),
        ("memory_mib", "Memory", "32 GiB", "--memory"),
        ("disk_mib", "Disk", "160 GiB", "--disk"),
        ("price", "Price per hour", "0.24", "--price"),
    ];
    let form = Form::new("Add a server type", "Add type", "type create")
        .summary("Its sizes never change.")
        .parent("Prices", "/prices");
    let form = fields
        .into_iter()
        .fold(form, |form, (name, label, example, flag)| {
            form.field(
                Field::text(name, label)
                    .required()
                    .example(example)
                    .flag(flag),
            )
        });
    Ok(form
        .field(Field::checkbox("containers", "For containers instead of VMs").flag("--containers")))
}

async fn create(visit: Visit) -> Result<Done> {
    let kind = if visit.is_checked("containers") {
        InstanceKind::Container
    } else {
        InstanceKind::Machine
    };
    let request = CreateInstanceTypeRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        vcpus: visit.number("vcpus")?.unwrap_or(0),
        memory_mib: visit.size_mib("memory_mib")?,
        disk_mib: visit.size_mib("disk_mib")?,
        kind: kind.into(),
        price_nanos_per_hour: visit
            .parse("price", Nanos::parse)?
            .ok_or_else(|| Error::invalid("price", "A price is required."))?
            .0,
        ..Default::default()
    };
    visit.client.call("create type", request).await?;
    Ok(Done::go("/prices", "Added the type."))
}

async fn retire_form(visit: Visit, retired: bool) -> Result<Form> {
    require_operator(&visit).await?;
    let (label, subcommand) = if retired {
        ("Retire", "type retire")
    } else {
        ("Offer", "type offer")
    };
    let name = visit.parameter("id");
    Ok(Form::new(
        format!("{label} {name}"),
        label,
        Command::new(subcommand).argument(&name),
    )
    .summary("Existing servers keep their type and its price.")
    .parent("Prices", "/prices"))
}

async fn retire(visit: Visit, retired: bool) -> Result<Done> {
    let request = SetInstanceTypeRetiredRequest {
        request_id: visit.request_id(),
        name: visit.parameter("id"),
        retired,
    };
    visit.client.call("change type", request).await?;
    Ok(Done::go("/prices", "Saved."))
}
