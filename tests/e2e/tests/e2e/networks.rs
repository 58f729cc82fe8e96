//! Private networks across hosts. Two projects use the same address range on the same two hosts.
//! Each reaches its own guests by address and name, and never the other's.

use std::net::UdpSocket;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use nube_e2e::outsider::Outsider;
use nube_e2e::{Background, Probe};
use nube_harness::{Cloud, PATIENCE, Size, eventually, micro_image, run};

const SIZE: Size = Size {
    controllers: 1,
    nodes: 2,
};
/// The kinds of frame that a guest may not send.
const FORBIDDEN: [&str; 10] = [
    "mac",
    "ip",
    "arp",
    "nd",
    "ra",
    "dhcp",
    "vlan",
    "qinq",
    "ethertype",
    "vxlan",
];

/// The second guest of each project.
const VICTIM: &str = "10.0.0.11";
const LISTEN_S: &str = "6";
/// The time allowed for a listening probe to start.
const LISTENER_START: Duration = Duration::from_millis(2_500);

/// Runs commands in one project.
struct Tenant<'a> {
    cloud: &'a Cloud,
    project: &'a str,
}

impl Tenant<'_> {
    fn ctl(&self, args: &[&str]) -> anyhow::Result<String> {
        self.cloud
            .ctl(&[&["--project", self.project], args].concat())
    }

    fn ssh(&self, guest: &str, command: &[&str]) -> anyhow::Result<String> {
        let login = ["ssh", guest, "--"];
        Ok(self.ctl(&[&login[..], command].concat())?.trim().to_owned())
    }

    fn settle(&self) -> anyhow::Result<()> {
        let image = micro_image()?;
        self.ctl(&["image", "import", image.to_str().context("a path")?])?;
        self.ctl(&["ssh-key", "generate", "me"])?;
        self.ctl(&["network", "create", "lab", "--cidr", "10.0.0.0/24"])?;
        Ok(())
    }

    /// Two guests on two hosts, with the addresses .10 and .11.
    fn launch(&self) -> anyhow::Result<()> {
        let mut hosts = Vec::new();
        for (name, ip) in [("one", "10.0.0.10"), ("two", "10.0.0.11")] {
            let place = ["--network", "lab", "--ip", ip];
            self.ctl(&[&["launch", "micro", "--name", name], &place[..]].concat())?;
            let shown = self.ctl(&["show", name, "-o", "json"])?;
            let shown: serde_json::Value = serde_json::from_str(&shown)?;
            assert_eq!(shown["private_ip"], ip);
            hosts.push(shown["node_name"].as_str().context("a host")?.to_owned());
        }
        assert_ne!(hosts[0], hosts[1], "they must be on two hosts");
        Ok(())
    }

    fn json(&self, args: &[&str]) -> anyhow::Result<serde_json::Value> {
        let text = self.ctl(&[args, &["-o", "json"]].concat())?;
        Ok(serde_json::from_str(&text)?)
    }

    fn host_name(&self, guest: &str) -> anyhow::Result<String> {
        let shown = self.json(&["show", guest])?;
        Ok(shown["node_name"].as_str().context("a host")?.to_owned())
    }

    /// The underlay address of a guest's host.
    fn host(&self, guest: &str) -> anyhow::Result<String> {
        let name = self.host_name(guest)?;
        let node = self.cloud.json(&["node", "list"])?;
        let nodes = node["nodes"].as_array().context("nodes")?;
        let found = nodes.iter().find(|node| node["name"] == name.as_str());
        let address = &found.context("its host")?["overlay_address"];
        Ok(address.as_str().context("overlay_address")?.to_owned())
    }

    fn put(&self, probe: &Probe, guest: &str) -> anyhow::Result<()> {
        let here = probe.path().to_str().context("a path")?;
        self.ctl(&["scp", here, &format!("{guest}:probe")])?;
        Ok(())
    }

    /// Starts counting frames of this kind in the second guest.
    fn listen(&self, kind: &str) -> anyhow::Result<Background> {
        let marker = format!("nube-spoof-{kind}");
        let login = ["--project", self.project, "ssh", "two", "--", "./probe"];
        let listen = ["listen", "eth0", LISTEN_S, &marker];
        Background::new(&mut self.cloud.command(&[&login[..], &listen].concat())?)
    }

    fn ipv6(&self, guest: &str) -> anyhow::Result<String> {
        let shown = self.ctl(&["show", guest, "-o", "json"])?;
        let shown: serde_json::Value = serde_json::from_str(&shown)?;
        Ok(shown["ipv6"].as_str().context("ipv6")?.to_owned())
    }
}

#[test]
fn equal_ranges_of_two_projects_reach_their_own_and_never_meet() -> anyhow::Result<()> {
    let cloud = Cloud::up_bare(SIZE)?;
    cloud.ctl(&["project", "create", "red"])?;
    cloud.ctl(&["project", "create", "blue"])?;
    let tenant = |project| Tenant {
        cloud: &cloud,
        project,
    };
    let (red, blue) = (tenant("red"), tenant("blue"));
    for side in [&red, &blue] {
        side.settle()?;
        side.launch()?;
    }
    for side in [&red, &blue] {
        let v6 = side.ipv6("two")?;
        for target in ["10.0.0.11", "two.lab.internal", &v6] {
            // `launch` does not wait until the other host knows of the guest.
            eventually(target, PATIENCE, || {
                let said = side.ssh("one", &["ping", "-c", "2", "-W", "5", target])?;
                anyhow::ensure!(said.contains(" 0% packet loss"), "{said}");
                Ok(())
            })?;
        }
        // The same address reaches a different guest in each project.
        let name = side.ssh("one", &["hostname"])?;
        assert_eq!(name, "one");
    }
    let probe = Probe::build(&cloud)?;
    for (side, guest) in [(&red, "one"), (&red, "two"), (&blue, "two")] {
        side.put(&probe, guest)?;
    }
    nothing_forged_arrives(&red, &blue)?;
    an_outsider_cannot_read_or_inject(&red, &probe)?;
    a_host_gets_another_key(&cloud, &red)
}

