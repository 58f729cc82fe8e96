//! The recovery of a lost host. Simulated hosts make no backups, so the instances come back from
//! their images.

use anyhow::{Result, ensure};
use nube_cluster_tests::api::Api;
use nube_harness::{Cloud, Cloudctl};
use nube_proto::v1::restore_service_client::RestoreServiceClient;
use nube_proto::v1::{RecoverNodeRequest, RecoveryMode};
use serde_json::Value;

use crate::changes::{await_version, column, ctl, json, refused_for, up};

/// The project and the name of each instance on the host that is lost.
const INSTANCES: [(&str, &str); 3] = [("default", "db"), ("default", "web"), ("shop", "till")];
/// The fields that make an instance the same one.
const IDENTITY: [&str; 8] = [
    "id",
    "private_ip",
    "mac_address",
    "ssh_host_public_key",
    "labels",
    "delete_protection",
    "on_host_failure",
    "created_at_ms",
];
const RECOVER: &str = "node recover node-1 --from-image --yes --wait-timeout 120";

#[test]
#[ignore = "suite storage"]
fn the_instances_of_a_lost_host_come_back_as_themselves() -> Result<()> {
    let cloud = up(&["a", "a"])?;
    await_version(&cloud, 3)?;
    populate(&cloud)?;
    let before = instances(&cloud)?;
    refused_for(&cloud, "volume restore data", 2, "its newest intact backup")?;
    refused_for(&cloud, RECOVER, 1, "answers")?;
    is_still_on_first_host(&cloud)?;

    cloud.process("node-1")?.kill()?;
    // Only `web` has a lease, and nothing to be restored from when that ends.
    cloud.until("the lease of web has expired", || {
        let web = json(&cloud, "show web")?;
        ensure!(
            web["reason"].to_string().contains("no intact backup"),
            "{web}"
        );
        Ok(())
    })?;
    refused_for(&cloud, "restore db --from-image --yes", 1, "node recover")?;
    previews_change_nothing(&cloud)?;
    an_outdated_preview_removes_no_host(&cloud)?;
    nothing_is_rebuilt_unasked(&cloud)?;

    ctl(&cloud, "node ceiling node-2 --disk-mib 512")?;
    await_disk_size(&cloud, "512")?;
    let lacks_room = || {
        let plan = json(&cloud, "node recover node-1 --from-image --dry-run")?;
        let effects = plan["effects"].to_string();
        anyhow::Ok(effects.contains("shop/till fits on no other host"))
    };
    assert!(lacks_room()?);
    refused_for(&cloud, RECOVER, 1, "no other host has room")?;
    ctl(&cloud, "node ceiling node-2 --disk-mib 10000000")?;
    await_disk_size(&cloud, "10000000")?;
    assert!(!lacks_room()?);
    // A tenant need not wait for the operator, and gets its instance without the lost volume.
    ctl(&cloud, "restore db --from-image --yes --wait-timeout 120")?;
    ctl(&cloud, "volume delete data --yes")?;
    let recovery = json(&cloud, RECOVER)?;
    let states = column(&recovery["operations"], "state");
    assert_eq!(states, ["OPERATION_STATE_SUCCEEDED"; 2], "{recovery}");

    for (old, new) in before.iter().zip(instances(&cloud)?) {
        assert_eq!(new["state"], "INSTANCE_STATE_RUNNING", "{new}");
        assert_eq!(new["node_name"], "node-2", "{new}");
        for field in IDENTITY {
            ensure!(!old[field].is_null(), "{old} has no {field}");
            assert_eq!(new[field], old[field], "{field}");
        }
    }
    let repeated = json(&cloud, RECOVER)?;
    assert_eq!(repeated["operations"], serde_json::json!([]));
    cloud.verify_bill()
}

fn populate(cloud: &Cloud) -> Result<()> {
    let launch = "launch micro --node node-1 --wait running --name";
    for line in [
        "project create shop",
        "image share micro --with shop",
        "--project shop ssh-key generate me",
        "--project shop launch default/micro --node node-1 --wait running --name till",
        "volume create data --size 32MiB",
        &format!("{launch} db --volume data --protect"),
        &format!("{launch} web --label app=web --on-host-failure restore --restore-delay 30s"),
    ] {
        ctl(cloud, line)?;
    }
    Ok(())
}

