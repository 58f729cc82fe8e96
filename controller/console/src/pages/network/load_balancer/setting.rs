//! The fields that the forms for a new and a changed load balancer share.

use nube_client::error::Result;
use nube_present::resource::network::load_balancer::{listeners, parse_listener};
use nube_proto::v1::{HealthCheck, ListAddressesRequest, Listener, LoadBalancer};
use nube_types::{Labels, label};

use crate::pages::choice::{self, CHOICES_MAX};
use crate::view::{Control, Field};
use crate::visit::Visit;

/// Returns the fields, which start with the values of `current`.
pub async fn fields(visit: &Visit, current: &LoadBalancer) -> Result<Vec<Field>> {
    let listeners = Field::new(Control::Area, "listeners", "Listeners")
        .required()
        .example("tcp:80:8080")
        .help("One on each line, as `PROTOCOL:PORT` or `PROTOCOL:PORT:TARGET-PORT`.")
        .flag("--listener")
        .initially(listeners(current).items.join("\n"));
    let labels = Field::text("target_labels", "Target labels")
        .required()
        .example("app=web")
        .help("Targets are the network's servers with all of them, as `app=web,tier=front`.")
        .flag("--target-label")
        .initially(nube_present::view::Value::labels(&current.target_labels).text);
    let path = Field::text("health_path", "Health check path")
        .example("/health")
        .help("A healthy target answers an HTTP request for it. Empty only connects.")
        .flag("--health-path")
        .initially(&current.health_path);
    let switch = |name, label, flag, is_on| {
        let field = Field::checkbox(name, label).flag(flag);
        if is_on { field.initially("on") } else { field }
    };
    let number = |name, label, value: u32| {
        let field = Field::new(Control::Number, name, label).advanced();
        if value > 0 {
            field.initially(value)
        } else {
            field
        }
    };
    let check = current.health_check.unwrap_or_default();
    Ok(vec![
        listeners,
        labels,
        address_field(visit, current).await?,
        path,
        switch(
            "keep_client_address",
            "Targets see the client's address",
            "--keep-client-address",
            current.keep_client_address,
        ),
        switch(
            "apply_security_groups",
            "The targets' firewalls apply",
            "--apply-security-groups",
            current.apply_security_groups,
        )
        .help("They must then allow the target ports. Otherwise every client passes."),
        number("health_port", "Health check port", check.port)
            .help("By default, the first target port.")
            .flag("--health-port"),
        number(
            "health_interval",
            "Health check interval",
            check.interval_seconds,
        )
        .help("Seconds between two checks.")
        .flag("--health-interval"),
        number(
            "health_threshold",
            "Health check threshold",
            check.threshold,
        )
        .help("This many equal results in a row change a target's health.")
        .flag("--health-threshold"),
    ])
}

async fn address_field(visit: &Visit, current: &LoadBalancer) -> Result<Field> {
    let request = ListAddressesRequest {
        page_size: CHOICES_MAX,
        ..Default::default()
    };
    let list = visit.client.call("list addresses", request).await?;
    let usable = list.addresses.into_iter().filter(|address| {
        address.target_name.is_empty() || address.address == current.elastic_address
    });
    let names = usable.map(|address| address.address);
    Ok(choice::field("elastic_address", "Public address", "None", names, &list.next_page_token)
        .help("One of your unused addresses. Without one, it needs a web address or an exposed port to be public.")
        .flag("--address")
        .initially(&current.elastic_address))
}

pub fn listeners_of(visit: &Visit) -> Result<Vec<Listener>> {
    let parse = |text: &str| {
        let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
        lines
            .map(parse_listener)
            .collect::<Result<Vec<_>, String>>()
    };
    Ok(visit.parse("listeners", parse)?.unwrap_or_default())
}

pub fn target_labels(visit: &Visit) -> Result<Labels> {
    Ok(visit
        .parse("target_labels", label::parse)?
        .unwrap_or_default())
}

pub fn health_check(visit: &Visit) -> Result<HealthCheck> {
    Ok(HealthCheck {
        port: visit.number("health_port")?.unwrap_or(0),
        interval_seconds: visit.number("health_interval")?.unwrap_or(0),
        threshold: visit.number("health_threshold")?.unwrap_or(0),
        ..Default::default()
    })
}
