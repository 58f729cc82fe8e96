//! Warnings about a request that succeeds, but may not do what its caller expects. A handler adds
//! them at any point of a call, and the authorization layer sends them as response headers.

use std::cell::RefCell;

use nube_present::resource::network::exposed_port;
use nube_proto::v1;
use nube_state::network::network;
use nube_state::storage::volume;
use nube_state::{Image, Instance, Outcome, State};
use nube_types::InstanceId;
use nube_types::{ExposedPortId, ProjectId};
use tonic::codegen::http::{HeaderMap, Response};
use tonic::metadata::{MetadataMap, MetadataValue};

use super::network::path;
use crate::wire::convert;

/// Together these stay below the 8 KiB of metadata that gRPC clients accept by default.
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

/// Warns of what keeps people from reaching new instances. All of one launch are alike.
pub fn review_launch(state: &State, outcome: &Outcome) {
    let Outcome::Instances(ids) = outcome else {
        return;
    };
    let Some(instance) = ids.first().and_then(|id| state.instances.get(id)) else {
        return;
    };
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
        if_blocked(state, instance.project, port);
    }
}

pub fn review_exposed_port(state: &State, outcome: &Outcome) {
    if let Outcome::Made(id) = outcome
        && let Some(port) = state.exposed_ports.get(&ExposedPortId(*id))
    {
        if_blocked(
            state,
            port.project,
            &convert::uplink::exposed_port(state, port),
        );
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

fn if_blocked(state: &State, project: ProjectId, port: &v1::ExposedPort) {
    // A target that has no path yet, such as a balancer without members, is not blocked.
    if let Ok(path) = path::explain(state, project, &exposed_port::path_from_internet(port))
        && exposed_port::is_blocked(&path)
    {
        add(path.summary);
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
