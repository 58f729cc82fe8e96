//! External networks, and what the operator may get wrong.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use nube_e2e::AT_ONCE;
use nube_harness::{PATIENCE, eventually, on_node, shell, within};

use super::{ECHO, Site, WEB, connect, echoes, site};

/// Makes the client a machine in the LAN of a switch.
pub(super) fn plug_in(site: &Site<'_>, bridge: &str, address: &str) -> Result<()> {
    shell(&format!(
        "ip link add desk up master {bridge} type veth peer name lan netns nube-internet-{}",
        std::process::id()
    ))?;
    site.internet
        .run(|| {
            shell(&format!(
                "ip address add {address}/24 dev lan; ip link set lan up"
            ))
        })
        .map(drop)
}

#[test]
#[ignore = "CI"]
fn a_guest_has_an_address_in_the_hosts_lan() -> Result<()> {
    site(|site| {
        let lan = &site.lan;
        plug_in(site, &site.bridge, &format!("{lan}.100"))?;
        let add = |range, link| {
            format!("uplink add-network lan {lan}.{range} --interface {link} --router {lan}.1")
        };
        for (line, cause) in [
            (add("0/28", "eth0"), "contains the router"),
            (add("96/28", "eth0"), ".100 is in use on the LAN"),
            (add("224/27", "eth9"), "has no interface `eth9`"),
            (add("224/27", "../all"), "1 to 15 letters"),
            (format!("uplink add-ports {lan}.12 1-1000"), "needs port 22"),
            (
                format!("uplink add-ports {lan}.12 9100-9200"),
                "listens on port 9150",
            ),
            (
                format!("uplink add-ports {lan}.12 40000"),
                "its own connections",
            ),
            (format!("uplink add-ports {lan}.11 29999-30000"), "overlaps"),
            (
                format!("uplink add-ports {lan}.13 30000"),
                "neither on a reachable host",
            ),
            ("uplink set-mtu 1400".to_owned(), "IPv6 needs 1280"),
            ("uplink set-mtu 9000".to_owned(), "carries 1500 bytes"),
        ] {
            site.refuses(&line, cause)?;
        }
        on_node(
            &site.cloud,
            "node-2",
            &format!("ip address add {lan}.70/24 dev eth0"),
        )?;
        site.refuses(&add("64/28", "eth0"), ".70 of host `node-2`")?;
        for line in site
            .ctl("uplink suggest")?
            .lines()
            .filter_map(|line| line.strip_prefix("cloudctl "))
        {
            site.ctl(line)?;
        }
        site.internet
            .run(|| shell(&format!("ip address add {lan}.240/24 dev lan")))?;
        site.refuses(
            &format!("launch micro-container --network lan --ip {lan}.240"),
            "in use on the LAN",
        )?;

        site.launch("web", "micro-container --network lan --node node-1")?;
        let web = site.address("web", "private_ip", WEB)?;
        site.is_closed(web)?;
        site.open_to("0.0.0.0/0")?;
        site.reaches(web, "web")?;
        site.sees("web", format!("{lan}.100:9").parse()?, "refused")?;
        // These addresses belong to the controller, to the guest's host, and to another host as its
        // second address.
        for machine in [1, 11, 70] {
            site.is_hidden("web", &format!("{lan}.{machine}"))?;
        }
        site.ctl("uplink revoke lan default")?;
        site.is_withdrawn(web)?;
        site.ctl("delete web")?;
        within("the host's rules are gone", AT_ONCE, || {
            on_node(&site.cloud, "node-1", "! ip rule | grep ^780").map(drop)
        })
    })
}

/// The network is like a VLAN: the hosts have no address in it, and the client is its router.
#[test]
#[ignore = "suite network"]
fn a_guest_keeps_its_address_in_a_second_lan_through_a_live_move() -> Result<()> {
    site(|site| {
        shell("ip link add office up type bridge")?;
        plug_in(site, "office", "192.168.30.1")?;
        for node in ["node-1", "node-2"] {
            let pid = site.cloud.process(node)?.pid;
            shell(&format!(
                "ip link add {node} up master office type veth peer name eth1.30 netns {pid}"
            ))?;
            on_node(
                &site.cloud,
                node,
                "ip link set eth1.30 up; echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter",
            )?;
        }
        let add =
            "uplink add-network office 192.168.30.64/26 --interface eth1.30 --router 192.168.30.1";
        site.refuses(add, "prefix length")?;
        site.ctl(&format!("{add}/24"))?;
        site.ctl("uplink grant office default")?;
        site.cloud.import("micro")?;
        site.open_to("0.0.0.0/0")?;
        site.launch(
            "web",
            "micro --network office --node node-1 --label app=web",
        )?;
        site.launch("neighbor", "micro-container --node node-1")?;
        let web = site.address("web", "private_ip", WEB)?;
        site.reaches(web, "web")?;
        site.sees("neighbor", web, "silent")?;
        site.internet
            .run(|| shell("ip address add 203.0.113.9/32 dev lo"))?;
        site.sees("web", "203.0.113.9:9".parse()?, "refused")?;

        site.ctl("project create other")?;
        site.ctl("image share micro-container --with other")?;
        site.ctl("uplink grant office other")?;
        site.ctl("--project other launch default/micro-container --name peer --network office --node node-1")?;
        let peer = site.address("peer --project other", "private_ip", 22)?;
        ensure!(peer.ip() != web.ip());
        site.sees("web", peer, "silent")?;
        site.ctl(
            "--project other security-group add-rule default --protocol any --from 192.168.30.0/24",
        )?;
        site.sees("web", peer, "open")?;

        let open = site.internet.run(|| connect((web.ip(), ECHO).into()))?;
        site.ctl("move web --to node-2")?;
        site.reaches(web, "web")?;
        echoes(&open)?;
        site.sees("web", peer, "open")?;

        let front = site.json(&format!("load-balancer create front --network office --listener tcp:80:{ECHO} --target-label app=web"))?;
        let front = SocketAddr::new(
            nube_harness::storage::text(&front, "private_ip")?.parse()?,
            80,
        );
        site.internet.run(|| {
            eventually("the balancer answers", PATIENCE, || {
                echoes(&connect(front)?)
            })
        })?;
        on_node(&site.cloud, "node-1", "ip link delete eth1.30")?;
        let report = site.cloud.try_ctl(&["doctor", "-o", "json"])?.out;
        ensure!(report.contains("`node-1` has no interface"), "{report}");
        Ok(())
    })
}
