//! Forms that create, change and delete a load balancer, and drain its targets.

use nube_client::error::{Error, Exit, Result};
use nube_proto::v1::{
    CreateLoadBalancerRequest, DeleteLoadBalancerRequest, LoadBalancer, SetTargetDrainingRequest,
    UpdateLoadBalancerRequest,
};

use super::{LIST, get, path, setting};
use crate::action::Done;
use crate::pages::choice;
use crate::route::Route;
use crate::view::{Command, Field, Form, Part};
use crate::visit::Visit;

pub fn routes() -> Vec<Route> {
    vec![
        Route::action("/load-balancers/create", create_form, create),
        Route::action("/load-balancers/{id}/change", change_form, change),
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

async fn create_form(visit: Visit) -> Result<Form> {
    let defaults = LoadBalancer {
        keep_client_address: true,
        apply_security_groups: true,
        ..Default::default()
    };
    let form = Form::new(
        "Create a load balancer",
        "Create load balancer",
        Command::new("load-balancer create"),
    )
    .parent("Load balancers", LIST)
    .field(Field::new_name("front"))
    .field(choice::network(&visit, "The default network").await?);
    Ok(setting::fields(&visit, &defaults)
        .await?
        .into_iter()
        .fold(form, Form::field))
}

async fn create(visit: Visit) -> Result<Done> {
    let request = CreateLoadBalancerRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        network: visit.get("network"),
        listeners: setting::listeners_of(&visit)?,
        target_labels: setting::target_labels(&visit)?,
        health_check: Some(setting::health_check(&visit)?),
        elastic_address: visit.get("elastic_address"),
        health_path: visit.get("health_path"),
        keep_client_address: visit.is_checked("keep_client_address"),
        apply_security_groups: visit.is_checked("apply_security_groups"),
        ..Default::default()
    };
    let balancer = visit.client.call("create load balancer", request).await?;
    Ok(Done::created(path(&balancer), &balancer.name))
}

async fn change_form(visit: Visit) -> Result<Form> {
    let balancer = get(&visit).await?;
    let is_turned_off = |name| visit.is_posted && !visit.is_checked(name);
    let command = Command::new("load-balancer update")
        .argument(&balancer.name)
        .switch(
            "--keep-client-address=false",
            is_turned_off("keep_client_address"),
        )
        .switch(
            "--apply-security-groups=false",
            is_turned_off("apply_security_groups"),
        );
    let form = Form::new(
        format!("Change {}", balancer.name),
        "Change load balancer",
        command,
    )
    .summary("Open connections continue, unless they lose their listener, target or permission.")
    .parent(&balancer.name, path(&balancer));
    Ok(setting::fields(&visit, &balancer)
        .await?
        .into_iter()
        .fold(form, Form::field))
}

async fn change(visit: Visit) -> Result<Done> {
    let request = UpdateLoadBalancerRequest {
        request_id: visit.request_id(),
        load_balancer: visit.parameter("id"),
        listeners: setting::listeners_of(&visit)?,
        target_labels: setting::target_labels(&visit)?,
        health_check: Some(setting::health_check(&visit)?),
        elastic_address: Some(visit.get("elastic_address")),
        health_path: Some(visit.get("health_path")),
        keep_client_address: Some(visit.is_checked("keep_client_address")),
        apply_security_groups: Some(visit.is_checked("apply_security_groups")),
        ..Default::default()
    };
    let balancer = visit.client.call("update load balancer", request).await?;
    Ok(Done::go(
        path(&balancer),
        format!("Changed `{}`.", balancer.name),
    ))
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
