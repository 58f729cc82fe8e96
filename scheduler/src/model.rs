//! The input of a placement: hosts and a request. The controller fills them in from the
//! state.

use std::fmt;

use nube_types::{Mib, Name, NodeId};

/// How a host runs the instructions of guests. A stronger accelerator, later in this
/// list, also serves a request for a weaker one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Accelerator {
    /// The host runs no virtual machines, only containers or simulated guests.
    None,
    /// Emulation. It works on every host, about ten times slower, and does not promise
    /// isolation.
    Tcg,
    /// Hardware virtualization that was proven to work on this host.
    Kvm,
}

/// The isolation between guests. A stronger class, later in this list, also serves a request for a
/// weaker one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Isolation {
    /// Emulation, which does not promise isolation.
    None,
    /// A container: a shared host kernel with a separate user namespace.
    SharedKernel,
    /// Hardware virtualization.
    Hardware,
}

/// The kind of guest that a host runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Driver {
    Qemu,
    /// System containers, which share the kernel of the host.
    Container,
    /// Simulated guests, which run nothing. For tests and the simulator.
    Simulated,
    /// VMs of hardware version 2, which older agents lack.
    Hardware2,
    /// VMs with other devices than virtio on q35, which an operator may forbid.
    EmulatedDevices,
    /// VMs of hardware version 3.
    Hardware3,
    /// VMs of hardware version 3 that have emulated devices.
    EmulatedDevices3,
}

/// A set of drivers in one byte, so that hosts stay small in memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct DriverSet(u8);

/// Whether instances are spread over the hosts or packed on few of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Strategy {
    /// The emptiest host wins, so that little is lost when one host dies.
    #[default]
    Spread,
    /// The fullest host that still fits wins, so that whole hosts stay free.
    Pack,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// Between hosts with equal scores the lowest id wins.
    pub id: NodeId,
    /// The name that the operator gave, shown in refusals.
    pub name: Name,
    /// Hosts of one zone may fail together.
    pub zone: String,
    /// Whether its agent is connected and has reported.
    pub ready: bool,
    /// Whether the operator is taking the host out of service. It then gets no new
    /// instances.
    pub drained: bool,
    /// Hardware threads.
    pub vcpus_total: u32,
    /// How many virtual CPUs may be reserved per 100 hardware threads: 100 shares none
    /// of them, 400 gives each to four.
    pub vcpu_overcommit_percent: u32,
    /// Virtual CPUs that instances on this host have reserved.
    pub vcpus_used: u32,
    /// Memory for guests. It is never overcommitted, so that no guest is swapped or killed.
    pub memory_total: Mib,
    /// Memory that instances on this host have reserved.
    pub memory_used: Mib,
    /// Disk for guests. Each disk counts with its full virtual size.
    pub disk_total: Mib,
    /// Disk that instances on this host have reserved.
    pub disk_used: Mib,
    /// The strongest accelerator that was proven to work on this host.
    pub accelerator: Accelerator,
    /// What separates virtual machines on this host from each other.
    pub isolation: Isolation,
    pub drivers: DriverSet,
    pub instances: u32,
    /// Number of instances on this host that belong to the same launch as the request.
    pub same_group: u32,
}

/// An instance that needs a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    pub vcpus: u32,
    /// Memory, which is reserved in full.
    pub memory: Mib,
    /// Virtual size of the disk, which is reserved in full.
    pub disk: Mib,
    /// The weakest accelerator that will do; `None` accepts any.
    pub accelerator: Option<Accelerator>,
    /// The weakest isolation that will do.
    pub isolation: Isolation,
    /// Only hosts of this zone will do; `None` accepts any.
    pub zone: Option<String>,
    pub driver: Driver,
    pub strategy: Strategy,
}

impl DriverSet {
    pub fn from_drivers(drivers: &[Driver]) -> Self {
        Self(drivers.iter().fold(0, |bits, driver| bits | driver.bit()))
    }

    pub fn contains(self, driver: Driver) -> bool {
        self.0 & driver.bit() != 0
    }
}

impl Driver {
    /// Every driver, in the order in which sets are printed.
    pub const ALL: [Self; 7] = [
        Self::Qemu,
        Self::Container,
        Self::Simulated,
        Self::Hardware2,
        Self::EmulatedDevices,
        Self::Hardware3,
        Self::EmulatedDevices3,
    ];

    fn bit(self) -> u8 {
        match self {
            Self::Qemu => 1,
            Self::Container => 2,
            Self::Simulated => 4,
            Self::Hardware2 => 8,
            Self::EmulatedDevices => 16,
            Self::Hardware3 => 32,
            Self::EmulatedDevices3 => 64,
        }
    }
}

impl Host {
    /// Virtual CPUs that may be reserved: hardware threads × overcommit, rounded down.
    pub fn vcpus_capacity(&self) -> u64 {
        u64::from(self.vcpus_total) * u64::from(self.vcpu_overcommit_percent) / 100
    }

    /// Virtual CPUs that are not reserved.
    pub fn vcpus_free(&self) -> u64 {
        self.vcpus_capacity()
            .saturating_sub(u64::from(self.vcpus_used))
    }

    /// Memory that is not reserved.
    pub fn memory_free(&self) -> Mib {
        Mib(self.memory_total.0.saturating_sub(self.memory_used.0))
    }

    /// Disk that is not reserved.
    pub fn disk_free(&self) -> Mib {
        Mib(self.disk_total.0.saturating_sub(self.disk_used.0))
    }

    /// What separates guests of this driver on this host from each other.
    pub fn isolation_for(&self, driver: Driver) -> Isolation {
        self.isolation.of_driver(driver)
    }
}

impl Isolation {
    /// The isolation that guests of one driver have on a host of this class. Containers always
    /// share the kernel.
    pub fn of_driver(self, driver: Driver) -> Self {
        match driver {
            Driver::Container => Self::SharedKernel,
            Driver::Qemu
            | Driver::Simulated
            | Driver::Hardware2
            | Driver::EmulatedDevices
            | Driver::Hardware3
            | Driver::EmulatedDevices3 => self,
        }
    }
}

impl fmt::Display for Accelerator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::Tcg => "tcg",
            Self::Kvm => "kvm",
        })
    }
}

impl fmt::Display for Isolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "none",
            Self::SharedKernel => "shared-kernel",
            Self::Hardware => "hardware",
        })
    }
}

impl fmt::Display for Driver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Qemu => "qemu",
            Self::Container => "container",
            Self::Simulated => "simulated",
            Self::Hardware2 => "hardware version 2",
            Self::EmulatedDevices => "emulated devices",
            Self::Hardware3 => "hardware version 3",
            Self::EmulatedDevices3 => "emulated devices of hardware version 3",
        })
    }
}

impl fmt::Display for DriverSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut names = Driver::ALL.iter().filter(|driver| self.contains(**driver));
        let Some(first) = names.next() else {
            return f.write_str("no driver");
        };
        write!(f, "{first}")?;
        names.try_for_each(|name| write!(f, ", {name}"))
    }
}
