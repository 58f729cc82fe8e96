//! Forms that create and delete a load balancer, and drain its targets.

use nube_client::error::{Error, Exit, Result};
use nube_present::resource::network::load_balancer::parse_listener;
use nube_proto::v1::{
    CreateLoadBalancerRequest, DeleteLoadBalancerRequest, HealthCheck, ListAddressesRequest,
    Listener, SetTargetDrainingRequest,
};

use super::{LIST, get, path};
use crate::action::Done;
use crate::pages::choice::{self, CHOICES_MAX};
use crate::route::Route;
use crate::view::{Command, Control, Field, Form, Part};
use crate::visit::Visit;

pub fn routes() -> Vec<Route> {
    vec![
        Route::action("/load-balancers/create", create_form, create),
        Route::action(
            "/load-balancers/{id}/targets/{target}/drain",
            drain_form,
            |visit| set_draining(visit, true),
        ),
        Route::action(
            "/load-balancers/{id}/targets/{target}/undrain",
            undrain_form,
            |visit| set_draining(visit, false),
        ),
        Route::action("/load-balancers/{id}/delete", delete_form, delete),
    ]
}

async fn address_field(visit: &Visit) -> Result<Field> {
    let request = ListAddressesRequest {
        page_size: CHOICES_MAX,
        ..Default::default()
    };
    let list = visit.client.call("list addresses", request).await?;
    let unused = list
        .addresses
        .into_iter()
        .filter(|address| address.target_name.is_empty());
    let names = unused.map(|address| address.address);
    Ok(choice::field(
        "elastic_address",
        "Public address",
        "None",
        names,
        &list.next_page_token,
    )
    .help("One of your unused addresses. Without one, only servers of the network reach it.")
    .flag("--address"))
}

async fn create_form(visit: Visit) -> Result<Form> {
    let listeners = Field::new(Control::Area, "listeners", "Listeners")
        .required()
        .example("tcp:80:8080")
        .help("One on each line, as `PROTOCOL:PORT` or `PROTOCOL:PORT:TARGET-PORT`.")
        .flag("--listener");
    let labels = Field::text("target_labels", "Target labels")
        .required()
        .example("app=web")
        .help("Targets are the network's servers with all of them, as `app=web,tier=front`.")
        .flag("--target-label");
    let check = |name, label| Field::new(Control::Number, name, label).advanced();
    let port = check("health_port", "Health check port")
        .help("A healthy target accepts TCP on it. By default, the first target port.")
        .flag("--health-port");
    let interval = check("health_interval", "Health check interval")
        .help("Seconds between two checks.")
        .flag("--health-interval");
    let threshold = check("health_threshold", "Health check threshold")
        .help("This many equal results in a row change a target's health.")
        .flag("--health-threshold");
    let command = Command::new("load-balancer create");
    Ok(
        Form::new("Create a load balancer", "Create load balancer", command)
            .parent("Load balancers", LIST)
            .field(Field::new_name("front"))
            .field(listeners)
            .field(labels)
            .field(choice::network(&visit, "The default network").await?)
            .field(address_field(&visit).await?)
            .field(port)
            .field(interval)
            .field(threshold),
    )
}

fn parse_listeners(text: &str) -> Result<Vec<Listener>, String> {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    lines.map(parse_listener).collect()
}

async fn create(visit: Visit) -> Result<Done> {
    let health_check = HealthCheck {
        port: visit.number("health_port")?.unwrap_or(0),
        interval_seconds: visit.number("health_interval")?.unwrap_or(0),
        threshold: visit.number("health_threshold")?.unwrap_or(0),
    };
    let labels = visit.parse("target_labels", nube_types::label::parse)?;
    let request = CreateLoadBalancerRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        network: visit.get("network"),
        listeners: visit
            .parse("listeners", parse_listeners)?
            .unwrap_or_default(),
        target_labels: labels.unwrap_or_default(),
        health_check: Some(health_check),
        elastic_address: visit.get("elastic_address"),
        ..Default::default()
    };
    let balancer = visit.client.call("create load balancer", request).await?;
    Ok(Done::created(path(&balancer), &balancer.name))
}

async fn target_form(visit: &Visit, verb: &str, command: &'static str) -> Result<Form> {
    let balancer = get(visit).await?;
    let id = visit.parameter("target");
    let target = balancer
        .targets
        .iter()
        .find(|target| target.instance_id == id || target.instance_name == id);
    let absent = || Error::new(Exit::NotFound, "The load balancer has no such target.");
    let name = &target.ok_or_else(absent)?.instance_name;
    let command = Command::new(command)
        .argument(&balancer.name)
        .argument(name);
    Ok(
        Form::new(format!("{verb} {name}"), format!("{verb} target"), command)
            .parent(&balancer.name, path(&balancer)),
    )
}

async fn drain_form(visit: Visit) -> Result<Form> {
    let form = target_form(&visit, "Drain", "load-balancer drain").await?;
    Ok(form.note(Part::text(
        "The server gets no new connections. Existing ones stay open.",
    )))
}

async fn undrain_form(visit: Visit) -> Result<Form> {
    let form = target_form(&visit, "Resume", "load-balancer undrain").await?;
    Ok(form.note(Part::text(
        "The server gets new connections again while it is healthy.",
    )))
}

async fn set_draining(visit: Visit, draining: bool) -> Result<Done> {
    let request = SetTargetDrainingRequest {
        request_id: visit.request_id(),
        load_balancer: visit.parameter("id"),
        instance: visit.parameter("target"),
        draining,
    };
    let balancer = visit.client.call("drain target", request).await?;
    let notice = match draining {
        true => "The target is draining.",
        false => "The target is no longer draining.",
    };
    Ok(Done::go(path(&balancer), notice))
}

async fn delete_form(visit: Visit) -> Result<Form> {
    let balancer = get(&visit).await?;
    let command = Command::new("load-balancer delete").argument(&balancer.name);
    let warning = "Clients can no longer connect through it. Its targets keep running, and a \
        public address stays allocated.";
    Ok(Form::new(
        format!("Delete {}", balancer.name),
        "Delete load balancer",
        command,
    )
    .parent(&balancer.name, path(&balancer))
    .warning(warning)
    .danger())
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteLoadBalancerRequest {
        request_id: visit.request_id(),
        load_balancer: visit.parameter("id"),
    };
    visit.client.call("delete load balancer", request).await?;
    Ok(Done::go(LIST, "Deleted the load balancer."))
}
