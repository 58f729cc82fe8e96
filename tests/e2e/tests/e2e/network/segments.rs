//! Segments between VMs and containers on two hosts, with the programs that a course runs on them.

use std::fs::File;
use std::net::UdpSocket;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use nube_e2e::lab::{self, Server};
use nube_e2e::{Probe, ctl, refuses};
use nube_harness::storage::text;
use nube_harness::{Cloud, run};
use nube_types::limits::SEGMENT_BROADCASTS_PER_SECOND_MAX;

fn launch<'a>(
    cloud: &'a Cloud,
    name: &'a str,
    image: &str,
    node: &str,
    segments: &[&str],
) -> Result<Server<'a>> {
    let segments = String::from_iter(
        segments
            .iter()
            .map(|segment| format!(" --segment {segment}")),
    );
    ctl(
        cloud,
        &format!(
            "launch {image} --name {name} --node {node} --wait running --no-way-out{segments}"
        ),
    )?;
    let server = Server {
        cloud,
        project: "default",
        name,
    };
    server.await_output("echo up", "up")?;
    Ok(server)
}

fn create_segments(cloud: &Cloud, names: &[&str]) -> Result<()> {
    names
        .iter()
        .try_for_each(|name| ctl(cloud, &format!("segment create {name}")).map(drop))
}

fn start_ospf(router: Server<'_>, number: u8, interfaces: [(&str, &str); 2]) -> Result<()> {
    let mut config =
        format!("router ospf\n ospf router-id 10.9.0.{number}\n network 10.8.0.0/15 area 0\n");
    router.run(&format!(
        "ip address add 10.9.0.{number}/32 dev lo; sysctl -w net.ipv4.ip_forward=1"
    ))?;
    for (interface, network) in interfaces {
        router.run(&format!(
            "ip address add {network}.{number}/24 dev {interface}"
        ))?;
        config += &format!(
            "interface {interface}\n ip ospf network point-to-point\n ip ospf hello-interval 1\n ip ospf dead-interval 4\n"
        );
    }
    router.run(&format!("sed -i s/ospfd=no/ospfd=yes/ /etc/frr/daemons; echo '{config}' >/etc/frr/frr.conf; systemctl start frr")).map(drop)
}

fn start_vrrp(router: Server<'_>, number: u8) -> Result<()> {
    let priority = 200 - number;
    let config = format!(
        "vrrp_instance lan {{\n interface eth1\n virtual_router_id 7\n priority {priority}\n virtual_ipaddress {{\n 192.168.1.254/24\n }}\n}}"
    );
    router.run(&format!("ip address add 192.168.1.{number}/24 dev eth1; echo '{config}' >/etc/keepalived/keepalived.conf; systemctl start keepalived")).map(drop)
}

/// Checks what the VM and the routers get from each other, before and after a cable is unplugged.
fn check_services(vm: Server<'_>, r1: Server<'_>, r2: Server<'_>) -> Result<()> {
    let cloud = vm.cloud;
    vm.await_output(
        "udhcpc -i eth1 -n -q -s /usr/bin/lease 2>&1",
        "lease of 192.168.1.100 obtained",
    )?;
    for router in [r1, r2] {
        router.await_output(
            "ping -c 1 -W 1 -M do -s 1472 192.168.1.100",
            "1480 bytes from",
        )?;
    }

    r1.await_output("ip route get 10.9.0.2", "dev eth2")?;
    ctl(cloud, "segment unplug r2 eth2")?;
    r1.await_output("ip route get 10.9.0.2", "dev eth3")?;
    r1.await_answer("-I 10.9.0.1 10.9.0.2")?;
    ctl(cloud, "segment plug r2 eth2")?;

    let holds_address = "ip address show eth1 | grep -c 192.168.1.254 || true";
    r2.await_output(holds_address, "0")?;
    vm.await_answer("192.168.1.254")?;
    ctl(cloud, "segment unplug r1 eth1")?;
    r2.await_output(holds_address, "1")?;
    vm.await_answer("192.168.1.254")?;
    vm.await_silence("192.168.1.1")?;
    ctl(cloud, "segment plug r1 eth1")?;
    vm.await_answer("192.168.1.1")
}

