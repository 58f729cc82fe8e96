//! Clones an instance by turning its disk into an image and launching from that. Each clone's disk
//! is a copy-on-write layer over the image.
//!
//! The image is deleted with its last clone. If it gets no clones (the launch was rejected or the
//! controller crashed), it is deleted here or, some minutes later, by the state machine.

use nube_proto::v1;
use nube_state::command::RegisterImage;
use nube_state::network::network;
use nube_state::{
    Accelerator, Command, DiskFormat, HostNeeds, Image, Instance, Kind, Refusal, State,
};
use tonic::Status;

use super::{launch, stream};
use crate::api::mutate::{self, Change, Done, mutate};
use crate::api::resolve;
use crate::api::storage::image::create;
use crate::api::storage::snapshot::capture;
use crate::api::warning;
use crate::auth::Permit;
use crate::context::{Context, SharedContext};
use crate::wire::{convert, field, status};

pub async fn clone(
    context: &SharedContext,
    permit: &Permit,
    change: &Change<v1::CloneInstanceRequest>,
) -> Result<Done, Status> {
    // Do not copy the disk for a retried request.
    if let Some(done) = mutate::remembered(context, change, permit).await? {
        return Ok(done);
    }
    // Check the launch first, so that the disk is not copied for a launch that would be refused.
    let state = context.views.now();
    let project = permit.project;
    let source = stream::find(context, project, &change.instance).await?;
    let request = request(context, &state, &source, change)?;
    // No permission on the image is needed, because the project's own disk is copied.
    let image = state.images.get(&source.image);
    let image = image.ok_or_else(|| status::fault("cloning", &"the instance's image is gone"))?;
    let validated = launch::check_all(context, &state, permit, &request, image)?;
    for name in validated.names {
        if resolve::instance(&state, project, name.as_str()).is_ok() {
            let kind = Kind::Instance;
            return Err(status::from_refusal(&Refusal::NameTaken { kind, name }));
        }
    }
    // A dry run ends before the copy, so it has no result to review.
    warning::if_volumes_are_left_out(&state, source.id, "clone");
    if source.routed_interface_name().is_some() && !change.memory {
        warning::add(
            "the clone belongs to no lab, so its routed interface is eth0 and the others follow it",
        );
    }

    // Copy the disk, and register the copy as an image.
    let name = format!("clone-{:016x}", rand::random::<u64>());
    let caller = (permit, change);
    let copy = if change.memory {
        check_same_size(&source, &validated.size)?;
        capture::warn_of_shared_secrets();
        let purpose = capture::Purpose::Clones;
        capture::of_one(context, &state, caller, source.clone(), purpose).await?
    } else {
        create::of_disk(context, &state, caller, source.clone(), change.incremental).await?
    };
    let image = RegisterImage {
        name: field::host_name("name", &name)?,
        version: format!("of {}", source.name),
        clones_of: Some(source.id),
        ..copy
    };
    drop(state);
    let id = image.id;
    let register = |_: &State| Ok(Command::RegisterImage(image.clone()));
    mutate(context, &change.aside(), permit, register).await?;
    nube_failpoint::reach("clone-image");
    // Launch from that image, and delete the image if the launch fails.
    let request = v1::LaunchInstancesRequest {
        image: id.to_string(),
        resume_memory: change.memory,
        ..request
    };
    let launch = |state: &State| launch::command(context, state, permit, &request);
    let launched = mutate(context, change, permit, launch).await;
    if launched.is_err() {
        let remove = |_: &State| Ok(Command::DeleteImage(project, id));
        if let Err(error) = mutate(context, &change.aside(), permit, remove).await {
            tracing::info!(image = %id, %error, "left to the state: an image without clones");
        }
    }
    launched
}

fn check_same_size(source: &Instance, size: &nube_state::InstanceType) -> Result<(), Status> {
    if (size.vcpus, size.memory) == (source.vcpus, source.memory) {
        return Ok(());
    }
    let rule = format!(
        "a running copy has the {} vCPU and {} of memory of its source; leave the type out",
        source.vcpus, source.memory
    );
    Err(status::invalid("instance_type", rule))
}

