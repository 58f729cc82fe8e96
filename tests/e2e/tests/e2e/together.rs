//! Features where they meet: groups and moves, restores and later changes, copies and volumes.

use std::io::{Read, Write};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use nube_e2e::layout::{Entry, Layout};
use nube_e2e::{containers, warnings};
use nube_harness::storage::{host_of, other_host, text};
use nube_harness::{Cloud, Cloudctl, Finished, Size, image, shim_of};
use serde_json::Value;

fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn run(cloud: &Cloud, line: &str) -> Result<Finished> {
    cloud.try_ctl(&words(line))
}

fn json(cloud: &Cloud, line: &str) -> Result<Value> {
    cloud.json(&words(line))
}

fn members(cloud: &Cloud) -> Result<Vec<String>> {
    let listed = json(cloud, "scaling-group members web")?;
    let members = listed["members"].as_array().context("members")?;
    members
        .iter()
        .map(|member| text(member, "instance_id"))
        .collect()
}

#[test]
#[ignore = "suite compute"]
fn an_evacuation_keeps_a_groups_members_and_their_spread() -> Result<()> {
    let cloud = &containers(3)?;
    json(
        cloud,
        "scaling-group create web micro-container --size 2 --warmup 0",
    )?;
    let before = members(cloud)?;
    let [from, taken] = [host_of(cloud, &before[0])?, host_of(cloud, &before[1])?];
    let mut hosts = ["node-1", "node-2", "node-3"].into_iter();
    let free = hosts
        .find(|host| *host != from && *host != taken)
        .context("a host")?;
    // By load alone, the member would join the other one.
    json(
        cloud,
        &format!("launch micro-container --name load --count 2 --node {free}"),
    )?;
    cloud.ssh(&before[0], &["echo kept >/srv/data; sync"])?;

    run(cloud, &format!("node drain {from} --evacuate"))?.ok()?;
    cloud.until("the group is steady", || {
        let group = json(cloud, "scaling-group show web")?;
        ensure!(group["state"] == "SCALING_GROUP_STATE_STEADY", "{group}");
        Ok(())
    })?;
    assert_eq!(members(cloud)?, before);
    assert_eq!(host_of(cloud, &before[0])?, free);
    assert_eq!(cloud.ssh(&before[0], &["cat /srv/data"])?, "kept");
    cloud.verify_bill()
}

#[test]
#[ignore = "suite network"]
fn a_target_stays_healthy_through_a_live_move() -> Result<()> {
    let cloud = &Cloud::up(Size {
        controllers: 1,
        nodes: 2,
    })?;
    json(cloud, "launch micro --name web --label app=web")?;
    let create = "load-balancer create front --listener tcp:22:22 --target-label app=web \
                  --health-interval 10 --health-threshold 3";
    json(cloud, create)?;
    let is_healthy = || {
        let targets = &json(cloud, "load-balancer show front")?["targets"];
        ensure!(targets[0]["state"] == "healthy", "{targets}");
        Ok(())
    };
    cloud.until("three checks have passed", is_healthy)?;
    let to = other_host(&host_of(cloud, "web")?);
    std::thread::scope(|scope| {
        let moving = scope.spawn(|| {
            run(cloud, &format!("move web --to {to}"))?.ok()?;
            // After these five seconds, the new host has reported.
            cloud.ssh("web", &["sleep 5"])
        });
        while !moving.is_finished() {
            is_healthy()?;
        }
        moving.join().expect("no panic").map(drop)
    })
}

