//! Commands on an instance that sleeps.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nube_e2e::keys::Key;
use nube_e2e::{ctl, refuses};
use nube_harness::storage::{device, host_of};
use nube_harness::{Cloud, Cloudctl, Leftovers, Size};
use serde_json::Value;

use super::{Server, cluster, now_ms, prepare};

fn wakes_briefly(vm: &Server, line: &str) -> Result<()> {
    let before = vm.sleep()?;
    ctl(vm.cloud, line)?;
    let again = vm.await_report("it sleeps again", |report| {
        report["asleep"] == true && report["changed_at_ms"] != before["changed_at_ms"]
    });
    again
        .and_then(|_| vm.counts_on())
        .with_context(|| format!("after `{line}`"))
}

#[test]
#[ignore = "suite compute"]
fn keys_clock_copies_volumes_and_moves_work_while_it_sleeps() -> Result<()> {
    let cloud = &cluster(2)?;
    let vm = &Server::launch(cloud, "vm", "micro --node node-1")?;
    let lost = Key::attached(cloud, "lost", "vm")?;
    vm.sleep()?;
    lost.revoke()?;
    vm.await_asleep()?;
    lost.is_refused("vm")?;

    vm.sleep()?;
    // An uncorrected clock would be behind by this much.
    std::thread::sleep(Duration::from_secs(8));
    let before = now_ms()? / 1000;
    let guest: u64 = vm.ssh("date +%s")?.parse()?;
    let real = before - 2..=now_ms()? / 1000 + 2;
    ensure!(real.contains(&guest), "its clock has {guest}, not {real:?}");

    ctl(cloud, "volume create data --size 32MiB")?;
    for line in [
        "snapshot create before --from vm",
        "volume attach data vm",
        "move vm --to node-2",
    ] {
        wakes_briefly(vm, line)?;
    }
    assert_eq!(host_of(cloud, "vm")?, "node-2");
    let asleep_since = vm.show()?["sleep"]["changed_at_ms"].take();
    ensure!(asleep_since.is_string(), "{asleep_since}");
    ctl(cloud, "backup create vm")?;
    assert_eq!(
        vm.show()?["sleep"]["changed_at_ms"],
        asleep_since,
        "a backup has woken it"
    );
    device(cloud, "vm", "data")?;
    cloud.verify_bill()
}

fn nothing_is_billed(server: &Server) -> Result<()> {
    for prefix in ["i-", "asleep-", "memory-"] {
        server
            .cloud
            .until(&format!("no interval of {prefix} is open"), || {
                let all = server.intervals(prefix)?;
                ensure!(all.iter().all(|&(_, end)| end > 0), "{all:?}");
                Ok(())
            })?;
    }
    server.await_no_qemu()
}

#[test]
#[ignore = "suite compute"]
fn a_stop_a_suspension_and_a_delete_end_the_sleep() -> Result<()> {
    let cloud = &cluster(1)?;
    for (name, image) in [("box", "micro-container"), ("vm", "micro")] {
        let server = &Server::launch(cloud, name, image)?;
        // The write has no `sync`, so only a clean shutdown keeps it.
        server.ssh("echo kept >data")?;
        server.sleep()?;
        server.ctl("stop --wait")?;
        nothing_is_billed(server)?;
        let error = server.memory_file().expect_err("a stop removes it");
        assert!(error.to_string().contains("No such file"), "{error}");
        refuses(cloud, &format!("wake {name}"), "start it first")?;
        server.ctl("start --wait")?;
        assert_eq!(server.ssh("cat data")?, "kept");

        server.sleep()?;
        ctl(cloud, "customer suspend default --reason unpaid")?;
        refuses(cloud, &format!("wake {name}"), "suspended")?;
        cloud.wait_state(name, "INSTANCE_STATE_STOPPED")?;
        nothing_is_billed(server)?;
        ctl(cloud, "customer resume default")?;
        server.ctl("start --wait")?;
        server.serve()?;

        server.sleep()?;
        server.ctl("delete --wait")?;
        nothing_is_billed(server)?;
        let hex = server.id.trim_start_matches("i-");
        let home = cloud.dir().join("node-1");
        cloud.until("nothing is left", || {
            Leftovers::of(hex, &[home.as_path()]).none()
        })?;
    }
    cloud.verify_bill()
}

#[test]
#[ignore = "suite compute"]
fn a_vm_whose_memory_was_sold_waits_to_wake() -> Result<()> {
    let cloud = &Cloud::empty(Size {
        controllers: 1,
        nodes: 1,
    })?;
    // The host has room for one instance of 512 MiB.
    cloud.start_with(&[
        "--memory-mib-per-node=768",
        "--disk-mib-per-node=102400",
        "--vcpus-per-node=4",
    ])?;
    cloud.import("micro-container")?;
    ctl(cloud, "ssh-key generate me")?;
    prepare(cloud)?;
    let vm = Server::launch(cloud, "vm", "micro --type n1.small --cold")?;
    vm.sleep()?;
    let second = "launch micro-container --name second --type c1.small";
    refuses(cloud, second, "memory")?;
    ctl(cloud, "node overcommit node-1 --sleeping 200")?;
    ctl(cloud, second)?;
    refuses(cloud, "wake vm", "memory free")?;
    assert!(vm.ctl("why")?.contains("waiting to wake"));
    ctl(cloud, "delete second --wait")?;
    vm.await_report("it wakes by itself", |report| report["asleep"] == false)?;
    vm.counts_on()?;
    vm.is_billed_once()
}

#[test]
#[ignore = "suite compute"]
fn a_container_sleeps_again_after_a_move_and_a_restart_of_its_host() -> Result<()> {
    let cloud = &cluster(2)?;
    let container = Server::launch(cloud, "box", "micro-container --node node-1")?;
    container.ctl("sleep --until-woken")?;
    let sleeps_again = |earlier: &Value| -> Result<Value> {
        let report = container.await_report("it sleeps again", |sleep| {
            sleep["asleep"] == true && sleep["changed_at_ms"] != earlier["changed_at_ms"]
        })?;
        cloud.until("its run is not billed", || {
            let runs = container.intervals("i-")?;
            ensure!(runs.iter().all(|(_, end)| *end != 0), "{runs:?}");
            Ok(())
        })?;
        Ok(report)
    };
    let first_sleep = container.await_asleep()?;
    ctl(cloud, "move box --to node-2")?;
    let second_sleep = sleeps_again(&first_sleep)?;
    ctl(cloud, "down")?;
    cloud.start()?;
    sleeps_again(&second_sleep)?;
    container.ctl("wake")?;
    container.serve()
}