#[test]
#[ignore = "suite network"]
fn dhcp_ospf_and_vrrp_cross_two_hosts_and_go_on_after_a_move() -> Result<()> {
    let cloud = lab::cloud(2, &["network-lab", "micro"])?;
    create_segments(&cloud, &["lan", "direct", "west", "east"])?;
    let r1 = launch(
        &cloud,
        "r1",
        "network-lab",
        "node-1",
        &["lan", "direct", "west"],
    )?;
    let r2 = launch(
        &cloud,
        "r2",
        "network-lab",
        "node-2",
        &["lan", "direct", "east"],
    )?;
    let r3 = launch(&cloud, "r3", "network-lab", "node-2", &["west", "east"])?;
    let vm = launch(&cloud, "vm", "micro", "node-2", &["lan"])?;
    start_ospf(r1, 1, [("eth2", "10.8.1"), ("eth3", "10.8.2")])?;
    start_ospf(r2, 2, [("eth2", "10.8.1"), ("eth3", "10.8.3")])?;
    start_ospf(r3, 3, [("eth1", "10.8.2"), ("eth2", "10.8.3")])?;
    start_vrrp(r1, 1)?;
    start_vrrp(r2, 2)?;
    r1.run("dnsmasq --interface=eth1 --dhcp-range=192.168.1.100,192.168.1.100 --no-ping")?;
    vm.run(r#"printf '#!/bin/sh\n[ $1 != bound ] || ifconfig eth1 $ip\n' >/usr/bin/lease; chmod +x /usr/bin/lease; ip link set eth1 up"#)?;
    check_services(vm, r1, r2)?;

    let boot = vm.run("cat /proc/sys/kernel/random/boot_id")?;
    ctl(&cloud, "move vm --to node-1")?;
    vm.await_output("cat /proc/sys/kernel/random/boot_id", &boot)?;
    check_services(vm, r1, r2)?;

    ctl(&cloud, "sleep vm")?;
    ctl(&cloud, "wake vm")?;
    vm.await_answer("192.168.1.2")?;
    let macs = "cat /sys/class/net/eth[12]/address";
    let before = r3.run(macs)?;
    ctl(&cloud, "move r3 --to node-1")?;
    r3.await_output(macs, &before)?;
    r3.run("ip address replace 10.8.3.3/24 dev eth2")?;
    r3.await_answer("10.8.3.2")?;
    cloud.verify_bill()
}

/// Installs `guest/frames.rs` in the server as the program `frames`.
fn put_sender(server: Server<'_>) -> Result<()> {
    let path = server.cloud.scratch().join("frames");
    Probe::compile(
        &Path::new(env!("CARGO_MANIFEST_DIR")).join("guest/frames.rs"),
        &path,
    )?;
    ctl(
        server.cloud,
        &format!("cp {} {}:/usr/bin/frames", path.display(), server.name),
    )
    .map(drop)
}

#[test]
#[ignore = "suite network"]
fn every_kind_of_frame_passes_unchanged_and_no_host_speaks() -> Result<()> {
    // Each is the destination, the source and what follows them.
    const HEADERS: [(&str, &str); 8] = [
        ("unknown unicast", "02aaaaaaaaaa 02bbbbbbbbbb 88b5"),
        ("multicast", "01005e000012 02bbbbbbbbbb 88b5"),
        ("VLAN", "ffffffffffff 02bbbbbbbbbb 8100a064 88b5"),
        (
            "two tags",
            "ffffffffffff 02bbbbbbbbbb 88a80007 81000064 88b5",
        ),
        ("spanning tree", "0180c2000000 02bbbbbbbbbb 05dc 424203"),
        ("LACP", "0180c2000002 02bbbbbbbbbb 8809"),
        ("802.1X", "0180c2000003 02bbbbbbbbbb 888e"),
        ("LLDP", "0180c200000e 02bbbbbbbbbb 88cc"),
    ];
    let cloud = lab::cloud(2, &["micro-container"])?;
    ctl(&cloud, "uplink set-mtu 1410")?;
    create_segments(&cloud, &["lan", "other"])?;
    let sender = launch(&cloud, "sender", "micro-container", "node-1", &["lan"])?;
    let near = launch(
        &cloud,
        "near",
        "micro-container",
        "node-1",
        &["lan", "other"],
    )?;
    let far = launch(
        &cloud,
        "far",
        "micro-container",
        "node-2",
        &["lan", "other"],
    )?;
    put_sender(sender)?;
    for (number, server) in [sender, near, far].into_iter().enumerate() {
        server.run(&format!(
            "sysctl -w net.ipv6.conf.all.disable_ipv6=1; ip address add 10.5.0.{}/24 dev eth1",
            number + 1
        ))?;
    }
    sender.await_answer("10.5.0.3")?;

    let captures = [
        near.capture("eth1", 8)?,
        far.capture("eth1", 8)?,
        far.capture("eth2", 8)?,
    ];
    let mut sent = Vec::new();
    for (name, header) in HEADERS {
        // A tag comes on top of the 1,500 bytes of an untagged frame.
        let mut frame = hex::decode(header.replace(' ', ""))?;
        frame.resize(if name == "VLAN" { 1518 } else { 1514 }, b'.');
        sender.run(&format!("frames eth1 {} 1", hex::encode(&frame)))?;
        sent.push((name, frame));
    }
    let [at_near, at_far, elsewhere] = captures.map(lab::Capture::frames);
    for received in [at_near?, at_far?] {
        for (name, frame) in &sent {
            assert_eq!(
                received.iter().filter(|other| *other == frame).count(),
                1,
                "{name}"
            );
        }
    }
    assert_eq!(
        elsewhere?.len(),
        0,
        "frames on a segment where nobody speaks"
    );
    Ok(())
}

#[test]
#[ignore = "suite network"]
fn a_flood_and_a_loop_stay_on_their_segments() -> Result<()> {
    const SECONDS: u32 = 5;
    let cloud = lab::cloud(2, &["micro-container"])?;
    create_segments(&cloud, &["a", "b", "calm"])?;
    let one = launch(&cloud, "one", "micro-container", "node-1", &["a", "b"])?;
    let two = launch(&cloud, "two", "micro-container", "node-2", &["a", "b"])?;
    let calm = launch(&cloud, "calm-1", "micro-container", "node-1", &["calm"])?;
    launch(&cloud, "calm-2", "micro-container", "node-2", &["calm"])?
        .run("ip address add 10.5.0.2/24 dev eth1")?;
    calm.run("ip address add 10.5.0.1/24 dev eth1")?;
    put_sender(one)?;

    let broadcast = format!(
        "ffffffffffff02bbbbbbbbbb88b5{}",
        hex::encode("flood").repeat(10)
    );
    let (flooded, beside) = (
        two.capture("eth1", SECONDS)?,
        calm.capture("eth1", SECONDS)?,
    );
    let flooded = std::thread::spawn(|| flooded.count("flood"));
    one.run(&format!("frames eth1 {broadcast} 300000"))?;
    let passed = flooded.join().expect("a count")?;
    let limit = SEGMENT_BROADCASTS_PER_SECOND_MAX * (SECONDS + 1);
    ensure!(
        (1..limit as usize).contains(&passed),
        "{passed} of the flood have passed"
    );
    assert_eq!(beside.count("flood")?, 0);

    for bridge in [one, two] {
        bridge.run(
            "brctl addbr br0; brctl addif br0 eth1; brctl addif br0 eth2; ip link set br0 up",
        )?;
    }
    let looping = two.capture("eth2", 3)?;
    one.run(&format!("frames br0 {broadcast} 10"))?;
    ensure!(looping.count("flood")? > 20, "the frames do not circle");
    calm.await_output("ping -c 3 -W 2 10.5.0.2", " 0% packet loss")?;
    ctl(&cloud, "delete one two --yes --wait")?;
    ctl(&cloud, "segment delete a")?;
    refuses(&cloud, "segment delete calm", "calm-1")
}

#[test]
#[ignore = "suite network"]
fn only_an_allowed_container_on_a_segment_configures_its_network() -> Result<()> {
    let cloud = lab::cloud(1, &["micro-container"])?;
    create_segments(&cloud, &["lan"])?;
    let wired = launch(&cloud, "wired", "micro-container", "node-1", &["lan"])?;
    let plain = Server {
        name: "plain",
        ..wired
    };
    let open = Server {
        name: "open",
        ..wired
    };
    ctl(&cloud, "launch micro-container --name plain --wait running")?;
    ctl(
        &cloud,
        "launch micro-container --name open --segment lan --wait running",
    )?;
    let configure = "ip address add 10.5.0.9/24 dev eth0 && sysctl -w net.ipv4.ip_forward=1";
    wired.run(configure)?;
    ensure!(
        plain.run(configure).is_err(),
        "a container without a segment"
    );

    // A route that the guest adds opens no way out, and `exec` works without the guest's network.
    let address = text(&cloud.json(&["show", "plain"])?, "private_ip")?;
    open.await_answer(&address)?;
    wired.run("ip route replace default via 10.0.0.1 dev eth0 onlink")?;
    wired.await_silence(&address)?;
    wired.run("ip link delete eth1; ip link set eth0 down")?;
    wired.await_output("echo alive", "alive")?;
    ctl(&cloud, "reboot wired")?;
    wired.await_output("ls /sys/class/net", "eth1")?;

    ctl(&cloud, "lab allow --revoke")?;
    cloud.wait_state("wired", "INSTANCE_STATE_STOPPED")?;
    plain.await_output("echo alive", "alive")?;
    ctl(&cloud, "segment plug wired eth2 lan")?;
    ctl(&cloud, "start wired")?;
    wired.await_output("ls /sys/class/net", "eth2")?;
    ensure!(
        wired.run(configure).is_err(),
        "after the permission has ended"
    );
    Ok(())
}

/// Finds the namespace with a host's end of the tunnels by its address.
fn tunnel_namespace(address: &str) -> Result<String> {
    let names = std::fs::read_dir("/run/netns")?
        .flatten()
        .map(|entry| entry.file_name().to_string_lossy().into_owned());
    let has_address = |name: &String| {
        // Another cluster's namespace may be gone by now.
        let shown = run(Command::new("ip").args(["-n", name, "address", "show", "to", address]));
        shown.is_ok_and(|shown| shown.out.contains(address))
    };
    names
        .filter(|name| name.ends_with("-hosts"))
        .find(has_address)
        .context("no tunnel")
}

/// Sends a frame with the host's name to each of the first segments, from the host's end of the tunnel.
fn forge_from(cloud: &Cloud, host: &str, target: &str) -> Result<()> {
    const SEGMENT_NUMBER_MAX: u32 = 16;
    let nodes = cloud.json(&["node", "list"])?["nodes"].take();
    let field = |name: &str, field: &str| {
        let node = nodes
            .as_array()
            .into_iter()
            .flatten()
            .find(|node| node["name"] == name);
        text(node.context("the host")?, field)
    };
    let namespace = File::open(
        Path::new("/run/netns").join(tunnel_namespace(&field(host, "overlay_address")?)?),
    )?;
    let open = std::thread::spawn(move || {
        // SAFETY: the descriptor is open, and only this thread changes its namespace.
        ensure!(
            unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) } == 0,
            "setns"
        );
        Ok(UdpSocket::bind("0.0.0.0:0")?)
    });
    let socket = open.join().expect("a socket")?;
    let target = format!("{}:8472", field(target, "overlay_address")?);
    for number in 1..=SEGMENT_NUMBER_MAX {
        let headers = format!("08000000{number:06x}00ffffffffffff02bbbbbbbbbb88b5");
        socket.send_to(
            &[hex::decode(headers)?, host.repeat(10).into_bytes()].concat(),
            &target,
        )?;
    }
    Ok(())
}

