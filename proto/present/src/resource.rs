//! Each resource's [`View`], its wording, and its input formats.

pub mod billing;
pub mod cluster;
pub mod compute;
pub mod identity;
pub mod network;
pub mod site;
pub mod storage;

use nube_proto::v1::change::Object;

use crate::view::{Value, View};

/// Returns the name and the state of a watched resource.
pub fn summary(object: &Object) -> (&str, Value) {
    match object {
        Object::AccessKey(key) => (&key.id, key.summary()),
        Object::Address(address) => (&address.name, address.summary()),
        Object::Backup(backup) => (&backup.name, backup.summary()),
        Object::Gateway(gateway) => (&gateway.id, gateway.summary()),
        Object::Image(image) => (&image.name, image.summary()),
        Object::Instance(instance) => (&instance.name, instance.summary()),
        Object::LoadBalancer(balancer) => (&balancer.name, balancer.summary()),
        Object::Network(network) => (&network.name, network.summary()),
        Object::NatGateway(gateway) => (&gateway.name, gateway.summary()),
        Object::Lab(lab) => (&lab.name, lab.summary()),
        Object::Segment(segment) => (&segment.name, segment.summary()),
        Object::PrefixList(list) => (&list.name, list.summary()),
        Object::LaunchTemplate(template) => (&template.name, template.summary()),
        Object::Node(node) => (&node.name, node.summary()),
        Object::Operation(operation) => (&operation.resource_name, operation.summary()),
        Object::Principal(principal) => (&principal.name, principal.summary()),
        Object::Project(project) => (&project.name, project.summary()),
        Object::ExposedPort(port) => (&port.target_name, port.summary()),
        Object::PublishedName(published) => (&published.name, published.summary()),
        Object::RouteTable(table) => (&table.id, table.summary()),
        Object::ScalingGroup(group) => (&group.name, group.summary()),
        Object::SecurityGroup(group) => (&group.name, group.summary()),
        Object::Snapshot(snapshot) => (&snapshot.name, snapshot.summary()),
        Object::SshKey(key) => (&key.name, key.summary()),
        Object::Subnet(subnet) => (&subnet.name, subnet.summary()),
        Object::Volume(volume) => (&volume.name, volume.summary()),
        Object::Event(event) => (&event.resource_name, event.summary()),
    }
}
