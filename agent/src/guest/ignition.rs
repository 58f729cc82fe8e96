//! The configuration for Ignition, with which Fedora CoreOS and Flatcar set themselves up. Under
//! QEMU they read nothing else, so it has the keys too, and merges the tenant's own configuration.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nube_types::hardware::VERSION_DEVICES;
use serde_json::{Value, json};

use super::{GuestSpec, seed};

fn contents(bytes: &[u8]) -> Value {
    json!({ "source": format!("data:;base64,{}", STANDARD.encode(bytes)) })
}

/// Returns `None` for a VM that gets no firmware files, or whose image has its own kernel.
pub fn config(spec: &GuestSpec) -> Option<String> {
    let is_offered = spec.hardware.version >= VERSION_DEVICES && spec.image.boot.is_none();
    if !is_offered || !seed::has_volume(spec) {
        return None;
    }
    let file = |path: &str, mode: u32, text: &str| {
        let contents = contents(text.as_bytes());
        json!({ "path": path, "mode": mode, "overwrite": true, "contents": contents })
    };
    // Any other user-data would put the system into emergency mode.
    let tenant_config = serde_json::from_slice::<Value>(&spec.user_data).ok();
    let tenant_config = tenant_config.filter(|config| config["ignition"]["version"].is_string());
    let merge = Vec::from_iter(tenant_config.map(|_| contents(&spec.user_data)));
    let config = json!({
        // This is the oldest version of the format, and it can merge any later one.
        "ignition": { "version": "3.0.0", "config": { "merge": merge } },
        "passwd": { "users": [{ "name": spec.login.user, "sshAuthorizedKeys": seed::key_lines(spec) }] },
        "storage": { "files": [
            file("/etc/hostname", 0o644, &spec.hostname),
            file("/etc/ssh/ssh_host_ed25519_key", 0o600, &spec.ssh_host_private_key),
        ] },
    });
    Some(config.to_string())
}

#[cfg(test)]
mod test {
    use super::*;

    fn config_with(user_data: &str) -> Value {
        let mut spec = seed::test::spec();
        assert_eq!(config(&spec), None, "version 1 keeps its files");
        spec.hardware.version = VERSION_DEVICES;
        spec.login.user = "core".to_owned();
        spec.user_data = user_data.into();
        serde_json::from_str(&config(&spec).expect("offered")).expect("JSON")
    }

    #[test]
    fn keys_arrive_and_only_ignition_s_own_format_is_merged() {
        let own = r#"{"ignition": {"version": "3.4.0"}}"#;
        let merged = &config_with(own)["ignition"]["config"]["merge"];
        assert_eq!(*merged, json!([contents(own.as_bytes())]));
        for other in ["", "#!/bin/sh\n", "#cloud-config\n", "{}"] {
            let config = config_with(other);
            assert_eq!(config["ignition"]["config"]["merge"], json!([]));
            let user = json!({ "name": "core", "sshAuthorizedKeys": ["ssh-ed25519 AAAA a\"b"] });
            assert_eq!(config["passwd"]["users"], json!([user]));
        }
    }
}
