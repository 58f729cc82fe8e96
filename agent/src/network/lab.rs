//! Tests of whole networks in the kernel: emulated hosts on one bridge, each with a network task,
//! guests with their own network stacks behind real taps, and an external host. Each step settles
//! before the next, so the tests need no sleeps.

mod flows;
mod guest;
mod health;
mod hosts;
mod isolation;
mod reach;
mod share;
mod spoof;
mod wan;
mod wire;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use nube_proto::agent::v1::agent_message::Message;
use nube_proto::agent::v1::{DesiredNetwork, DesiredNetworks, OverlayHost};
use nube_types::{InstanceId, NetworkId, PlacementEpoch};
use tokio::sync::{Mutex, MutexGuard, mpsc, watch};

use self::guest::RealGuest;
use super::guests::Guests;
use super::hosts::Hosts;
use super::keys::OwnKeys;
use super::meter::Meter;
use super::store::Store;
use super::task::{Parts, Task};
use crate::guest::{DiskFormat, GuestSpec, ImageSpec, PortSpec};
use crate::host::link::Links;
use crate::host::namespace::Namespace;
use crate::host::nft;
use crate::network::port::Networks;
use crate::network::scratch::Scratch;
use crate::network::service::Services;
use crate::network::wireguard::key::PublicKeys;

/// An external address, outside every host's subnet.
pub const WORLD: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
/// Indexes in the testbed: two hosts, the external host, and a host that may join later.
const OUTSIDE: usize = 2;
const NEWCOMER: usize = 3;
/// Elastic addresses are of 203.0.113.0/24, on the hosts' own network.
pub const ELASTIC: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 50);

pub struct LabHost {
    pub namespace: Namespace,
    pub overlay: Ipv4Addr,
    pub networks: Arc<Networks>,
    guests: Guests,
    pub task: Option<Task>,
    pub told: mpsc::Receiver<Message>,
    /// The keys that it sends in its handshake.
    pub keys: watch::Receiver<Option<PublicKeys>>,
    /// The leader no longer sends to it or lists it.
    pub is_removed: bool,
    dir: tempfile::TempDir,
}

/// Only one lab exists at a time, because labs share names and addresses.
pub struct Lab {
    pub hosts: Vec<LabHost>,
    pub outside: Namespace,
    pub outside_address: Ipv4Addr,
    /// The leader's desired networks; build entries with `wire`.
    pub desired_list: BTreeMap<u32, DesiredNetwork>,
    revision: u64,
    _scratch: Scratch,
    _turn: MutexGuard<'static, ()>,
}

impl Lab {
    /// Two hosts and the world, with these networks. Panics without root.
    pub async fn new(networks: &[u32]) -> Self {
        static TURN: Mutex<()> = Mutex::const_new(());
        let turn = TURN.lock().await;
        let scratch = Scratch::with_hosts(11, NEWCOMER + 1);
        let outside = Namespace::named(scratch.hosts[OUTSIDE].namespace.clone());
        let outside_address = scratch.hosts[OUTSIDE].address;
        let mut hosts = Vec::new();
        for place in 0..OUTSIDE {
            hosts.push(LabHost::new(&scratch, place, outside_address).await);
        }
        outside
            .run_async(|| async {
                let links = Links::open()?;
                let lo = links.require("lo").await?;
                links.address(lo, WORLD, 32).await?;
                let eth0 = links.require("eth0").await?;
                let elastic = rtnetlink::RouteMessageBuilder::<Ipv4Addr>::new()
                    .destination_prefix(Ipv4Addr::new(203, 0, 113, 0), 24)
                    .output_interface(eth0);
                links.route_message(elastic.build()).await
            })
            .await
            .expect("the world");
        let desired_list = networks
            .iter()
            .map(|number| (*number, wire::network(*number)));
        let mut lab = Self {
            hosts,
            outside,
            outside_address,
            desired_list: desired_list.collect(),
            revision: 0,
            _scratch: scratch,
            _turn: turn,
        };
        lab.sync_networks().await;
        lab
    }