#[test]
#[ignore = "suite cluster"]
fn instances_obey_after_a_restore_whatever_happened_since_the_backup() -> Result<()> {
    let cloud = &containers(1)?;
    for name in ["resized", "rebuilt"] {
        json(cloud, &format!("launch micro-container --name {name}"))?;
    }
    let file = cloud.scratch().join("backup");
    let secret = cloud.scratch().join("secret");
    json(cloud, &format!("cluster backup {}", file.display()))?;
    std::fs::copy(cloud.dir().join("controller-1/cluster.secret"), &secret)?;
    for line in [
        "stop resized --wait",
        "resize resized --type c1.small",
        "start resized --wait",
        "reboot resized --wait",
        "reboot resized --wait",
        "rebuild rebuilt --yes",
    ] {
        run(cloud, line)?.ok()?;
    }
    for name in ["resized", "rebuilt"] {
        cloud.ssh(name, &["echo later >/srv/data; sync"])?;
    }

    cloud.restore(&file, &secret, true)?.ok()?;
    cloud.start()?;
    for name in ["resized", "rebuilt"] {
        assert_eq!(cloud.ssh(name, &["cat /srv/data"])?, "later");
        let process = shim_of(&text(&json(cloud, &format!("show {name}"))?, "id")?)?;
        run(cloud, &format!("reboot {name} --wait --wait-timeout 90"))?.ok()?;
        assert!(!process.is_alive(), "{name} has not rebooted");
        assert_eq!(cloud.ssh(name, &["cat /srv/data"])?, "later");
        run(cloud, &format!("delete {name} --wait --wait-timeout 90"))?.ok()?;
    }
    cloud.verify_bill()
}

#[test]
#[ignore = "suite storage"]
fn copies_name_what_they_leave_out_and_outlive_their_sources() -> Result<()> {
    let cloud = &containers(1)?;
    // A new cluster has the newest version at once.
    assert!(json(cloud, "cluster status")?["cluster_version"].as_u64() >= Some(2));
    json(cloud, "project create shop")?;
    json(cloud, "image share micro-container --with shop")?;
    let shop = |line: &str| format!("{line} --project shop");
    json(cloud, &shop("ssh-key generate me"))?;
    json(cloud, &shop("volume create data --size 64M"))?;
    let launch = "launch default/micro-container --name db --volume data:/data \
                  --label aws:reservation=r-1 --label app=db";
    json(cloud, &shop(launch))?;
    let ssh = |name, script| cloud.ctl(&["ssh", "--project", "shop", name, "--", script]);
    ssh("db", "echo kept >/srv/file; sync")?;

    let doctor = run(cloud, "doctor")?.out;
    assert!(doctor.contains("1 instance, none stuck"), "{doctor}");

    for line in ["snapshot create s --from db", "clone db copy"] {
        let said = warnings(cloud, &shop(line))?;
        assert!(said.contains("not these volumes: data"), "{line}: {said}");
    }
    let labels = &json(cloud, &shop("show copy"))?["labels"];
    assert_eq!(labels, &serde_json::json!({ "app": "db" }));

    // The host answers nothing, so the backup cannot end before the delete arrives.
    let agent = cloud.process("node-1")?;
    agent.pause()?;
    let begun = json(cloud, &shop("backup create db --name b --no-wait"));
    let deleted = run(cloud, &shop("delete db"));
    agent.resume()?;
    let refusal = deleted?;
    assert!(
        refusal.err.contains("is being backed up"),
        "{}",
        refusal.err
    );
    run(
        cloud,
        &shop(&format!("operation wait {}", text(&begun?, "id")?)),
    )?
    .ok()?;
    run(cloud, &shop("delete db --wait"))?.ok()?;
    let bill = run(cloud, &shop("bill --instance db"))?.ok()?;
    assert!(bill.contains("db"), "{bill}");

    json(cloud, "image unshare micro-container --with shop")?;
    let refused = run(cloud, &shop("launch default/micro-container"))?;
    assert!(refused.err.contains("not found"), "{}", refused.err);
    json(cloud, &shop("backup restore b root"))?;
    json(cloud, &shop("launch --boot-volume root --name again"))?;
    assert_eq!(ssh("again", "cat /srv/file")?.trim(), "kept");
    cloud.verify_bill()
}

