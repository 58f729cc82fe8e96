//! Warnings about a request that succeeds, but may not do what its caller expects. A handler adds
//! them at any point of a call, and the authorization layer sends them as response headers.
//!
//! A retry builds no command, so its warnings come from a review of the result: see
//! [`super::mutate::Change::reviewed_by`].

mod login;

use std::cell::RefCell;

use nube_present::resource::network::exposed_port;
use nube_present::resource::network::published_name;
use nube_proto::v1;
use nube_state::command::RegisterImage;
use nube_state::compute::timetable::{Timetable, Week};
use nube_state::network::load_balancer::Options;
use nube_state::network::network;
use nube_state::storage::backup::{Origin, protection};
use nube_state::storage::image::UserDataSupport;
use nube_state::storage::volume;
use nube_state::{Datasource, DiskUse, Image, Instance, Outcome, State};
use nube_types::{ExposedPortId, ImageId, InstanceId, ProjectId, PublishedNameId, ScalingGroupId};
use tonic::codegen::http::{HeaderMap, Response};
use tonic::metadata::{MetadataMap, MetadataValue};

pub use self::login::if_revocation_waits;
use super::mutate::Applied;
use super::network::path;
use super::resolve;
use crate::wire::convert;

/// Together, the two limits keep warnings below the 8 KiB of metadata that gRPC clients accept by
/// default.
const WARNINGS_MAX: usize = 8;
const TEXT_BYTES_MAX: usize = 400;

tokio::task_local! {
    static WARNINGS: RefCell<Vec<String>>;
}

/// Serves a call, and adds its warnings to the response.
pub async fn attach<Body, Error>(
    call: impl Future<Output = Result<Response<Body>, Error>>,
) -> Result<Response<Body>, Error> {
    let serving = async {
        let mut response = call.await?;
        response
            .headers_mut()
            .extend(headers(WARNINGS.with(RefCell::take)));
        Ok(response)
    };
    WARNINGS.scope(RefCell::default(), serving).await
}

fn headers(warnings: Vec<String>) -> HeaderMap {
    let mut metadata = MetadataMap::new();
    for text in warnings {
        let value = MetadataValue::from_bytes(text.as_bytes());
        metadata.append_bin(nube_client::warning::METADATA, value);
    }
    metadata.into_headers()
}

/// Adds a warning to the current call, once.
pub fn add(text: impl Into<String>) {
    let mut text = text.into();
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    // Work in the background has no caller to warn.
    let _outside_a_call = WARNINGS.try_with(|warnings| {
        let mut warnings = warnings.borrow_mut();
        if warnings.len() < WARNINGS_MAX && !warnings.contains(&text) {
            warnings.push(text);
        }
    });
}

/// Warns if new hours of a class drop the binding of its old ones.
pub fn if_no_longer_binding(old: Option<&Timetable>, new: &Week) {
    if old.is_some_and(|old| old.week.is_binding) && !new.is_binding {
        add(
            "the hours are no longer binding, so students can run their servers between lessons; add --binding to prevent that",
        );
    }
}

/// Returns the first instance of a change. All of one launch are alike.
pub fn first_instance<'a>(applied: &Applied<'a>) -> Option<&'a Instance> {
    match applied.outcome {
        Outcome::Instances(ids) => applied.state.instances.get(ids.first()?),
        _ => None,
    }
}

pub fn review_launch(request: &v1::LaunchInstancesRequest, applied: &Applied<'_>) {
    let Some(instance) = first_instance(applied) else {
        return;
    };
    if let Some(image) = applied.state.images.get(&instance.image) {
        if_user_data_is_ignored(&request.user_data, image);
    }
    if_unreachable(applied.state, instance);
    if_network_is_fixed(applied.state, instance);
    if_nothing_to_restore(applied.state, instance);
    if_stopped_instead_of_sleep(instance, request.sleep_policy.is_some());
}

