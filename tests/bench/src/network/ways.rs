//! Switches overlay traffic between WireGuard and an unencrypted path that exists only for this
//! benchmark.
//!
//! Nube cannot turn encryption off, but all overlay traffic passes through one namespace on each
//! host. This module adds a MACVLAN device there, and a route more specific than WireGuard's.
//! Guests, taps, VXLAN and firewall rules are the same on both paths.
//!
//! ```text
//!  guest ─ tap ─ vx0 ┬ nw<node> (WireGuard) ─ UDP ─┬ eth0 ═ other host
//!                    └ clear (MACVLAN) ────────────┘
//! ```

use std::fs;
use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::Context;
use nube_harness::{Cloud, run};
use serde_json::Value;

const CLEAR: &str = "clear";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    Encrypted,
    Clear,
}

/// Both paths between two hosts. The devices are removed with the hosts.
pub struct Ways([Host; 2]);

struct Host {
    /// The namespace through which overlay traffic leaves the host.
    namespace: String,
    /// The name of the WireGuard device in that namespace.
    wireguard: String,
    /// The host's overlay endpoint address.
    address: Ipv4Addr,
}

impl Ways {
    /// Adds the unencrypted path without using it.
    pub fn between(cloud: &Cloud) -> anyhow::Result<Self> {
        let answer = cloud.json(&["node", "list"])?;
        let nodes = answer["nodes"].as_array().context("nodes")?;
        let [one, two] = nodes.as_slice() else {
            anyhow::bail!("two hosts are needed, and there are {}", nodes.len());
        };
        let ways = Self([Host::add_clear(cloud, one)?, Host::add_clear(cloud, two)?]);
        for (host, other) in ways.each() {
            // Each host has its address in two namespaces, so ARP would be ambiguous.
            let to = other.address.to_string();
            let mac = mac(other.address);
            let neighbour = ["neigh", "replace", &to, "lladdr", &mac, "dev", CLEAR];
            host.ip(&[&neighbour[..], &["nud", "permanent"]].concat())?;
        }
        Ok(ways)
    }

    /// Routes all traffic between the hosts over this path.
    pub fn choose(&self, way: Way) -> anyhow::Result<()> {
        for (host, other) in self.each() {
            let to = format!("{}/32", other.address);
            match way {
                Way::Clear => host.ip(&["route", "replace", &to, "dev", CLEAR])?,
                // WireGuard's less specific route then applies again.
                Way::Encrypted => host.ip(&["route", "flush", "exact", &to, "dev", CLEAR])?,
            };
        }
        Ok(())
    }

    /// The total bytes that both hosts have sent over this path.
    pub fn sent(&self, way: Way) -> anyhow::Result<u64> {
        let sent = |host: &Host| {
            let device = match way {
                Way::Encrypted => &host.wireguard,
                Way::Clear => CLEAR,
            };
            let shown = host.show(device)?;
            let bytes = shown["stats64"]["tx"]["bytes"].as_u64();
            bytes.with_context(|| format!("no counter of {device}: {shown}"))
        };
        Ok(sent(&self.0[0])? + sent(&self.0[1])?)
    }

    /// The WireGuard implementation that the hosts use.
    pub fn encrypts(&self) -> anyhow::Result<&'static str> {
        let device = self.0[0].show(&self.0[0].wireguard)?;
        Ok(match device["linkinfo"]["info_kind"].as_str() {
            Some("wireguard") => "WireGuard in the kernel",
            _ => "wireguard-go, because this kernel has no WireGuard",
        })
    }

    fn each(&self) -> [(&Host, &Host); 2] {
        let [one, two] = &self.0;
        [(one, two), (two, one)]
    }
}

impl Host {
    fn add_clear(cloud: &Cloud, node: &Value) -> anyhow::Result<Self> {
        let text = |key: &str| node[key].as_str().with_context(|| format!("{key}: {node}"));
        let address = text("overlay_address")?.parse()?;
        let (namespace, wireguard) = inner(address)?;
        let host = Self {
            namespace,
            wireguard,
            address,
        };
        let agent = cloud.process(text("name")?)?;
        let mut outside = Command::new("nsenter");
        outside.arg(format!("--net=/proc/{}/ns/net", agent.pid));
        outside.args(["ip", "link", "add", "link", "eth0", "name", CLEAR]);
        outside.args(["netns", &host.namespace, "address", &mac(host.address)]);
        run(outside.args(["type", "macvlan", "mode", "bridge"]))?.ok()?;
        // Between hosts on one kernel, GSO would pass 64 KiB at once. A real link and WireGuard
        // carry only MTU-sized packets.
        host.ip(&["link", "set", CLEAR, "gso_max_segs", "1", "up"])?;
        Ok(host)
    }

    fn show(&self, device: &str) -> anyhow::Result<Value> {
        let text = self.ip(&["-json", "-details", "-statistics", "link", "show", device])?;
        let mut links: Vec<Value> = serde_json::from_str(&text)?;
        links.pop().with_context(|| format!("no device {device}"))
    }

    fn ip(&self, args: &[&str]) -> anyhow::Result<String> {
        run(Command::new("ip").args(["-n", &self.namespace]).args(args))?.ok()
    }
}

/// Finds a host's overlay namespace and WireGuard device by address, because their names are
/// derived from a number that the agent does not expose.
fn inner(host: Ipv4Addr) -> anyhow::Result<(String, String)> {
    for entry in fs::read_dir("/run/netns")? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if !name.ends_with("-hosts") {
            continue;
        }
        let show = ["-n", &name, "-json", "address", "show", "to"];
        let found = run(Command::new("ip").args(show).arg(host.to_string()))?;
        // Another cluster's namespace may be gone by now. A device without the address is `{}`.
        let links: Vec<Value> = serde_json::from_str(&found.out).unwrap_or_default();
        let mut devices = links.iter().filter_map(|link| link["ifname"].as_str());
        if let Some(device) = devices.next() {
            return Ok((name, device.to_owned()));
        }
    }
    anyhow::bail!("{host} has no way to other hosts: does `cloudctl node list` show it ready?")
}

/// A unique MAC address for the unencrypted device.
fn mac(host: Ipv4Addr) -> String {
    let [a, b, c, d] = host.octets();
    format!("06:00:{a:02x}:{b:02x}:{c:02x}:{d:02x}")
}
