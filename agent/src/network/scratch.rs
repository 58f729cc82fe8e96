//! Emulated hosts for tests, removed on drop. Names and addresses include the process id, so that
//! several test processes can run at once.

use std::net::Ipv4Addr;

use nube_types::NodeId;

use super::testbed::{self, EmulatedHost};

pub struct Scratch {
    cluster: String,
    pub host: EmulatedHost,
    pub hosts: Vec<EmulatedHost>,
    /// A node id that no other test has: the first host's.
    pub node: NodeId,
    pub uid_base: u32,
}

/// A /24 that no other test of this or another process has.
pub fn subnet(ordinal: u8) -> Ipv4Addr {
    let number = (std::process::id() & 0xff) << 5 | u32::from(ordinal & 0x1f);
    Ipv4Addr::from_bits(0x0ae0_0000 | number << 8)
}

impl Scratch {
    /// `ordinal` tells the tests of one process apart. Panics without root.
    pub fn new(ordinal: u8) -> Self {
        Self::with_hosts(ordinal, 1)
    }

    pub fn with_hosts(ordinal: u8, count: usize) -> Self {
        assert!(rustix::process::geteuid().is_root(), "needs root");
        let number = (std::process::id() & 0x7ff) << 5 | u32::from(ordinal);
        // Devices are named by the first four digits.
        let cluster = format!("{number:04x}feed");
        let nodes: Vec<String> = (0..count).map(|n| format!("scratch-{n}")).collect();
        let hosts = testbed::create(&cluster, &nodes, subnet(ordinal)).expect("testbed");
        Self {
            cluster,
            host: hosts[0].clone(),
            hosts,
            node: NodeId(number.into()),
            uid_base: 0x7000_0000 + (number << 12),
        }
    }

    /// The node id of the host with this index.
    pub fn node_of(&self, place: usize) -> NodeId {
        NodeId(self.node.0 | (place as u64) << 20)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        for place in 0..self.hosts.len() {
            let prefix = super::tenant::namespace_prefix(self.node_of(place));
            for name in crate::host::namespace::list(&prefix).unwrap_or_default() {
                let _ = crate::host::namespace::Namespace::named(name).delete();
            }
        }
        if let Err(error) = testbed::delete(&self.cluster) {
            println!("testbed: {error}");
        }
    }
}