#[test]
#[ignore = "suite compute"]
fn launches_warn_of_what_will_not_work() -> Result<()> {
    let cloud = &containers(1)?;
    let launch = |rest: &str| warnings(cloud, &format!("launch micro-container {rest}"));
    let said = launch("--name open --public-address")?;
    assert!(!said.contains("warning"), "{said}");
    json(cloud, "network create closed --isolated")?;
    let said = launch("--name closed --network closed --public-address")?;
    assert!(said.contains("billed but unreachable"), "{said}");

    // A clone gets no address that its source has declined.
    json(cloud, "network create lab --cidr 10.1.0.0/24")?;
    json(
        cloud,
        "subnet create back 10.1.1.0/24 --network lab --public-addresses",
    )?;
    launch("--name back --network lab --subnet back --no-public-address")?;
    json(cloud, "clone back copy")?;
    assert_eq!(
        text(&json(cloud, "show copy")?, "elastic_address").unwrap_or_default(),
        ""
    );
    let lease = cloud.ssh("back", &["udhcpc -n -q -s /bin/true 2>&1"])?;
    assert!(lease.contains("obtained from 10.1.1.1"), "{lease}");

    json(cloud, "ssh-key generate second")?;
    let said = launch("--name keyless")?;
    assert!(said.contains("`keyless` has no SSH key"), "{said}");

    json(cloud, "project create other")?;
    run(cloud, "ssh-config")?.ok()?;
    run(cloud, "ssh-config")?.ok()?;
    let said = run(cloud, "ssh-config --project other")?.refused(1)?;
    assert!(said.contains("leads to another project"), "{said}");
    run(cloud, "ssh-config --project other --replace")?.ok()?;

    let said = run(cloud, "type unalias t9.none")?.err;
    assert!(said.contains("not found"), "{said}");
    Ok(())
}

#[test]
#[ignore = "suite storage"]
fn a_new_volume_takes_its_folders_owner() -> Result<()> {
    let cloud = &containers(1)?;
    let base = image("micro-container")?.join("root.tar");
    let layout = Layout::create(cloud.scratch().join("layout"), &base)?;
    let entries = [
        Entry::File("start", "#!/bin/sh\nexec sleep 600\n"),
        Entry::Directory("data", 1000),
        Entry::Directory("later", 1000),
    ];
    let config = ["--config.cmd=/start", "--config.user=1000:1000"];
    let source = layout.add("app", &entries, &config)?;
    let directory = source.trim_start_matches("oci:").trim_end_matches(":app");
    let archive = cloud.scratch().join("app.tar");
    let to = format!("oci-archive:{}", archive.display());
    let mut skopeo = std::process::Command::new("skopeo");
    nube_harness::run(skopeo.args([
        "copy",
        "--insecure-policy",
        &format!("oci:{directory}:app"),
        &to,
    ]))?
    .ok()?;
    json(
        cloud,
        &format!("image import {} --name app", archive.display()),
    )?;
    for name in ["first", "second"] {
        json(cloud, &format!("volume create {name} --size 64M"))?;
    }
    json(cloud, "launch app --name app --volume first:/data")?;
    let said = run(cloud, "volume attach second app --path /etc/hosts")?.err;
    assert!(said.contains("`/etc/hosts` is a file"), "{said}");
    json(cloud, "volume attach second app --path /later")?;
    let script = "touch /data/a /later/b; grep -c ' /data \\| /later ' /proc/mounts; stat -c %u /data /later";
    let said = cloud.ctl(&["exec", "app", "--", "sh", "-ec", script])?;
    assert_eq!(words(&said), ["2", "1000", "1000"]);
    Ok(())
}

#[test]
#[ignore = "suite network"]
fn a_tunnel_carries_bytes_after_the_guest_has_closed_its_direction() -> Result<()> {
    let cloud = &containers(1)?;
    json(cloud, "launch micro-container --name sink")?;
    let probe = nube_e2e::Probe::build(cloud)?;
    probe.put(cloud, "sink")?;
    probe.leave(cloud, "sink", &["sink", "9000"])?;
    let mut tunnel = cloud.command(&words("tunnel sink --port 9000 --wait-ms 30000"))?;
    let mut tunnel = tunnel
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut prompt = String::new();
    tunnel
        .stdout
        .take()
        .context("a pipe")?
        .read_to_string(&mut prompt)?;
    assert_eq!(prompt, "send\n");
    tunnel
        .stdin
        .take()
        .context("a pipe")?
        .write_all(&vec![7; 1 << 20])?;
    assert!(tunnel.wait()?.success());
    cloud.until("everything has arrived", || {
        let said = cloud.ssh("sink", &["cat said"])?;
        ensure!(said == "1048576", "{said}");
        Ok(())
    })
}
