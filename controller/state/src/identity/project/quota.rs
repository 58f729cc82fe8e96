//! The limits on what a project may have at once.

use minicbor::{Decode, Encode};

use crate::InstanceType;

/// The most that may exist at once. `u64::MAX` is no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Quota {
    /// Instances that are not deleted, in any state.
    #[n(0)]
    pub instances: u64,
    /// The sum over those instances.
    #[n(1)]
    pub vcpus: u64,
    /// The sum over those instances.
    #[n(2)]
    pub memory_mib: u64,
    /// The sum over those instances, volumes and the stored size of backups.
    #[n(3)]
    pub disk_mib: u64,
    #[n(4)]
    pub ssh_keys: u64,
    #[n(5)]
    pub images: u64,
    /// Elastic addresses. `None` in records of the first version; see [`Quota::addresses_max`].
    #[n(6)]
    pub addresses: Option<u64>,
    /// Image files, kept files and pending uploads. For `None`, see [`Quota::image_mib_max`].
    #[n(7)]
    pub image_mib: Option<u64>,
    /// For `None`, see [`Quota::exposed_ports_max`].
    #[n(8)]
    pub exposed_ports: Option<u64>,
    /// Published names. For `None`, see [`Quota::names_max`].
    #[n(9)]
    pub names: Option<u64>,
    /// The PCI devices that its instances' types ask for. For `None`, see [`Quota::devices_max`].
    #[n(10)]
    pub devices: Option<u64>,
}

impl Quota {
    /// The names of the values of [`Self::amounts`].
    pub const RESOURCES: [&str; 11] = [
        "instances",
        "vcpus",
        "memory_mib",
        "disk_mib",
        "ssh_keys",
        "images",
        "addresses",
        "image_mib",
        "exposed_ports",
        "names",
        "devices",
    ];
    pub const NONE: Self = Self {
        instances: 0,
        vcpus: 0,
        memory_mib: 0,
        disk_mib: 0,
        ssh_keys: 0,
        images: 0,
        addresses: Some(0),
        image_mib: Some(0),
        exposed_ports: Some(0),
        names: Some(0),
        devices: None,
    };
    /// The quota of the default project, which belongs to the cluster's owner.
    pub const UNLIMITED: Self = Self {
        instances: u64::MAX,
        vcpus: u64::MAX,
        memory_mib: u64::MAX,
        disk_mib: u64::MAX,
        ssh_keys: u64::MAX,
        images: u64::MAX,
        addresses: None,
        image_mib: None,
        exposed_ports: None,
        names: None,
        devices: None,
    };
    /// The quota of a project that is created without one. It suits a small team.
    pub const DEFAULT: Self = Self {
        instances: 50,
        vcpus: 100,
        memory_mib: 256 * 1024,
        disk_mib: 2 * 1024 * 1024,
        ssh_keys: 100,
        images: 50,
        addresses: None,
        image_mib: None,
        exposed_ports: None,
        names: None,
        devices: None,
    };

    /// Returns what one instance of this size takes.
    pub fn of_instance(size: &InstanceType) -> Self {
        Self {
            instances: 1,
            vcpus: size.vcpus.into(),
            memory_mib: size.memory.0,
            disk_mib: size.disk.0,
            ..Self::NONE
        }
        .with_devices(size.device_count())
    }

    /// Returns the limits with their defaults filled in, in the order of [`Self::RESOURCES`].
    pub fn amounts(&self) -> [u64; 11] {
        [
            self.instances,
            self.vcpus,
            self.memory_mib,
            self.disk_mib,
            self.ssh_keys,
            self.images,
            self.addresses_max(),
            self.image_mib_max(),
            self.exposed_ports_max(),
            self.names_max(),
            self.devices_max(),
        ]
    }

    /// Applies `operation` to the two amounts of each resource.
    pub(crate) fn combine(&self, other: &Self, operation: fn(u64, u64) -> u64) -> Self {
        Self {
            instances: operation(self.instances, other.instances),
            vcpus: operation(self.vcpus, other.vcpus),
            memory_mib: operation(self.memory_mib, other.memory_mib),
            disk_mib: operation(self.disk_mib, other.disk_mib),
            ssh_keys: operation(self.ssh_keys, other.ssh_keys),
            images: operation(self.images, other.images),
            addresses: Some(operation(self.addresses_max(), other.addresses_max())),
            image_mib: Some(operation(self.image_mib_max(), other.image_mib_max())),
            exposed_ports: Some(operation(
                self.exposed_ports_max(),
                other.exposed_ports_max(),
            )),
            names: Some(operation(self.names_max(), other.names_max())),
            devices: None,
        }
        .with_devices(operation(self.devices_max(), other.devices_max()))
    }

    pub fn plus(&self, other: &Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    /// No amount falls below zero.
    pub fn minus(&self, other: &Self) -> Self {
        self.combine(other, u64::saturating_sub)
    }

    /// Returns the larger amount of each resource.
    pub fn at_least(&self, other: &Self) -> Self {
        self.combine(other, u64::max)
    }

    /// Returns the smaller amount of each resource.
    pub fn at_most(&self, other: &Self) -> Self {
        self.combine(other, u64::min)
    }

    /// Defaults to none, or to no limit if instances are unlimited.
    pub fn devices_max(&self) -> u64 {
        let unlimited = self.instances == u64::MAX;
        self.devices.unwrap_or(if unlimited { u64::MAX } else { 0 })
    }

    /// Sets the limit on devices. The default is stored as `None`, which older cluster versions know.
    #[must_use]
    pub fn with_devices(mut self, limit: u64) -> Self {
        self.devices = None;
        self.devices = Some(limit).filter(|limit| *limit != self.devices_max());
        self
    }

    /// Defaults to five, as in EC2, or to no limit if instances are unlimited.
    pub fn addresses_max(&self) -> u64 {
        let unlimited = self.instances == u64::MAX;
        self.addresses
            .unwrap_or(if unlimited { u64::MAX } else { 5 })
    }

    /// Defaults to 20, or to no limit if instances are unlimited.
    pub fn exposed_ports_max(&self) -> u64 {
        let unlimited = self.instances == u64::MAX;
        self.exposed_ports
            .unwrap_or(if unlimited { u64::MAX } else { 20 })
    }

    /// Defaults to 10, or to no limit if instances are unlimited.
    pub fn names_max(&self) -> u64 {
        let unlimited = self.instances == u64::MAX;
        self.names.unwrap_or(if unlimited { u64::MAX } else { 10 })
    }

    /// Defaults to 20 GiB, or to no limit if instances are unlimited.
    pub fn image_mib_max(&self) -> u64 {
        let unlimited = self.instances == u64::MAX;
        let default = if unlimited { u64::MAX } else { 20 * 1024 };
        self.image_mib.unwrap_or(default)
    }
}
