//! Containers share the commands, networks, list and bill with VMs, and cannot exceed their
//! resource limits.

use std::time::Instant;

use anyhow::Context;
use nube_e2e::AT_ONCE;
use nube_harness::{Cloud, Leftovers, PATIENCE, Process, Size, eventually, shim_of, within};

const ONE: Size = Size {
    controllers: 1,
    nodes: 1,
};

fn cloud(size: Size) -> anyhow::Result<Cloud> {
    let cloud = Cloud::up(size)?;
    let image = nube_harness::image("micro-container")?;
    cloud.ctl(&["image", "import", image.to_str().context("a UTF-8 path")?])?;
    Ok(cloud)
}

fn launch(cloud: &Cloud, name: &str, more: &[&str]) -> anyhow::Result<serde_json::Value> {
    cloud.ctl(&[&["launch", "micro-container", "--name", name], more].concat())?;
    cloud.json(&["show", name])
}

fn shim(record: &serde_json::Value) -> anyhow::Result<Process> {
    shim_of(record["id"].as_str().context("an id")?)
}

#[test]
#[ignore = "suite network"]
fn a_container_and_a_machine_are_neighbours() -> anyhow::Result<()> {
    let cloud = cloud(Size {
        controllers: 1,
        nodes: 2,
    })?;
    let container = launch(&cloud, "box", &[])?;
    let machine = nube_e2e::launch(&cloud, "vm", &["--cold"])?;
    assert_eq!(container["kind"], "INSTANCE_KIND_CONTAINER");
    assert_eq!(machine["kind"], "INSTANCE_KIND_MACHINE");
    // They reach each other by DNS name.
    for (from, to) in [("box", "vm"), ("vm", "box")] {
        assert_eq!(cloud.ssh(from, &["hostname"])?, from);
        let name = format!("{to}.default.internal");
        // A new guest does not answer on its IPv6 address until duplicate address detection ends.
        eventually("no packet is lost", PATIENCE, || {
            let said = cloud.ssh(from, &["ping", "-c", "2", "-W", "5", &name])?;
            anyhow::ensure!(said.contains(" 0% packet loss"), "{from} to {to}: {said}");
            Ok(())
        })?;
    }
    identity(&cloud, &container)?;
    one_group(&cloud)?;
    // Both appear in the same list and bill.
    let list = cloud.json(&["list"])?;
    assert_eq!(list["instances"].as_array().map(Vec::len), Some(2));
    let bill = cloud.json(&["bill"])?;
    let lines = bill["lines"].as_array().context("lines")?;
    for (record, size) in [(&container, "c1.micro"), (&machine, "n1.micro")] {
        let billed = |line: &&serde_json::Value| {
            (&line["resource_id"], line["resource"].as_str()) == (&record["id"], Some(size))
        };
        let line = lines.iter().find(billed);
        let line = line.with_context(|| format!("no {size} on the bill: {bill:#}"))?;
        assert_eq!(line["kind"], record["kind"]);
    }
    cloud.verify_bill()?;
    // The instance type must match the kind of image.
    for (image, size, like) in [
        ("micro-container", "n1.small", "c1.small"),
        ("micro", "c1.medium", "n1.medium"),
    ] {
        let refused = cloud.try_ctl(&["launch", image, "--type", size])?;
        let text = refused.refused(1)?;
        assert!(text.contains(&format!("take {like}")), "{text}");
    }
    // No container is launched if the request or the project requires stronger isolation.
    let more = ["launch", "micro-container", "--isolation", "hardware"];
    cloud.try_ctl(&more)?.refused(6)?;
    let min = |min| cloud.ctl(&["project", "isolation", "default", "--min", min]);
    assert!(min("hardware")?.contains("hardware at least"));
    let refused = cloud.try_ctl(&["launch", "micro-container"])?.refused(1)?;
    assert!(refused.contains("takes no containers"), "{refused}");
    min("none")?;
    cloud.ctl(&["launch", "micro-container"])?;
    Ok(())
}

/// Checks that the instance record matches what the container sees.
fn identity(cloud: &Cloud, record: &serde_json::Value) -> anyhow::Result<()> {
    let machine_id = cloud.ssh("box", &["cat", "/etc/machine-id"])?;
    let uuid = record["machine_uuid"].as_str().context("a UUID")?;
    assert_eq!(machine_id, uuid.replace('-', ""));
    let mac = cloud.ssh("box", &["cat", "/sys/class/net/eth0/address"])?;
    assert_eq!(mac, record["mac_address"].as_str().unwrap_or_default());
    let address = cloud.ssh("box", &["ip", "address", "show", "dev", "eth0"])?;
    for field in ["private_ip", "ipv6"] {
        let wanted = record[field].as_str().context(field)?;
        assert!(address.contains(wanted), "{field}: {address}");
    }
    Ok(())
}

