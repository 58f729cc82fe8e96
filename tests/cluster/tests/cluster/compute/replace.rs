//! C1 and D3 on real processes. When a host is lost, its `replace` instances restart elsewhere and
//! the others wait. When the host returns, it deletes the replaced instances.

use std::time::Duration;

use anyhow::Context;
use nube_harness::{Cloud, Size, eventually, guest_of};
use serde_json::Value;

/// Several times the sum of failure detection, lease expiry, a scheduling pass and a boot.
const FAILOVER: Duration = Duration::from_secs(120);

fn launch(cloud: &Cloud, name: &str, policy: &str) -> anyhow::Result<Value> {
    let pack = ["--strategy", "pack", "--wait", "running"];
    let mut args = vec!["launch", "micro", "--name", name];
    args.extend(["--on-host-failure", policy]);
    args.extend(pack);
    cloud.ctl(&args)?;
    cloud.json(&["show", name])
}

fn text<'a>(instance: &'a Value, field: &str) -> anyhow::Result<&'a str> {
    instance[field].as_str().context(field.to_owned())
}

/// Checks that the instance runs on a host other than `from`.
fn moved(cloud: &Cloud, name: &str, from: &str) -> anyhow::Result<Value> {
    let now = cloud.json(&["show", name])?;
    let runs = now["state"] == "INSTANCE_STATE_RUNNING" && now["node_reachable"] == true;
    anyhow::ensure!(runs && now["node_name"] != from, "{now:#}");
    Ok(now)
}

#[test]
#[ignore = "suite cluster"]
fn a_lost_host_is_fenced_and_its_instance_begins_again_elsewhere() -> anyhow::Result<()> {
    let cloud = Cloud::up(Size {
        controllers: 3,
        nodes: 2,
    })?;
    let web = launch(&cloud, "web", "replace")?;
    let pet = launch(&cloud, "pet", "keep")?;
    let id = text(&web, "id")?;
    let host = text(&web, "node_name")?;
    assert_eq!(text(&pet, "node_name")?, host, "packed");

    // With the agent paused, the leased guest is killed and the other one keeps running.
    let web_ran = guest_of(id)?;
    let pet_runs = guest_of(text(&pet, "id")?)?;
    let agent = cloud.process(host)?;
    agent.pause()?;
    let placed = eventually("web is placed on another host", FAILOVER, || {
        let now = cloud.json(&["show", "web"])?;
        anyhow::ensure!(now["node_name"] != host, "{now:#}");
        Ok(())
    });
    placed?;
    assert!(!web_ran.is_alive(), "it stops before it starts elsewhere");
    let now = eventually("web runs", FAILOVER, || moved(&cloud, "web", host))?;
    assert_eq!(now["private_ip"], web["private_ip"]);
    assert_eq!(now["ssh_host_public_key"], web["ssh_host_public_key"]);
    assert_eq!(now["placement_epoch"], 2);
    cloud.ssh("web", &["true"])?;
    let pet = cloud.json(&["show", "pet"])?;
    assert_eq!(text(&pet, "node_name")?, host, "it waits for its host");
    let lost = cloud.json(&["node", "show", host])?;
    assert!(lost["fenced"] == true && lost["evictions"] == 1, "{lost:#}");
    let scenario = cloud.ctl(&["why", "web"])?;
    assert!(scenario.contains("placed anew on"), "{scenario}");

    // After the host returns, the `keep` instance is still running, the old copy is deleted, and
    // only one VM has the replaced instance's id.
    agent.resume()?;
    eventually("the host is ready and clean", FAILOVER, || {
        let node = cloud.json(&["node", "show", host])?;
        let ready = node["state"] == "NODE_STATE_READY" && node["evictions"] == 0;
        anyhow::ensure!(ready && node["fenced"] == false, "{node:#}");
        Ok(())
    })?;
    assert!(pet_runs.is_alive());
    cloud.wait_state("pet", "INSTANCE_STATE_RUNNING")?;
    guest_of(id)?;
    moved(&cloud, "web", host)?;
    cloud.verify_bill()?;
    cloud.ctl(&["delete", "web", "pet", "--wait"])?;
    Ok(())
}
