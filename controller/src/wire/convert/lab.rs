//! Labs, segments and further interfaces.

use std::collections::BTreeMap;

use nube_proto::v1;
use nube_state::compute::lab::{self, Lab, Server};
use nube_state::network::segment::{self, Segment};
use nube_state::{Instance, State};

use super::{id_or_empty, mac_text};

pub fn lab(state: &State, lab: &Lab, sees_hosts: bool) -> v1::Lab {
    let servers = servers(state, lab).map(|(name, server, member)| v1::LabServer {
        name: name.to_owned(),
        instance: member.map(|member| super::instance(state, member, sees_hosts)),
        difference: difference(server, member),
    });
    v1::Lab {
        id: lab.id.to_string(),
        project_id: lab.project.to_string(),
        name: lab.name.to_string(),
        servers: servers.collect(),
        of_class: lab.own_definition.is_none(),
        created_at_ms: lab.created_at.0,
    }
}

/// Pairs the servers in the lab's definition with its instances by name. Either may be missing.
pub fn servers<'a>(
    state: &'a State,
    lab: &'a Lab,
) -> impl Iterator<Item = (&'a str, Option<&'a Server>, Option<&'a Instance>)> {
    let defined = lab
        .definition(state)
        .into_iter()
        .flat_map(|(definition, _)| &definition.servers);
    let mut by_name =
        BTreeMap::from_iter(defined.map(|server| (server.name.as_str(), (Some(server), None))));
    for (name, member) in lab::members(state, lab.id) {
        by_name.entry(name).or_default().1 = Some(member);
    }
    by_name
        .into_iter()
        .map(|(name, (server, member))| (name, server, member))
}

/// Says how a member differs from its server in the definition, and what to do.
pub fn difference(server: Option<&Server>, member: Option<&Instance>) -> String {
    let Some(member) = member else {
        return String::new();
    };
    let Some(server) = server else {
        let effect = if member.is_aside() {
            "it keeps its files, and starts only by itself"
        } else {
            "a reset of the lab stops it"
        };
        return format!("the lab no longer has it, so {effect}");
    };
    let next_type = member
        .next_type
        .as_ref()
        .map_or(&member.instance_type, |size| &size.name);
    let is_current = *next_type == server.instance_type
        && member
            .member()
            .is_some_and(|place| place.digest == server.digest);
    match (member.is_aside(), is_current) {
        (true, _) => "it belongs to another version of the lab, so it starts only by itself; a reset of the lab brings it back".to_owned(),
        (false, true) => String::new(),
        (false, false) => "it differs from the lab's file; a reset of the lab applies the file".to_owned(),
    }
}

pub fn segment(state: &State, segment: &Segment) -> v1::Segment {
    let interfaces = segment::members(state, segment.id).flat_map(|instance| {
        let numbered = instance.interfaces().iter().enumerate();
        let on_segment = numbered.filter(|(_, interface)| interface.segment == segment.id);
        on_segment
            .map(|(position, _)| format!("{}:{}", instance.name, instance.interface_name(position)))
    });
    let mut interfaces = Vec::from_iter(interfaces);
    interfaces.sort();
    v1::Segment {
        id: segment.id.to_string(),
        project_id: segment.project.to_string(),
        name: segment.name.to_string(),
        network_id: segment.network.to_string(),
        lab_id: id_or_empty(segment.lab),
        interfaces,
    }
}

pub(super) fn fill_wiring(state: &State, instance: &Instance, message: &mut v1::Instance) {
    let interfaces = instance
        .interfaces()
        .iter()
        .enumerate()
        .map(|(position, interface)| v1::Interface {
            name: instance.interface_name(position),
            segment_id: interface.segment.to_string(),
            segment_name: id_or_empty(
                state
                    .segments
                    .get(&interface.segment)
                    .map(|segment| &segment.name),
            ),
            mac_address: mac_text(interface.mac),
            unplugged: interface.is_unplugged,
        });
    message.interfaces = interfaces.collect();
    message.without_way_out = instance.is_confined();
    message.lab_id = id_or_empty(instance.member().map(|member| member.lab));
}
