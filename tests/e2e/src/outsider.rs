//! An untrusted peer on the underlay network: a namespace on the bridge of the emulated hosts that
//! receives all frames between them and can send its own.

use std::process::Command;

use anyhow::Context;
use nube_harness::run;

use crate::Probe;

pub struct Outsider {
    name: String,
    link: String,
}

impl Outsider {
    /// Attaches to the bridge of the host with this address.
    pub fn beside(host: &str) -> anyhow::Result<Self> {
        let pid = std::process::id();
        let outsider = Self {
            name: format!("nube-outsider-{pid}"),
            link: format!("nst{pid}"),
        };
        let name = outsider.name.as_str();
        let link = outsider.link.as_str();
        let (subnet, _) = host.rsplit_once('.').context("an address")?;
        let machine = format!("{subnet}.1");
        let bridge = ip(&["-o", "-4", "addr", "show", "to", &machine])?;
        let bridge = bridge.split_whitespace().nth(1).context("a bridge")?;
        // With an ageing time of 0, the bridge floods every frame to all ports.
        ip(&["link", "set", bridge, "type", "bridge", "ageing_time", "0"])?;
        ip(&["netns", "add", name])?;
        let pair = ["link", "add", link, "type", "veth", "peer", "name", "eth0"];
        ip(&[&pair[..], &["netns", name]].concat())?;
        ip(&["link", "set", link, "master", bridge, "up"])?;
        let own = format!("{subnet}.250/24");
        ip(&["-n", name, "addr", "add", &own, "dev", "eth0"])?;
        ip(&["-n", name, "link", "set", "eth0", "up"])?;
        ip(&["-n", name, "route", "add", "default", "via", &machine])?;
        Ok(outsider)
    }

    /// The probe in the namespace, without arguments.
    pub fn probe(&self, probe: &Probe) -> Command {
        let mut command = Command::new("ip");
        command
            .args(["netns", "exec", &self.name])
            .arg(probe.path());
        command
    }
}

impl Drop for Outsider {
    fn drop(&mut self) {
        for gone in [["link", "del", &self.link], ["netns", "del", &self.name]] {
            if let Err(error) = ip(&gone) {
                eprintln!("the outsider's namespace was not removed: {error:#}");
            }
        }
    }
}

fn ip(args: &[&str]) -> anyhow::Result<String> {
    run(Command::new("ip").args(args))?.ok()
}
