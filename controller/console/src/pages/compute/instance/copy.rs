//! The actions that copy an instance's disk: clone, snapshot and move.

use nube_client::error::{Error, Exit, Result};
use nube_proto::v1::start_copy_request::Work;
use nube_proto::v1::{
    CancelOperationRequest, CloneInstanceRequest, CreateImageRequest, CreateSnapshotRequest,
    GetOperationRequest, Instance, InstanceState, MoveInstanceRequest, Operation, OperationKind,
};

use super::{command, form, get, titled_form};
use crate::action::Done;
use crate::pages::cluster::operation;
use crate::pages::compute::launch;
use crate::values::segment;
use crate::view::{Command, Field, Form, Part, Tone};
use crate::visit::{Role, Visit};

const BACKGROUND_NOTE: &str =
    "A running server keeps running. The disk is copied in the background.";

/// Adds the choice to copy the memory too, if the instance has any to save.
fn offer_memory(form: Form, instance: &Instance, help: &str) -> Form {
    let field = Field::checkbox("memory", "With its memory").help(help);
    match !super::is_container(instance) && instance.state() == InstanceState::Running {
        true => form.field(field.flag("--memory")),
        false => form,
    }
}

pub async fn clone_form(visit: Visit) -> Result<Form> {
    let instance = get(&visit).await?;
    let size = launch::size::field_for_instance(&visit, &instance).await?;
    let form = form(&instance, "Clone", command("clone", &instance))
        .summary("A clone has a copy of the disk, and its own name, addresses and host key.")
        .note(Part::note(Tone::Neutral, BACKGROUND_NOTE))
        .field(Field::new_name("web-copy").initially(format!("{}-copy", instance.name)))
        .field(size.initially(&instance.instance_type))
        .field(launch::count_field());
    let help = "Each clone continues the running programs, which keep the secrets and the random \
                state that they have read.";
    Ok(offer_memory(form, &instance, help))
}

pub async fn clone(visit: Visit) -> Result<Done> {
    let request = CloneInstanceRequest {
        request_id: visit.request_id(),
        instance: visit.parameter("id"),
        name: visit.get("name"),
        count: launch::count(&visit)?,
        instance_type: visit.get("instance_type"),
        incremental: true,
        memory: visit.is_checked("memory"),
        ..Default::default()
    };
    operation::copy(&visit, Work::Clone(request)).await
}

pub async fn snapshot_form(visit: Visit) -> Result<Form> {
    let instance = get(&visit).await?;
    let command = Command::new("snapshot create").option("--from", &instance.name);
    let form = titled_form(&instance, "Take a snapshot of", "Take snapshot", command)
        .summary("A copy of the disk that you can restore or launch. Its storage is billed.")
        .note(Part::note(Tone::Neutral, BACKGROUND_NOTE))
        .field(Field::new_name("before-upgrade"));
    let help = "A restore then continues its programs. The memory is billed like the disk.";
    Ok(offer_memory(form, &instance, help))
}

pub async fn snapshot(visit: Visit) -> Result<Done> {
    let request = CreateSnapshotRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        instance: visit.parameter("id"),
        incremental: true,
        memory: visit.is_checked("memory"),
        ..Default::default()
    };
    operation::copy(&visit, Work::Snapshot(request)).await
}

pub async fn template_form(visit: Visit) -> Result<Form> {
    let instance = get(&visit).await?;
    let command = Command::new("image create").option("--from", &instance.name);
    let name = Field::new_name("lab").help("The name of an existing template makes a new version of it. Classes keep the version that they have.");
    // The version is a field, so that a repeated submission is the same request.
    let now = jiff::Timestamp::now().strftime("%Y-%m-%d-%H%M%S");
    let version = Field::text("version", "Version")
        .initially(now)
        .flag("--version");
    Ok(titled_form(&instance, "Make a template from", "Make the template", command)
        .summary("An image that new servers and classes can start from. Its storage is billed.")
        .note(Part::note(Tone::Neutral, BACKGROUND_NOTE))
        .warning("Everyone who gets a server from it can read its whole disk, so leave no solutions or secrets there.")
        .field(name)
        .field(version))
}

pub async fn template(visit: Visit) -> Result<Done> {
    let request = CreateImageRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        instance: visit.parameter("id"),
        version: visit.get("version"),
        ..Default::default()
    };
    operation::copy(&visit, Work::Image(request)).await
}

pub async fn move_form(visit: Visit) -> Result<Form> {
    let instance = get(&visit).await?;
    let mut form = form(&instance, "Move", command("move", &instance)).summary(
        "Moves it and its local volumes to another host. A VM keeps running, and a container \
         restarts. Addresses stay, but open terminals end.",
    );
    if visit.has(Role::Operator) {
        let host = Field::text("node", "New host").help("Empty lets the scheduler choose.");
        form = form.field(host.flag("--to"));
    }
    if !super::is_container(&instance) {
        let cold = Field::checkbox("cold", "Stop it for the move")
            .help("This also works between different processors.");
        form = form.field(cold.flag("--cold"));
    }
    Ok(form)
}

pub async fn begin_move(visit: Visit) -> Result<Done> {
    let request = MoveInstanceRequest {
        request_id: visit.request_id(),
        instance: visit.parameter("id"),
        node: visit.get("node"),
        cold: visit.is_checked("cold"),
    };
    let started = visit.client.call("move", request).await?;
    let path = format!("/instances/{}", segment(&started.resource_id));
    Ok(Done::go(
        path,
        format!("Moving `{}`.", started.resource_name),
    ))
}

/// Returns the path's instance, if the path's operation is its move. The move may have ended, so
/// that a form can be submitted again.
async fn instance_of_move(visit: &Visit) -> Result<Instance> {
    let instance = get(visit).await?;
    let request = GetOperationRequest {
        operation: visit.parameter("operation"),
    };
    let operation = visit.client.call("show move", request).await?;
    match is_move_of(&operation, &instance.id) {
        true => Ok(instance),
        false => Err(Error::new(Exit::NotFound, "The server has no such move.")),
    }
}

fn is_move_of(operation: &Operation, instance_id: &str) -> bool {
    operation.kind() == OperationKind::Move && operation.resource_id == instance_id
}

pub async fn cancel_form(visit: Visit) -> Result<Form> {
    let instance = instance_of_move(&visit).await?;
    let command = Command::new("operation cancel").argument(visit.parameter("operation"));
    Ok(
        titled_form(&instance, "Cancel the move of", "End the move", command)
            .summary("The server stays on its host."),
    )
}

pub async fn cancel(visit: Visit) -> Result<Done> {
    instance_of_move(&visit).await?;
    let request = CancelOperationRequest {
        request_id: visit.request_id(),
        operation: visit.parameter("operation"),
    };
    let ended = visit.client.call("cancel move", request).await?;
    let path = format!("/instances/{}", segment(&visit.parameter("id")));
    let notice = format!(
        "The move: {}.",
        nube_present::resource::cluster::operation::stage(&ended)
    );
    Ok(Done::go(path, notice))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn only_a_move_of_the_instance_can_be_cancelled() {
        let of_kind = |kind: OperationKind| Operation {
            kind: kind.into(),
            resource_id: "i-1".to_owned(),
            ..Default::default()
        };
        assert!(is_move_of(&of_kind(OperationKind::Move), "i-1"));
        assert!(!is_move_of(&of_kind(OperationKind::Move), "i-2"));
        assert!(!is_move_of(&of_kind(OperationKind::Backup), "i-1"));
    }
}
