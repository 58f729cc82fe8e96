//! What a tenant expects to have, from the manual's promises alone.

use std::collections::{BTreeMap, BTreeSet};

/// The options that launch an instance into each subnet. The subnets' ranges do not overlap.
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
    /// The text that was last written and synced, which is empty before the first write.
    pub data: String,
    pub is_vm: bool,
}

#[derive(Debug, Clone, Default)]
pub struct Guest {
    pub name: String,
    pub id: String,
    pub disk: Disk,
    pub is_running: bool,
    /// The guest's type has `--release-memory`.
    pub releases_memory: bool,
    /// The guest was rebuilt or restored while stopped, and gets that disk at its next start.
    pub awaits_disk: bool,
    /// The backup that the guest's own disk awaits, which cannot be deleted meanwhile.
    pub awaited_backup: Option<String>,
    /// The delay of `--on-host-failure restore`, or 0 for the policy `keep`.
    pub restore_delay_s: u32,
    pub keys: BTreeSet<&'static str>,
    /// An index of [`SUBNETS`].
    pub subnet: usize,
    /// The guest has the security group `strict`.
    pub is_strict: bool,
    pub is_member: bool,
    /// The tenant's image that the guest was launched from, for as long as the guest keeps that
    /// image.
    pub template: Option<String>,
    pub root_volume: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub struct Volume {
    /// The data is `None` until the volume has been attached.
    pub data: Option<String>,
    /// The id of the guest that the volume is attached to.
    pub user: Option<String>,
    pub size_mib: u64,
    /// The volume is deleted with its guest.
    pub is_bound: bool,
}

#[derive(Debug, Clone)]
pub enum Backup {
    Root(RootBackup),
    Volume(Volume),
}

#[derive(Debug, Clone)]
pub struct RootBackup {
    pub disk: Disk,
    pub guest_id: String,
    /// A later backup has a higher number.
    pub number: u32,
    /// The backups that were taken at the same instant, by the names of their volumes.
    pub parts: BTreeMap<String, String>,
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
    /// The guests are in the order of their launch, so that a seed chooses the same ones whatever
    /// their ids.
    pub guests: Vec<Guest>,
    /// The data volumes of containers.
    pub volumes: BTreeMap<String, Volume>,
    /// The snapshots, each with the id of its source.
    pub snapshots: BTreeMap<String, (String, Disk)>,
    pub backups: BTreeMap<String, Backup>,
    pub templates: BTreeMap<String, Disk>,
    /// The addresses, each with the id of the guest that it is associated with.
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
    /// Gives the guest another root disk, which it has from its next start on.
    pub fn replace_disk(&mut self, disk: Disk) {
        self.disk = disk;
        self.template = None;
        self.awaits_disk = true;
        self.awaited_backup = None;
    }

    pub fn network(&self) -> &'static str {
        ["default", "lab", "lab", "lan"][self.subnet]
    }
}

impl Model {
    pub fn guest(&mut self, id: &str) -> &mut Guest {
        let found = self.guests.iter_mut().find(|guest| guest.id == id);
        found.expect("an action names only guests of the model")
    }

    /// Returns the backups of root disks with their names, oldest first.
    pub fn root_backups(&self) -> Vec<(String, RootBackup)> {
        let roots = self
            .backups
            .iter()
            .filter_map(|(name, backup)| match backup {
                Backup::Root(root) => Some((name.clone(), root.clone())),
                Backup::Volume(_) => None,
            });
        let mut roots: Vec<_> = roots.collect();
        roots.sort_by_key(|(_, root)| root.number);
        roots
    }

    pub fn forget(&mut self, id: &str) {
        self.guests.retain(|guest| guest.id != id);
        self.exposed.remove(id);
        self.volumes
            .retain(|_, volume| !volume.is_bound || volume.user.as_deref() != Some(id));
        let volumes = self.volumes.values_mut().map(|volume| &mut volume.user);
        for user in volumes.chain(self.addresses.values_mut()) {
            user.take_if(|user_id| user_id == id);
        }
    }
}
