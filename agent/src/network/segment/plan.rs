//! Works out which devices and hosts each segment of a network connects on this host. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use crate::network::guests::Present;
use crate::network::spec::NetworkSpec;

/// The segments on which a guest of this host has a plugged interface, by their numbers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan(pub BTreeMap<u32, Segment>);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Segment {
    pub ports: Vec<Port>,
    /// The other hosts that have an interface on it.
    pub hosts: BTreeSet<Ipv4Addr>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Port {
    pub device: String,
    /// This changes when the device is created again, so that its rules are written again.
    pub incarnation: u64,
    /// 0 is no limit.
    pub bandwidth_mbit: u32,
}

impl Plan {
    /// `own` is this host's overlay address.
    pub fn new(spec: &NetworkSpec, own: Option<Ipv4Addr>, guests: &Present) -> Self {
        let mut segments = BTreeMap::<u32, Segment>::new();
        for (instance, guest) in guests {
            // A guest that has moved away, or was replaced, is cut off at once.
            let Some(port) = spec.ports.get(instance).filter(|port| port.local) else {
                continue;
            };
            for (position, cable) in port
                .cables
                .iter()
                .enumerate()
                .filter(|(_, cable)| !cable.is_unplugged)
            {
                segments.entry(cable.segment).or_default().ports.push(Port {
                    device: super::device_name(*instance, position),
                    incarnation: guest.interfaces_made,
                    bandwidth_mbit: port.bandwidth_mbit,
                });
            }
        }
        if let Some(own) = own.filter(|_| !segments.is_empty()) {
            for port in spec.ports.values() {
                for cable in &port.cables {
                    if let Some(segment) = segments.get_mut(&cable.segment) {
                        segment.hosts.extend(port.remote_host(own));
                    }
                }
            }
        }
        Self(segments)
    }

    /// Returns the segments that reach other hosts, with those hosts.
    pub fn tunnels(&self) -> impl Iterator<Item = (u32, &BTreeSet<Ipv4Addr>)> {
        let spanning = self
            .0
            .iter()
            .filter(|(_, segment)| !segment.hosts.is_empty());
        spanning.map(|(number, segment)| (*number, &segment.hosts))
    }

    pub fn has_port(&self, device: &str) -> bool {
        let mut ports = self.0.values().flat_map(|segment| &segment.ports);
        ports.any(|port| port.device == device)
    }
}
