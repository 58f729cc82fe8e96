//! Guests reached from the operator's networks. The test's namespace is the hosts' router.

mod balancer;
mod exam;
mod lan;
mod links;
mod names;
mod nat;
mod server;

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nube_e2e::{AT_ONCE, Probe, containers, ctl, refuses};
use nube_harness::storage::text;
use nube_harness::{Cloud, Internet, PATIENCE, eventually, isolated, on_node, shell, within};
use serde_json::Value;

/// The ports of each guest's servers.
const WEB: u16 = 7000;
const ECHO: u16 = 7001;
const DOWNLOAD: u16 = 7002;
const UPLOAD: u16 = 7003;
const DOWNLOAD_BYTES: u64 = 16 << 20;
const SILENCE: Duration = Duration::from_secs(2);
const CLIENT_V6: &str = "2001:db8:ff::11";

struct Site<'a> {
    cloud: Cloud,
    internet: &'a Internet,
    probe: Probe,
    /// The hosts' switch, and the first three numbers of their addresses.
    bridge: String,
    lan: String,
}

/// Runs `test` on two hosts with IPv6 in 2001:db8:1::/64.
fn site(test: impl FnOnce(&Site<'_>) -> Result<()> + Send) -> Result<()> {
    site_on(|| containers(2), test)
}

fn site_on(
    start: fn() -> Result<Cloud>,
    test: impl FnOnce(&Site<'_>) -> Result<()> + Send,
) -> Result<()> {
    isolated(|internet| {
        let cloud = start()?;
        let link = |name| {
            shell(&format!(
                "ip -br link | grep -o '^{name}[0-9a-f]*' | tr -d '\n'"
            ))
        };
        let bridge = link("nub")?;
        let wan = link("nin")?;
        shell(&format!(
            "echo 1 >/proc/sys/net/ipv6/conf/all/forwarding
             ip address add 2001:db8:1::1/64 dev {bridge} nodad
             ip address add 2001:db8:ff::1/64 dev {wan} nodad"
        ))?;
        let configure = |own: &str, router| {
            format!("ip address add {own}/64 dev eth0 nodad; ip route add default via {router}")
        };
        internet.run(|| shell(&configure(CLIENT_V6, "2001:db8:ff::1")))?;
        for (node, own) in [("node-1", "2001:db8:1::11"), ("node-2", "2001:db8:1::12")] {
            on_node(&cloud, node, &configure(own, "2001:db8:1::1"))?;
        }
        let first = text(
            &cloud.json(&["uplink", "show"])?["port_ranges"][0],
            "address",
        )?;
        let lan = first
            .strip_suffix(".11")
            .context("the first host")?
            .to_owned();
        let site = Site {
            probe: Probe::build(&cloud)?,
            cloud,
            internet,
            bridge,
            lan,
        };
        test(&site).inspect_err(|_| site.cloud.print_logs())?;
        site.cloud.verify_bill()
    })
}

fn connect(to: SocketAddr) -> Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&to, SILENCE).with_context(|| to.to_string())?;
    stream.set_read_timeout(Some(AT_ONCE))?;
    Ok(stream)
}

/// The web server must see the client's own address.
fn visit(to: SocketAddr, guest: &str) -> Result<()> {
    let mut stream = connect(to)?;
    let mut page = String::new();
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    stream.read_to_string(&mut page)?;
    let client = format!("Client: {}\r\n", stream.local_addr()?.ip());
    ensure!(page.ends_with(guest) && page.contains(&client), "{page}");
    Ok(())
}

fn echoes(mut stream: &TcpStream) -> Result<()> {
    stream.write_all(b"x")?;
    stream
        .read_exact(&mut [0])
        .with_context(|| format!("{stream:?}"))
}

