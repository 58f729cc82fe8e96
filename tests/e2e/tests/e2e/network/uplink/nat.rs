//! NAT gateways, prefix lists and instances' behavior, with real guests.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener};

use anyhow::{Context, Result, ensure};
use nube_e2e::AT_ONCE;
use nube_harness::storage::text;
use nube_harness::{Internet, PATIENCE, eventually, within};

use super::{ECHO, Site, WEB, connect, echoes, site};

const ANSWER_BYTES: usize = 1 << 20;

/// A server on the internet that tells each client its address.
fn mirror(site: &Site<'_>) -> Result<SocketAddr> {
    let server = site
        .internet
        .run(|| Ok(TcpListener::bind((Internet::ADDRESS, 0))?))?;
    let address = server.local_addr()?;
    std::thread::spawn(move || {
        while let Ok((mut stream, from)) = server.accept() {
            // A probe of the port sends nothing.
            if stream.read(&mut [0; 4096]).is_ok_and(|count| count > 0) {
                write!(stream, "{}\n{}", "x".repeat(ANSWER_BYTES), from.ip()).ok();
            }
        }
    });
    Ok(address)
}

/// Launches one guest on the gateway's host and one on another. Returns their route table.
fn private_guests(site: &Site<'_>) -> Result<String> {
    site.open_to("0.0.0.0/0")?;
    site.ctl("subnet create back 172.16.0.0/24")?;
    let table = text(&site.json("route-table create")?, "id")?;
    site.ctl(&format!("route-table associate {table} back"))?;
    site.launch(
        "a",
        "micro-container --subnet back --node node-1 --public-address",
    )?;
    site.launch(
        "b",
        "micro-container --subnet back --node node-2 --public-address",
    )?;
    Ok(table)
}

fn leaves_as(site: &Site<'_>, guest: &str, to: SocketAddr, address: &str) -> Result<()> {
    site.sees(guest, to, "open")?;
    let said = site.probe.ask(
        &site.cloud,
        guest,
        &[
            "http",
            "GET",
            &to.ip().to_string(),
            &to.port().to_string(),
            "/",
        ],
    )?;
    assert_eq!(said.lines().last(), Some(address));
    Ok(())
}

#[test]
#[ignore = "CI"]
fn guests_behind_a_nat_gateway_connect_from_its_address_and_cannot_be_reached() -> Result<()> {
    site(|site| {
        let table = private_guests(site)?;
        let server = mirror(site)?;
        site.sees("a", server, "silent")?;
        site.ctl("address allocate out")?;
        let address = text(
            &site.json("nat-gateway create out --address out")?,
            "address",
        )?;
        site.ctl("label nat-gateway out team=shop")?;
        for (team, count) in [("shop", 1), ("lab", 0)] {
            let found = site.json(&format!("nat-gateway list --label team={team}"))?;
            assert_eq!(found["nat_gateways"].as_array().map(Vec::len), Some(count));
        }
        site.ctl(&format!("route-table set-route {table} --gateway out"))?;
        for guest in ["a", "b"] {
            leaves_as(site, guest, server, &address)?;
            site.is_closed(site.address(guest, "elastic_address", WEB)?)?;
        }
        let gateway = SocketAddr::new(address.parse()?, WEB);
        site.is_closed(gateway)?;
        ensure!(
            site.ctl("explain-path b internet --port 80")?
                .contains(&address)
        );
        // The probe has come through a tunnel, which is metered too.
        let probe_bytes = usize::try_from(site.probe.path().metadata()?.len())?;
        for guest in ["a", "b"] {
            eventually("the traffic is billed once", PATIENCE, || {
                let billed: usize =
                    text(&site.json(&format!("show {guest}"))?, "internet_bytes_in")?.parse()?;
                ensure!(
                    billed.saturating_sub(probe_bytes) / ANSWER_BYTES == 1,
                    "{billed}"
                );
                Ok(())
            })?;
        }
        site.ctl("nat-gateway delete out")?;
        site.sees("b", server, "silent")?;
        site.ctl(&format!("route-table set-route {table}"))?;
        for guest in ["a", "b"] {
            site.reaches(site.address(guest, "elastic_address", WEB)?, guest)?;
        }
        // As the control, the same address leads to a guest's server once it is that guest's own.
        site.ctl("address associate out a")?;
        site.reaches(gateway, "a")
    })
}

