//! Each resource's [`View`], its wording, and its input formats.

pub mod access_key;
pub mod account;
pub mod address;
pub mod backup;
pub mod controller;
pub mod event;
pub mod exposed_port;
pub mod image;
pub mod instance;
pub mod instance_type;
pub mod invoice;
pub mod launch_template;
pub mod load_balancer;
pub mod network;
pub mod node;
pub mod operation;
pub mod prefix_list;
pub mod principal;
pub mod project;
pub mod route;
pub mod scaling_group;
pub mod security_group;
pub mod site;
pub mod snapshot;
pub mod ssh_key;
pub mod subnet;
pub mod uplink;
pub mod volume;
pub mod webhook;

use nube_proto::v1::change::Object;

use crate::view::{Value, View};

/// The name and the state of a watched resource.
pub fn summary(object: &Object) -> (&str, Value) {
    match object {
        Object::AccessKey(it) => (&it.id, it.summary()),
        Object::Address(it) => (&it.name, it.summary()),
        Object::Backup(it) => (&it.name, it.summary()),
        Object::Gateway(it) => (&it.id, it.summary()),
        Object::Image(it) => (&it.name, it.summary()),
        Object::Instance(it) => (&it.name, it.summary()),
        Object::LoadBalancer(it) => (&it.name, it.summary()),
        Object::Network(it) => (&it.name, it.summary()),
        Object::NatGateway(it) => (&it.name, it.summary()),
        Object::PrefixList(it) => (&it.name, it.summary()),
        Object::LaunchTemplate(it) => (&it.name, it.summary()),
        Object::Node(it) => (&it.name, it.summary()),
        Object::Operation(it) => (&it.resource_name, it.summary()),
        Object::Principal(it) => (&it.name, it.summary()),
        Object::Project(it) => (&it.name, it.summary()),
        Object::ExposedPort(it) => (&it.target_name, it.summary()),
        Object::RouteTable(it) => (&it.id, it.summary()),
        Object::ScalingGroup(it) => (&it.name, it.summary()),
        Object::SecurityGroup(it) => (&it.name, it.summary()),
        Object::Snapshot(it) => (&it.name, it.summary()),
        Object::SshKey(it) => (&it.name, it.summary()),
        Object::Subnet(it) => (&it.name, it.summary()),
        Object::Volume(it) => (&it.name, it.summary()),
        Object::Event(it) => (&it.resource_name, it.summary()),
    }
}
