//! The network features of 0.3.0, on guests that 0.2.0 has started. The test's namespace is the
//! hosts' router, and its only way out leads to the mock internet.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nube_harness::storage::text;
use nube_harness::{Internet, shell, within};
use nube_release_tests::cluster::Cluster;
use nube_release_tests::interface::protobuf;
use serde_json::json;

use super::{BOOT, steps};
use crate::dry_runs::{UUID, call};

/// One guest of each kind is on an edge host, and the other is not.
const GUESTS: [&str; 4] = ["vm-1", "vm-2", "box-1", "box-2"];
/// This limit is too short for the agent's repair, once a minute, to hide changes that do not
/// arrive.
const AT_ONCE: Duration = Duration::from_secs(10);
const SILENCE: Duration = Duration::from_secs(2);

pub fn old_guests_use_new_features(cluster: &Cluster) -> Result<()> {
    let boots = || -> Result<Vec<String>> {
        GUESTS
            .iter()
            .map(|guest| cluster.ssh(guest, BOOT))
            .collect()
    };
    let before = boots()?;
    let internet = Internet::create()?;
    let ports = expose(cluster).context("exposed ports")?;
    filters(cluster, &internet, &ports).context("prefix list and ACL")?;
    public_ipv6(cluster, &internet).context("IPv6")?;
    nat_gateway(cluster, &internet).context("NAT gateway")?;
    are_open(&internet, &ports).context("the subnet is public again")?;
    metadata_tokens(cluster).context("metadata options")?;
    assert_eq!(boots()?, before);
    Ok(())
}

/// The VMs get ports of a host's address, and the containers those of a pool address.
fn expose(cluster: &Cluster) -> Result<Vec<SocketAddr>> {
    let index = shell("ip -4 -br address | grep ^nub | cut -d . -f 3 | tr -d '\n'")?;
    cluster.ctl(&format!("uplink add-ports 10.213.{index}.12 30000-30001"))?;
    cluster.ctl(&format!(
        "uplink add-ports 198.18.{index}.200 30002-30003 --node node-1"
    ))?;
    let mut ports = Vec::new();
    for (name, port) in GUESTS.into_iter().zip(30_000..) {
        let exposed = cluster.json(&format!("expose {name} 22 --public-port {port}"))?;
        ports.push(SocketAddr::new(
            text(&exposed, "public_address")?.parse()?,
            port,
        ));
    }
    Ok(ports)
}

fn filters(cluster: &Cluster, internet: &Internet, ports: &[SocketAddr]) -> Result<()> {
    cluster.ctl("prefix-list create offices 192.0.2.0/28")?;
    cluster.ctl("security-group add-rule default --protocol tcp --port 22 --from list:offices")?;
    are_closed(internet, ports)?;
    cluster.ctl(&format!(
        "prefix-list update offices --add {}",
        Internet::ADDRESS
    ))?;
    are_open(internet, ports)?;

    // `cloudctl` can only open an ACL.
    let api = protobuf::compile(&cluster.programs.source.join("proto"))?;
    std::fs::write(cluster.dir().join("api"), api.encode_to_vec())?;
    let request = json!({ "request_id": UUID, "entry": { "number": 100 }, "remove": true });
    call(cluster, 1, "nube.v1.RouteService.SetAclEntry", &request)?.ok()?;
    are_closed(internet, ports)?;
    cluster.ctl("network open default")?;
    are_open(internet, ports)
}

