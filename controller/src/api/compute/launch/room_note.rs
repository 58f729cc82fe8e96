//! What a quote says about the room of its instances.

use nube_present::sleep::span;
use nube_state::InstanceType;

use super::ValidatedLaunch;

/// Explains when the instances may have to wait. The note is empty if they keep their room.
pub fn room_note(launch: &ValidatedLaunch, must_wait: bool) -> String {
    if launch.running_size.is_none() {
        return String::new();
    }
    let mut parts = vec![match must_wait {
        true => "too little is free now, so the start waits for its turn, unbilled".to_owned(),
        false => {
            "it is released at a stop or a sleep, so a later start may have to wait".to_owned()
        }
    }];
    parts.extend(device_rules(&launch.size));
    parts.join("; ")
}

fn device_rules(size: &InstanceType) -> Vec<String> {
    let Some(devices) = &size.devices else {
        return Vec::new();
    };
    let mut rules = vec![format!(
        "with {} `{}` it cannot sleep or move live",
        devices.count, devices.name
    )];
    rules.extend(
        devices
            .turn_s
            .map(|seconds| format!("it is stopped after {} if another waits", span(seconds))),
    );
    rules.extend(
        devices
            .idle_s
            .map(|seconds| format!("it is stopped after {} idle", span(seconds))),
    );
    rules
}
