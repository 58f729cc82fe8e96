//! Exposed ports and public IPv6.

use std::net::{SocketAddr, UdpSocket};

use anyhow::{Result, ensure};
use nube_e2e::AT_ONCE;
use nube_harness::storage::text;
use nube_harness::{Cloud, PATIENCE, Size, eventually, on_node, shell, within};

use super::{CLIENT_V6, DOWNLOAD, ECHO, SILENCE, Site, WEB, connect, echoes, site};

/// Sets up the network as a hosting provider does: the /64 is routed to the first host, which has
/// an address in it.
fn rent(site: &Site<'_>) -> Result<()> {
    shell("ip route add 2001:db8:2::/64 via 2001:db8:1::11")?;
    on_node(
        &site.cloud,
        "node-1",
        "ip address add 2001:db8:2::2/64 dev eth0 nodad",
    )?;
    site.ctl("uplink add-ipv6 2001:db8:2::/64 --node node-1")?;
    site.ctl("subnet update default --public-ipv6").map(drop)
}

#[test]
#[ignore = "CI"]
fn a_host_forwards_its_port_and_its_prefix_to_a_guest_on_another() -> Result<()> {
    site(|site| {
        rent(site)?;
        site.launch(
            "web",
            &format!("micro-container --node node-2 --expose {WEB}"),
        )?;
        let port = site.expose("web", WEB)?;
        let v6 = site.address("web", "ipv6", WEB)?;
        let shown = site.ctl("show web")?;
        ensure!(
            shown.contains(&format!("the host of {}", port.ip())),
            "{shown}"
        );
        for (to, range) in [(port, "0.0.0.0/0"), (v6, "::/0")] {
            site.is_closed(to)?;
            site.open_to(range)?;
            site.reaches(to, "web")?;
        }
        let udp = SocketAddr::new(port.ip(), 20_053);
        let socket = site.internet.run(|| Ok(UdpSocket::bind("0.0.0.0:0")?))?;
        socket.set_read_timeout(Some(SILENCE))?;
        // The host tracks this flow without a translation.
        socket.send_to(b"x", udp)?;
        site.expose("web", format!("{ECHO}/udp --public-port 20053"))?;
        site.download(site.expose("web", DOWNLOAD)?)?;
        within("UDP comes back", AT_ONCE, || {
            socket.send_to(b"x", udp)?;
            ensure!(socket.recv_from(&mut [0])?.1 == udp);
            Ok(())
        })?;
        site.download((v6.ip(), DOWNLOAD).into())?;
        site.sees("web", SocketAddr::new(CLIENT_V6.parse()?, 9), "refused")?;
        site.is_hidden("web", "2001:db8:2::2")?;
        site.is_hidden("web", "2001:db8:1::12")?;
        site.is_billed("web", 2)?;
        site.ctl(&format!("unexpose web {WEB}"))?;
        site.is_unexposed(port)?;
        site.ctl("delete web")?;
        within("the edge drops the network", AT_ONCE, || {
            on_node(&site.cloud, "node-1", "! ip link | grep nl-").map(drop)
        })
    })
}

#[test]
#[ignore = "suite network"]
fn connections_survive_live_moves_and_a_restart_of_the_edges_agent() -> Result<()> {
    site(|site| {
        rent(site)?;
        site.cloud.import("micro")?;
        site.open_to("0.0.0.0/0")?;
        site.open_to("::/0")?;
        site.launch("web", "micro --node node-1")?;
        let both = |port| {
            anyhow::Ok([
                site.expose("web", port)?,
                site.address("web", "ipv6", port)?,
            ])
        };
        let echo = both(ECHO)?;
        let download = both(DOWNLOAD)?;
        let web = both(WEB)?;
        let mut open = Vec::new();
        for (node, round) in ["", "node-2", "node-1"].into_iter().zip(1..) {
            if !node.is_empty() {
                site.ctl(&format!("move web --to {node}"))?;
            }
            for family in 0..2 {
                site.reaches(web[family], "web")?;
                site.download(download[family])?;
                open.push(site.internet.run(|| connect(echo[family]))?);
            }
            site.is_billed("web", 2 * round)?;
            site.cloud.process("node-1")?.kill()?;
            open.iter().try_for_each(echoes)?;
            site.cloud.start()?;
            open.iter().try_for_each(echoes)?;
        }
        site.ctl(&format!("unexpose web {ECHO}"))?;
        site.is_unexposed(echo[0])?;
        ensure!(echoes(&open[0]).is_err(), "its connections are cut");
        echoes(&open[1])
    })
}

