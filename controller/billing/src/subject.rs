//! The subjects of usage. A subject's kind determines its unit, and its text is the id that users
//! see.

use std::fmt;
use std::str::FromStr;

use minicbor::{Decode, Encode};
use nube_types::{
    AddressId, BackupId, ExposedPortId, ImageId, InstanceId, KeyBytes, ProjectId, SnapshotId,
    VolumeId,
};

use crate::round::Unit;

/// The resource of a held elastic address, priced per hour.
pub const ADDRESS: &str = "address";
/// The resource of an exposed port, priced per hour.
pub const EXPOSED_PORT: &str = "exposed-port";
/// The resource of bytes from instances to the internet, priced per GiB.
pub const INTERNET_OUT: &str = "internet-out";
/// The resource of volumes, and of disk space beyond the instance type's, per GiB and hour.
pub const DISK: &str = "disk";
/// The resource of a stored image, per GiB and hour.
pub const IMAGE: &str = "image";
/// The resource of a stored snapshot or backup, per GiB and hour.
pub const SNAPSHOT: &str = "snapshot";

/// Everything with a price, except the instance types.
pub const RESOURCES: [&str; 6] = [ADDRESS, DISK, EXPOSED_PORT, IMAGE, INTERNET_OUT, SNAPSHOT];

/// The disk of an instance is written as this prefix and the digits of the instance's id.
const DISK_PREFIX: &str = "disk-";
/// Likewise for the kept files of a project.
const KEPT_PREFIX: &str = "kept-";
const ASLEEP_PREFIX: &str = "asleep-";
const MEMORY_PREFIX: &str = "memory-";

