//! Balance between free vCPUs and free memory, measured by the ratio of the whole host.
//! Packing fills hosts so that neither runs out while much of the other is left. As
//! long as one is at most twice what fits to the other, the rest is still useful,
//! because guests with much memory and guests with little memory complement each other.
//! What exceeds that is "stranded": no usual guest can take it. `score` says when this
//! decides.

use crate::model::{Host, Request};

/// Memory is counted in 1/1024 MiB here, so an amount in MiB is shifted by this many bits.
const FRACTION_BITS: u32 = 10;

/// MiB of memory per vCPU of a whole host, stored as the nearest exponent of √2. So hosts
/// that differ by a few MiB have the same ratio, and a request has the same weight on
/// all of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ratio(u8);

/// How much more memory or vCPUs may be left over on a host before a part is stranded.
/// In units of 1/1024 MiB; negative if a part is stranded already.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slack {
    /// How much more memory may be left over.
    pub memory: i64,
    /// How many more vCPUs may be left over, as the memory that goes with them.
    pub vcpus: i64,
}

/// Which resource a host has too much of, in five steps. The index keeps a list for
/// each step: neighbours in such a list resemble each other, so many can be skipped at
/// once. It does not influence the choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Lean {
    VcpusStranded,
    Vcpus,
    Even,
    Memory,
    MemoryStranded,
}

impl Lean {
    /// Number of variants, to use them as indexes.
    pub const COUNT: usize = 5;
}

impl Ratio {
    /// The ratio of a host's whole capacity.
    pub fn of(host: &Host) -> Self {
        let per_vcpu = host.memory_total.0 / host.vcpus_capacity().max(1);
        // No real host has more than 2^30 MiB per vCPU, so larger values are clamped.
        let per_vcpu = u128::from(per_vcpu.clamp(1, 1 << 30));
        // ⌊2·log2(r) + ½⌋ = ⌊log2(2·r⁴) / 2⌋
        let halves = (2 * per_vcpu.pow(4)).ilog2() / 2;
        Self(u8::try_from(halves).unwrap_or(u8::MAX))
    }

    /// The memory that goes with these vCPUs, in 1/1024 MiB.
    fn memory_for(self, vcpus: u64) -> i128 {
        // 1449 / 1024 approximates the square root of 2.
        let step: i128 = if self.0.is_multiple_of(2) { 1024 } else { 1449 };
        (i128::from(vcpus) * step) << (self.0 / 2)
    }

    /// The slack of the free part of a host.
    pub fn slack(self, host: &Host) -> Slack {
        let vcpus = self.memory_for(host.vcpus_free());
        let memory = i128::from(host.memory_free().0) << FRACTION_BITS;
        Slack {
            memory: narrow(2 * vcpus - memory),
            vcpus: narrow(2 * memory - vcpus),
        }
    }

    /// The slack that a host must have so that placing the request strands nothing. It
    /// is `i64::MIN` for a resource of which the request itself takes enough.
    pub fn slack_needed(self, request: &Request) -> Slack {
        // Stranding less than a quarter of a vCPU, or the memory for it, does not
        // matter.
        let tolerance = self.memory_for(1) / 4;
        let vcpus = self.memory_for(u64::from(request.vcpus));
        let memory = i128::from(request.memory.0) << FRACTION_BITS;
        let needed = |taken: i128| {
            if taken > tolerance {
                narrow(taken - tolerance)
            } else {
                i64::MIN
            }
        };
        Slack {
            memory: needed(2 * vcpus - memory),
            vcpus: needed(2 * memory - vcpus),
        }
    }

    /// Classifies a host by its free memory, relative to the memory that goes with its free vCPUs.
    /// The steps change at 1/2, 3/4, 4/3 and 2.
    pub(crate) fn lean(self, host: &Host) -> Lean {
        let vcpus = self.memory_for(host.vcpus_free());
        let memory = i128::from(host.memory_free().0) << FRACTION_BITS;
        if memory * 2 < vcpus {
            Lean::VcpusStranded
        } else if memory * 4 < vcpus * 3 {
            Lean::Vcpus
        } else if memory * 3 <= vcpus * 4 {
            Lean::Even
        } else if memory <= vcpus * 2 {
            Lean::Memory
        } else {
            Lean::MemoryStranded
        }
    }
}