/// Security group changes apply to both VMs and containers.
fn one_group(cloud: &Cloud) -> anyhow::Result<()> {
    cloud.ctl(&["security-group", "create", "shut"])?;
    let reaches = |from: &str, to: &str| {
        // A failure of the login or of the name is neither answer.
        let said = cloud.ssh(from, &[&format!("ping -c 1 -W 2 {to}; true")])?;
        anyhow::ensure!(said.contains("1 packets transmitted"), "{said}");
        Ok(said.contains(" 0% packet loss"))
    };
    for (from, to) in [("vm", "box"), ("box", "vm")] {
        let allowed = || {
            within("traffic is allowed", AT_ONCE, || {
                anyhow::ensure!(reaches(from, to)?, "{from} does not reach {to}");
                Ok(())
            })
        };
        allowed()?;
        cloud.ctl(&["security-group", "attach", to, "shut"])?;
        cloud.ctl(&["security-group", "detach", to, "default"])?;
        within("traffic is blocked", AT_ONCE, || {
            anyhow::ensure!(!reaches(from, to)?, "{from} still reaches {to}");
            Ok(())
        })?;
        cloud.ctl(&["security-group", "attach", to, "default"])?;
        allowed()?;
    }
    Ok(())
}

#[test]
#[ignore = "tests/run"]
fn a_container_lives_as_machines_do() -> anyhow::Result<()> {
    let cloud = cloud(ONE)?;
    let record = launch(&cloud, "box", &[])?;
    let first = shim(&record)?;
    // The guest prints this after its port has opened.
    eventually("the boot is logged", PATIENCE, || {
        let log = cloud.ctl(&["logs", "box"])?;
        anyhow::ensure!(log.contains("ssh ready"), "{log}");
        Ok(())
    })?;
    cloud.ssh("box", &["echo kept > /srv/file"])?;
    let boot = || cloud.ssh("box", &["stat", "-c", "%Z", "/proc/1"]);

    // The container survives an agent crash and is adopted.
    let before = boot()?;
    cloud.process("node-1")?.kill()?;
    cloud.start()?;
    cloud.wait_state("box", "INSTANCE_STATE_RUNNING")?;
    assert_eq!(shim(&record)?, first);
    assert_eq!(boot()?, before);

    // The disk survives stops and reboots, from outside and inside.
    cloud.ctl(&["stop", "box"])?;
    cloud.wait_state("box", "INSTANCE_STATE_STOPPED")?;
    assert!(!first.is_alive());
    cloud.ctl(&["start", "box"])?;
    cloud.wait_state("box", "INSTANCE_STATE_RUNNING")?;
    let kept = || {
        eventually("it is back", PATIENCE, || {
            anyhow::ensure!(cloud.ssh("box", &["cat", "/srv/file"])? == "kept");
            Ok(())
        })
    };
    kept()?;
    let again = shim(&record)?;
    let before = boot()?;
    let _ = cloud.try_ctl(&["ssh", "box", "--", "reboot"])?;
    eventually("it restarts itself", PATIENCE, || {
        anyhow::ensure!(boot()? != before, "not yet");
        Ok(())
    })?;
    kept()?;
    assert_eq!(shim(&record)?, again, "the shim survives a reboot");
    cloud.ctl(&["reboot", "box", "--wait"])?;
    kept()?;

    // Killing the shim kills all processes of the container.
    shim(&record)?.kill()?;
    cloud.wait_state("box", "INSTANCE_STATE_FAILED")?;
    cloud.ctl(&["start", "box"])?;
    cloud.wait_state("box", "INSTANCE_STATE_RUNNING")?;
    kept()?;
    cloud.ctl(&["delete", "box"])?;
    let id = record["id"].as_str().context("an id")?;
    cloud.wait_state(id, "INSTANCE_STATE_DELETED")?;
    let hex = id.trim_start_matches("i-");
    // A deletion does not wait for a host that stalls until it counts as unreachable.
    eventually("nothing is left", PATIENCE, || {
        Leftovers::of(hex, &[&cloud.dir().join("node-1")]).none()
    })?;
    cloud.verify_bill()
}