/// A launch request with the source's settings. A clone is never more exposed than its source.
fn request(
    context: &Context,
    state: &State,
    source: &Instance,
    message: &v1::CloneInstanceRequest,
) -> Result<v1::LaunchInstancesRequest, Status> {
    let keys = source.ssh_keys.iter();
    let keys = keys.filter(|id| state.ssh_keys.get(id).is_some());
    // An application reads its settings from user-data at every start. A full system has already
    // run its user-data at first boot.
    let image = state.images.get(&source.image);
    let is_application = |image: &Image| image.spec.disk_format == DiskFormat::Application;
    let user_data = match image.is_some_and(is_application) {
        true => context
            .secret()
            .open(source.project, &source.user_data_sealed),
        false => Some(Vec::new()),
    };
    let subnets = network::subnets(state, source.network);
    let network = state.networks.get(&source.network);
    let subnet = network.map(|network| convert::subnet_of(state, network, source.address));
    let gives_addresses = subnets.iter().any(|subnet| subnet.public_addresses);
    let is_public = nube_state::network::address::of_instance(state, source.id).is_some();
    let unreadable = || status::fault("cloning", &"the application's settings cannot be decrypted");
    let kept = inherited_settings(source);
    Ok(v1::LaunchInstancesRequest {
        name: message.name.clone(),
        count: message.count,
        instance_type: match message.instance_type.as_str() {
            "" => source.instance_type.clone(),
            named => named.to_owned(),
        },
        ssh_keys: keys.map(ToString::to_string).collect(),
        without_default_key: true,
        user_data: user_data.ok_or_else(unreadable)?.into(),
        public_address: (gives_addresses && !is_public).then_some(false),
        subnet: convert::id_or_empty(subnet),
        segments: source
            .interfaces()
            .iter()
            .map(|interface| interface.segment.to_string())
            .collect(),
        without_way_out: source.is_confined(),
        ..kept
    })
}

/// Adds the labels, except those that describe the source for the EC2 endpoint, such as its
/// reservation.
fn with_labels(
    request: v1::LaunchInstancesRequest,
    labels: &nube_types::Labels,
) -> v1::LaunchInstancesRequest {
    let mut labels = labels.clone();
    labels.retain(|key, _| !key.starts_with(nube_types::label::AWS_PREFIX));
    v1::LaunchInstancesRequest { labels, ..request }
}

/// What a clone takes over as it is. Each field is named, so that a new one needs a decision here.
fn inherited_settings(source: &Instance) -> v1::LaunchInstancesRequest {
    #[rustfmt::skip]
    let Instance {
        network,
        labels,
        security_groups,
        hardware,
        public_ipv6,
        behavior,
        sleep,
        // Kept by `placement` and `request` as far as their rules allow, or with the disk or the type.
        wiring: _, instance_type: _, on_host_failure: _, failover: _, start_priority: _, needs: _,
        project: _, ssh_keys: _, user_data_sealed: _, image: _, pinned: _, media: _,
        disk_generation: _, disk: _, user: _, authorized_keys: _, key_changes: _, vcpus: _,
        memory: _,
        // A new identity and place.
        id: _, name: _, address: _, mac: _, mtu: _, ssh_host_public_key: _, node: _, epoch: _,
        // The source's own plans and history.
        next_type: _, protected: _, stop_timeout_s: _, expires_at: _, scaling_group: _, own_disk: _,
        ran_until_loss: _, desired: _, state: _, stage: _, reason: _, created_at: _, started_at: _,
        state_changed_at: _, generation: _, applied_generation: _, reboot_count: _, force: _,
        runs: _, host_owes_cleanup: _, restored: _, queued_since: _, room: _, revision: _, resumes_memory: _,
    } = source;
    v1::LaunchInstancesRequest {
        network: network.to_string(),
        security_groups: security_groups.iter().map(ToString::to_string).collect(),
        hardware: hardware.map(Into::into),
        behavior: convert::inherited_behavior(*behavior),
        sleep_policy: sleep.as_ref().map(|sleep| sleep.policy.clone().into()),
        without_public_ipv6: public_ipv6.is_none(),
        ..with_labels(placement(source), labels)
    }
}

/// Returns a request that says where the source may run, and what happens if its host fails.
fn placement(source: &Instance) -> v1::LaunchInstancesRequest {
    v1::LaunchInstancesRequest {
        on_host_failure: convert::host_failure(source.on_host_failure).into(),
        restore_delay_seconds: source.failover.map_or(0, |failover| failover.delay_s),
        start_priority: source.start_priority.unwrap_or_default(),
        ..constraints(&source.needs)
    }
}

/// Returns a request with only the source's placement needs, so that a clone of a KVM VM gets KVM.
fn constraints(needs: &HostNeeds) -> v1::LaunchInstancesRequest {
    v1::LaunchInstancesRequest {
        zone: needs.zone.clone().unwrap_or_default(),
        isolation: convert::isolation(needs.isolation).into(),
        accelerator: needs.accelerator.map_or("", Accelerator::name).to_owned(),
        cold: needs.cold == Some(true),
        ..v1::LaunchInstancesRequest::default()
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_clone_inherits_zone_accelerator_and_isolation() {
        let request = constraints(&HostNeeds {
            zone: Some("a".to_owned()),
            accelerator: Some(Accelerator::Kvm),
            isolation: Some(nube_state::Isolation::Hardware),
            cold: Some(true),
            ..HostNeeds::default()
        });
        assert_eq!((&*request.zone, &*request.accelerator), ("a", "kvm"));
        assert_eq!(request.isolation(), v1::IsolationClass::Hardware);
        assert!(request.cold);
    }
}
