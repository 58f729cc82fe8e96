//! Instances sleep and wake. Each serves a counter in its memory, which only the same process can
//! continue.

mod faults;
mod limit;
mod operations;
mod policy;
mod room;
mod traffic;

use std::cell::Cell;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use nube_e2e::{Probe, containers, ctl};
use nube_harness::storage::{as_root, text};
use nube_harness::{Cloud, Cloudctl, guest_of, run, shell};
use serde_json::Value;

fn cluster(nodes: u32) -> Result<Cloud> {
    let cloud = containers(nodes)?;
    prepare(&cloud)?;
    Ok(cloud)
}

fn prepare(cloud: &Cloud) -> Result<()> {
    cloud.import("micro")?;
    admit(cloud, "tcp", 80)?;
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("guest/counter.rs");
    Probe::compile(&source, &cloud.scratch().join("counter"))
}

fn admit(cloud: &Cloud, protocol: &str, port: u16) -> Result<()> {
    let rule = format!("--protocol {protocol} --port {port} --from 0.0.0.0/0");
    ctl(cloud, &format!("security-group add-rule default {rule}")).map(drop)
}

fn expose(cloud: &Cloud, target: &str, port: &str) -> Result<SocketAddr> {
    let exposed = cloud.json(&["expose", target, port])?;
    Ok(format!(
        "{}:{}",
        text(&exposed, "public_address")?,
        exposed["public_port"]
    )
    .parse()?)
}

/// Never retries, so that a request that a wake loses fails the test.
fn curl(to: SocketAddr) -> Result<u64> {
    let mut curl = Command::new("curl");
    curl.args(["-fsS", "--noproxy", "*", "--max-time", "120"]);
    Ok(run(curl.arg(format!("http://{to}/")))?.ok()?.parse()?)
}

fn now_ms() -> Result<u64> {
    Ok(SystemTime::now()
        .duration_since(UNIX_EPOCH)?
        .as_millis()
        .try_into()?)
}

/// An instance that runs `guest/counter.rs`.
struct Server<'a> {
    cloud: &'a Cloud,
    name: &'a str,
    id: String,
    address: SocketAddr,
    count: Cell<u64>,
}

impl<'a> Server<'a> {
    /// `what` is an image and any options.
    fn launch(cloud: &'a Cloud, name: &'a str, what: &str) -> Result<Self> {
        ctl(cloud, &format!("launch {what} --name {name}"))?;
        let program = cloud.scratch().join("counter").display().to_string();
        cloud.ctl(&["scp", &program, &format!("{name}:counter")])?;
        let server = Self {
            cloud,
            name,
            id: text(&cloud.json(&["show", name])?, "id")?,
            address: expose(cloud, name, "80")?,
            count: Cell::new(0),
        };
        server.serve()?;
        // A sleep notes whether the guest agent has started.
        cloud.until("exec works", || as_root(cloud, name, "true"))?;
        Ok(server)
    }

    fn serve(&self) -> Result<()> {
        self.ssh("sync; ./counter </dev/null >/dev/null 2>&1 &")?;
        self.count
            .set(self.cloud.until("it serves", || curl(self.address))?);
        Ok(())
    }

    fn ssh(&self, script: &str) -> Result<String> {
        self.cloud.ssh(self.name, &[script])
    }

    /// Runs a `cloudctl` line with the instance as its last argument.
    fn ctl(&self, line: &str) -> Result<String> {
        ctl(self.cloud, &format!("{line} {}", self.name))
    }

    fn show(&self) -> Result<Value> {
        self.cloud.json(&["show", self.name])
    }

    fn is_next(&self, count: u64) -> Result<()> {
        let last = self.count.replace(count);
        ensure!(
            count == last + 1,
            "{} counts {count} after {last}",
            self.name
        );
        Ok(())
    }

    fn counts_on(&self) -> Result<()> {
        self.is_next(curl(self.address)?)
    }

