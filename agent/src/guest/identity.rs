//! Builds the shell scripts for a guest that continues from saved memory. The guest gets the time,
//! entropy and the current SSH keys. A copy also gets its own name, IDs, host key and addresses.

use std::time::{SystemTime, UNIX_EPOCH};

use nube_proto::machine;
use nube_types::InstanceId;
use nube_types::net::{GATEWAY_V6, RESOLVER};
use nube_types::ssh::marker;
use serde::{Deserialize, Serialize};

use crate::guest::keys::{self, When};
use crate::guest::{GuestSpec, PortSpec, seed};

const CODE: &str = include_str!("identity.sh");
/// The check prints this, and then why the guest cannot be copied, if there is a reason.
const CHECKED: &str = "nube: checked:";

/// Who a guest was when its memory was saved.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Identity {
    instance: InstanceId,
    port: PortSpec,
    /// The MAC addresses of its further interfaces.
    further_macs: Vec<[u8; 6]>,
    /// The markers of the keys that Nube had installed.
    keys: Vec<String>,
}

impl Identity {
    pub fn of(spec: &GuestSpec) -> Self {
        let keys = seed::key_lines(spec);
        let current = keys.iter().map(|key| marker(key).to_owned());
        Self {
            instance: spec.instance,
            port: spec.port.clone(),
            further_macs: further_macs(spec).collect(),
            // The guest may not have received a removal yet.
            keys: current.chain(spec.login.removed.keys().cloned()).collect(),
        }
    }

    /// Returns whether the guest of `spec` is a copy, and so needs a new identity. An instance
    /// whose addresses have changed since the save counts as a copy of itself.
    pub fn is_of_another(&self, spec: &GuestSpec) -> bool {
        let addresses = |port: &PortSpec| (port.mac, port.address, port.address_v6);
        self.instance != spec.instance
            || addresses(&self.port) != addresses(&spec.port)
            || !further_macs(spec).eq(self.further_macs.iter().copied())
    }
}

fn further_macs(spec: &GuestSpec) -> impl Iterator<Item = [u8; 6]> {
    spec.wiring.interfaces.iter().map(|interface| interface.mac)
}

fn pci_address(slot: u8) -> String {
    format!("0000:00:{slot:02x}.0")
}

/// Returns the script that finds out whether a guest can be resumed and copied. It changes nothing.
/// `card_slots` has the PCI slot of the port's card, and then those of the further interfaces.
pub fn check(spec: &GuestSpec, mut card_slots: impl Iterator<Item = u8>) -> String {
    let variables = [
        ("task", "check".to_owned()),
        ("instance", spec.instance.to_string()),
        (
            "card",
            card_slots.next().map(pci_address).unwrap_or_default(),
        ),
        ("checked", CHECKED.to_owned()),
    ];
    keys::with_variables(&variables, CODE)
}

/// Reads the output of [`check`]. The text is empty if the guest can be copied.
pub fn copy_problem(output: &str) -> Option<&str> {
    output
        .lines()
        .find_map(|line| line.strip_prefix(CHECKED))
        .map(str::trim)
}

/// Returns the script that turns the guest `saved` into that of `spec`.
pub fn script(saved: &Identity, spec: &GuestSpec, card_slots: impl Iterator<Item = u8>) -> String {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let mut variables = vec![
        ("now", now.as_secs().to_string()),
        ("entropy", hex::encode(rand::random::<[u8; 64]>())),
    ];
    let keys = if saved.is_of_another(spec) {
        variables.extend(variables_of_copy(saved, spec, card_slots));
        // The source's keys count as removed, unless the copy has them too.
        let mut spec = spec.clone();
        spec.login.removed.extend(
            saved
                .keys
                .iter()
                .map(|key| (key.clone(), u64::from(u32::MAX))),
        );
        keys::script(&spec, When::Copied)
    } else {
        variables.push(("task", "restore".to_owned()));
        keys::script(spec, When::Running)
    };
    format!(
        "(\n{}) && (\n{keys})\n",
        keys::with_variables(&variables, CODE)
    )
}

/// Returns whether [`script`] ran to its end. It installs the keys last, so their confirmation
/// covers all of it.
pub fn is_confirmed(output: &str, spec: &GuestSpec) -> bool {
    output.contains(&keys::confirmation(spec))
}

fn variables_of_copy(
    saved: &Identity,
    spec: &GuestSpec,
    mut card_slots: impl Iterator<Item = u8>,
) -> Vec<(&'static str, String)> {
    let port = &spec.port;
    let uuid = machine::uuid(&spec.instance.to_string(), spec.metadata_only);
    let card = card_slots.next().map(pci_address).unwrap_or_default();
    // A lab's servers keep their further MAC addresses, and so any IP address that was set there.
    let further_cards = card_slots
        .zip(further_macs(spec).zip(&saved.further_macs))
        .filter(|(_, (mac, saved_mac))| mac != *saved_mac)
        .map(|(slot, (mac, _))| format!("{}={} ", pci_address(slot), seed::mac_text(mac)));
    let address_v6 = port.address_v6.map(|address| format!("{address}/128"));
    vec![
        ("task", "copy".to_owned()),
        ("instance", spec.instance.to_string()),
        ("source", saved.instance.to_string()),
        ("hostname", spec.hostname.clone()),
        ("machine_id", uuid.replace('-', "")),
        ("uuid", uuid),
        ("host_key", spec.ssh_host_private_key.clone()),
        (
            "public_host_key",
            spec.ssh_host_public_key().unwrap_or_default(),
        ),
        ("card", card),
        ("further_cards", further_cards.collect()),
        ("mac", seed::mac_text(port.mac)),
        (
            "address",
            format!("{}/{}", port.address, port.prefix_length),
        ),
        ("gateway", port.gateway.to_string()),
        ("address6", address_v6.unwrap_or_default()),
        ("gateway6", GATEWAY_V6.to_string()),
        ("resolver", RESOLVER.to_string()),
        ("domain", seed::domain(port).unwrap_or_default()),
        (
            "source_domain",
            seed::domain(&saved.port).unwrap_or_default(),
        ),
    ]
}