/// A peer on the underlay network can neither read guest traffic nor inject packets by spoofing a
/// host's address.
fn an_outsider_cannot_read_or_inject(red: &Tenant<'_>, probe: &Probe) -> anyhow::Result<()> {
    let (own, host) = (red.host("one")?, red.host("two")?);
    let outsider = Outsider::beside(&host)?;
    let on_the_wire = |text| outsider.begin(probe, &["listen", "eth0", LISTEN_S, text]);
    // A slow login misses the listeners' time, so that is retried. A leak panics at once.
    eventually("the listeners hear the traffic", PATIENCE, || {
        let (of_guests, in_clear) = (on_the_wire("nube-spoof-honest")?, on_the_wire("in clear")?);
        let guest = red.listen("honest")?;
        std::thread::sleep(LISTENER_START);
        red.ssh("one", &["./probe", "send", "eth0", "honest", VICTIM])?;
        UdpSocket::bind("0.0.0.0:0")?.send_to(b"in clear", (host.as_str(), 9))?;
        let (guest, in_clear) = (received(guest)?, received(in_clear)?);
        let of_guests = received(of_guests)?;
        assert_eq!(of_guests, 0, "an outsider can read guest traffic");
        anyhow::ensure!(guest > 0, "nothing passed between the hosts");
        anyhow::ensure!(in_clear > 0, "the outsider captured nothing");
        Ok(())
    })?;

    let number = red.json(&["network", "show", "lab"])?["number"].to_string();
    let guest = red.listen("vxlan")?;
    let before = refused_by_the_host(red, "two")?;
    std::thread::sleep(LISTENER_START);
    let pretend = ["pretend", "eth0", &own, &host, &number, "10.0.0.10", VICTIM];
    let sent = outsider.begin(probe, &pretend)?.answer()?;
    assert_eq!(sent, "sent 20");
    assert_eq!(received(guest)?, 0, "an outsider can inject packets");
    assert_eq!(refused_by_the_host(red, "two")?, before + 20);
    Ok(())
}

/// How many overlay packets with a spoofed host address the guest's host has dropped.
fn refused_by_the_host(side: &Tenant<'_>, guest: &str) -> anyhow::Result<u64> {
    let agent = side.cloud.process(&side.host_name(guest)?)?;
    let mut nft = Command::new("nsenter");
    nft.arg(format!("--net=/proc/{}/ns/net", agent.pid));
    let text = run(nft.args(["nft", "--json", "list", "counters"]))?.ok()?;
    let all: serde_json::Value = serde_json::from_str(&text)?;
    let counters = all["nftables"].as_array().context("a list")?.iter();
    let mut packets = counters
        .map(|entry| &entry["counter"])
        .filter(|counter| counter["name"] == "overlay")
        .filter_map(|counter| counter["packets"].as_u64());
    packets.next().context("its counter")
}

/// Key rotation: the operator deletes a host's key, the restarted agent generates a new one, and
/// the controllers distribute it. Guests can then communicate again.
fn a_host_gets_another_key(cloud: &Cloud, red: &Tenant<'_>) -> anyhow::Result<()> {
    let host = red.host_name("one")?;
    let keys = cloud.dir().join(&host).join("data/networks/keys.json");
    let before = std::fs::read(&keys).with_context(|| keys.display().to_string())?;
    cloud.process(&host)?.kill()?;
    std::fs::remove_file(&keys)?;
    cloud.start()?;
    eventually("guests reach each other", Duration::from_secs(60), || {
        let said = red.ssh("one", &["ping", "-c", "1", "-W", "2", VICTIM])?;
        anyhow::ensure!(said.contains(" 0% packet loss"), "{said}");
        Ok(())
    })?;
    assert_ne!(std::fs::read(&keys)?, before);
    Ok(())
}

/// Sends each kind of frame to a guest in the same project, while that guest and the other
/// project's guest with the same address listen.
fn nothing_forged_arrives(red: &Tenant<'_>, blue: &Tenant<'_>) -> anyhow::Result<()> {
    let delivered = |kind: &str| -> anyhow::Result<u64> {
        let (own, other) = (red.listen(kind)?, blue.listen(kind)?);
        std::thread::sleep(LISTENER_START);
        let sent = match kind {
            // A VXLAN packet is addressed to the target's host.
            "vxlan" => {
                let (own, host) = (red.host("one")?, red.host("two")?);
                let number = red.json(&["network", "show", "lab"])?["number"].to_string();
                let forge = ["./probe", "forge", "eth0"];
                red.ssh(
                    "one",
                    &[&forge[..], &[&own, &host, &number, VICTIM]].concat(),
                )?
            }
            _ => red.ssh("one", &["./probe", "send", "eth0", kind, VICTIM])?,
        };
        assert_eq!(sent, "sent 20", "{kind}");
        let (own, other) = (received(own)?, received(other)?);
        assert_eq!(other, 0, "{kind} reached another project");
        Ok(own)
    };
    // A slow login misses the listener's time.
    eventually("valid packets arrive", PATIENCE, || {
        anyhow::ensure!(delivered("honest")? > 0, "none did");
        Ok(())
    })?;
    for kind in FORBIDDEN {
        assert_eq!(delivered(kind)?, 0, "{kind} was delivered");
    }
    Ok(())
}

fn received(listener: Background) -> anyhow::Result<u64> {
    let text = listener.answer()?;
    text.parse().with_context(|| format!("received: {text}"))
}