    pub async fn join(&mut self) -> usize {
        let host = LabHost::new(&self._scratch, NEWCOMER, self.outside_address).await;
        self.hosts.push(host);
        self.sync_networks().await;
        self.hosts.len() - 1
    }

    /// Sends the desired networks to every host, and waits until they are applied.
    pub async fn sync_networks(&mut self) {
        self.revision += 1;
        for host in 0..self.hosts.len() {
            if !self.hosts[host].is_removed {
                self.sync_host(host).await;
            }
        }
    }

    /// The same, for one host.
    pub async fn sync_host(&mut self, host: usize) {
        let hosts = self.hosts.iter().filter(|host| !host.is_removed);
        let hosts = hosts.map(LabHost::handshake).collect();
        let host = &mut self.hosts[host];
        let mut networks: Vec<_> = self.desired_list.values().cloned().collect();
        for network in &mut networks {
            for port in &mut network.ports {
                port.local = port.host_address == host.overlay.to_string();
            }
            for address in &mut network.addresses {
                // In the lab, an `@host` suffix names the host that announces the address.
                let (address_text, announcer) = match address.address.split_once('@') {
                    Some((text, place)) => (text.to_owned(), place.to_owned()),
                    None => (address.address.clone(), String::new()),
                };
                address.announced = announcer == host.overlay.to_string();
                address.address = address_text;
            }
        }
        let revision = self.revision;
        let desired = DesiredNetworks {
            revision,
            networks,
            hosts,
        };
        let task = host.task.as_mut().expect("an agent");
        task.take_desired(vec![super::mirror::from_complete(desired)]);
        assert!(task.settle().await, "everything could be made");
    }

    /// Creates a guest with these security groups.
    pub async fn guest(&mut self, number: u32, host: usize, last: u8, groups: &[u64]) -> RealGuest {
        let port = wire::port(number, last);
        let instance = wire::instance(number, last);
        let at = &mut self.hosts[host];
        at.networks
            .ensure(&[(instance, port.clone())])
            .await
            .expect("a port");
        at.guests.insert(&guest_spec(instance, &port));
        let overlay = at.overlay;
        let network = self.desired_list.get_mut(&number).expect("a network");
        network
            .ports
            .push(wire::wire_port(instance, &port, overlay, groups));
        let networks = Arc::clone(&self.hosts[host].networks);
        let guest = RealGuest::new(&networks, instance, port).await;
        self.sync_networks().await;
        guest
    }

    /// Removes a guest as the driver does.
    pub async fn remove(&mut self, host: usize, guest: &RealGuest) {
        let at = &self.hosts[host];
        at.guests.remove(guest.instance);
        at.networks
            .remove(guest.instance, &guest.port, &Guests::default())
            .await
            .expect("removed");
    }

    /// Restarts the agent's task, with the same host and data directory.
    pub fn restart(&mut self, host: usize) {
        let host = &mut self.hosts[host];
        host.task = None;
        let (task, told, keys) = task(&host.networks, &host.guests, &host.dir, host.overlay);
        host.task = Some(task);
        (host.told, host.keys) = (told, keys);
    }

    /// Reads an nftables counter.
    pub async fn counter(&self, of: &Namespace, family: &str, table: &str, name: &str) -> u64 {
        let question = serde_json::json!({ "nftables": [{ "list": { "counter": {
            "family": family, "table": table, "name": name,
        }}}]});
        let answer = of
            .run(move || nft::query(&question))
            .await
            .expect("a counter");
        let packets = answer
            .iter()
            .find_map(|entry| entry["counter"]["packets"].as_u64());
        packets.expect("a counter")
    }
}