#[test]
#[ignore = "suite network"]
fn prefix_lists_and_acls_decide_who_gets_in() -> Result<()> {
    site(|site| {
        site.launch(
            "web",
            "micro-container --public-address --node node-2 --label app=web",
        )?;
        site.launch("near", "micro-container --node node-1")?;
        // node-1 balances the flows of `near`, and as the edge those from outside.
        let front = site.json(&format!(
            "load-balancer create front --listener tcp:80:{ECHO} --target-label app=web"
        ))?;
        let front = SocketAddr::new(text(&front, "private_ip")?.parse()?, 80);
        let exposed = site.expose("front", 80)?;
        let web = site.address("web", "elastic_address", WEB)?;
        let client = Internet::ADDRESS;
        site.ctl(&format!("prefix-list create offices 192.0.2.0/28 {client}"))?;
        site.open_to("list:offices")?;
        site.reaches(web, "web")?;
        let acl = text(&site.json("show web")?, "network_id")?.replace("net-", "acl-");
        let aws = nube_harness::Aws::new(&site.cloud)?;
        for egress in ["False", "True"] {
            site.internet.run(|| {
                eventually("the balancer answers", PATIENCE, || {
                    echoes(&connect(exposed)?)
                })
            })?;
            let entry = format!("NetworkAclId='{acl}', RuleNumber=100, Egress={egress}");
            aws.boto3(&format!("ec2.delete_network_acl_entry({entry})"))?;
            site.is_closed(web)?;
            site.is_closed(exposed)?;
            site.sees("near", front, "open")?;
            site.sees("near", site.address("web", "private_ip", WEB)?, "open")?;
            site.ctl("network open default")?;
            site.reaches(web, "web")?;
        }
        site.ctl(&format!("prefix-list update offices --remove {client}"))?;
        site.is_closed(web)
    })
}

#[test]
#[ignore = "suite network"]
fn a_vm_gets_imdsv1_and_a_further_disk_and_is_deleted_with_it_at_its_shutdown() -> Result<()> {
    site(|site| {
        site.cloud.import("micro")?;
        site.launch("job", "micro --new-volume 3 --on-shutdown delete")?;
        let sectors = site.cloud.ssh("job", &["cat /sys/block/*/size"])?;
        ensure!(sectors.lines().any(|line| line == "6291456"), "{sectors}");
        let answers = |path: &str, status: &str| {
            within(status, AT_ONCE, || {
                let path = format!("/latest/meta-data/{path}");
                let said = site.probe.ask(
                    &site.cloud,
                    "job",
                    &["http", "GET", "169.254.169.254", "80", &path],
                )?;
                ensure!(said.split(' ').nth(1) == Some(status), "{said}");
                Ok(())
            })
        };
        answers("instance-id", "401")?;
        site.ctl("update job --metadata-tokens optional --metadata-hops 2")?;
        answers("instance-id", "200")?;
        answers("nube/ssh-host-key", "404")?;
        site.ctl("update job --metadata-tokens required")?;
        answers("instance-id", "401")?;
        // A stop by the owner does not count as a shutdown by the guest itself.
        site.ctl("stop job")?;
        site.ctl("start job")?;
        eventually("a power-off", PATIENCE, || {
            site.cloud.ssh(
                "job",
                &["(sleep 1; poweroff -f) </dev/null >/dev/null 2>&1 &"],
            )
        })?;
        eventually("both are gone", PATIENCE, || {
            for (line, key) in [("list", "instances"), ("volume list", "volumes")] {
                ensure!(
                    site.json(line)?[key].as_array().context(key)?.is_empty(),
                    "{key}"
                );
            }
            Ok(())
        })
    })
}
