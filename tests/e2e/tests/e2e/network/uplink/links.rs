//! Small links, bandwidth limits, and routes for a routing daemon.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nube_e2e::AT_ONCE;
use nube_harness::storage::text;
use nube_harness::{PATIENCE, eventually, on_node, shell, within};

use super::{DOWNLOAD, DOWNLOAD_BYTES, Site, UPLOAD, WEB, connect, site};

fn open(site: &Site<'_>, to: SocketAddr) -> Result<TcpStream> {
    let stream = site
        .internet
        .run(|| within("it answers", AT_ONCE, || connect(to)))?;
    stream.set_write_timeout(Some(AT_ONCE))?;
    Ok(stream)
}

/// Sends `bytes` bytes, and returns when the guest has read them all.
fn upload(site: &Site<'_>, to: SocketAddr, bytes: usize) -> Result<()> {
    let mut stream = open(site, to)?;
    stream.write_all(&vec![0; bytes])?;
    stream.shutdown(Shutdown::Write)?;
    ensure!(stream.read(&mut [0])? == 0);
    Ok(())
}

#[test]
#[ignore = "suite network"]
fn old_and_new_guests_send_large_transfers_over_links_of_1420_bytes() -> Result<()> {
    site(|site| {
        site.open_to("0.0.0.0/0")?;
        site.launch("old", "micro-container --node node-2")?;
        // The path silently drops larger packets, and fragments too.
        for node in ["node-1", "node-2"] {
            on_node(
                &site.cloud,
                node,
                "nft 'add table ip path
                add chain ip path in { type filter hook prerouting priority -450; }
                add rule ip path in iifname eth0 ip protocol != tcp ip length > 1420 drop
                add rule ip path in iifname eth0 ip frag-off & 0x3fff != 0 drop'",
            )?;
        }
        let doctor = || anyhow::Ok(site.cloud.try_ctl(&["doctor", "-o", "json"])?.out);
        let report = doctor()?;
        ensure!(
            report.contains("`cloudctl uplink set-mtu 1420`"),
            "{report}"
        );
        site.ctl("uplink set-mtu 1420")?;
        ensure!(doctor()?.contains("1420 bytes between hosts"));
        site.launch("new", "micro-container --node node-1")?;
        for (from, to, mtu) in [("old", "new", "1370"), ("new", "old", "1290")] {
            ensure!(site.cloud.ssh(from, &["cat /sys/class/net/eth0/mtu"])? == mtu);
            for family in ["private_ip", "ipv6"] {
                let to = site.address(to, family, DOWNLOAD)?.ip();
                let count = site.cloud.ssh(
                    from,
                    &[&format!("timeout 60 nc {to} {DOWNLOAD} </dev/null | wc -c")],
                )?;
                ensure!(
                    count == DOWNLOAD_BYTES.to_string(),
                    "{count} bytes from {to}"
                );
            }
        }
        site.download(site.expose("old", DOWNLOAD)?)?;
        upload(site, site.expose("old", UPLOAD)?, 4 << 20)
    })
}

#[test]
#[ignore = "suite network"]
fn a_limited_guest_stays_within_a_tenth_of_its_limit() -> Result<()> {
    const LIMIT_MBIT: f64 = 5.0;
    site(|site| {
        site.open_to("0.0.0.0/0")?;
        site.ctl(&format!("type create c1.slow --containers --vcpus 1 --memory 128M --disk 1G --price 0.001 --bandwidth-mbit {LIMIT_MBIT}"))?;
        for (name, size) in [("slow", "c1.slow"), ("free", "c1.micro")] {
            site.launch(
                name,
                &format!("micro-container --node node-1 --type {size}"),
            )?;
            let out = site.expose(name, DOWNLOAD)?;
            let into = site.expose(name, UPLOAD)?;
            site.reaches(site.expose(name, WEB)?, name)?;
            let begun = Instant::now();
            site.download(out)?;
            let first = begun.elapsed();
            upload(site, into, usize::try_from(DOWNLOAD_BYTES)?)?;
            let share =
                |time: Duration| DOWNLOAD_BYTES as f64 * 8e-6 / time.as_secs_f64() / LIMIT_MBIT;
            let shares = [first, begun.elapsed() - first].map(share);
            println!("{name}: {shares:.3?} of the limit, out and in");
            let expected = if name == "slow" {
                0.9..1.1
            } else {
                1.1..f64::MAX
            };
            ensure!(shares.iter().all(|share| expected.contains(share)));
        }
        Ok(())
    })
}

struct Bird(Child);

impl Drop for Bird {
    fn drop(&mut self) {
        self.0
            .kill()
            .and_then(|()| self.0.wait())
            .expect("our child");
    }
}

/// Starts BIRD in the network namespace of the process or thread `task`.
fn bird(site: &Site<'_>, (number, task): (u32, &str), protocols: &str) -> Result<Bird> {
    let file = site.cloud.scratch().join(format!("bird-{number}"));
    std::fs::write(
        &file,
        format!(
            "router id {}.{number}; protocol device {{}} {protocols}",
            site.lan
        ),
    )?;
    let mut command = Command::new("nsenter");
    command
        .args([&format!("--net=/proc/{task}/ns/net"), "bird", "-f", "-c"])
        .arg(&file);
    Ok(Bird(
        command.arg("-s").arg(file.with_extension("ctl")).spawn()?,
    ))
}

#[test]
#[ignore = "CI"]
fn bird_learns_an_elastic_address_and_its_new_host() -> Result<()> {
    site(|site| {
        let lan = &site.lan;
        let mut birds = Vec::new();
        let session = |own, peer, channel| {
            format!(
                "protocol bgp {{ local as 650{own:02}; neighbor {lan}.{peer} as 650{peer:02}; ipv4 {{ {channel} }}; }}"
            )
        };
        let mut router = "protocol kernel { ipv4 { export all; }; }".to_owned();
        for (node, number) in [("node-1", 11), ("node-2", 12)] {
            let learn =
                "protocol kernel { kernel table 100; learn; ipv4 { import all; export none; }; }";
            let host =
                learn.to_owned() + &session(number, 1, "import none; export all; next hop self;");
            birds.push(bird(
                site,
                (number, &site.cloud.process(node)?.pid.to_string()),
                &host,
            )?);
            router += &session(1, number, "import all; export none;");
        }
        birds.push(bird(site, (1, "thread-self"), &router)?);
        shell(&format!(
            "ip route delete {}.0/24",
            lan.replace("10.213", "198.18")
        ))?;
        site.ctl("uplink export 100")?;
        site.open_to("0.0.0.0/0")?;
        site.launch("web", "micro-container --node node-1 --public-address")?;
        let address = text(&site.json("show web")?, "elastic_address")?;
        let routed = |via: &str| {
            eventually(&format!("the router has `{via}`"), PATIENCE, || {
                let route = shell(&format!("ip route show {address} proto bird"))?;
                ensure!(
                    route.split(' ').nth(2).unwrap_or_default() == via,
                    "{route}"
                );
                Ok(())
            })
        };
        routed(&format!("{lan}.11"))?;
        site.ctl("move web --to node-2")?;
        routed(&format!("{lan}.12"))?;
        site.serve("web")?;
        site.reaches(SocketAddr::new(address.parse()?, WEB), "web")?;
        site.ctl("uplink export 0")?;
        routed("")
    })
}
