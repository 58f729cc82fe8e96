//! Validates changes of an existing instance: its settings, its SSH keys, and a rebuild.

use nube_proto::v1;
use nube_state::command::{RebuildInstance, UpdateInstance};
use nube_state::compute::hardware;
use nube_state::{Command, DiskFormat, Instance, Kind, State};
use nube_types::limits::{INSTANCE_EXPIRY_SECONDS_MAX, SSH_KEYS_PER_INSTANCE_MAX};
use nube_types::{ProjectId, SshKeyId, TimestampMs};
use tonic::Status;

use super::launch;
use crate::api::identity::ssh_key;
use crate::api::resolve;
use crate::context::Context;
use crate::wire::{field, status};

/// The expiry time of a request that may give it in either form. `None` if both are 0.
pub fn expiry(state: &State, at_ms: u64, in_seconds: u64) -> Result<Option<TimestampMs>, Status> {
    let (field, at_ms) = match (at_ms, in_seconds) {
        (0, 0) => return Ok(None),
        (_, 0) => ("expires_at_ms", at_ms),
        (0, _) => (
            "expires_in_seconds",
            state.time.0.saturating_add(in_seconds.saturating_mul(1000)),
        ),
        _ => {
            return Err(status::invalid(
                "expires_in_seconds",
                "not together with expires_at_ms",
            ));
        }
    };
    match at_ms.checked_sub(state.time.0) {
        Some(ms @ 1..) if ms / 1000 <= INSTANCE_EXPIRY_SECONDS_MAX => Ok(Some(TimestampMs(at_ms))),
        Some(1..) => Err(status::invalid(field, "at most ten years from now")),
        _ => Err(status::invalid(
            field,
            format!("{at_ms} has passed; the cluster's time is {}", state.time.0),
        )),
    }
}

/// Resolves a key to remove from the instance. A key that is still registered but not on the
/// instance is no error, so that a removal can be repeated.
fn key_to_remove(state: &State, instance: &Instance, reference: &str) -> Result<SshKeyId, Status> {
    let registered = ssh_key::registered(state, instance.project, reference);
    let reference = registered.map_or(reference, |key| &key.fingerprint);
    let on_instance = ssh_key::of_instance(instance, reference).map(|(id, _)| id);
    on_instance
        .or(registered.map(|key| key.id))
        .ok_or_else(|| status::not_found(Kind::SshKey, reference))
}

pub fn command(
    context: &Context,
    state: &State,
    project: ProjectId,
    request: &v1::UpdateInstanceRequest,
) -> Result<Command, Status> {
    let add = &request.add_ssh_keys;
    let remove = &request.remove_ssh_keys;
    for (field, keys) in [("add_ssh_keys", add), ("remove_ssh_keys", remove)] {
        field::at_most(field, keys.len(), SSH_KEYS_PER_INSTANCE_MAX)?;
    }
    let name = field::optional(&request.name, |name| field::host_name("name", name))?;
    let expires_at = expiry(state, request.expires_at_ms(), request.expires_in_seconds)?;
    let instance = resolve::instance(state, project, &request.instance)?;
    let user_data = request.user_data.as_ref().map(|data| {
        let image = state.images.get(&instance.image);
        if image.is_some_and(|image| image.spec.disk_format == DiskFormat::Application) {
            let rule = "an application's settings change only with a rebuild";
            return Err(status::invalid("user_data", rule));
        }
        launch::user_data(context, project, data)
    });
    let add = add
        .iter()
        .map(|key| Ok(resolve::ssh_key(state, project, key)?.id));
    let add_keys = add.collect::<Result<Vec<_>, Status>>()?;
    let remove = remove.iter().map(|key| key_to_remove(state, instance, key));
    let remove_keys = remove.collect::<Result<Vec<_>, _>>()?;
    if let Some(both) = add_keys.iter().find(|id| remove_keys.contains(id)) {
        return Err(status::invalid(
            "remove_ssh_keys",
            format!("{both} is both added and removed"),
        ));
    }
    let hardware = request.hardware.map(|hardware| {
        field::devices(hardware).map(|devices| hardware::Change {
            version: (hardware.version != 0).then_some(hardware.version),
            devices,
        })
    });
    Ok(Command::UpdateInstance(UpdateInstance {
        project,
        instance: instance.id,
        name,
        protected: request.delete_protection,
        expires_at: expires_at.or(request.expires_at_ms.map(TimestampMs)),
        add_keys,
        remove_keys,
        user_data_sealed: user_data.transpose()?,
        hardware: hardware.transpose()?,
        behavior: request
            .behavior
            .map(field::behavior)
            .transpose()?
            .filter(|behavior| behavior.over(instance.behavior) != instance.behavior),
        sleep_policy: field::sleep_policy(request.sleep_policy.as_ref())?,
        force: request.force,
        on_host_failure: field::host_failure(request.on_host_failure)?,
        restore_delay_s: Some(request.restore_delay_seconds).filter(|seconds| *seconds != 0),
        start_priority: request.start_priority,
        stop_timeout_s: request.stop_timeout_seconds,
        if_revision: (request.if_revision != 0).then_some(request.if_revision),
    }))
}

pub fn rebuild(
    context: &Context,
    state: &State,
    project: ProjectId,
    request: &v1::RebuildInstanceRequest,
) -> Result<Command, Status> {
    let instance = resolve::instance(state, project, &request.instance)?;
    // The same rules as for a launch choose the version.
    let as_launch = v1::LaunchInstancesRequest {
        image: request.image.clone(),
        instance_type: instance.instance_type.clone(),
        user_data: request.user_data.clone().unwrap_or_default(),
        ..v1::LaunchInstancesRequest::default()
    };
    let image = match request.image.as_str() {
        "" => state.images.get(&instance.image),
        _ => Some(launch::image(state, project, &as_launch)?),
    };
    let image = image.ok_or_else(|| status::not_found(Kind::Instance, &request.instance))?;
    // An instance that has failed to resume has no other disk than the image's.
    if request.image.is_empty() && image.spec.clones_of.is_some() && !instance.resumes_memory {
        let rule = "required, because the disk comes from a snapshot or a clone";
        return Err(status::invalid("image", rule));
    }
    let sealed = launch::user_data(context, project, &as_launch.user_data)?;
    Ok(Command::RebuildInstance(RebuildInstance {
        project,
        instance: instance.id,
        image: image.id,
        user_data_sealed: request.user_data.as_ref().map(|_| sealed),
    }))
}
