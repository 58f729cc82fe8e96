//! Nube beside a host's other network software: a resolver on loopback, a firewall that drops
//! forwarded packets, and a reload that flushes all rules.

use std::net::TcpListener;
use std::time::Duration;

use anyhow::Context;
use nube_e2e::{doctor, resolver};
use nube_harness::{Cloud, Internet, Size, eventually, isolated, shell};
use serde_json::Value;

const PATIENCE: Duration = Duration::from_secs(60);
/// Nothing listens there; the packets are only counted.
const PORT: u16 = 9;

#[test]
#[ignore = "suite network"]
fn guests_work_beside_other_network_software_and_never_reach_the_host() -> anyhow::Result<()> {
    isolated(|internet| {
        let cloud = Cloud::up(Size {
            controllers: 1,
            nodes: 1,
        })?;
        cloud.import("micro-container")?;
        resolver::on_loopback(&cloud)?;
        let server = internet.run(|| Ok(TcpListener::bind((Internet::ADDRESS, 0))?))?;
        let port = server.local_addr()?.port();
        std::thread::spawn(move || server.incoming().for_each(drop));
        let probe = format!("server.example.test:{port}");

        let report = cloud.ctl(&["doctor", "--launch", "--probe", &probe])?;
        assert_eq!(report.matches("starts, resolves").count(), 2, "{report}");
        assert_no_instance(&cloud)?;
        cloud.ctl(&["image", "delete", "micro"])?;
        doctor_finds_dropped_forwarding(&cloud, &probe)?;

        cloud.ctl(&["launch", "micro-container", "--name", "box"])?;
        let limit = cloud.ssh("box", &["cat /proc/sys/user/max_inotify_instances"])?;
        assert_eq!(limit, "64", "one container cannot use up the host's");
        a_flush_opens_nothing(&cloud)?;
        let connect = format!("nc -w 10 {} {port} -e true", Internet::ADDRESS);
        eventually("NAT works again", PATIENCE, || {
            cloud.ssh("box", &[&connect])
        })?;
        cloud.verify_bill()
    })
}

fn assert_no_instance(cloud: &Cloud) -> anyhow::Result<()> {
    let list = cloud.json(&["ls"])?;
    assert_eq!(
        list["instances"].as_array().map_or(0, Vec::len),
        0,
        "{list:#}"
    );
    Ok(())
}

/// Runs a script in the node's network namespace.
fn on_node(cloud: &Cloud, script: &str) -> anyhow::Result<String> {
    nube_harness::on_node(cloud, "node-1", script)
}

fn doctor_finds_dropped_forwarding(cloud: &Cloud, probe: &str) -> anyhow::Result<()> {
    let chain = "add chain inet other pass { type filter hook forward priority 0; policy drop; }";
    on_node(cloud, &format!("nft 'add table inet other; {chain}'"))?;
    let check = eventually("doctor reports the firewall", PATIENCE, || {
        doctor::failure(cloud, &[], "node-1: forwarding")
    })?;
    let launch = ["--launch", "--probe", probe];
    let tried = doctor::failure(cloud, &launch, "node-1: container")?;
    assert_eq!(tried["found"], format!("no connection to {probe}"));
    assert_no_instance(cloud)?;
    for command in check["commands"].as_array().context("commands")? {
        on_node(cloud, command.as_str().context("a command")?)?;
    }
    eventually("doctor passes", PATIENCE, || cloud.ctl(&["doctor"]))?;
    cloud.ctl(&[&["doctor"], &launch[..]].concat()).map(drop)
}

/// The node's own addresses and its LAN gateway.
fn closed_addresses(cloud: &Cloud) -> anyhow::Result<Vec<String>> {
    let script = "ip -4 -o address | awk '$2 != \"lo\" { sub(\"/.*\", \"\", $4); print $4 }'
                  ip -4 route show default | awk '{ print $3 }'";
    let addresses: Vec<String> = on_node(cloud, script)?.lines().map(str::to_owned).collect();
    anyhow::ensure!(addresses.len() >= 3, "LAN, uplink, gateway: {addresses:?}");
    Ok(addresses)
}

fn packets(cloud: &Cloud, counter: &str) -> anyhow::Result<u64> {
    let text = on_node(cloud, &format!("nft -j list counter inet seen {counter}"))?;
    let listed: Value = serde_json::from_str(&text)?;
    let packets = listed["nftables"][1]["counter"]["packets"].as_u64();
    packets.with_context(|| text.clone())
}

fn await_packets(cloud: &Cloud, counter: &str, least: u64) -> anyhow::Result<()> {
    eventually(&format!("packets to {counter} addresses"), PATIENCE, || {
        anyhow::ensure!(packets(cloud, counter)? >= least, "too few");
        Ok(())
    })
}

/// The guest keeps sending, and the node counts what arrives while its agent is paused.
fn a_flush_opens_nothing(cloud: &Cloud) -> anyhow::Result<()> {
    let closed = closed_addresses(cloud)?.join(" ");
    let open = Internet::ADDRESS;
    let round = format!("for to in {closed} {open}; do nc -w 1 $to {PORT} & done; sleep 0.3");
    let tries = format!("(while :; do {round}; done) </dev/null >/dev/null 2>&1 &");
    cloud.ssh("box", &[&tries])?;
    let agent = cloud.process("node-1")?;
    agent.pause()?;
    let while_stopped = || {
        let count =
            format!("add rule inet seen arriving iifname \"nl-*\" tcp dport {PORT} ip daddr");
        let rules = format!(
            "flush ruleset; add table inet seen
             add counter inet seen open; add counter inet seen closed
             add chain inet seen arriving {{ type filter hook prerouting priority -400; }}
             {count} {open} counter name open; {count} != {open} counter name closed"
        );
        on_node(cloud, &format!("nft '{rules}'"))?;
        await_packets(cloud, "open", 8)?;
        anyhow::ensure!(packets(cloud, "closed")? == 0, "the guest reached the host");
        // Control: without the network's own table, the packets do arrive.
        shell(
            "for name in $(ls /run/netns); do
                 ip netns exec $name nft delete table inet nube_guard || true
             done",
        )?;
        await_packets(cloud, "closed", 1)
    };
    let result = while_stopped();
    agent.resume()?;
    result?;
    // Less than the minute after which the agent checks everything anyway.
    eventually("the host's rules are back", PATIENCE / 3, || {
        on_node(cloud, "nft list tables | grep nube")
    })
    .map(drop)
}
