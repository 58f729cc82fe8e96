//! Private networks across hosts. Two projects use the same address range on the same two hosts.
//! Each reaches its own guests by address and name, and never the other's.

use std::net::UdpSocket;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use nube_e2e::Probe;
use nube_e2e::listener::Listener;
use nube_e2e::outsider::Outsider;
use nube_e2e::web::Login;
use nube_harness::storage::text;
use nube_harness::{Cloud, PATIENCE, Size, eventually, image, run};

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

/// `cloudctl`'s exit code for what does not exist, or is not the caller's.
const EXIT_NOT_FOUND: i32 = 3;
/// The second guest of each project.
const VICTIM: &str = "10.0.0.11";
const HONEST: &str = "nube-spoof-honest";
/// What the pings of each project carry: a byte for `ping -p`, and the text that it makes.
const RED: (&str, &str) = ("52", "RRRRRRRRRRRRRRRR");
const BLUE: (&str, &str) = ("42", "BBBBBBBBBBBBBBBB");

/// Runs commands in one project.
struct Tenant<'a> {
    cloud: &'a Cloud,
    project: &'a str,
    image: &'a str,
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
        let image = image(self.image)?;
        self.ctl(&["image", "import", image.to_str().context("a path")?])?;
        self.ctl(&["ssh-key", "generate", "me"])?;
        self.ctl(&["network", "create", "lab", "--cidr", "10.0.0.0/24"])?;
        // Or the security group would drop what is forged, in place of the guards under test.
        let open = "security-group add-rule default --protocol udp --port 4000 --from 0.0.0.0/0";
        self.ctl(&Vec::from_iter(open.split(' ')))?;
        Ok(())
    }

    /// Two guests on two hosts, with the addresses .10 and .11.
    fn launch(&self) -> anyhow::Result<()> {
        let mut hosts = Vec::new();
        for (name, ip) in [("one", "10.0.0.10"), ("two", "10.0.0.11")] {
            let place = ["--network", "lab", "--ip", ip];
            self.ctl(&[&["launch", self.image, "--name", name], &place[..]].concat())?;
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

    /// Listens in the second guest.
    fn listen(&self, texts: &[&str]) -> anyhow::Result<Listener> {
        let login = ["--project", self.project, "ssh", "two", "--", "./probe"];
        Listener::start(self.cloud.command(&login)?, texts)
    }

    fn send(&self, kind: &str) -> anyhow::Result<()> {
        let sent = self.ssh("one", &["./probe", "send", "eth0", kind, VICTIM])?;
        anyhow::ensure!(sent == "sent 20", "{kind}: {sent}");
        Ok(())
    }

    fn ping(&self, byte: &str) -> anyhow::Result<()> {
        let ping = ["ping", "-c", "1", "-W", "60", "-p", byte, VICTIM];
        self.ssh("one", &ping).map(drop)
    }

    fn ipv6(&self, guest: &str) -> anyhow::Result<String> {
        let shown = self.ctl(&["show", guest, "-o", "json"])?;
        let shown: serde_json::Value = serde_json::from_str(&shown)?;
        Ok(shown["ipv6"].as_str().context("ipv6")?.to_owned())
    }
}

/// Creates the projects `red` and `blue`, and waits until the two guests of each reach each other.
fn two_projects<'a>(cloud: &'a Cloud, image: &'a str) -> anyhow::Result<[Tenant<'a>; 2]> {
    cloud.ctl(&["project", "create", "red"])?;
    cloud.ctl(&["project", "create", "blue"])?;
    let tenant = |project| Tenant {
        cloud,
        project,
        image,
    };
    let red = tenant("red");
    let blue = tenant("blue");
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
    }
    Ok([red, blue])
}

#[test]
#[ignore = "tests/run"]
fn a_project_neither_sees_nor_reaches_the_containers_of_another() -> anyhow::Result<()> {
    let cloud = Cloud::up_bare(SIZE)?;
    let [red, blue] = two_projects(&cloud, "micro-container")?;
    let probe = Probe::build(&cloud)?;
    red.put(&probe, "two")?;
    blue.put(&probe, "two")?;
    each_address_leads_to_the_own_project(&red, &blue)?;

    let login = Login::create(&cloud, "alice", "admin", &["--project", "red"])?;
    let show = |side: &Tenant<'_>| {
        let id = text(&side.json(&["show", "one"])?, "id")?;
        let as_alice = ["--config", &login.config, "--project", side.project];
        cloud.try_ctl(&[&as_alice[..], &["show", &id]].concat())
    };
    show(&red)?.ok()?;
    show(&blue)?.refused(EXIT_NOT_FOUND).map(drop)
}