/// Only a new guest gets a public address. The old ones keep theirs, and reach it.
fn public_ipv6(cluster: &Cluster, internet: &Internet) -> Result<()> {
    shell(
        "link() { ip -br link | grep -o \"^$1[0-9a-f]*\"; }
         echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
         ip address add 2001:db8:1::1/64 dev $(link nub) nodad
         ip address add 2001:db8:ff::1/64 dev $(link nin) nodad",
    )?;
    let configure = |prefix: &str, own: u8| {
        format!(
            "ip address add {prefix}{own}/64 dev eth0 nodad; ip route add default via {prefix}1"
        )
    };
    internet.run(|| shell(&configure("2001:db8:ff::", 11)))?;
    for (node, own) in [("node-1", 11), ("node-2", 12)] {
        let pid = cluster.process(node)?.pid;
        let script = configure("2001:db8:1::", own);
        shell(&format!(
            "nsenter --net=/proc/{pid}/ns/net sh -ec '{script}'"
        ))?;
    }
    let address = |name: &str| text(&cluster.json(&format!("show {name}"))?, "ipv6");
    let private = address("vm-1")?;
    cluster.ctl("uplink add-ipv6 2001:db8:1::/64")?;
    let updated = cluster.try_ctl("subnet update default --public-ipv6")?;
    ensure!(
        updated.err.contains("existing instances keep"),
        "{updated:?}"
    );
    updated.ok()?;
    assert_eq!(address("vm-1")?, private);
    cluster.ctl("security-group add-rule default --protocol tcp --port 22 --from ::/0")?;
    cluster.ctl("launch micro-container --name public")?;
    let public = address("public")?;
    are_open(internet, &[SocketAddr::new(public.parse()?, 22)])?;
    for name in GUESTS {
        prints(
            cluster,
            name,
            &format!("echo | nc -w 2 {public} 22"),
            "SSH-",
        )?;
    }
    steps(
        cluster,
        "delete public --wait
        subnet update default --no-public-ipv6",
    )
}

fn nat_gateway(cluster: &Cluster, internet: &Internet) -> Result<()> {
    let server = internet.run(|| Ok(TcpListener::bind((Internet::ADDRESS, 0))?))?;
    let port = server.local_addr()?.port();
    std::thread::spawn(move || {
        while let Ok((mut stream, from)) = server.accept() {
            writeln!(stream, "{}", from.ip()).ok();
        }
    });
    cluster.ctl("subnet create front 172.16.0.0/24")?;
    cluster.ctl("address allocate out")?;
    let gateway = cluster.json("nat-gateway create out --address out --subnet front")?;
    let table = text(&cluster.json("route-table create")?, "id")?;
    cluster.ctl(&format!("route-table set-route {table} --gateway out"))?;
    cluster.ctl(&format!("route-table associate {table} default"))?;
    let connect = format!("nc -w 2 {} {port} </dev/null", Internet::ADDRESS);
    let source = text(&gateway, "address")? + "\n";
    for name in GUESTS {
        prints(cluster, name, &connect, &source)?;
    }
    cluster.ctl("route-table disassociate default").map(drop)
}

/// The guest's own agent serves this address.
fn metadata_tokens(cluster: &Cluster) -> Result<()> {
    let get = "timeout 15 wget -qO- http://169.254.169.254/latest/meta-data/instance-id 2>&1";
    for name in ["vm-1", "box-1"] {
        let id = text(&cluster.json(&format!("show {name}"))?, "id")?;
        prints(cluster, name, get, " 401 ")?;
        for (tokens, answer) in [("optional", id.as_str()), ("required", " 401 ")] {
            cluster.ctl(&format!("update {name} --metadata-tokens {tokens}"))?;
            prints(cluster, name, get, answer)?;
        }
    }
    Ok(())
}

fn prints(cluster: &Cluster, name: &str, command: &str, expected: &str) -> Result<()> {
    within(&format!("{name} prints {expected:?}"), AT_ONCE, || {
        let finished = cluster.try_ctl(&format!("ssh {name} -- {command}"))?;
        ensure!(finished.out.contains(expected), "{finished:?}");
        Ok(())
    })
}

fn are_open(internet: &Internet, ports: &[SocketAddr]) -> Result<()> {
    connections_give(internet, ports, Ok(*b"SSH-"))
}

fn are_closed(internet: &Internet, ports: &[SocketAddr]) -> Result<()> {
    connections_give(internet, ports, Err(ErrorKind::TimedOut))
}

fn connections_give(
    internet: &Internet,
    ports: &[SocketAddr],
    expected: Result<[u8; 4], ErrorKind>,
) -> Result<()> {
    ports.iter().try_for_each(|to| {
        within(&format!("{to} gives {expected:?}"), AT_ONCE, || {
            let found = internet.run(|| Ok(first_bytes(to).map_err(|error| error.kind())))?;
            ensure!(found == expected, "{found:?}");
            Ok(())
        })
    })
}

fn first_bytes(to: &SocketAddr) -> std::io::Result<[u8; 4]> {
    let mut stream = TcpStream::connect_timeout(to, SILENCE)?;
    let mut bytes = [0; 4];
    stream.set_read_timeout(Some(AT_ONCE))?;
    stream.read_exact(&mut bytes).map(|()| bytes)
}