    fn await_report(&self, what: &str, holds: impl Fn(&Value) -> bool) -> Result<Value> {
        self.cloud.until(&format!("{}: {what}", self.name), || {
            let sleep = self.show()?["sleep"].take();
            ensure!(holds(&sleep), "{sleep}");
            Ok(sleep)
        })
    }

    fn await_text(&self, field: &str, part: &str) -> Result<()> {
        let has_part =
            |report: &Value| text(report, field).is_ok_and(|content| content.contains(part));
        self.await_report(&format!("{field} has `{part}`"), has_part)
            .map(drop)
    }

    fn await_no_qemu(&self) -> Result<()> {
        self.cloud.until("no QEMU runs", || {
            let error = guest_of(&self.id).err().context("one runs")?;
            ensure!(error.to_string().starts_with("no QEMU"), "{error}");
            Ok(())
        })
    }

    fn await_asleep(&self) -> Result<Value> {
        self.await_no_qemu()?;
        self.await_report("it sleeps", |report| report["asleep"] == true)
    }

    fn sleep(&self) -> Result<Value> {
        self.ctl("sleep")?;
        self.await_asleep()
    }

    fn memory_file(&self) -> Result<PathBuf> {
        let dir = self.cloud.dir();
        let hex = self.id.trim_start_matches("i-");
        let found = shell(&format!(
            "ls {}/node-*/data/instances/*{hex}/memory",
            dir.display()
        ))?;
        Ok(found.trim().into())
    }

    /// The start and end of each interval awake (`i-`) or asleep (`asleep-`). An open one ends at 0.
    fn intervals(&self, prefix: &str) -> Result<Vec<(u64, u64)>> {
        let usage = self.cloud.json(&["bill", "usage"])?;
        let id = self.id.replacen("i-", prefix, 1);
        let mut own = Vec::new();
        for interval in usage["intervals"].as_array().context("intervals")? {
            if interval["resource_id"] == id {
                own.push((
                    text(interval, "started_at_ms")?.parse()?,
                    text(interval, "ended_at_ms")?.parse()?,
                ));
            }
        }
        own.sort_unstable();
        Ok(own)
    }

    /// Checks that all time since the launch is billed either as awake or as asleep.
    fn is_billed_once(&self) -> Result<()> {
        self.cloud.until("the intervals adjoin", || {
            let mut all = [self.intervals("i-")?, self.intervals("asleep-")?].concat();
            all.sort_by_key(|&(start, end)| (start, end == 0, end));
            let is_open = all.len() > 1 && all[all.len() - 1].1 == 0;
            ensure!(
                is_open && all.windows(2).all(|pair| pair[0].1 == pair[1].0),
                "{all:?}"
            );
            Ok(())
        })?;
        self.cloud.verify_bill()
    }
}

#[test]
#[ignore = "tests/run"]
fn a_vm_and_a_container_wake_on_a_request_and_count_on() -> Result<()> {
    let cloud = &cluster(1)?;
    for (name, image) in [("box", "micro-container"), ("vm", "micro")] {
        let server = Server::launch(cloud, name, image)?;
        for _ in 0..3 {
            assert_eq!(guest_of(&server.id).is_ok(), name == "vm");
            server.sleep()?;
            server.counts_on()?;
        }
        server.await_text("woken_by", "to port 80")?;
        server.sleep()?;
        if name == "vm" {
            let picture = cloud.scratch().join("screen.png").display().to_string();
            nube_e2e::refuses(cloud, &format!("screenshot vm {picture}"), "is asleep")?;
        }
        assert_eq!(server.ssh("echo awake")?, "awake");
        server.sleep()?;
        assert_eq!(as_root(cloud, name, "echo awake")?, "awake");
        server.counts_on()?;
        assert_eq!(server.intervals("asleep-")?.len(), 5);
        server.is_billed_once()?;
    }
    Ok(())
}
