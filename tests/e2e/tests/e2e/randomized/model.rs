//! What a tenant expects to have, from the manual's promises alone.

use std::collections::{BTreeMap, BTreeSet};

/// Each with the options that launch an instance there. The ranges do not overlap.
pub const SUBNETS: [&str; 4] = [
    "",
    "--network lab",
    "--network lab --subnet back",
    "--network lan",
];
/// The index of the external network.
pub const LAN: usize = 3;
pub const KEYS: [&str; 2] = ["first", "second"];

/// A root disk, or a copy of one.
#[derive(Debug, Clone, Default)]
pub struct Disk {
    /// What was last written and synced; empty if nothing was.
    pub data: String,
    pub is_vm: bool,
}

#[derive(Debug, Clone, Default)]
pub struct Guest {
    pub name: String,
    pub id: String,
    pub disk: Disk,
    pub is_running: bool,
    /// It was rebuilt or restored while stopped, and gets that disk at its next start.
    pub awaits_disk: bool,
    pub keys: BTreeSet<&'static str>,
    /// An index of [`SUBNETS`].
    pub subnet: usize,
    /// It has the security group `strict`.
    pub is_strict: bool,
    pub is_member: bool,
    /// The tenant's image that it was launched from, for as long as it keeps that.
    pub template: Option<String>,
    pub root_volume: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub struct Volume {
    /// `None` until it has been attached.
    pub data: Option<String>,
    /// The id of its guest.
    pub user: Option<String>,
    pub size_mib: u64,
    /// It is deleted with its guest.
    pub is_bound: bool,
}

#[derive(Debug, Clone)]
pub enum Backup {
    Root(Disk),
    Volume(Volume),
}

/// What the operator has set for a month's invoice. Amounts are in whole units.
#[derive(Debug)]
pub struct Invoicing {
    pub month: String,
    pub charge: u64,
    pub rate: u64,
    pub number: String,
}

#[derive(Debug, Default)]
pub struct Model {
    /// In the order of their launch, so that a seed chooses the same ones whatever their ids.
    pub guests: Vec<Guest>,
    /// Containers' data volumes.
    pub volumes: BTreeMap<String, Volume>,
    /// With the id of their source.
    pub snapshots: BTreeMap<String, (String, Disk)>,
    pub backups: BTreeMap<String, Backup>,
    pub templates: BTreeMap<String, Disk>,
    /// With the id of their guest.
    pub addresses: BTreeMap<String, Option<String>>,
    /// The public address and port of each guest's SSH server, by the guest's id.
    pub exposed: BTreeMap<String, String>,
    /// The SSH key of each version of the launch template.
    pub launch_keys: Vec<&'static str>,
    pub has_group: bool,
    pub has_balancer: bool,
    /// The name of the NAT gateway's address.
    pub nat_address: Option<String>,
    /// The prefix list has its second range.
    pub has_wide_list: bool,
    /// The id of the rule that opens `strict`.
    pub rule: Option<String>,
    /// The ids of everything that has run or been stored.
    pub billed: BTreeSet<String>,
    /// The file for `--config` with the rotated access key.
    pub key_config: Option<String>,
    pub site_name: Option<String>,
    /// The host with a ceiling.
    pub limited_host: Option<&'static str>,
    pub invoicing: Option<Invoicing>,
}

impl Guest {
    pub fn network(&self) -> &'static str {
        ["default", "lab", "lab", "lan"][self.subnet]
    }
}

impl Model {
    pub fn guest(&mut self, id: &str) -> &mut Guest {
        let found = self.guests.iter_mut().find(|it| it.id == id);
        found.expect("an action names only guests of the model")
    }

    pub fn forget(&mut self, id: &str) {
        self.guests.retain(|it| it.id != id);
        self.exposed.remove(id);
        self.volumes
            .retain(|_, it| !it.is_bound || it.user.as_deref() != Some(id));
        let volumes = self.volumes.values_mut().map(|it| &mut it.user);
        for user in volumes.chain(self.addresses.values_mut()) {
            user.take_if(|it| it == id);
        }
    }
}
