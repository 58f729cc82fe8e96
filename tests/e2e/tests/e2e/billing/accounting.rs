//! The bill and the limits of a guest, against what its host really does.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, Scratch, Size, eventually, guest_of, isolated, shell, shim_of};
use serde_json::Value;

const PATIENCE: Duration = Duration::from_secs(120);
const GRACE_MS: u64 = 30_000;
/// Makes a VM take this many seconds to react to its power button, until its next boot.
pub const SLOW_BUTTON: &str = "f=/etc/acpi/PWRF/00000080; sed \"s/^exec/sleep $0; exec/\" $f >/run/slow; \
    chmod +x /run/slow; mount --bind /run/slow $f";

pub fn executes(id: &str) -> bool {
    guest_of(id).is_ok() || shim_of(id).is_ok()
}

fn number(value: &Value) -> Result<u64> {
    Ok(value.as_str().context("a number")?.parse()?)
}

/// The ends of an instance's runs in milliseconds, or 0 for the open one.
pub fn run_ends(json: impl Fn(&str) -> Result<Value>, id: &str) -> Result<Vec<u64>> {
    let usage = json("bill usage")?;
    let runs = usage["intervals"].as_array().context("intervals")?.iter();
    let own = runs.filter(|run| run["resource_id"] == id);
    own.map(|run| number(&run["ended_at_ms"])).collect()
}

/// Checks that a guest is billed for as long as its process is seen, and for at most 30 s after the
/// stop. Returns how long the process was seen.
pub fn stop_is_billed(
    json: impl Fn(&str) -> Result<Value>,
    id: &str,
    stop: impl FnOnce() -> Result<String>,
) -> Result<Duration> {
    let cluster_time = || number(&json("budget show")?["as_of_ms"]);
    let before_ms = cluster_time()?;
    let begun = Instant::now();
    stop()?;
    let after_ms = cluster_time()?;
    let mut seen = Duration::ZERO;
    eventually("the guest ends", PATIENCE, || {
        let now = begun.elapsed();
        if executes(id) {
            seen = now;
            anyhow::bail!("it runs");
        }
        Ok(())
    })?;
    let end_ms = eventually("its run ends", PATIENCE, || {
        run_ends(&json, id)?
            .pop()
            .filter(|end_ms| *end_ms > 0)
            .context("it is open")
    })?;
    let least_ms = before_ms + u64::try_from(seen.as_millis())?.min(GRACE_MS);
    let range = least_ms..=after_ms + GRACE_MS;
    ensure!(
        range.contains(&end_ms),
        "{id} is billed until {end_ms}, not {range:?}"
    );
    Ok(seen)
}

#[test]
#[ignore = "CI"]
fn a_guest_is_billed_until_it_has_shut_down() -> Result<()> {
    let cloud = Cloud::shared(&["micro"])?;
    let json = |line: &str| cloud.json(&Vec::from_iter(line.split(' ')));
    let id = cloud.launch("web")?["id"].take();
    cloud.ssh("web", &["true"])?;
    cloud.ctl(&["exec", "web", "--", "sh", "-ec", SLOW_BUTTON, "5"])?;
    let seen = stop_is_billed(json, id.as_str().context("an id")?, || {
        cloud.ctl(&["stop", "web"])
    })?;
    ensure!(seen > Duration::from_secs(4), "it ended after {seen:?}");
    cloud.verify_bill()
}

#[test]
#[ignore = "suite compute"]
fn a_type_limits_its_disk_from_a_boot_and_from_a_resume() -> Result<()> {
    let cloud = Cloud::up(Size {
        controllers: 1,
        nodes: 1,
    })?;
    let ctl = |line: &str| cloud.ctl(&Vec::from_iter(line.split(' ')));
    // The limited type is the cheapest, so a later launch would get it by default.
    cloud.launch("free")?;
    ctl(
        "type create t1.slow --vcpus 1 --memory 128M --disk 1G --price 0.001 --disk-mib-per-second 2",
    )?;
    let write = |name: &str| {
        cloud.ssh(name, &["true"])?;
        let begun = Instant::now();
        cloud.ssh(name, &["dd if=/dev/zero of=data bs=1M count=40 conv=fsync"])?;
        anyhow::Ok(begun.elapsed().as_secs())
    };
    let free = write("free")?;
    ctl("launch micro --name slow --type t1.slow --wait running")?;
    let first = write("slow")?;
    ctl("reboot slow --wait")?;
    let second = write("slow")?;
    // 40 MiB take 20 s, less QEMU's burst.
    ensure!(
        first.min(second) >= 17 && free < first,
        "{free} s; limited {first} s and {second} s"
    );
    Ok(())
}

#[test]
#[ignore = "suite storage"]
fn a_backup_does_not_fill_its_hosts_disk() -> Result<()> {
    isolated(|_| {
        let scratch = Scratch::make("4G")?;
        let cloud = Cloud::up(Size {
            controllers: 1,
            nodes: 1,
        })?;
        let data = cloud.dir().join("node-1/data");
        let own = scratch.path();
        shell(&format!("cp -a {} {}", data.display(), own.display()))?;
        nube_e2e::configure_agent(&cloud, "node-1", "data_dir", &own.join("data"))?;
        cloud.import("micro-container")?;
        let ctl = |line: &str| cloud.try_ctl(&Vec::from_iter(line.split(' ')));
        ctl("launch micro-container --name box --wait running")?.ok()?;
        ctl("exec box -- dd if=/dev/urandom of=/data bs=1M count=200 conv=fsync")?.ok()?;
        let filler = scratch.fill(150 << 20)?;
        let said = ctl("backup create box")?.refused(1)?;
        ensure!(said.contains("no space"), "{said}");
        ensure!(scratch.free_bytes()? > 128 << 20, "the copy was left");
        std::fs::remove_file(filler)?;
        ctl("backup create box")?.ok().map(drop)
    })
}
