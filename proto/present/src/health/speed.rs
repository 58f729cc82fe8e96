//! Compares a guest's speed with its host's, and names the likely cause of a large gap.

use nube_proto::v1::{Node, NodeSpeed};

use super::Check;

pub const AREA: &str = "proof";
/// A host with a longer queue for its cores keeps a guest waiting.
const BUSY_LOAD_PER_CORE: f64 = 1.5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Cpu,
    Disk,
    Network,
}

impl Part {
    /// The name in a check.
    pub fn word(self) -> &'static str {
        match self {
            Self::Cpu => "CPU",
            Self::Disk => "disk",
            Self::Network => "network",
        }
    }

    /// Returns the share of the host's speed below which a guest counts as slow. The shares allow
    /// for the usual overhead: BusyBox's slower MD5, a second file system, and WireGuard with two
    /// virtual network cards.
    fn least_share(self) -> f64 {
        match self {
            Self::Cpu => 0.4,
            Self::Disk => 0.25,
            Self::Network => 0.1,
        }
    }
}

/// Returns the likely cause of a gap, and what to do about it.
fn cause(part: Part, node: &Node, host: &NodeSpeed) -> (String, String) {
    let name = &node.name;
    let (cause, todo) = match part {
        _ if node.accelerator == "tcg" => {
            let todo = format!(
                "enable virtualization in the firmware or the provider's settings, restart the agent, and \
                 run `cloudctl node ceiling {name} --accelerator kvm --isolation hardware`"
            );
            return (
                format!("VMs are emulated: {}", node.accelerator_reason),
                todo,
            );
        }
        _ if host.load_per_core > BUSY_LOAD_PER_CORE => (
            "the host's cores are overloaded",
            "move guests away, or lower the host's CPU overcommit",
        ),
        Part::Network if host.lacks_kernel_wireguard => (
            "the kernel lacks WireGuard, so wireguard-go encrypts the traffic",
            "boot a kernel with the module `wireguard`, such as Debian's own",
        ),
        Part::Disk if host.copies_on_write => (
            "the disks are files on Btrfs or ZFS, which copy each block that a guest overwrites",
            "put the agent's data directory on ext4 or XFS",
        ),
        _ if host.is_virtual => (
            "the host is a VM itself, and nested virtualization is slow",
            "use a physical machine",
        ),
        Part::Cpu => (
            "something limits the guest's share of the CPU",
            "check the limits of the cgroup `nube`, and the host's power settings",
        ),
        Part::Disk => (
            "the instance type may have disk limits",
            "compare with `cloudctl type list`",
        ),
        Part::Network => (
            "the network between the hosts may limit or lose UDP packets",
            "compare TCP and UDP between the hosts with iperf3",
        ),
    };
    (cause.to_owned(), todo.to_owned())
}

pub fn compare(part: Part, guest_mib_per_s: f64, node: &Node, host: &NodeSpeed) -> Check {
    let host_mib_per_s = match part {
        Part::Cpu => host.cpu_mib_per_s,
        Part::Disk => host.disk_mib_per_s,
        Part::Network => host.network_mib_per_s,
    };
    let name = format!("{}: {} speed", node.name, part.word());
    let speeds = format!("guest {guest_mib_per_s:.0} MiB/s, host {host_mib_per_s:.0} MiB/s");
    if guest_mib_per_s >= host_mib_per_s * part.least_share() {
        return Check::ok(AREA, name, speeds);
    }
    let (cause, todo) = cause(part, node, host);
    Check::warn(AREA, name, format!("{speeds}; {cause}"), todo)
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::health::Verdict;

    #[test]
    fn a_large_gap_gets_the_cause_that_fits_its_part() {
        let host = NodeSpeed {
            cpu_mib_per_s: 500.0,
            disk_mib_per_s: 500.0,
            network_mib_per_s: 500.0,
            is_virtual: true,
            copies_on_write: true,
            lacks_kernel_wireguard: true,
            load_per_core: 0.2,
        };
        let node = |accelerator: &str| Node {
            accelerator: accelerator.to_owned(),
            ..Node::default()
        };
        assert_eq!(
            compare(Part::Cpu, 300.0, &node("kvm"), &host).verdict,
            Verdict::Ok
        );
        let busy = NodeSpeed {
            load_per_core: 4.0,
            ..host
        };
        for (part, accelerator, host, cause) in [
            (Part::Disk, "tcg", busy, "emulated"),
            (Part::Disk, "kvm", busy, "overloaded"),
            (Part::Disk, "kvm", host, "Btrfs"),
            (Part::Network, "kvm", host, "wireguard-go"),
            (Part::Cpu, "kvm", host, "nested"),
        ] {
            let check = compare(part, 10.0, &node(accelerator), &host);
            assert!(
                check.verdict == Verdict::Warn && check.found.contains(cause),
                "{}",
                check.found
            );
        }
    }
}
