//! Converts virtual hardware to and from its message.

use nube_types::hardware::{
    Choice, Clock, Devices, DiskBus, Firmware, Hardware, MachineType, NetworkCard, Os, Switch,
};

use crate::image::Violation;
use crate::v1;

impl v1::Hardware {
    /// Returns the fields that are set. It fails for a value that this version does not know.
    pub fn choice(&self) -> Result<Choice, Violation> {
        // Converts one field. The number 0 means that it is not set.
        fn read<T>(
            field: &'static str,
            number: i32,
            (from_number, words): (impl Fn(i32) -> Option<T>, &[&str]),
        ) -> Result<Option<T>, Violation> {
            let unknown = || (field, format!("{number} is none of {}", words.join(", ")));
            let value = (number != 0).then(|| from_number(number).ok_or_else(unknown));
            value.transpose()
        }
        let switch = (Switch::from_number, Switch::WORDS);
        Ok(Choice {
            disk_bus: read(
                "hardware.disk_bus",
                self.disk_bus,
                (DiskBus::from_number, DiskBus::WORDS),
            )?,
            network_card: read(
                "hardware.network_card",
                self.network_card,
                (NetworkCard::from_number, NetworkCard::WORDS),
            )?,
            machine: read(
                "hardware.machine",
                self.machine,
                (MachineType::from_number, MachineType::WORDS),
            )?,
            clock: read(
                "hardware.clock",
                self.clock,
                (Clock::from_number, Clock::WORDS),
            )?,
            os: read("hardware.os", self.os, (Os::from_number, Os::WORDS))?,
            firmware: read(
                "hardware.firmware",
                self.firmware,
                (Firmware::from_number, Firmware::WORDS),
            )?,
            secure_boot: read("hardware.secure_boot", self.secure_boot, switch)?,
            tpm: read("hardware.tpm", self.tpm, switch)?,
        })
    }

    /// Returns the devices, with the defaults for fields that are not set.
    pub fn devices(&self) -> Result<Devices, Violation> {
        Ok(Devices::default().with(self.choice()?))
    }
}

impl From<Choice> for v1::Hardware {
    fn from(choice: Choice) -> Self {
        Self {
            version: 0,
            disk_bus: choice.disk_bus.map_or(0, |bus| bus as i32),
            network_card: choice.network_card.map_or(0, |card| card as i32),
            machine: choice.machine.map_or(0, |machine| machine as i32),
            clock: choice.clock.map_or(0, |clock| clock as i32),
            os: choice.os.map_or(0, |os| os as i32),
            firmware: choice.firmware.map_or(0, |firmware| firmware as i32),
            secure_boot: choice.secure_boot.map_or(0, |switch| switch as i32),
            tpm: choice.tpm.map_or(0, |switch| switch as i32),
        }
    }
}

impl From<Devices> for v1::Hardware {
    fn from(devices: Devices) -> Self {
        Hardware {
            version: 0,
            devices,
        }
        .into()
    }
}

impl From<Hardware> for v1::Hardware {
    fn from(Hardware { version, devices }: Hardware) -> Self {
        Self {
            version,
            disk_bus: devices.disk_bus as i32,
            network_card: devices.network_card as i32,
            machine: devices.machine as i32,
            clock: devices.clock as i32,
            os: devices.os as i32,
            firmware: devices.firmware as i32,
            secure_boot: devices.secure_boot as i32,
            tpm: devices.tpm as i32,
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    fn same<T: std::fmt::Display>(values: &[T], name: impl Fn(&T) -> Option<&'static str>) {
        for value in values {
            let word = value.to_string().replace('-', "_").to_uppercase();
            assert!(
                name(value).is_some_and(|api_name| api_name.ends_with(&word)),
                "{word}"
            );
        }
    }

    #[test]
    fn each_value_has_its_number_in_the_api() {
        same(DiskBus::ALL, |bus| {
            Some(v1::DiskBus::try_from(*bus as i32).ok()?.as_str_name())
        });
        same(NetworkCard::ALL, |card| {
            Some(v1::NetworkCard::try_from(*card as i32).ok()?.as_str_name())
        });
        same(MachineType::ALL, |machine| {
            Some(
                v1::MachineType::try_from(*machine as i32)
                    .ok()?
                    .as_str_name(),
            )
        });
        same(Clock::ALL, |clock| {
            Some(
                v1::HardwareClock::try_from(*clock as i32)
                    .ok()?
                    .as_str_name(),
            )
        });
    }

    #[test]
    fn an_unknown_device_is_named() {
        let message = v1::Hardware {
            network_card: 9,
            ..v1::Hardware::default()
        };
        let (field, rule) = message.devices().expect_err("unknown");
        assert_eq!(field, "hardware.network_card");
        assert_eq!(rule, "9 is none of virtio, e1000e, e1000, vmxnet3");
    }
}
