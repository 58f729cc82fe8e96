//! After any fault, exactly one copy of a VM runs, and has its synced data.

use std::os::unix::fs::FileExt;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use nube_e2e::keys::Key;
use nube_e2e::{configure_agent, refuses};
use nube_harness::{Cloudctl, Scratch, guest_of, isolated, shell};

use super::{Server, cluster, curl};

const MARKER: &str = "a-secret-in-the-memory";

fn crash_at(vm: &Server, point: &str) -> Result<()> {
    let cloud = vm.cloud;
    let verb = point.split_once('-').context("a verb")?.0;
    let mut revoked = None;
    if verb == "wake" {
        let key = Key::attached(cloud, point, vm.name)?;
        vm.sleep()?;
        key.revoke()?;
        revoked = Some(key);
    }
    cloud.process("node-1")?.kill()?;
    cloud.start_to_crash(&format!("{point}@1"))?;
    let doomed = cloud.process("node-1")?;
    let mut client = cloud
        .command(&[verb, vm.name])?
        .stdout(Stdio::null())
        .spawn()?;
    let crashed = cloud.until("the agent crashes", || {
        ensure!(!doomed.is_alive(), "it is alive");
        Ok(())
    });
    client.kill()?;
    client.wait()?;
    crashed?;
    cloud.start()?;
    vm.await_report("the request is carried out", |report| {
        report["pending"] == false && report["asleep"] == (verb == "sleep")
    })?;
    if let Some(key) = revoked {
        key.is_refused(vm.name)?;
    }
    vm.counts_on()?;
    // The lookup fails if the guest has two processes.
    guest_of(&vm.id).map(drop)
}

#[test]
#[ignore = "suite compute"]
fn a_crash_at_any_step_keeps_the_memory() -> Result<()> {
    let cloud = &cluster(1)?;
    let vm = &Server::launch(cloud, "vm", "micro")?;
    for point in [
        "sleep-paused",
        "sleep-saved",
        "sleep-journaled",
        "wake-loaded",
        "wake-journaled",
        "wake-running",
    ] {
        crash_at(vm, point).context(point)?;
    }
    vm.is_billed_once()
}

#[test]
#[ignore = "suite compute"]
fn saved_memory_survives_restarts_is_encrypted_and_is_not_used_if_damaged() -> Result<()> {
    let cloud = &cluster(1)?;
    let container = Server::launch(cloud, "box", "micro-container")?;
    let vm = Server::launch(cloud, "vm", "micro")?;
    vm.ssh(&format!(
        "yes {MARKER} | head -c 1000000 >/tmp/secret; echo kept >data; sync"
    ))?;
    container.sleep()?;
    vm.sleep()?;
    cloud.process("node-1")?.kill()?;
    cloud.start()?;
    container.counts_on()?;
    vm.counts_on()?;

    vm.sleep()?;
    cloud.ctl(&["down"])?;
    cloud.start()?;
    vm.await_asleep()?;
    vm.is_next(cloud.until("its port is back", || curl(vm.address))?)?;

    vm.sleep()?;
    let path = vm.memory_file()?;
    let found = shell(&format!("grep -caF {MARKER} {} || true", path.display()))?;
    assert_eq!(found.trim(), "0");
    let file = std::fs::File::options().write(true).open(path)?;
    file.write_all_at(&[0; 16], file.metadata()?.len() / 2)?;
    vm.ctl("wake")?;
    assert_eq!(vm.ssh("test ! -e /tmp/secret && cat data")?, "kept");
    let why = vm.ctl("why")?;
    assert!(why.contains("saved memory could not be used"), "{why}");
    guest_of(&vm.id)?;
    cloud.verify_bill()
}

#[test]
#[ignore = "suite compute"]
fn a_vm_wakes_with_its_cpu_after_a_reboot_has_changed_the_hosts_default() -> Result<()> {
    let cloud = &cluster(1)?;
    let config = cloud.dir().join("node-1/agent.toml");
    let original = std::fs::read_to_string(&config)?;
    let restart_with = |text: &str| {
        cloud.process("node-1")?.kill()?;
        std::fs::write(&config, text)?;
        cloud.start()
    };
    restart_with(&format!("cpu_model = 'Nehalem'\n{original}"))?;
    let vm = Server::launch(cloud, "vm", "micro --cold")?;
    vm.sleep()?;

    // The description now says that Nehalem was the default of an earlier boot.
    let path = vm.memory_file()?.with_extension("json");
    let mut saved: serde_json::Value = serde_json::from_slice(&std::fs::read(&path)?)?;
    saved["boot_id"] = "an earlier boot".into();
    saved["processor"] = "other flags".into();
    saved["machine"]["cpu"] = serde_json::Value::Null;
    std::fs::write(&path, saved.to_string())?;
    restart_with(&original)?;

    vm.ctl("wake")?;
    vm.counts_on()?;
    let command_line = std::fs::read_to_string(format!("/proc/{}/cmdline", guest_of(&vm.id)?.pid))?;
    assert!(command_line.contains("-cpu\0Nehalem"), "{command_line}");
    Ok(())
}

#[test]
#[ignore = "suite compute"]
fn a_full_disk_prevents_a_sleep_and_loses_nothing() -> Result<()> {
    isolated(|_| {
        let scratch = Scratch::make("4G")?;
        let cloud = &nube_e2e::containers(1)?;
        // This affects only the node's data, because the controller has to record the request.
        let data = cloud.dir().join("node-1/data");
        shell(&format!(
            "cp -a {} {}",
            data.display(),
            scratch.path().display()
        ))?;
        configure_agent(cloud, "node-1", "data_dir", &scratch.path().join("data"))?;
        // The firewall table of the old directory would drop exposed ports.
        cloud.process("node-1")?.kill()?;
        shell("for host in /run/netns/nube-*; do nsenter --net=$host nft flush ruleset; done")?;
        cloud.start()?;
        super::prepare(cloud)?;
        let vm = Server::launch(cloud, "vm", "micro --cold")?;
        let qemu = guest_of(&vm.id)?;
        let filler = scratch.fill(4 << 20)?;
        refuses(cloud, "sleep vm", "did not fall asleep")?;
        vm.counts_on()?;
        assert_eq!(guest_of(&vm.id)?, qemu);
        std::fs::remove_file(filler)?;
        vm.sleep()?;
        vm.counts_on()?;
        cloud.verify_bill()
    })
}

#[test]
#[ignore = "suite compute"]
fn a_vm_on_a_deleted_file_stays_awake() -> Result<()> {
    let cloud = &cluster(1)?;
    let vm = Server::launch(cloud, "vm", "micro --cold")?;
    let qemu = guest_of(&vm.id)?;
    let disk = shell(&format!(
        "ls {}/node-1/data/instances/*{}/root-*.qcow2",
        cloud.dir().display(),
        vm.id.trim_start_matches("i-")
    ))?;
    let disk = std::path::Path::new(disk.trim());
    // The agent cannot tell this from a deletion, and the test can undo it.
    let aside = disk.with_file_name("aside");
    std::fs::rename(disk, &aside)?;
    vm.ctl("update --sleep-after 10s --sleep-cpu 90")?;
    vm.await_text("problem", "was deleted on its host")?;
    cloud.until("the controller refuses too", || {
        refuses(cloud, "sleep vm", "cloudctl stop vm --force")
    })?;
    vm.counts_on()?;
    assert_eq!(guest_of(&vm.id)?, qemu);

    std::fs::rename(&aside, disk)?;
    cloud.until("it may sleep again", || vm.ctl("sleep"))?;
    vm.await_asleep()?;
    vm.counts_on()
}
