//! A roll over hosts with running VMs, and the order of starts after a power cut.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use nube_e2e::{containers, ctl, launch, launch_container};
use nube_harness::storage::{host_of, text};
use nube_harness::{Cloud, Size, shim_of};

const HOSTS: [&str; 3] = ["node-1", "node-2", "node-3"];
const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";

#[test]
#[ignore = "suite cluster"]
fn a_roll_restarts_no_vm_keeps_their_spread_and_fails_no_call() -> Result<()> {
    let cloud = &Cloud::up(Size {
        controllers: 3,
        nodes: 3,
    })?;
    let mut boot_ids = Vec::new();
    for host in HOSTS {
        launch(cloud, &format!("on-{host}"), &["--node", host])?;
        boot_ids.push(cloud.ssh(&format!("on-{host}"), &[BOOT_ID])?);
    }
    // The command checks that the host is empty, and restarts its agent and one controller.
    let binary = cloud
        .command(&[])?
        .get_program()
        .to_string_lossy()
        .into_owned();
    let dir = cloud.dir().display().to_string();
    let cloudctl = format!("{binary} --dir {dir}");
    let script = format!(
        "set -e; host=$1
         test -z \"$({cloudctl} list -o json | grep '\"node_name\": *\"'$host)\"
         for member in $host controller-${{host#node-}}; do
             pid=$(cut -d' ' -f1 {dir}/$member/pid); kill $pid
             while grep -qs '^State:.[^Z]' /proc/$pid/status; do sleep 0.1; done
         done
         {cloudctl} up"
    );
    let mut roll = vec!["cluster", "roll"];
    roll.extend(HOSTS.iter().flat_map(|host| ["--node", host]));
    let program = cloud.script("roll", &script)?;
    roll.extend(["--", &program, "{}"]);

    let is_over = AtomicBool::new(false);
    let calls = std::thread::scope(|scope| {
        let caller = scope.spawn(|| {
            let mut calls = 0;
            while !is_over.load(Ordering::Relaxed) {
                ctl(cloud, &format!("label instance on-node-1 call={calls}"))?;
                calls += 1;
                std::thread::sleep(Duration::from_millis(300));
            }
            anyhow::Ok(calls)
        });
        let rolled = cloud.ctl(&roll);
        is_over.store(true, Ordering::Relaxed);
        rolled.and(caller.join().expect("no panic"))
    })?;
    ensure!(calls >= HOSTS.len(), "only {calls} calls");
    for (host, boot_id) in HOSTS.into_iter().zip(boot_ids) {
        let vm = format!("on-{host}");
        assert_eq!(host_of(cloud, &vm)?, host);
        assert_eq!(cloud.ssh(&vm, &[BOOT_ID])?, boot_id);
    }
    cloud.verify_bill()
}

#[test]
#[ignore = "suite cluster"]
fn after_a_power_cut_the_higher_priority_starts_first() -> Result<()> {
    let cloud = &containers(2)?;
    let web = launch_container(cloud, "web", &["--node", "node-1"])?;
    let db = launch_container(cloud, "db", &["--node", "node-2", "--start-priority", "10"])?;
    for member in ["controller-1", "node-1", "node-2"] {
        cloud.process(member)?.kill()?;
    }
    for instance in [&web, &db] {
        shim_of(&text(instance, "id")?)?.kill()?;
    }
    cloud.start()?;
    let started_ms = |name: &str, before: &serde_json::Value| {
        nube_harness::eventually(
            &format!("{name} runs again"),
            nube_harness::PATIENCE,
            || {
                let now = cloud.json(&["show", name])?;
                let changed = &now["state_changed_at_ms"];
                ensure!(
                    now["state"] == "INSTANCE_STATE_RUNNING"
                        && *changed != before["state_changed_at_ms"],
                    "{now}"
                );
                Ok(text(&now, "state_changed_at_ms")?.parse::<u64>()?)
            },
        )
    };
    let head_start_ms = started_ms("web", &web)?.saturating_sub(started_ms("db", &db)?);
    ensure!(head_start_ms >= 30_000, "db had {head_start_ms} ms");
    cloud.verify_bill()
}