#[test]
#[ignore = "suite network"]
fn a_prefix_on_the_link_follows_its_guest_and_only_where_a_subnet_opts_in() -> Result<()> {
    site(|site| {
        site.refuses("subnet update default --public-ipv6", "add-ipv6")?;
        site.ctl("uplink add-ipv6 2001:db8:1::/64")?;
        site.open_to("::/0")?;
        site.launch("old", "micro-container --node node-1")?;
        site.ctl("subnet update default --public-ipv6")?;
        site.launch("web", "micro-container --node node-1")?;
        let web = site.address("web", "ipv6", WEB)?;
        let outside = SocketAddr::new(CLIENT_V6.parse()?, 9);
        site.reaches(web, "web")?;
        site.sees("web", outside, "refused")?;
        site.sees("old", outside, "silent")?;
        for (source, is_public) in [("old", false), ("web", true)] {
            ensure!(
                site.json(&format!("clone {source} {source}-copy"))?["instances"][0]["public_ipv6"]
                    == is_public
            );
        }
        let names = site.cloud.ssh("old", &["nslookup web.default.internal"])?;
        ensure!(names.contains(&web.ip().to_string()), "{names}");
        site.ctl("move web --to node-2")?;
        site.serve("web")?;
        site.reaches(web, "web")?;
        site.sees("old", web, "open")?;
        for machine in ["2001:db8:1::1", "2001:db8:1::11", "2001:db8:1::12"] {
            site.is_hidden("web", machine)?;
        }
        // Only the leader's survey tells the guest's host of this address.
        shell("ip route add 2001:db8:9::/64 via 2001:db8:1::11")?;
        on_node(
            &site.cloud,
            "node-1",
            "ip address add 2001:db8:9::9/64 dev eth0 nodad",
        )?;
        eventually("the new address is closed", PATIENCE, || {
            site.is_hidden("web", "2001:db8:9::9")
        })?;
        site.refuses("uplink remove-ipv6 2001:db8:1::/64", "used by instances")?;
        site.ctl("network detach-gateway default")?;
        site.is_withdrawn(web)
    })
}

#[test]
#[ignore = "suite network"]
fn a_balancers_port_on_a_pool_address_is_billed_and_outlives_its_edge() -> Result<()> {
    site(|site| {
        let pooled = site.lan.replace("10.213", "198.18") + ".0";
        site.ctl(&format!("uplink add-ports {pooled} 80-81 --node node-1"))?;
        ensure!(site.json("address allocate")?["address"] != pooled);
        site.launch("web", "micro-container --node node-2 --label app=web")?;
        site.ctl(&format!("load-balancer create front --listener tcp:80:{DOWNLOAD} --health-port {WEB} --target-label app=web"))?;
        site.refuses("expose front 81", "no listener")?;
        let front = site.expose("front", "80 --public-port 80")?;
        site.refuses("expose web 22 --public-port 80", "80 is taken")?;
        eventually("the target is healthy", PATIENCE, || {
            site.is_explained(front, true)
        })?;
        site.download(front)?;
        site.is_billed("web", 1)?;
        let direct = site.expose("web", DOWNLOAD)?;
        let web = site.expose("web", WEB)?;
        site.ctl(&format!(
            "security-group add-rule default --protocol tcp --port {WEB} --from 0.0.0.0/0"
        ))?;
        // Hosts that have the later port have the earlier one too.
        site.reaches(web, "web")?;
        // The balancer's flows pass the groups, but not those of the target's own port.
        site.is_closed(direct)?;
        site.open_to("0.0.0.0/0")?;
        site.download(direct)?;

        site.launch("near", "micro-container --node node-1")?;
        for guest in ["web", "near"] {
            site.sees(guest, web, "open")?;
        }
        on_node(
            &site.cloud,
            "node-1",
            &format!("curl -sf --noproxy '*' -m 10 http://{web}"),
        )?;
        site.is_hidden("near", &web.ip().to_string())?;
        let outside = SocketAddr::from((nube_harness::Internet::ADDRESS, 53));
        let server = site.internet.run(|| Ok(UdpSocket::bind(outside)?))?;
        server.set_read_timeout(Some(AT_ONCE))?;
        for (port, is_kept) in [(19_999, true), (20_000, false)] {
            site.cloud.ssh(
                "near",
                &[&format!("./probe datagram 0.0.0.0:{port} {outside}")],
            )?;
            let from = server.recv_from(&mut [0])?.1;
            ensure!((from.port() == port) == is_kept, "{port} leaves as {from}");
        }

        on_node(&site.cloud, "node-1", "ip link set eth0 down")?;
        eventually("another host has the address", PATIENCE, || {
            site.download(front)
        })?;
        ensure!(site.ctl("expose")?.contains("host unreachable"));
        on_node(&site.cloud, "node-1", "ip link set eth0 up").map(drop)
    })
}

#[test]
#[ignore = "suite network"]
fn a_removed_port_range_stays_removed_after_up() -> Result<()> {
    let cloud = Cloud::up(Size {
        controllers: 1,
        nodes: 1,
    })?;
    let ranges = || anyhow::Ok(cloud.json(&["uplink", "show"])?["port_ranges"].take());
    let range = &ranges()?[0];
    cloud.ctl(&[
        "uplink",
        "remove-ports",
        &text(range, "address")?,
        &text(range, "ports")?,
    ])?;
    cloud.start()?;
    assert!(ranges()?[0].is_null());
    Ok(())
}