/// Warns that a VM with a device is stopped where its new settings would put it to sleep.
pub fn if_stopped_instead_of_sleep(instance: &Instance, has_new_settings: bool) {
    if has_new_settings && instance.device_need().is_some() {
        add(
            "a VM with a device cannot sleep, so it is stopped instead, and traffic does not start it",
        );
    }
}

/// Warns of a container that cannot give its further interfaces an address.
pub fn if_network_is_fixed(state: &State, instance: &Instance) {
    let is_container = state
        .images
        .get(&instance.image)
        .is_some_and(Image::is_for_containers);
    if is_container
        && !instance.interfaces().is_empty()
        && !nube_state::compute::lab::settings::is_network_admin(state, instance)
    {
        add(crate::api::compute::lab::why_not_allowed(
            state,
            instance.project,
        ));
    }
}

/// Warns of the policy `restore` for an instance that no schedule backs up.
pub fn if_nothing_to_restore(state: &State, instance: &Instance) {
    let root = protection::root_disk(state, instance.id);
    if instance.failover.is_some() && protection::schedule_of(state, root).is_none() {
        add(format!(
            "the policy `restore` needs backups, and no schedule makes any; run `cloudctl backup \
             schedule {} --every 1h --keep 24 --all-disks`",
            instance.name
        ));
    }
}

pub fn review_clone(request: &v1::CloneInstanceRequest, applied: &Applied<'_>) {
    if let Some(clone) = first_instance(applied) {
        review_copy(applied, &request.instance, clone.image, "clone");
        if_unreachable(applied.state, clone);
    }
}

pub fn review_snapshot(request: &v1::CreateSnapshotRequest, applied: &Applied<'_>) {
    // The ids of a snapshot and of its image have the same digits.
    if let Outcome::Made(digits) = applied.outcome {
        review_copy(applied, &request.instance, ImageId(*digits), "snapshot");
    }
}

pub fn review_created_image(request: &v1::CreateImageRequest, applied: &Applied<'_>) {
    if let Outcome::Image(image) = applied.outcome {
        review_copy(applied, &request.instance, *image, "image");
    }
}

pub fn review_registered_image(_: &v1::RegisterImageRequest, applied: &Applied<'_>) {
    if let Outcome::Image(id) = applied.outcome
        && let Some(image) = applied.state.images.get(id)
    {
        if_host_key_is_ignored(&image.spec);
    }
}

/// Warns of what a copy lacks. `image` holds the disk of the instance that `source` names, and `copy`
/// is the word for the result, such as `clone`.
fn review_copy(applied: &Applied<'_>, source: &str, image: ImageId, copy: &str) {
    review_source(applied, source, copy);
    // With its memory, a disk needs no clean state.
    if let Some(image) = applied.state.images.get(&image)
        && image.spec.memory.is_none()
    {
        if_crash_consistent(image.spec.disk_use);
    }
}

/// Warns of the volumes that a copy lacks, if `source` still names an instance.
pub fn review_source(applied: &Applied<'_>, source: &str, copy: &str) {
    if let Ok(instance) = resolve::instance(applied.state, applied.project, source) {
        if_volumes_are_left_out(applied.state, instance.id, copy);
    }
}

/// Warns of a backup that is crash-consistent. Unlike other copies, a backup wakes no VM.
pub fn review_backup(state: &State, disk: Origin, disk_use: DiskUse) {
    let user = match disk {
        Origin::Instance(id) => Some(id),
        Origin::Volume(id) => state
            .volumes
            .get(&id)
            .and_then(|volume| volume.user(state))
            .map(|attachment| attachment.instance),
    };
    let user = user.and_then(|id| state.instances.get(&id));
    if disk_use == DiskUse::WrittenTo && user.is_some_and(Instance::is_asleep) {
        add(
            "the copy is only crash-consistent, as a power cut would leave the disk: its VM \
             sleeps. For a complete copy, wake or stop it first",
        );
    } else {
        if_crash_consistent(disk_use);
    }
}