impl Site<'_> {
    fn ctl(&self, line: &str) -> Result<String> {
        ctl(&self.cloud, line)
    }

    fn json(&self, line: &str) -> Result<Value> {
        self.cloud.json(&Vec::from_iter(line.split(' ')))
    }

    fn refuses(&self, line: &str, cause: &str) -> Result<()> {
        refuses(&self.cloud, line, cause)
    }

    fn launch(&self, name: &str, image_and_options: &str) -> Result<()> {
        self.ctl(&format!("launch --name {name} {image_and_options}"))?;
        self.probe.put(&self.cloud, name)?;
        self.serve(name)
    }

    fn serve(&self, name: &str) -> Result<()> {
        let script = format!(
            "for it in 'serve {WEB}' 'echo {ECHO}' 'blast {DOWNLOAD} {DOWNLOAD_BYTES}' 'blast {UPLOAD} 0'
             do (./probe $it </dev/null 2>/dev/null &) | head -n 1; done"
        );
        self.cloud.ssh(name, &[&script]).map(drop)
    }

    /// Launches a guest that runs `guest/site.rs` on the port [`WEB`].
    fn launch_application(&self, name: &str, image_and_options: &str) -> Result<()> {
        let program = self.cloud.scratch().join("site");
        if !program.exists() {
            Probe::compile(
                &nube_harness::workspace().join("tests/e2e/guest/site.rs"),
                &program,
            )?;
        }
        self.ctl(&format!("launch --name {name} {image_and_options}"))?;
        self.ctl(&format!("scp {} {name}:site", program.display()))?;
        self.cloud
            .ssh(
                name,
                &[&format!(
                    "(./site {WEB} </dev/null 2>/dev/null &) | head -n 1"
                )],
            )
            .map(drop)
    }

    fn open_to(&self, range: &str) -> Result<()> {
        self.ctl(&format!(
            "security-group add-rule default --protocol any --from {range}"
        ))
        .map(drop)
    }

    fn expose(&self, target: &str, port: impl std::fmt::Display) -> Result<SocketAddr> {
        let exposed = self.json(&format!("expose {target} {port}"))?;
        Ok(format!(
            "{}:{}",
            text(&exposed, "public_address")?,
            exposed["public_port"]
        )
        .parse()?)
    }

    fn address(&self, guest: &str, field: &str, port: u16) -> Result<SocketAddr> {
        Ok((
            text(&self.json(&format!("show {guest}"))?, field)?.parse::<IpAddr>()?,
            port,
        )
            .into())
    }

    fn reaches(&self, to: SocketAddr, guest: &str) -> Result<()> {
        self.internet
            .run(|| within(&format!("{to} is {guest}"), AT_ONCE, || visit(to, guest)))?;
        self.is_explained(to, true)
    }

    /// Checks that a rule drops the packets.
    fn is_closed(&self, to: SocketAddr) -> Result<()> {
        self.fails_with(to, &[ErrorKind::TimedOut])
    }

    /// Checks that the port is the host's own again, and that nothing listens there.
    fn is_unexposed(&self, to: SocketAddr) -> Result<()> {
        self.fails_with(to, &[ErrorKind::ConnectionRefused])
    }

    /// Checks that no host announces the address. The error depends on the neighbor caches on the
    /// way.
    fn is_withdrawn(&self, to: SocketAddr) -> Result<()> {
        self.fails_with(to, &[ErrorKind::TimedOut, ErrorKind::HostUnreachable])
    }

    fn fails_with(&self, to: SocketAddr, expected: &[ErrorKind]) -> Result<()> {
        self.internet.run(|| {
            within(&format!("{to} fails with {expected:?}"), AT_ONCE, || {
                let error = TcpStream::connect_timeout(&to, SILENCE)
                    .err()
                    .context("it is open")?;
                ensure!(expected.contains(&error.kind()), "{error}");
                Ok(())
            })
        })?;
        self.is_explained(to, false)
    }

    fn is_explained(&self, to: SocketAddr, passes: bool) -> Result<()> {
        // A prefix list may allow only the client's address.
        let from = if to.is_ipv4() {
            Internet::ADDRESS.to_string()
        } else {
            "internet".to_owned()
        };
        let path = self.json(&format!(
            "explain-path {from} {} --port {}",
            to.ip(),
            to.port()
        ))?;
        ensure!(path["passes"] == passes, "{path:#}");
        Ok(())
    }

    /// `expected` is `open`, `refused` or `silent`.
    fn sees(&self, guest: &str, to: SocketAddr, expected: &str) -> Result<()> {
        within(&format!("{to} is {expected} for {guest}"), AT_ONCE, || {
            let seen = self.probe.ask(
                &self.cloud,
                guest,
                &["connect", &to.ip().to_string(), &to.port().to_string()],
            )?;
            ensure!(seen == expected, "{seen}");
            Ok(())
        })
    }

    /// Checks that the machine at `address` answers the router, and does not answer the guest.
    fn is_hidden(&self, guest: &str, address: &str) -> Result<()> {
        let to = SocketAddr::new(address.parse()?, 9);
        let control = TcpStream::connect_timeout(&to, AT_ONCE).map_err(|error| error.kind());
        ensure!(control.err() == Some(ErrorKind::ConnectionRefused), "{to}");
        self.sees(guest, to, "silent")
    }

    fn download(&self, from: SocketAddr) -> Result<()> {
        let mut stream = self
            .internet
            .run(|| within("the server answers", AT_ONCE, || connect(from)))?;
        ensure!(std::io::copy(&mut stream, &mut std::io::sink())? == DOWNLOAD_BYTES);
        Ok(())
    }

    /// Checks that the guest's downloads so far are on the bill, each once.
    fn is_billed(&self, guest: &str, downloads: u64) -> Result<()> {
        let least = downloads * DOWNLOAD_BYTES;
        eventually("the traffic is billed", PATIENCE, || {
            let billed: u64 =
                text(&self.json(&format!("show {guest}"))?, "internet_bytes_out")?.parse()?;
            ensure!(
                (least..least + DOWNLOAD_BYTES / 2).contains(&billed),
                "{billed} for {least}"
            );
            Ok(())
        })?;
        let bill = self.json("bill")?.to_string();
        ensure!(
            bill.contains("\"internet-out\"") && bill.contains("\"exposed-port\""),
            "{bill}"
        );
        Ok(())
    }
}
