//! What an agent can do. A feature that an agent would ignore is refused on its host.
//!
//! An agent reports its newer abilities as numbers. The older ones are words in its lists of
//! `drivers` and `capabilities`, which cannot change, and which only this module reads.

use minicbor::{Decode, Encode};

/// The words of the two old lists.
pub mod word {
    pub const QEMU: &str = "qemu";
    /// The simulated driver stands in for QEMU in tests.
    pub const SIMULATED: &str = "simulated";
    pub const CONTAINER: &str = "container";
    pub const LOCAL_VOLUMES: &str = "volume-local";
    pub const CEPH_VOLUMES: &str = "volume-ceph";
    /// Every agent since 0.3.0 reports this word.
    pub const HARDWARE_2: &str = "hardware-2";
    /// Every agent since 0.4.0 reports this word.
    pub const HARDWARE_3: &str = "hardware-3";
    pub const RESTORE: &str = "restore";
    pub const EMULATED_DEVICES: &str = "emulated-devices";
    pub const REQUIRES_KVM: &str = "requires-kvm";
    pub const GROWS_MOUNTED: &str = "grows-mounted";
    pub const CONVERTS: &str = "converts";

    /// The capabilities that every agent of this release reports.
    pub const CAPABILITIES: [&str; 3] = [REQUIRES_KVM, HARDWARE_2, HARDWARE_3];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ability {
    /// It marks its data directory, and reports the disks that it lacks.
    ProvesData,
    /// It gives a guest the time to shut down that its owner has set.
    ExtendsStops,
    /// Its proxy follows the options of published names, and says when it serves one.
    ServesNameOptions,
    /// It refuses guests' connections to port 25 outside.
    BlocksMail,
    /// It reads the files of a backup in its sandbox.
    ReadsBackups,
    /// It gives guests further interfaces on segments.
    CarriesSegments,
    /// Its sleeping VMs release their room, and move with their saved memory.
    ReleasesRoom,
    /// It saves a VM's memory with a snapshot, and resumes such memory.
    ResumesMemory,
    RunsVms,
    RunsContainers,
    /// It keeps local volumes, moves instances and uses image layers.
    KeepsVolumes,
    UsesCeph,
    RunsHardware2,
    RunsHardware3,
    /// Its operator allows emulated devices.
    EmulatesDevices,
    Sleeps,
    Rescues,
    /// It surveys its links, and enforces the uplink, exposed ports, NAT gateways, ACLs and limits of
    /// bandwidth.
    ServesUplink,
    /// It runs the proxy for published names.
    ServesNames,
    /// It follows the options and fixed edges of load balancers, and restricts DNS.
    ServesNetworkOptions,
    /// It backs up all disks of an instance at one instant.
    CopiesDisksTogether,
    /// It mounts a container's root volume as data.
    MountsContainerRoots,
    /// It moves a running VM between different processors, if their features allow that.
    AdaptsProcessors,
    /// It refills disks in place, enforces long leases, and turns displaced disks into volumes.
    Restores,

    /// It refuses to emulate a VM that requires KVM. This and the following abilities are in the
    /// `capabilities`, so the state machine does not know them.
    RequiresKvm,
    /// It has `CAP_SYS_RESOURCE`, and so can grow a container's mounted file system.
    GrowsMounted,
    /// It says whether it has [`Ability::GrowsMounted`].
    ReportsGrowsMounted,
    /// It has `cloudctl` and `qemu-img`, and converts imported files.
    Converts,
}

/// How an agent reports an ability.
enum Report {
    /// The number is stored, and is that of `nube.v1.Ability`.
    Number(i32),
    AnyOf(&'static [&'static str]),
}

impl Ability {
    fn report(self) -> Report {
        match self {
            Self::ProvesData => Report::Number(1),
            Self::ExtendsStops => Report::Number(2),
            Self::ServesNameOptions => Report::Number(3),
            Self::BlocksMail => Report::Number(4),
            Self::ReadsBackups => Report::Number(5),
            Self::CarriesSegments => Report::Number(6),
            Self::ReleasesRoom => Report::Number(7),
            Self::ResumesMemory => Report::Number(8),
            Self::RunsVms => Report::AnyOf(&[word::QEMU, word::SIMULATED]),
            Self::RunsContainers => Report::AnyOf(&[word::CONTAINER]),
            Self::KeepsVolumes => Report::AnyOf(&[word::LOCAL_VOLUMES]),
            Self::UsesCeph => Report::AnyOf(&[word::CEPH_VOLUMES]),
            Self::RunsHardware2
            | Self::Sleeps
            | Self::Rescues
            | Self::ServesUplink
            | Self::CopiesDisksTogether
            | Self::MountsContainerRoots
            | Self::AdaptsProcessors
            | Self::ReportsGrowsMounted => Report::AnyOf(&[word::HARDWARE_2]),
            Self::RunsHardware3 | Self::ServesNames | Self::ServesNetworkOptions => {
                Report::AnyOf(&[word::HARDWARE_3])
            }
            Self::EmulatesDevices => Report::AnyOf(&[word::EMULATED_DEVICES]),
            Self::Restores => Report::AnyOf(&[word::RESTORE]),
            Self::RequiresKvm => Report::AnyOf(&[word::REQUIRES_KVM]),
            Self::GrowsMounted => Report::AnyOf(&[word::GROWS_MOUNTED]),
            Self::Converts => Report::AnyOf(&[word::CONVERTS]),
        }
    }

    /// Returns whether an agent that reports these numbers and words has the ability.
    pub fn is_among(self, numbers: Abilities, words: &[String]) -> bool {
        match self.report() {
            Report::Number(number) => numbers.has(number),
            Report::AnyOf(wanted) => words.iter().any(|word| wanted.contains(&word.as_str())),
        }
    }
}

/// The abilities that an agent reports as numbers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct Abilities(#[n(0)] u64);

impl Abilities {
    const KNOWN: std::ops::RangeInclusive<i32> = 1..=8;

    /// Ignores the numbers of later releases.
    pub fn from_numbers(numbers: impl IntoIterator<Item = i32>) -> Self {
        let known = numbers
            .into_iter()
            .filter(|number| Self::KNOWN.contains(number));
        Self(known.fold(0, |set, number| set | 1 << number))
    }

    /// Returns the set that an agent of this release reports.
    pub fn all() -> Self {
        Self::from_numbers(Self::KNOWN)
    }

    pub fn contains(self, ability: Ability) -> bool {
        ability.is_among(self, &[])
    }

    /// Returns the abilities as an API message lists them.
    pub fn numbers(self) -> Vec<i32> {
        Self::KNOWN.filter(|number| self.has(*number)).collect()
    }

    fn has(self, number: i32) -> bool {
        self.0 & 1 << number != 0
    }
}

impl FromIterator<Ability> for Abilities {
    /// Leaves out the abilities that are reported as words.
    fn from_iter<I: IntoIterator<Item = Ability>>(abilities: I) -> Self {
        Self::from_numbers(
            abilities
                .into_iter()
                .filter_map(|ability| match ability.report() {
                    Report::Number(number) => Some(number),
                    Report::AnyOf(_) => None,
                }),
        )
    }
}