/// Warns if the guest could write to a disk while it was copied.
fn if_crash_consistent(disk_use: DiskUse) {
    if disk_use == DiskUse::WrittenTo {
        add(
            "the copy is only crash-consistent, as a power cut would leave the disk: no guest \
             agent answered. Install qemu-guest-agent in the guest, or stop it first",
        );
    }
}

/// Warns if guests will make their own SSH host key. Nube delivers the key as vendor data, which
/// cloud-init's EC2 datasource does not read.
pub fn if_host_key_is_ignored(image: &RegisterImage) {
    let support = image.hints.as_ref().and_then(|hints| hints.user_data);
    let is_nube_image = support == Some(UserDataSupport::Scripts);
    if image.datasource == Datasource::Ec2 && !is_nube_image {
        add(
            "with --datasource ec2 cloud-init makes its own SSH host key, which `cloudctl ssh` \
             refuses; leave the option out unless the image cannot read NoCloud",
        );
    }
}

/// Warns of what keeps people from reaching a new instance.
fn if_unreachable(state: &State, instance: &Instance) {
    let shown = convert::instance(state, instance, false);
    // User-data may bring keys of its own.
    let needs_key = !shown.has_user_data
        && shown.kind() != v1::InstanceKind::Application
        && !nube_present::hardware::runs_windows(&shown);
    if needs_key {
        if_without_key(instance);
    }
    if !shown.elastic_address.is_empty() {
        if_unroutable(state, instance, &shown);
    }
    for port in &shown.exposed_ports {
        if_port_is_blocked(state, instance.project, port);
    }
    for published in &shown.published_names {
        if_name_is_blocked(state, instance.project, published);
    }
}

pub fn review_exposed_port(_: &v1::ExposePortRequest, applied: &Applied<'_>) {
    let state = applied.state;
    if let Outcome::Made(id) = applied.outcome
        && let Some(port) = state.exposed_ports.get(&ExposedPortId(*id))
    {
        if_port_is_blocked(
            state,
            port.project,
            &convert::uplink::exposed_port(state, port),
        );
    }
}

pub fn review_published_name(_: &v1::PublishNameRequest, applied: &Applied<'_>) {
    let state = applied.state;
    if let Outcome::Made(id) = applied.outcome
        && let Some(published) = state.published_names.get(&PublishedNameId(*id))
    {
        let shown = convert::published_name::published_name(state, published);
        if !login::if_name_bypasses_login(state, published) {
            if_name_is_blocked(state, published.project, &shown);
        }
        if shown.custom && shown.url.starts_with("http:") {
            add(
                "your own domain is served as plain HTTP, because the operator has not set up ACME",
            );
        }
    }
}

/// Warns if security groups apply, and drop a listener's traffic from the internet.
pub fn review_load_balancer(applied: &Applied<'_>) {
    let Outcome::LoadBalancer(id) = applied.outcome else {
        return;
    };
    let balancer = applied.state.load_balancers.get(id);
    let has_groups =
        |options: &Options| options.is_filtered() || !options.security_groups.is_empty();
    let Some(balancer) = balancer.filter(|balancer| has_groups(&balancer.options)) else {
        return;
    };
    for listener in &balancer.listeners {
        let request = v1::ExplainPathRequest {
            from: "internet".to_owned(),
            to: id.to_string(),
            protocol: convert::protocol_word(listener.protocol).to_owned(),
            port: listener.port.into(),
        };
        if_path_is_blocked(applied.state, applied.project, &request);
    }
}

/// Warns if a group replaces its members without a health check. A member then counts as healthy
/// while its VM runs, even if its guest has never booted.
pub fn if_rollout_is_unchecked(applied: &Applied<'_>) {
    if let Outcome::Made(id) = applied.outcome
        && let Some(group) = applied.state.scaling_groups.get(&ScalingGroupId(*id))
        && group.counts.outdated > 0
        && group.load_balancer.is_none()
        && group.policy.ready_port.is_none()
    {
        add(format!(
            "nothing checks that the new members work before the old ones are deleted; `cloudctl \
             scaling-group update {} --ready-port PORT` adds a check",
            group.name
        ));
    }
}