/// What is billed. Append-only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub enum Subject {
    /// Run time and internet traffic.
    #[n(0)]
    Instance(#[n(0)] InstanceId),
    #[n(1)]
    Address(#[n(0)] AddressId),
    /// Disk space beyond the instance type's.
    #[n(2)]
    Disk(#[n(0)] InstanceId),
    #[n(3)]
    Image(#[n(0)] ImageId),
    #[n(4)]
    Snapshot(#[n(0)] SnapshotId),
    #[n(5)]
    Volume(#[n(0)] VolumeId),
    #[n(6)]
    Backup(#[n(0)] BackupId),
    /// Files that a project still needs, and that no billed image, snapshot or backup has.
    #[n(7)]
    Kept(#[n(0)] ProjectId),
    #[n(8)]
    ExposedPort(#[n(0)] ExposedPortId),
    /// The time in which an instance sleeps.
    #[n(9)]
    Asleep(#[n(0)] InstanceId),
    /// The saved memory of a sleeping VM.
    #[n(10)]
    Memory(#[n(0)] InstanceId),
}

impl Subject {
    /// Sorts before all others.
    pub const FIRST: Self = Self::Instance(InstanceId(0));

    pub fn unit(self) -> Unit {
        match self {
            Self::Instance(_) | Self::Address(_) | Self::ExposedPort(_) | Self::Asleep(_) => {
                Unit::Second
            }
            Self::Disk(_)
            | Self::Memory(_)
            | Self::Image(_)
            | Self::Snapshot(_)
            | Self::Volume(_)
            | Self::Backup(_)
            | Self::Kept(_) => Unit::MibSecond,
        }
    }

    /// Returns whether the minimum charge applies. Storage and time asleep have none.
    pub fn has_minimum(self) -> bool {
        self.unit() == Unit::Second && !matches!(self, Self::Asleep(_))
    }

    /// Itself, and the other subjects of the same instance.
    pub fn with_parts(self) -> impl Iterator<Item = Self> {
        let parts = self
            .instance()
            .map(|id| [Self::Disk(id), Self::Asleep(id), Self::Memory(id)]);
        [self].into_iter().chain(parts.into_iter().flatten())
    }

    /// The instance that it is, or that it belongs to.
    pub fn instance(self) -> Option<InstanceId> {
        match self {
            Self::Instance(id) | Self::Asleep(id) | Self::Memory(id) | Self::Disk(id) => Some(id),
            Self::Address(_)
            | Self::Image(_)
            | Self::Snapshot(_)
            | Self::Volume(_)
            | Self::Backup(_)
            | Self::ExposedPort(_)
            | Self::Kept(_) => None,
        }
    }
}

impl KeyBytes for Subject {
    type Plain = Self;

    fn plain(&self) -> Self::Plain {
        *self
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        let (kind, number) = match self {
            Self::Instance(id) => (0, id.0),
            Self::Address(id) => (1, id.0),
            Self::Disk(id) => (2, id.0),
            Self::Image(id) => (3, id.0),
            Self::Snapshot(id) => (4, id.0),
            Self::Volume(id) => (5, id.0),
            Self::Backup(id) => (6, id.0),
            Self::Kept(id) => (7, id.0),
            Self::ExposedPort(id) => (8, id.0),
            Self::Asleep(id) => (9, id.0),
            Self::Memory(id) => (10, id.0),
        };
        bytes.push(kind);
        number.append_to(bytes);
    }
}

impl From<InstanceId> for Subject {
    fn from(id: InstanceId) -> Self {
        Self::Instance(id)
    }
}

impl From<AddressId> for Subject {
    fn from(id: AddressId) -> Self {
        Self::Address(id)
    }
}

impl From<ImageId> for Subject {
    fn from(id: ImageId) -> Self {
        Self::Image(id)
    }
}

impl From<SnapshotId> for Subject {
    fn from(id: SnapshotId) -> Self {
        Self::Snapshot(id)
    }
}

impl From<VolumeId> for Subject {
    fn from(id: VolumeId) -> Self {
        Self::Volume(id)
    }
}

impl From<BackupId> for Subject {
    fn from(id: BackupId) -> Self {
        Self::Backup(id)
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Instance(id) => id.fmt(f),
            Self::Address(id) => id.fmt(f),
            Self::Disk(id) => write!(f, "{DISK_PREFIX}{}", id.hex()),
            Self::Asleep(id) => write!(f, "{ASLEEP_PREFIX}{}", id.hex()),
            Self::Memory(id) => write!(f, "{MEMORY_PREFIX}{}", id.hex()),
            Self::Image(id) => id.fmt(f),
            Self::Snapshot(id) => id.fmt(f),
            Self::Volume(id) => id.fmt(f),
            Self::Backup(id) => id.fmt(f),
            Self::ExposedPort(id) => id.fmt(f),
            Self::Kept(id) => write!(f, "{KEPT_PREFIX}{}", id.hex()),
        }
    }
}

impl FromStr for Subject {
    type Err = nube_types::ParseIdError;

    /// Accepts exactly what `Display` prints.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        for (prefix, part) in [DISK_PREFIX, ASLEEP_PREFIX, MEMORY_PREFIX]
            .into_iter()
            .zip([Self::Disk, Self::Asleep, Self::Memory])
        {
            if let Some(digits) = text.strip_prefix(prefix) {
                return format!("{}{digits}", InstanceId::PREFIX).parse().map(part);
            }
        }
        if let Some(digits) = text.strip_prefix(KEPT_PREFIX) {
            return format!("{}{digits}", ProjectId::PREFIX)
                .parse()
                .map(Self::Kept);
        }
        text.parse()
            .map(Self::Address)
            .or_else(|_| text.parse().map(Self::Image))
            .or_else(|_| text.parse().map(Self::Snapshot))
            .or_else(|_| text.parse().map(Self::Volume))
            .or_else(|_| text.parse().map(Self::Backup))
            .or_else(|_| text.parse().map(Self::ExposedPort))
            .or_else(|_| text.parse().map(Self::Instance))
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn each_kind_reads_back_from_its_text_and_its_bytes() {
        let all = [
            Subject::Instance(InstanceId(7)),
            Subject::Address(AddressId(7)),
            Subject::Disk(InstanceId(7)),
            Subject::Image(ImageId(7)),
            Subject::Snapshot(SnapshotId(7)),
            Subject::Volume(VolumeId(7)),
            Subject::Backup(BackupId(7)),
            Subject::Kept(ProjectId(7)),
            Subject::ExposedPort(ExposedPortId(7)),
            Subject::Asleep(InstanceId(7)),
            Subject::Memory(InstanceId(7)),
        ];
        let mut keys = Vec::new();
        for subject in all {
            assert_eq!(subject.to_string().parse(), Ok(subject));
            let bytes = minicbor::to_vec(subject).expect("a Vec takes every write");
            assert_eq!(minicbor::decode(&bytes).ok(), Some(subject));
            let mut key = Vec::new();
            subject.append_to(&mut key);
            keys.push(key);
        }
        assert!(keys.is_sorted_by(|a, b| a < b), "one number, other keys");
        for bad in [
            "",
            "7",
            "disk-7",
            "disk-i-0000000000000007",
            "n-0000000000000007",
        ] {
            assert!(bad.parse::<Subject>().is_err(), "{bad}");
        }
    }
}