#[test]
#[ignore = "suite network"]
fn only_a_host_with_an_interface_on_a_segment_can_send_to_it() -> Result<()> {
    let cloud = lab::cloud(3, &["micro-container"])?;
    create_segments(&cloud, &["lan", "other"])?;
    let victim = launch(
        &cloud,
        "victim",
        "micro-container",
        "node-1",
        &["lan", "other"],
    )?;
    let peer = launch(&cloud, "peer", "micro-container", "node-2", &["lan"])?;
    let outsider = launch(&cloud, "outsider", "micro-container", "node-3", &["other"])?;
    victim.run("ip address add 10.5.0.1/24 dev eth1; ip address add 10.6.0.1/24 dev eth2")?;
    for (server, network) in [(peer, "10.5.0"), (outsider, "10.6.0")] {
        server.run(&format!("ip address add {network}.2/24 dev eth1"))?;
        server.await_answer(&format!("{network}.1"))?;
    }

    for (host, expected) in [("node-2", (1, 0)), ("node-3", (0, 1))] {
        let (lan, other) = (victim.capture("eth1", 5)?, victim.capture("eth2", 5)?);
        forge_from(&cloud, host, "node-1")?;
        assert_eq!((lan.count(host)?, other.count(host)?), expected, "{host}");
    }
    Ok(())
}
