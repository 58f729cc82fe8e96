//! The files of an OpenStack config drive, for FreeBSD's nuageinit or for cloudbase-init. The guest
//! gets its address and resolver by DHCP.
//!
//! nuageinit reads no vendor data, and gives its default user a well-known password. So the host
//! key and the ban on password logins join the tenant's user-data, and no user-data may keep
//! nuageinit from reaching that ban.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nube_types::net::GATEWAY_V6;
use serde_json::{Map, Value, json};
use serde_yaml_ng::Value as Yaml;

use super::GuestSpec;
use super::seed::{self, SeedFiles};

const CLOUD_CONFIG: &str = "#cloud-config";
const SAVED: &str = "/var/nube-user-data";

pub fn files(spec: &GuestSpec) -> SeedFiles {
    let keys = seed::key_lines(spec).into_iter().enumerate();
    let keys: Map<_, _> = keys
        .map(|(index, key)| (format!("key-{index}"), key.into()))
        .collect();
    let mut meta_data =
        json!({ "uuid": spec.instance, "hostname": spec.hostname, "public_keys": keys });
    let mac = seed::mac_text(spec.port.mac);
    let mtu = spec.port.mtu;
    let mut networks = vec![json!({ "id": "network0", "type": "ipv4_dhcp", "link": "port0" })];
    // FreeBSD has no DHCPv6 client.
    if let Some(address) = spec.port.address_v6.filter(|_| spec.windows.is_none()) {
        networks.push(json!({
            "id": "network1", "type": "ipv6", "link": "port0",
            "ip_address": format!("{address}/128"), "gateway": GATEWAY_V6,
        }));
    }
    let network = json!({
        "links": [{ "id": "port0", "type": "phy", "ethernet_mac_address": mac, "mtu": mtu }],
        "networks": networks,
        "services": [],
    });
    let mut files = vec![("network_data.json", network.to_string().into_bytes())];
    match &spec.windows {
        None => files.push(("user_data", user_data(spec))),
        Some(windows) => {
            let user = spec.hardware.windows_user(&spec.login.user);
            meta_data["meta"] = json!({ "admin_username": user });
            meta_data["admin_pass"] = json!(windows.password);
            files.extend(
                (!spec.user_data.is_empty()).then(|| ("user_data", spec.user_data.clone())),
            );
            // The vendor data serves a Linux guest that boots on this hardware.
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

/// Returns a cloud-config with the tenant's part, the ban on passwords and the host key.
fn user_data(spec: &GuestSpec) -> Vec<u8> {
    let tenant_part = block_mapping(&spec.user_data).unwrap_or_else(|| save(&spec.user_data));
    // Of two equal keys, the later one counts.
    let mut text = format!(
        "{CLOUD_CONFIG}\n{tenant_part}ssh_pwauth: false\nssh_keys:\n  ed25519_private: |\n"
    );
    for line in spec.ssh_host_private_key.lines() {
        text += &format!("    {line}\n");
    }
    text.into_bytes()
}

/// Returns the keys that save user-data as a file. A script then runs; anything else is reported.
fn save(user_data: &[u8]) -> String {
    let content = STANDARD.encode(user_data);
    let command = match user_data.starts_with(b"#!") {
        true => SAVED.to_owned(),
        false => {
            format!("echo nube did not apply the user-data, and saved it as {SAVED} >/dev/console")
        }
    };
    format!(
        "write_files:\n  - path: {SAVED}\n    permissions: \"0700\"\n    encoding: b64\n    \
         content: \"{content}\"\nruncmd:\n  - {command}\n"
    )
}

/// Returns the lines of a cloud-config, if nuageinit can apply it and other keys can follow them.
fn block_mapping(user_data: &[u8]) -> Option<String> {
    let text = std::str::from_utf8(user_data).ok()?;
    if text.trim().is_empty() {
        return Some(String::new());
    }
    let body = text.strip_prefix(CLOUD_CONFIG)?;
    // A config in JSON is rewritten as block-style YAML. YAML loses its document markers.
    let lines: String = match serde_json::from_str::<Map<String, Value>>(body) {
        Ok(keys) => keys
            .into_iter()
            .map(|(key, value)| format!("{}: {value}\n", Value::String(key)))
            .collect(),
        Err(_) => text
            .lines()
            .filter(|line| !matches!(line.trim_end(), "---" | "..."))
            .map(|line| format!("{line}\n"))
            .collect(),
    };
    // A key can follow only a block-style mapping that is not indented and has not ended.
    let mut config: Yaml = serde_yaml_ng::from_str(&format!("{lines}nube: last\n")).ok()?;
    config.apply_merge().ok()?;
    let mut keys = config.as_mapping()?.iter();
    keys.all(|(key, value)| is_safe(key.as_str().unwrap_or_default(), value))
        .then_some(lines)
}

/// Returns whether nuageinit survives this entry. It applies these keys before the ban on
/// passwords, and exits at a value of another type. `network` has many such values, so it is
/// always refused; the port's addresses are fixed anyway.
fn is_safe(key: &str, value: &Yaml) -> bool {
    let is_list_of = |list: &Yaml, is_item: &dyn Fn(&Yaml) -> bool| {
        list.as_sequence()
            .is_some_and(|items| items.iter().all(is_item))
    };
    let is_names = |names: &Yaml| names.is_string() || is_list_of(names, &Yaml::is_string);
    let is_group = |group: &Yaml| match group {
        Yaml::Mapping(groups) => groups
            .iter()
            .all(|(name, members)| name.is_string() && is_names(members)),
        name => name.is_string(),
    };
    let is_user = |user: &Yaml| user.is_string() || user.get("name").is_some_and(Yaml::is_string);
    match key {
        "hostname" | "fqdn" | "timezone" => value.is_string(),
        "ssh_authorized_keys" => is_list_of(value, &Yaml::is_string),
        "groups" => is_list_of(value, &is_group),
        "users" => is_list_of(value, &is_user),
        "network" => false,
        _ => true,
    }
}

#[cfg(test)]
mod test {
    use super::*;

    const OURS: &str = "ssh_pwauth: false\nssh_keys:\n  ed25519_private: |\n    \
                        -----BEGIN\n    abc\n    -----END\n";

    /// The keys before Nube's own, which must come last.
    fn tenants_part(user_data: &str) -> String {
        let mut spec = seed::test::spec();
        spec.user_data = user_data.into();
        let text = String::from_utf8(super::user_data(&spec)).expect("text");
        let text = text
            .strip_prefix("#cloud-config\n")
            .expect("a cloud-config");
        text.strip_suffix(OURS)
            .expect("the ban comes last")
            .to_owned()
    }

    #[test]
    fn the_ban_on_passwords_follows_valid_user_data() {
        assert_eq!(tenants_part(""), "");
        assert_eq!(
            tenants_part(
                "#cloud-config\r\n---\r\nssh_pwauth: true\r\nusers:\r\n  - name: bo\r\n..."
            ),
            "#cloud-config\nssh_pwauth: true\nusers:\n  - name: bo\n"
        );
        assert_eq!(
            tenants_part("#cloud-config\n{\"packages\": [\"git\"]}"),
            "\"packages\": [\"git\"]\n"
        );
        let script = tenants_part("#!/bin/sh\n");
        assert!(script.ends_with(&format!("\"IyEvYmluL3NoCg==\"\nruncmd:\n  - {SAVED}\n")));
    }

    #[test]
    fn user_data_that_would_stop_nuageinit_is_only_saved() {
        for body in [
            "packages: [git",
            "runcmd:\n\t- true",
            "motd: \"open",
            "  packages: [git]",
            "{ packages: [git] }",
            "- git",
            "packages: [git]\n--- # a second document\nruncmd: []",
            "users: 5",
            "<<: { groups: wheel }",
            "hostname:",
            "ssh_authorized_keys: [{ key: x }]",
            "network: { version: 2 }",
        ] {
            let part = tenants_part(&format!("#cloud-config\n{body}\n"));
            let config: Yaml = serde_yaml_ng::from_str(&(part + OURS)).expect(body);
            assert_eq!(config["write_files"][0]["path"], SAVED, "{body}");
            assert!(
                config["runcmd"][0]
                    .as_str()
                    .is_some_and(|command| command.starts_with("echo "))
            );
            assert_eq!(config["ssh_pwauth"], false);
        }
    }

    #[test]
    fn the_ipv6_address_is_static() {
        let mut spec = seed::test::spec();
        spec.port.address_v6 = "fd00::5".parse().ok();
        let network: Value = serde_json::from_slice(&files(&spec)[1].1).expect("JSON");
        assert_eq!(network["networks"][1]["type"], "ipv6");
        assert_eq!(network["networks"][1]["ip_address"], "fd00::5/128");
        assert_eq!(network["networks"][1]["gateway"], "fe80::1");
    }
}
