//! A VM's virtual hardware: its version, and the devices that its system has drivers for.
//!
//! | version | devices |
//! |---|---|
//! | 1 | virtio on q35, as in releases up to 0.2.0 |
//! | 2 | a display adapter, and a choice of [`Devices`] |
//!
//! A version only adds devices, at unused PCI addresses: guests name interfaces by their address.

use std::fmt;
use std::str::FromStr;

use minicbor::{Decode, Encode};
use serde::{Deserialize, Serialize};

use crate::limits::VOLUMES_PER_INSTANCE_MAX;

/// The version of VMs that have none stored.
pub const VERSION_FIRST: u32 = 1;
/// The first version with a display adapter and a choice of devices.
pub const VERSION_DEVICES: u32 = 2;
pub const VERSION_LATEST: u32 = 2;

/// The driver that a host reports if it runs [`VERSION_DEVICES`].
pub const DRIVER: &str = "hardware-2";
/// The driver that a host reports unless its operator has forbidden emulated devices.
pub const EMULATED_DRIVER: &str = "emulated-devices";

/// Declares a choice whose first value is the default. A value has the same number in the stored
/// state and in the API, where 0 means that none was chosen.
macro_rules! choice {
    ($(#[$doc:meta])* $name:ident {
        $first:ident = $word:literal,
        $($(#[$about:meta])* $value:ident($number:literal) = $other:literal,)*
    }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
        #[cbor(index_only)]
        pub enum $name {
            #[default]
            #[n(1)]
            #[serde(rename = $word)]
            $first = 1,
            $($(#[$about])* #[n($number)] #[serde(rename = $other)] $value = $number,)*
        }

        impl $name {
            pub const ALL: &[Self] = &[Self::$first, $(Self::$value,)*];
            pub const WORDS: &[&str] = &[$word, $($other,)*];

            pub fn from_number(number: i32) -> Option<Self> {
                Self::ALL.iter().copied().find(|it| *it as i32 == number)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(match self {
                    Self::$first => $word,
                    $(Self::$value => $other,)*
                })
            }
        }

        impl FromStr for $name {
            type Err = String;

            /// Ignores case, spaces, `-` and `_`.
            fn from_str(text: &str) -> Result<Self, String> {
                let plain = |text: &str| text.replace([' ', '-', '_'], "").to_ascii_lowercase();
                let mut all = Self::ALL.iter().copied();
                let found = all.find(|it| plain(&it.to_string()) == plain(text));
                found.ok_or_else(|| format!("one of {}", Self::WORDS.join(", ")))
            }
        }
    };
}

choice! {
    /// The controller of the root disk, the seed and the volumes.
    DiskBus {
        Virtio = "virtio",
        Sata(2) = "sata",
        Ide(3) = "ide",
        /// VMware's paravirtual SCSI controller.
        Pvscsi(4) = "pvscsi",
        /// LSI SAS1068.
        LsiSas(5) = "lsi-sas",
    }
}

choice! {
    NetworkCard {
        Virtio = "virtio",
        E1000e(2) = "e1000e",
        E1000(3) = "e1000",
        Vmxnet3(4) = "vmxnet3",
    }
}

choice! {
    /// The chipset.
    MachineType {
        Q35 = "q35",
        I440fx(2) = "i440fx",
    }
}

choice! {
    /// What the real-time clock shows when the VM starts.
    Clock {
        Utc = "utc",
        /// The time in the host's zone.
        Local(2) = "local",
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub struct Devices {
    #[n(0)]
    pub disk_bus: DiskBus,
    #[n(1)]
    pub network_card: NetworkCard,
    #[n(2)]
    pub machine: MachineType,
    #[n(3)]
    pub clock: Clock,
}

/// Changes to [`Devices`]. `None` keeps a value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
pub struct Choice {
    #[n(0)]
    pub disk_bus: Option<DiskBus>,
    #[n(1)]
    pub network_card: Option<NetworkCard>,
    #[n(2)]
    pub machine: Option<MachineType>,
    #[n(3)]
    pub clock: Option<Clock>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
pub struct Hardware {
    #[n(0)]
    pub version: u32,
    #[n(1)]
    pub devices: Devices,
}

impl Default for Hardware {
    fn default() -> Self {
        Self {
            version: VERSION_FIRST,
            devices: Devices::default(),
        }
    }
}

impl DiskBus {
    /// Whether a running guest notices a disk that is added or removed.
    pub fn can_hot_plug(self) -> bool {
        matches!(self, Self::Virtio | Self::Pvscsi)
    }

    /// Debian builds its UEFI firmware without drivers for the SCSI controllers.
    pub fn can_boot_uefi(self) -> bool {
        !matches!(self, Self::Pvscsi | Self::LsiSas)
    }

    /// IDE has four ports, of which the root disk, the seed and an installer disc take one each.
    pub fn volumes_max(self, has_disc: bool) -> u8 {
        match self {
            Self::Ide => 2 - u8::from(has_disc),
            _ => VOLUMES_PER_INSTANCE_MAX,
        }
    }
}

impl Devices {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether QEMU imitates physical devices that an operator may forbid.
    pub fn are_emulated(self) -> bool {
        let clock = Clock::default();
        !Self { clock, ..self }.is_default()
    }

    /// IDE brings its machine, unless one is chosen too.
    pub fn with(self, choice: Choice) -> Self {
        let implied = (choice.disk_bus == Some(DiskBus::Ide)).then_some(MachineType::I440fx);
        Self {
            disk_bus: choice.disk_bus.unwrap_or(self.disk_bus),
            network_card: choice.network_card.unwrap_or(self.network_card),
            machine: choice.machine.or(implied).unwrap_or(self.machine),
            clock: choice.clock.unwrap_or(self.clock),
        }
    }

    /// The rule that these devices break, and what to do.
    pub fn check(self, is_uefi: bool) -> Result<(), String> {
        let bus = self.disk_bus;
        if bus == DiskBus::Ide && self.machine != MachineType::I440fx {
            let machine = self.machine;
            Err(format!(
                "{machine} has no IDE controller; choose the machine i440fx or the disk bus sata"
            ))
        } else if is_uefi && !bus.can_boot_uefi() {
            Err(format!(
                "the UEFI firmware cannot boot from {bus}; choose the disk bus sata or virtio"
            ))
        } else {
            Ok(())
        }
    }
}

impl fmt::Display for Devices {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (bus, card) = (self.disk_bus, self.network_card);
        let (machine, clock) = (self.machine, self.clock);
        write!(f, "{bus} disks, {card} network, {machine}, {clock} clock")
    }
}

/// How a host runs the instructions of VMs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, Serialize, Deserialize)]
#[cbor(index_only)]
#[serde(rename_all = "lowercase")]
pub enum Accelerator {
    /// QEMU's emulation: slow, and no isolation from hostile guests.
    #[n(0)]
    Tcg,
    #[n(1)]
    Kvm,
}

impl Accelerator {
    pub fn name(self) -> &'static str {
        match self {
            Self::Kvm => "kvm",
            Self::Tcg => "tcg",
        }
    }

    /// `hardware`, or `none`: QEMU promises no isolation for emulated guests.
    pub fn isolation(self) -> &'static str {
        match self {
            Self::Kvm => "hardware",
            Self::Tcg => "none",
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn names_are_read_as_people_type_them() {
        for text in ["lsi-sas", "LSI SAS", "lsi_sas", "LsiSas"] {
            assert_eq!(text.parse(), Ok(DiskBus::LsiSas));
        }
        assert_eq!("i440FX".parse(), Ok(MachineType::I440fx));
        assert_eq!("E1000".parse(), Ok(NetworkCard::E1000));
        let refused = "nvme".parse::<DiskBus>();
        assert_eq!(
            refused,
            Err("one of virtio, sata, ide, pvscsi, lsi-sas".into())
        );
    }

    #[test]
    fn ide_brings_its_machine_and_refuses_the_other() {
        let mut choice = Choice {
            disk_bus: Some(DiskBus::Ide),
            ..Choice::default()
        };
        let devices = Devices::default().with(choice);
        assert_eq!(devices.machine, MachineType::I440fx);
        assert_eq!(devices.check(true), Ok(()));
        choice.machine = Some(MachineType::Q35);
        assert!(devices.with(choice).check(false).is_err());
    }

    #[test]
    fn a_local_clock_is_no_emulated_device() {
        let mut devices = Devices {
            clock: Clock::Local,
            ..Devices::default()
        };
        assert!(!devices.is_default() && !devices.are_emulated());
        devices.network_card = NetworkCard::E1000;
        assert!(devices.are_emulated());
    }
}