impl LabHost {
    async fn new(scratch: &Scratch, place: usize, outside: Ipv4Addr) -> Self {
        let host = &scratch.hosts[place];
        let namespace = Namespace::named(host.namespace.clone());
        namespace
            .run_async(move || async move {
                let world = rtnetlink::RouteMessageBuilder::<Ipv4Addr>::new()
                    .destination_prefix(Ipv4Addr::new(198, 51, 100, 0), 24)
                    .gateway(outside);
                Links::open()?.route_message(world.build()).await
            })
            .await
            .expect("a way to the world");
        let dir = tempfile::tempdir().expect("a directory");
        let meter = Meter::open(dir.path().join("traffic.json")).expect("a meter");
        let node = scratch.node_of(place);
        let name = Some(host.namespace.as_str());
        let networks = Arc::new(Networks::new(node, name, Vec::new(), meter));
        let guests = Guests::default();
        let (task, told, keys) = task(&networks, &guests, &dir, host.address);
        Self {
            namespace,
            overlay: host.address,
            networks,
            guests,
            task: Some(task),
            told,
            keys,
            is_removed: false,
            dir,
        }
    }

    fn handshake(&self) -> OverlayHost {
        let keys = self.keys.borrow().expect("keys");
        OverlayHost {
            address: self.overlay.to_string(),
            key: keys.current.to_vec().into(),
            key_next: keys.next.map(|key| key.to_vec().into()).unwrap_or_default(),
        }
    }

    /// Deletes the keys, as after a compromise. The next agent generates new ones.
    pub fn forget_keys(&self) {
        let kept = self.dir.path().join("networks/keys.json");
        std::fs::remove_file(kept).expect("removed");
    }

    pub fn between_hosts(&self) -> &Namespace {
        self.networks.wireguard().namespace()
    }

    pub fn inside(&self, number: u32) -> Namespace {
        self.networks.namespace(number)
    }
}

fn task(
    networks: &Arc<Networks>,
    guests: &Guests,
    dir: &tempfile::TempDir,
    overlay: Ipv4Addr,
) -> (
    Task,
    mpsc::Receiver<Message>,
    watch::Receiver<Option<PublicKeys>>,
) {
    let (tell, told) = mpsc::channel(64);
    let (hub, desired) = mpsc::unbounded_channel();
    // A task ends when its hub is gone. The lab hands over the changes itself.
    std::mem::forget(hub);
    let (handshake, connection) = watch::channel(None);
    let store = Store::open(dir.path()).expect("a store");
    let keys = OwnKeys::open(dir.path(), 0).expect("keys");
    let task = Task::new(Parts {
        sites: watch::Sender::default(),
        networks: Arc::clone(networks),
        guests: guests.watch(),
        node: nube_types::NodeId(1),
        desired,
        tell,
        store,
        hosts: Hosts::new(Some(overlay), keys, handshake),
        controllers: Vec::new(),
        hello: watch::Sender::default(),
        traffic_report: Duration::from_secs(60),
        services: Services::new(networks.host().clone(), "/dev/null".into(), None),
    });
    (task, told, connection)
}

fn guest_spec(instance: InstanceId, port: &PortSpec) -> GuestSpec {
    GuestSpec {
        root_volume: None,
        instance,
        epoch: PlacementEpoch(1),
        hostname: format!("g{}", instance.0),
        vcpus: 1,
        memory_mib: 64,
        disk_mib: 64,
        image: ImageSpec {
            layer: None,
            disk_sha256: String::new(),
            disk_size_bytes: 0,
            disk_format: DiskFormat::Raw,
            boot: None,
            seed_volume: false,
            uefi: false,
        },
        port: port.clone(),
        authorized_keys: Vec::new(),
        user_data: Vec::new(),
        ssh_host_private_key: String::new(),
        leased: false,
        lease_extension_ms: 0,
        backup_index: None,
        metadata_only: false,
        cold: false,
        without_token: false,
        requires_kvm: false,
        project: None,
        disk_limits: None,
        without_nesting: false,
        login: crate::guest::keys::Login::default(),
        config_drive: false,
        hardware: nube_types::hardware::Hardware::default(),
        uefi_variables: Vec::new(),
        media: None,
        tpm: None,
        windows: None,
        wiring: crate::guest::Wiring::default(),
        pci_devices: Vec::new(),
        saved_memory: None,
    }
}

pub fn network_id(number: u32) -> NetworkId {
    NetworkId(0x1000 + u64::from(number))
}
