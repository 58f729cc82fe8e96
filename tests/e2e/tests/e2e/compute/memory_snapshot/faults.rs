//! Whatever fails, the source keeps running, and no copy has traffic under the source's identity.

use anyhow::{Context, Result, ensure};
use nube_e2e::{configure_agent, ctl, refuses};
use nube_harness::storage::text;
use nube_harness::{Cloud, Cloudctl, Scratch, guest_of, shell};

use super::{counts_on, programs_continue, server, start};

fn restart_agent_with(cloud: &Cloud, failpoint: &str) -> Result<nube_harness::Process> {
    cloud.process("node-1")?.kill()?;
    cloud.start_to_crash(failpoint)?;
    counts_on(cloud, "source")?;
    cloud.process("node-1")
}

fn await_halt(cloud: &Cloud, agent: &nube_harness::Process) -> Result<()> {
    cloud.until("the agent reaches its failpoint", || {
        ensure!(!agent.is_alive() || agent.is_paused(), "it is running");
        Ok(())
    })
}

#[test]
#[ignore = "suite compute"]
fn the_agent_dies_at_each_step_of_a_snapshot_and_of_a_resume() -> Result<()> {
    let cloud = &start(1)?;
    for point in ["memory-mirrored", "memory-paused", "memory-copied"] {
        let agent = restart_agent_with(cloud, &format!("{point}@1"))?;
        let mut creating = cloud
            .command(&["snapshot", "create", point, "--from", "source", "--memory"])?
            .spawn()?;
        await_halt(cloud, &agent)?;
        // The client would try again with the next agent.
        creating.kill()?;
        creating.wait()?;
        cloud.start()?;
        counts_on(cloud, "source").context(point)?;
    }
    let snapshot = cloud.json(&[
        "snapshot", "create", "saved", "--from", "source", "--memory",
    ])?;
    let image = text(&snapshot, "image_id")?;
    for point in ["memory-loaded", "memory-running", "memory-confirmed"] {
        let agent = restart_agent_with(cloud, &format!("{point}@1"))?;
        ctl(
            cloud,
            &format!("launch {image} --resume --name copy --wait none"),
        )?;
        await_halt(cloud, &agent)?;
        cloud.start()?;
        cloud.wait_state("copy", "INSTANCE_STATE_RUNNING")?;
        programs_continue(cloud, "copy").context(point)?;
        assert_eq!(cloud.ssh("copy", &["hostname"])?, "copy");
        ctl(cloud, "delete copy --wait")?;
    }
    programs_continue(cloud, "source")?;
    cloud.verify_bill()
}

/// Returns how many frames a VM's tap has received from it.
fn frames_from_guest(id: &str) -> Result<u64> {
    let tap = format!("t{}", &id["i-00".len()..]);
    let read = format!("cat /sys/class/net/{tap}/statistics/rx_packets");
    let script = format!(
        "for net in /run/netns/nb*; do ip netns exec ${{net##*/}} {read} 2>/dev/null || true; done"
    );
    Ok(shell(&script)?.trim().parse()?)
}

#[test]
#[ignore = "suite compute"]
fn a_copy_that_never_confirms_its_identity_has_no_traffic_and_can_boot() -> Result<()> {
    let cloud = &start(1)?;
    let source = server(cloud, "source");
    source.run("setsid ping -i 0.1 169.254.169.254 </dev/null >/dev/null 2>&1 &")?;
    let working = text(
        &cloud.json(&[
            "snapshot", "create", "working", "--from", "source", "--memory",
        ])?,
        "image_id",
    )?;
    // The check before a snapshot only looks for this program. The disk keeps the real one.
    source.run(r"printf '#!/bin/sh\nsleep 3; exit 1\n' >/tmp/broken; chmod +x /tmp/broken; mount --bind /tmp/broken /usr/bin/nube-guest")?;
    let broken = text(
        &cloud.json(&[
            "snapshot", "create", "broken", "--from", "source", "--memory",
        ])?,
        "image_id",
    )?;

    refuses(
        cloud,
        &format!("launch {broken} --resume --name mute --wait running"),
        "cloudctl rebuild mute",
    )?;
    let mute = text(&cloud.json(&["show", "mute"])?, "id")?;
    assert!(guest_of(&mute).is_err(), "it still runs");
    assert_eq!(frames_from_guest(&mute)?, 0);
    // Another tenant's launches are not affected by this guest.
    assert!(!ctl(cloud, "node show node-1")?.contains("starts keep failing"));

    ctl(cloud, &format!("launch {working} --resume --name heard"))?;
    assert!(frames_from_guest(&text(&cloud.json(&["show", "heard"])?, "id")?)? > 0);
    ctl(cloud, "rebuild mute --yes")?;
    assert_eq!(cloud.ssh("mute", &["hostname"])?, "mute");

    source.run("umount /usr/bin/nube-guest; rm /usr/bin/nube-guest")?;
    refuses(cloud, "clone source none --memory", "perl or python3")?;
    programs_continue(cloud, "source")
}

#[test]
#[ignore = "suite compute"]
fn a_busy_guest_a_full_disk_and_damaged_memory_leave_the_source_running() -> Result<()> {
    let disk = Scratch::make("2G")?;
    let cloud = &start(1)?;
    let data = disk.path().join("data");
    ctl(cloud, "stop source --wait")?;
    shell(&format!(
        "cp -a {} {}",
        cloud.dir().join("node-1/data").display(),
        disk.path().display()
    ))?;
    configure_agent(cloud, "node-1", "data_dir", &data)?;
    ctl(cloud, "start source --wait")?;
    let source = server(cloud, "source");
    source.await_output("rm -f ~/count; echo ready", "ready")?;
    source.run(super::PROGRAMS)?;

    let filler = disk.fill(16 << 20)?;
    refuses(
        cloud,
        "snapshot create full --from source --memory",
        "space",
    )?;
    std::fs::remove_file(filler)?;
    counts_on(cloud, "source")?;

    let churn = "while :; do dd if=/dev/urandom of=/tmp/churn bs=1M count=20 conv=notrunc; done";
    source.run(&format!(
        "touch /tmp/busy; ({churn}) </dev/null >/dev/null 2>&1 &"
    ))?;
    let snapshot = cloud.json(&["snapshot", "create", "busy", "--from", "source", "--memory"])?;
    source.run("touch /tmp/after")?;

    let bytes = text(&snapshot["memory"], "stored_bytes")?;
    let file = shell(&format!("find {} -size {bytes}c", data.display()))?;
    shell(&format!(
        "printf damage | dd of={} bs=1 seek=5000000 conv=notrunc",
        file.trim()
    ))?;
    refuses(cloud, "snapshot restore busy", "damaged")?;
    source.run("test -e /tmp/after")?;
    ctl(cloud, "snapshot restore busy --wait")?;
    source.run("test -e /tmp/busy; test ! -e /tmp/after")?;
    programs_continue(cloud, "source")?;
    cloud.verify_bill()
}
