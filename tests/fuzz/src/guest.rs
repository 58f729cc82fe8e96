//! Fuzzes the QMP parser, and the rendering of user input into a guest's seed files.

use nube_agent::guest::GuestSpec;
use nube_agent::reconciler::convert;
use nube_agent::reconciler::instance::Desire;
use nube_agent::runtime::qemu::fuzzing;
use nube_proto::agent::v1::DesiredInstance;
use prost::Message;

/// Lines from QEMU's QMP socket.
pub fn qmp(bytes: &[u8]) {
    for line in bytes.split(|byte| *byte == b'\n') {
        fuzzing::qmp_line(line);
    }
}

/// A `DesiredInstance` as the agent receives it. No accepted value may inject lines or keys into
/// the seed files.
pub fn seed(bytes: &[u8]) {
    let Ok(desired) = DesiredInstance::decode(bytes) else {
        return;
    };
    let Ok(desired) = convert::desired_instance(desired) else {
        return;
    };
    let Desire::Running(spec) = desired.desire else {
        return;
    };
    direct(&spec);
    cloud(&spec);
}

fn direct(spec: &GuestSpec) {
    for (name, contents) in fuzzing::seed_files(spec) {
        let text = String::from_utf8_lossy(&contents);
        match name {
            "meta-data" => assert_eq!(text.lines().count(), 2, "{text:?}"),
            "network" => {
                let names = if spec.port.network_name.is_empty() {
                    0
                } else {
                    2
                };
                let ipv6 = if spec.port.address_v6.is_some() { 2 } else { 0 };
                assert_eq!(text.lines().count(), 4 + names + ipv6, "{text:?}");
            }
            "authorized-keys" => {
                let given = &spec.authorized_keys;
                assert!(text.lines().count() <= given.len(), "{text:?}");
                for line in text.lines() {
                    assert!(given.iter().any(|key| key.trim() == line), "{line:?}");
                }
            }
            "user-data" => assert_eq!(contents, spec.user_data),
            _ => {}
        }
    }
}

fn cloud(spec: &GuestSpec) {
    let [meta, network, vendor] = fuzzing::cloud_texts(spec);
    let meta = yaml("meta-data", &meta);
    assert_eq!(meta["local-hostname"], spec.hostname.as_str());
    assert_eq!(
        meta.as_object().map(serde_json::Map::len),
        Some(4 + usize::from(spec.login.version > 0)),
        "{meta}"
    );
    let keys = meta["public-keys"].as_array().map_or(0, Vec::len);
    assert!(keys <= spec.authorized_keys.len(), "{meta}");
    let network = yaml("network-config", &network);
    assert_eq!(network["version"], if spec.port.is_eth0 { 1 } else { 2 });
    // The host key is an indented block, and no part of it may parse as another YAML key.
    let vendor = yaml("vendor-data", &vendor);
    let parts = 3 + usize::from(!spec.port.network_name.is_empty());
    assert_eq!(vendor.as_array().map(Vec::len), Some(parts), "{vendor}");
    let config = vendor[2]["content"].as_str().unwrap_or_default();
    let config = yaml("cloud-config", config);
    assert!(
        config.as_object().is_some_and(|all| all.len() == 2),
        "{config}"
    );
}

fn yaml(name: &str, text: &str) -> serde_json::Value {
    serde_yaml_ng::from_str(text).unwrap_or_else(|error| panic!("{name}: {error}: {text:?}"))
}