#[test]
#[ignore = "suite network"]
fn equal_ranges_of_two_projects_reach_their_own_and_never_meet() -> anyhow::Result<()> {
    let cloud = Cloud::up_bare(SIZE)?;
    let [red, blue] = two_projects(&cloud, "micro")?;
    let probe = Probe::build(&cloud)?;
    for (side, guest) in [(&red, "one"), (&red, "two"), (&blue, "two")] {
        side.put(&probe, guest)?;
    }
    each_address_leads_to_the_own_project(&red, &blue)?;
    nothing_forged_arrives(&red, &blue)?;
    an_outsider_cannot_read_or_inject(&red, &probe)?;
    a_host_gets_another_key(&cloud, &red)
}

/// A peer on the underlay network can neither read guest traffic nor inject packets by spoofing a
/// host's address.
fn an_outsider_cannot_read_or_inject(red: &Tenant<'_>, probe: &Probe) -> anyhow::Result<()> {
    let own = red.host("one")?;
    let host = red.host("two")?;
    let outsider = Outsider::beside(&host)?;
    let on_the_wire = Listener::start(outsider.probe(probe), &[HONEST, "in clear"])?;
    let guest = red.listen(&[HONEST])?;
    red.send("honest")?;
    guest.others_than(HONEST)?;
    UdpSocket::bind("0.0.0.0:0")?.send_to(b"in clear", (host.as_str(), 9))?;
    let read = on_the_wire.others_than("in clear")?;
    assert!(read.is_empty(), "an outsider can read guest traffic");

    let number = red.json(&["network", "show", "lab"])?["number"].to_string();
    let guest = red.listen(&[HONEST, "nube-spoof-vxlan"])?;
    let before = refused_by_the_host(red, "two")?;
    let pretend = ["pretend", "eth0", &own, &host, &number, "10.0.0.10", VICTIM];
    let sent = run(outsider.probe(probe).args(pretend))?.ok()?;
    assert_eq!(sent.trim(), "sent 20");
    red.send("honest")?;
    let injected = guest.others_than(HONEST)?;
    assert!(injected.is_empty(), "an outsider can inject packets");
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

fn each_address_leads_to_the_own_project(
    red: &Tenant<'_>,
    blue: &Tenant<'_>,
) -> anyhow::Result<()> {
    let both = [RED.1, BLUE.1];
    let listeners = [(red.listen(&both)?, RED.1), (blue.listen(&both)?, BLUE.1)];
    red.ping(RED.0)?;
    blue.ping(BLUE.0)?;
    for (listener, own) in listeners {
        let others = listener.others_than(own)?;
        assert!(others.is_empty(), "{others:?} reached another project");
    }
    Ok(())
}

/// Sends each kind of frame to a guest in the same project, while that guest and the other
/// project's guest with the same address listen.
fn nothing_forged_arrives(red: &Tenant<'_>, blue: &Tenant<'_>) -> anyhow::Result<()> {
    let markers = FORBIDDEN.map(|kind| format!("nube-spoof-{kind}"));
    let texts = Vec::from_iter(markers.iter().map(String::as_str).chain([HONEST, BLUE.1]));
    let own = red.listen(&texts)?;
    let other = blue.listen(&texts)?;
    for kind in FORBIDDEN {
        if kind != "vxlan" {
            red.send(kind)?;
            continue;
        }
        // A VXLAN packet is addressed to the target's host.
        let own = red.host("one")?;
        let host = red.host("two")?;
        let number = red.json(&["network", "show", "lab"])?["number"].to_string();
        let forge = ["./probe", "forge", "eth0", &own, &host, &number, VICTIM];
        assert_eq!(red.ssh("one", &forge)?, "sent 20");
    }
    red.send("honest")?;
    let delivered = own.others_than(HONEST)?;
    assert!(delivered.is_empty(), "{delivered:?} was delivered");
    blue.ping(BLUE.0)?;
    let leaked = other.others_than(BLUE.1)?;
    assert!(leaked.is_empty(), "{leaked:?} reached another project");
    Ok(())
}