pub fn if_without_key(instance: &Instance) {
    if instance.ssh_keys.is_empty() {
        let name = &instance.name;
        add(format!(
            "`{name}` has no SSH key of the project; `cloudctl ssh-key attach KEY {name}` adds one"
        ));
    }
}

/// Warns if an instance has an elastic address, but its subnet has no route to the internet.
fn if_unroutable(state: &State, instance: &Instance, shown: &v1::Instance) {
    let subnets = network::subnets(state, instance.network);
    let own = subnets
        .iter()
        .find(|subnet| subnet.id.to_string() == shown.subnet_id);
    let own = own.map(|subnet| convert::subnet(state, instance.network, subnet));
    if let Some(subnet) = own.filter(|subnet| !subnet.has_internet) {
        add(format!(
            "{} is billed but unreachable, because subnet `{}` has no route to the internet; see \
             `cloudctl route-table list`",
            shown.elastic_address, subnet.name
        ));
    }
}

fn if_port_is_blocked(state: &State, project: ProjectId, port: &v1::ExposedPort) {
    if_path_is_blocked(state, project, &exposed_port::path_from_internet(port));
}

fn if_name_is_blocked(state: &State, project: ProjectId, published: &v1::PublishedName) {
    login::if_login_is_bypassed(state, project, published);
    if_path_is_blocked(
        state,
        project,
        &published_name::path_from_internet(published),
    );
}

fn if_path_is_blocked(state: &State, project: ProjectId, request: &v1::ExplainPathRequest) {
    if let Some(summary) = path::why_closed(state, project, request) {
        add(summary);
    }
}

pub fn if_user_data_is_ignored(user_data: &[u8], image: &Image) {
    if !user_data.is_empty()
        && let Some(text) = nube_present::user_data::warning(user_data, &convert::image(image))
    {
        add(text);
    }
}

/// Names the volumes that a copy of an instance's root disk lacks. `copy` is its kind, as `clone`.
pub fn if_volumes_are_left_out(state: &State, id: InstanceId, copy: &str) {
    let root = volume::root_of(state, id).map(|root| root.id);
    let left_out = volume::of_instance(state, id).filter(|volume| Some(volume.id) != root);
    let names = Vec::from_iter(left_out.map(|volume| volume.name.as_str())).join(", ");
    if let Some(instance) = state.instances.get(&id).filter(|_| !names.is_empty()) {
        add(format!(
            "the {copy} has only the root disk, and not these volumes: {names}; `cloudctl backup \
             create {} --all-disks` copies all",
            instance.name
        ));
    }
}

/// Returns the warnings that a step of a call adds.
#[cfg(test)]
pub fn collect(step: impl FnOnce()) -> Vec<String> {
    WARNINGS.sync_scope(RefCell::default(), || {
        step();
        WARNINGS.with(RefCell::take)
    })
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::fixture::{ClusterFixture, NETWORK};

    #[test]
    fn the_backup_of_a_sleeping_vm_does_not_advise_a_guest_agent() {
        let mut cluster = ClusterFixture::new();
        let id = cluster.launch("web", 1, NETWORK, &[]);
        let mut state = cluster.state;
        let review = |state: &State| {
            collect(|| review_backup(state, Origin::Instance(id), DiskUse::WrittenTo)).concat()
        };
        assert!(review(&state).contains("qemu-guest-agent"));
        state.instances.update(&id, |instance| {
            instance.sleep.get_or_insert_default().last.is_asleep = true;
        });
        let text = review(&state);
        assert!(text.contains("sleeps") && !text.contains("agent"), "{text}");
    }
}
