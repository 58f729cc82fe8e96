//! Filters: whether an instance may run on a host at all. Each refusal carries the
//! numbers behind it, so that its reader knows what to change. `fits` answers the same
//! question without reasons and is faster; a property test checks that both always
//! agree.

use std::fmt;

use nube_types::Mib;

use crate::model::{Accelerator, Driver, DriverSet, Host, Isolation, Request};

/// Why a host does not fit. The order is that of the reports: first the state of the
/// host, then its kind, then its free capacity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// The host's agent is not connected.
    NotReady,
    /// The operator is taking the host out of service.
    Drained,
    /// The host is in another zone.
    Zone { wanted: String, host: String },
    /// The host cannot run this kind of instance.
    Driver { wanted: Driver, host: DriverSet },
    /// The host has no such accelerator, or only a weaker one.
    Accelerator {
        /// The weakest accelerator that the request accepts.
        wanted: Accelerator,
        host: Accelerator,
    },
    /// The host separates guests less strictly than the request demands.
    Isolation {
        /// The weakest isolation that the request accepts.
        wanted: Isolation,
        /// The isolation that this driver has on the host.
        host: Isolation,
    },
    /// Too few virtual CPUs are free.
    Vcpus {
        needed: u32,
        /// Virtual CPUs that no instance has reserved.
        free: u64,
        /// All virtual CPUs of the host, overcommit included.
        capacity: u64,
    },
    /// Too little memory is free.
    Memory {
        needed: Mib,
        /// Memory that no instance has reserved.
        free: Mib,
        /// All memory that the host has for guests.
        total: Mib,
    },
    /// Too little disk is free.
    Disk {
        needed: Mib,
        /// Disk that no instance has reserved.
        free: Mib,
        /// All disk that the host has for guests.
        total: Mib,
    },
}

/// Whether a host passes every filter. It allocates no memory.
pub fn fits(host: &Host, request: &Request) -> bool {
    suits_host(host, request)
        && u64::from(request.vcpus) <= host.vcpus_free()
        && request.memory <= host.memory_free()
        && request.disk <= host.disk_free()
}

/// Whether a host passes every filter except those for free capacity.
pub(crate) fn suits_host(host: &Host, request: &Request) -> bool {
    host.ready
        && !host.drained
        && suits(
            &host.zone,
            host.accelerator,
            host.isolation,
            host.drivers,
            request,
        )
}

/// The filters that depend neither on free capacity nor on the state of the host. All
/// hosts of one class in the index give the same answer.
pub(crate) fn suits(
    zone: &str,
    accelerator: Accelerator,
    isolation: Isolation,
    drivers: DriverSet,
    request: &Request,
) -> bool {
    drivers.contains(request.driver)
        && request
            .accelerator
            .is_none_or(|wanted| wanted <= accelerator)
        && request.isolation <= isolation.of_driver(request.driver)
        && request.zone.as_ref().is_none_or(|wanted| wanted == zone)
}

/// Every reason why a host does not fit, so that all can be fixed at once. Empty if it fits.
pub fn reasons(host: &Host, request: &Request) -> Vec<Reason> {
    let filters = [
        ready,
        drained,
        zone,
        driver,
        accelerator,
        isolation,
        vcpus,
        memory,
        disk,
    ];
    filters
        .iter()
        .filter_map(|filter| filter(host, request))
        .collect()
}

fn ready(host: &Host, _: &Request) -> Option<Reason> {
    (!host.ready).then_some(Reason::NotReady)
}

fn drained(host: &Host, _: &Request) -> Option<Reason> {
    host.drained.then_some(Reason::Drained)
}

fn zone(host: &Host, request: &Request) -> Option<Reason> {
    let wanted = request
        .zone
        .as_ref()
        .filter(|wanted| **wanted != host.zone)?;
    Some(Reason::Zone {
        wanted: wanted.clone(),
        host: host.zone.clone(),
    })
}

fn driver(host: &Host, request: &Request) -> Option<Reason> {
    let wanted = request.driver;
    let host = host.drivers;
    (!host.contains(wanted)).then_some(Reason::Driver { wanted, host })
}

fn accelerator(host: &Host, request: &Request) -> Option<Reason> {
    let wanted = request
        .accelerator
        .filter(|wanted| *wanted > host.accelerator)?;
    Some(Reason::Accelerator {
        wanted,
        host: host.accelerator,
    })
}

fn isolation(host: &Host, request: &Request) -> Option<Reason> {
    let wanted = request.isolation;
    let host = host.isolation_for(request.driver);
    (wanted > host).then_some(Reason::Isolation { wanted, host })
}

fn vcpus(host: &Host, request: &Request) -> Option<Reason> {
    let (free, capacity) = (host.vcpus_free(), host.vcpus_capacity());
    let needed = request.vcpus;
    (u64::from(needed) > free).then_some(Reason::Vcpus {
        needed,
        free,
        capacity,
    })
}

fn memory(host: &Host, request: &Request) -> Option<Reason> {
    let (free, total) = (host.memory_free(), host.memory_total);
    let needed = request.memory;
    (needed > free).then_some(Reason::Memory {
        needed,
        free,
        total,
    })
}

fn disk(host: &Host, request: &Request) -> Option<Reason> {
    let (free, total) = (host.disk_free(), host.disk_total);
    let needed = request.disk;
    (needed > free).then_some(Reason::Disk {
        needed,
        free,
        total,
    })
}

impl Reason {
    /// The reason as one word, for the API and for tables.
    pub fn word(&self) -> &'static str {
        match self {
            Self::NotReady => "unreachable",
            Self::Drained => "drained",
            Self::Zone { .. } => "zone",
            Self::Driver { .. } => "driver",
            Self::Accelerator { .. } => "accelerator",
            Self::Isolation { .. } => "isolation",
            Self::Vcpus { .. } => "vcpus",
            Self::Memory { .. } => "memory",
            Self::Disk { .. } => "disk",
        }
    }
}

impl fmt::Display for Reason {
    /// The word and the numbers. Amounts stay in MiB, so that they can be compared.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: ", self.word())?;
        match self {
            Self::NotReady => f.write_str("its agent is not connected, or has to clean up first"),
            Self::Drained => f.write_str("the operator takes it out of service"),
            Self::Zone { wanted, host } => write!(f, "needs {wanted}, is in {host}"),
            Self::Driver { wanted, host } => write!(f, "needs {wanted}, has {host}"),
            Self::Accelerator { wanted, host } => write!(f, "needs {wanted}, has {host}"),
            Self::Isolation { wanted, host } => write!(f, "needs {wanted}, has {host}"),
            Self::Vcpus {
                needed,
                free,
                capacity,
            } => write!(f, "needs {needed}, {free} of {capacity} free"),
            Self::Memory {
                needed,
                free,
                total,
            }
            | Self::Disk {
                needed,
                free,
                total,
            } => write!(
                f,
                "needs {} MiB, {} MiB of {} MiB free",
                needed.0, free.0, total.0
            ),
        }
    }
}