/// `/proc` and `/sys` show the container's own limits and usage.
fn own_machine(cloud: &Cloud) -> anyhow::Result<()> {
    let said = |line: &str| cloud.ssh("calm", &[line]);
    let kib = |name: &str| -> anyhow::Result<i64> {
        let line = said(&format!("grep ^{name}: /proc/meminfo"))?;
        let number = line.split_whitespace().nth(1).context("a number")?;
        Ok(number.parse()?)
    };
    assert_eq!(kib("MemTotal")?, 128 * 1024);
    // `cat` uses different system calls than `grep`.
    assert!(said("cat /proc/meminfo")?.starts_with("MemTotal:"));
    let before = kib("MemFree")?;
    said("dd if=/dev/zero of=/dev/shm/full bs=1M count=40 2>/dev/null")?;
    let taken = before - kib("MemFree")?;
    assert!((30_000..60_000).contains(&taken), "{taken} KiB for 40 MiB");
    assert!(kib("Shmem")? >= 40 * 1024);
    said("rm /dev/shm/full")?;
    assert_eq!(said("grep -c ^processor /proc/cpuinfo")?, "1");
    assert_eq!(said("grep -c ^cpu[0-9] /proc/stat")?, "1");
    assert_eq!(said("cat /sys/devices/system/cpu/online")?, "0");
    // Uptime, boot time and the start time of PID 1 count from the container's start.
    let up =
        said("cat /proc/uptime; cut -d' ' -f22 /proc/1/stat; date +%s; grep btime /proc/stat")?;
    let up: Vec<f64> = up
        .split_whitespace()
        .filter_map(|word| word.parse().ok())
        .collect();
    let [seconds, _, first_ticks, now_s, begun_s] = up[..] else {
        anyhow::bail!("five numbers: {up:?}");
    };
    assert!(seconds < 100.0 && first_ticks < 300.0, "{up:?}");
    assert!((now_s - begun_s - seconds).abs() < 3.0, "{up:?}");
    // The load average counts only its own processes.
    said("timeout 3 dd if=/dev/zero of=/dev/null; true")?;
    let load: f64 = said("cut -d' ' -f1 /proc/loadavg")?.parse()?;
    assert!((0.01..0.5).contains(&load), "{load}");
    let refused = cloud.try_ctl(&["ssh", "calm", "--", "echo 1 > /proc/meminfo"])?;
    assert!(refused.err.contains("Read-only"), "{}", refused.err);
    Ok(())
}

#[test]
#[ignore = "suite compute"]
fn a_container_s_greed_is_its_own_trouble() -> anyhow::Result<()> {
    let cloud = cloud(ONE)?;
    let greedy_shim = shim(&launch(&cloud, "greedy", &[])?)?;
    launch(&cloud, "calm", &[])?;
    own_machine(&cloud)?;
    let greedy = |line: &str| cloud.try_ctl(&["ssh", "greedy", "--", line]);
    // Disk bandwidth is limited. A busy host can only make this slower.
    let begun = Instant::now();
    greedy("dd if=/dev/zero of=/srv/big bs=1M count=512 conv=fsync && rm /srv/big")?.ok()?;
    let seconds = begun.elapsed().as_secs_f64();
    assert!(seconds > 3.5, "512 MiB in {seconds} s, of 128 a second");
    // The disk is limited to 1 GiB.
    let filled = greedy("dd if=/dev/zero of=/srv/big bs=1M count=2000; rm /srv/big")?;
    assert!(filled.err.contains("No space left"), "{}", filled.err);
    // Memory is limited to 128 MiB, and only the offending process is killed.
    let eaten = greedy("tail -c 1000000000 /dev/zero; echo ended with $?")?;
    assert!(eaten.out.contains("ended with 137"), "{}", eaten.out);
    assert!(greedy_shim.is_alive(), "the shim must survive");
    cloud.ctl(&["delete", "greedy", "--wait"])?;
    // The number of processes is limited. The smallest type would run out of memory first.
    let forks_shim = shim(&launch(&cloud, "forks", &["--type", "c1.small"])?)?;
    let script = "for n in $(seq 3000); do sleep 600 >/dev/null 2>&1 & echo $n; done";
    let forked = cloud.try_ctl(&["ssh", "forks", "--", script])?;
    let count = forked.out.lines().count();
    assert!((2000..2048).contains(&count), "{count}: {}", forked.err);
    assert!(forks_shim.is_alive(), "the shim must survive");
    assert_eq!(cloud.ssh("calm", &["hostname"])?, "calm");
    cloud.launch("vm")?;
    Ok(())
}
