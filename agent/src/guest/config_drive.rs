//! The files of an OpenStack config drive, for FreeBSD's nuageinit or for cloudbase-init. The guest
//! gets its address and resolver by DHCP.
//!
//! nuageinit reads no vendor data, and gives its default user a well-known password. So the host
//! key and the ban on password logins go before the tenant's user-data.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

use super::GuestSpec;
use super::seed::{self, SeedFiles};

const CLOUD_CONFIG: &str = "#cloud-config";
const SAVED: &str = "/var/nube-user-data";

pub fn files(spec: &GuestSpec) -> SeedFiles {
    let keys = seed::key_lines(spec).into_iter().enumerate();
    let keys: Map<_, _> = keys
        .map(|(at, key)| (format!("key-{at}"), key.into()))
        .collect();
    let mut meta_data =
        json!({ "uuid": spec.instance, "hostname": spec.hostname, "public_keys": keys });
    let (mac, mtu) = (seed::mac_text(spec.port.mac), spec.port.mtu);
    let network = json!({
        "links": [{ "id": "port0", "type": "phy", "ethernet_mac_address": mac, "mtu": mtu }],
        "networks": [{ "id": "network0", "type": "ipv4_dhcp", "link": "port0" }],
        "services": [],
    });
    let mut files = vec![("network_data.json", network.to_string().into_bytes())];
    match &spec.windows {
        None => files.push(("user_data", user_data(spec))),
        Some(windows) => {
            let user = nube_proto::machine::windows_user(&spec.login.user);
            meta_data["meta"] = json!({ "admin_username": user });
            meta_data["admin_pass"] = json!(windows.password);
            files.extend(
                (!spec.user_data.is_empty()).then(|| ("user_data", spec.user_data.clone())),
            );
            // For Linux on this hardware.
            let vendor = seed::cloud_vendor_data(spec, Some(&spec.ssh_host_private_key));
            files.push((
                "vendor_data.json",
                json!({ "cloud-init": vendor }).to_string().into_bytes(),
            ));
        }
    }
    files.insert(0, ("meta_data.json", meta_data.to_string().into_bytes()));
    files
}

fn user_data(spec: &GuestSpec) -> Vec<u8> {
    let own = block_mapping(&spec.user_data).unwrap_or_else(|| {
        // nuageinit understands only cloud-config and scripts, so anything else is only saved.
        let content = STANDARD.encode(&spec.user_data);
        let saved = format!(
            "write_files:\n  - path: {SAVED}\n    permissions: \"0700\"\n    encoding: b64\n    \
             content: \"{content}\"\n"
        );
        match spec.user_data.starts_with(b"#!") {
            true => format!("{saved}runcmd:\n  - {SAVED}\n"),
            false => saved,
        }
    });
    let mut text = format!("{CLOUD_CONFIG}\nssh_pwauth: false\nssh_keys:\n  ed25519_private: |\n");
    for line in spec.ssh_host_private_key.lines() {
        text += &format!("    {line}\n");
    }
    // Of two equal keys, the later one counts.
    (text + &own).into_bytes()
}

/// The lines of a cloud-config, if other keys can go before them.
fn block_mapping(user_data: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(user_data).ok()?;
    let json = text.strip_prefix(CLOUD_CONFIG).map(serde_json::from_str);
    if let Some(Ok(Value::Object(keys))) = json {
        let line = |(key, value)| format!("{}: {value}\n", Value::String(key));
        return Some(keys.into_iter().map(line).collect());
    }
    let lines = || text.lines().filter(|line| line.trim_end() != "---");
    let first = lines().find(|line| !line.trim().is_empty() && !line.trim_start().starts_with('#'));
    let is_block = first.is_none_or(|line| line.starts_with(char::is_alphabetic));
    let is_config = text.trim().is_empty() || text.starts_with(CLOUD_CONFIG);
    (is_config && is_block).then(|| lines().map(|line| format!("{line}\n")).collect())
}

#[cfg(test)]
mod test {
    use super::*;

    const OURS: &str = "#cloud-config\nssh_pwauth: false\nssh_keys:\n  ed25519_private: |\n    \
                        -----BEGIN\n    abc\n    -----END\n";

    fn of(own: &str) -> String {
        let mut spec = seed::test::spec();
        spec.user_data = own.into();
        String::from_utf8(user_data(&spec)).expect("text")
    }

    #[test]
    fn the_host_key_goes_before_the_tenant_s_user_data() {
        assert_eq!(of(""), OURS);
        let config = of("#cloud-config\r\n---\r\npackages:\r\n  - git");
        assert_eq!(config, format!("{OURS}#cloud-config\npackages:\n  - git\n"));
        let script = of("#!/bin/sh\n");
        assert!(script.starts_with(OURS) && script.contains("\"IyEvYmluL3NoCg==\""));
        let json = of("#cloud-config\n{\"packages\": [\"git\"]}");
        assert_eq!(json, format!("{OURS}\"packages\": [\"git\"]\n"));
        let other = of("Content-Type: multipart/mixed");
        assert!(other.starts_with(OURS) && other.contains(SAVED) && !other.contains("runcmd"));
    }
}
