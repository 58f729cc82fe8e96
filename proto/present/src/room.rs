//! Describes waits for room, and the PCI devices of types and hosts.

use nube_proto::v1::{Instance, PciDevice, TypeDevices};

use crate::sleep::span;
use crate::text::{or_dash, time};
use crate::view::{Fields, Heading, Tone, Value, View};

pub fn is_waiting(instance: &Instance) -> bool {
    instance
        .room
        .as_ref()
        .is_some_and(|room| room.waiting_since_ms > 0)
}

/// Describes a type's devices, and when its VMs must hand them on.
pub fn devices(devices: &TypeDevices) -> String {
    let mut text = format!("{} {}", devices.count, devices.name);
    if devices.turn_seconds > 0 {
        text += &format!(", turns of {}", span(devices.turn_seconds));
    }
    if devices.idle_stop_seconds > 0 {
        text += &format!(", stops after {} idle", span(devices.idle_stop_seconds));
    }
    text
}

/// Adds the room of an instance that releases it to the instance's details.
pub(crate) fn describe(fields: Fields, instance: &Instance) -> Fields {
    let Some(room) = &instance.room else {
        return fields;
    };
    let state = match room.held {
        true if room.devices.is_some() => "held until it stops".to_owned(),
        true => "held until it stops or sleeps".to_owned(),
        false if is_waiting(instance) => format!(
            "awaited since {}, until {} at most",
            time(room.waiting_since_ms),
            time(room.wait_deadline_ms)
        ),
        false => "released; a start or a wake may have to wait for it".to_owned(),
    };
    fields
        .with(Heading::new("room").in_console("Room on its host"), state)
        .with(
            "devices",
            room.devices.as_ref().map(devices).unwrap_or_default(),
        )
}

fn state(device: &PciDevice) -> Value {
    let is_offered = !device.offered_as.is_empty();
    match (device.user.as_str(), device.obstacle.is_empty()) {
        ("", true) if is_offered => Value::new("free", Tone::Good),
        ("", true) => Value::new("can be offered", Tone::Neutral),
        ("", false) => {
            let tone = if is_offered { Tone::Bad } else { Tone::Neutral };
            Value::new(device.obstacle.as_str(), tone).detail(&device.advice)
        }
        (user, _) => Value::new(format!("used by {user}"), Tone::Busy),
    }
}

impl View for PciDevice {
    const NONE: &str = "no PCI devices, or the host's agent has not listed them";

    fn columns(&self, _: u64) -> Fields {
        Fields::new("ADDRESS", Value::code(&self.address))
            .with("DEVICE", or_dash(&self.description))
            .with(Heading::new("MODEL").wide_or_console(), &self.model)
            .with("OFFERED AS", or_dash(&self.offered_as))
            .with("STATE", state(self))
            .with(Heading::new("SERIAL").wide_only(), or_dash(&self.serial))
    }

    fn footnote(&self) -> Option<String> {
        let is_problem = !self.offered_as.is_empty() && !self.advice.is_empty();
        is_problem.then(|| format!("{}: {}", self.address, self.advice))
    }
}