impl Slack {
    pub fn covers(self, needed: Self) -> bool {
        self.memory >= needed.memory && self.vcpus >= needed.vcpus
    }
}

/// Converts to `i64`, and saturates at its limits.
fn narrow(amount: i128) -> i64 {
    i64::try_from(amount).unwrap_or(if amount < 0 { i64::MIN } else { i64::MAX })
}

#[cfg(test)]
mod test {
    use nube_types::{Mib, Name, NodeId};

    use super::*;
    use crate::model::{Accelerator, Driver, DriverSet, Isolation, Strategy};

    fn host(vcpus: u32, memory_mib: u64) -> Host {
        Host {
            id: NodeId(1),
            name: Name::new("a").expect("a name"),
            zone: String::new(),
            ready: true,
            drained: false,
            vcpus_total: vcpus,
            vcpu_overcommit_percent: 100,
            vcpus_used: 0,
            memory_total: Mib(memory_mib),
            memory_used: Mib(0),
            disk_total: Mib(0),
            disk_used: Mib(0),
            accelerator: Accelerator::Kvm,
            isolation: Isolation::Hardware,
            drivers: DriverSet::from_drivers(&[Driver::Qemu]),
            instances: 0,
            same_group: 0,
        }
    }

    fn ratio(vcpus: u32, memory_mib: u64) -> Ratio {
        Ratio::of(&host(vcpus, memory_mib))
    }

    fn strands(left: (u32, u64), asked: (u32, u64)) -> bool {
        let ratio = ratio(1, 4096);
        let request = Request {
            vcpus: asked.0,
            memory: Mib(asked.1),
            disk: Mib(0),
            accelerator: None,
            isolation: Isolation::None,
            zone: None,
            driver: Driver::Qemu,
            strategy: Strategy::Pack,
        };
        let slack = ratio.slack(&host(left.0, left.1));
        !slack.covers(ratio.slack_needed(&request))
    }

    #[test]
    fn hosts_of_almost_one_size_have_one_ratio() {
        assert_eq!(ratio(64, 64 * 4096), ratio(64, 64 * 4096 - 700));
        assert_ne!(ratio(64, 64 * 4096), ratio(64, 64 * 8192));
        assert_eq!(Ratio(24), ratio(1, 4096));
        assert_eq!(Ratio(25), ratio(1, 5793));
        assert_eq!(Ratio(0), ratio(0, 0));
        assert_eq!(Ratio(60), ratio(1, u64::MAX));
    }

    #[test]
    fn a_whole_host_is_even_and_extremes_do_not_wrap() {
        for (vcpus, memory) in [(4, 8_192), (64, 262_144), (7, 100_000), (1, 1)] {
            let host = host(vcpus, memory);
            assert_eq!(Ratio::of(&host).lean(&host), Lean::Even, "{vcpus} {memory}");
        }
        let ratio = ratio(1, 1 << 30);
        assert_eq!(ratio.slack(&host(u32::MAX, 0)).vcpus, i64::MIN);
        assert_eq!(ratio.slack(&host(0, u64::MAX)).memory, i64::MIN);
        assert_eq!(ratio.slack(&host(0, u64::MAX)).vcpus, i64::MAX);
    }

    #[test]
    fn what_leaves_one_thing_alone_strands_it() {
        let gib = 1024;
        assert!(!strands((2, 8 * gib), (1, 4 * gib)), "even stays even");
        assert!(!strands((1, 4 * gib), (1, 4 * gib)), "nothing is left");
        assert!(!strands((1, 5 * gib), (1, 4 * gib)), "a trifle is left");
        assert!(strands((1, 6 * gib), (1, 4 * gib)), "memory alone is left");
        assert!(strands((2, 8 * gib), (1, 8 * gib)), "a vCPU alone is left");
        assert!(
            !strands((9, 8 * gib), (8, 8 * gib)),
            "fewer vCPUs than were"
        );
        assert!(strands((9, 8 * gib), (1, 4 * gib)), "the last memory");
    }
}