fn instances(cloud: &Cloud) -> Result<Vec<Value>> {
    let show = |(project, name)| json(cloud, &format!("--project {project} show {name}"));
    INSTANCES.into_iter().map(show).collect()
}

fn is_still_on_first_host(cloud: &Cloud) -> Result<()> {
    let hosts = json(cloud, "node list")?;
    let mut names = column(&hosts["nodes"], "name");
    // The list is in the order of the ids, which are random.
    names.sort_unstable();
    assert_eq!(names, ["node-1", "node-2"]);
    for instance in instances(cloud)? {
        assert_eq!(instance["node_name"], "node-1", "{instance}");
        assert_ne!(instance["state"], "INSTANCE_STATE_FAILED", "{instance}");
    }
    Ok(())
}

/// A dry run, and a command that is not confirmed, show who loses what.
fn previews_change_nothing(cloud: &Cloud) -> Result<()> {
    let last_event = || anyhow::Ok(json(cloud, "events --all-projects --last 1")?["events"].take());
    let event_before = last_event()?;
    let plan = json(cloud, "node recover node-1 --dry-run")?;
    assert_eq!(
        column(&plan["disks"], "instance_name"),
        ["db", "db", "web", "till"]
    );
    assert_eq!(column(&plan["disks"], "fill"), ["DISK_FILL_LOST"; 4]);
    assert_eq!(plan["mode"], "RECOVERY_MODE_REMOVAL");
    let plan = json(cloud, "node recover node-1 --dry-run --from-image --yes")?;
    let mut fills = column(&plan["disks"], "fill");
    fills.retain(|fill| *fill != "DISK_FILL_IMAGE");
    assert_eq!(fills, ["DISK_FILL_LOST"], "only a root disk has an image");

    for (line, advice) in [
        ("node remove node-1", "cloudctl node recover node-1"),
        ("node recover node-1", "make sure that node-1 is off"),
    ] {
        let said = refused_for(cloud, line, 2, advice)?;
        for words in [
            ["default", "db", "root disk"],
            ["default", "db", "volume data"],
            ["default", "web", "root disk"],
            ["shop", "till", "root disk"],
        ] {
            let mut losses = said.lines().filter(|row| row.contains("no backup: lost"));
            let is_listed = losses.any(|row| words.iter().all(|word| row.contains(word)));
            ensure!(is_listed, "`{line}` does not list {words:?}: {said}");
        }
    }
    assert_eq!(last_event()?, event_before);
    is_still_on_first_host(cloud)
}

/// Sends the requests that follow a preview from before the host's failure.
fn an_outdated_preview_removes_no_host(cloud: &Cloud) -> Result<()> {
    let api = Api::operator(cloud)?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut client = RestoreServiceClient::new(api.connect(0).await?);
        for mode in [RecoveryMode::InPlace, RecoveryMode::Refused] {
            let request = RecoverNodeRequest {
                request_id: uuid::Uuid::new_v4().to_string(),
                node: "node-1".to_owned(),
                from_image: true,
                expected_mode: mode.into(),
            };
            let refusal = client.recover_node(request).await.expect_err("outdated");
            ensure!(refusal.message().contains("since the preview"), "{refusal}");
        }
        anyhow::Ok(())
    })?;
    is_still_on_first_host(cloud)
}

/// Removes the host. Without `--from-image`, its instances wait and name the way back.
fn nothing_is_rebuilt_unasked(cloud: &Cloud) -> Result<()> {
    let cause = "the root disk of shop/till has no backup";
    let said = refused_for(cloud, "node recover node-1 --yes", 1, cause)?;
    ensure!(said.contains("--from-image"), "{said}");
    for instance in instances(cloud)? {
        assert_eq!(instance["state"], "INSTANCE_STATE_FAILED", "{instance}");
        ensure!(
            instance["reason"].to_string().contains("--from-image"),
            "{instance}"
        );
    }
    refused_for(cloud, "start db", 1, "cloudctl restore")?;
    refused_for(cloud, "restore db --yes", 1, "--from-image").map(drop)
}

fn await_disk_size(cloud: &Cloud, size_mib: &str) -> Result<()> {
    cloud.until("the host keeps to its ceiling", || {
        let host = json(cloud, "node show node-2")?;
        ensure!(host["disk_mib_total"] == size_mib, "{host}");
        Ok(())
    })
}
