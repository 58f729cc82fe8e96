//! Scaling groups on simulated hosts: spread, resizing, a lost leader, replacement, quota and bad
//! input.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nube_cluster_tests::api::Api;
use nube_harness::{Cloud, eventually};
use nube_proto::v1;
use nube_proto::v1::scaling_group_service_client::ScalingGroupServiceClient;
use serde_json::Value;

use crate::changes::{column, ctl, json, refused, up};

const LIMIT: Duration = Duration::from_secs(60);

#[test]
#[ignore = "CI"]
fn a_group_keeps_its_size_and_its_spread() -> Result<()> {
    let cloud = up(&["a", "a", "b"])?;
    // A blocked group tries again after 10 seconds, so the other checks run meanwhile.
    let theirs = block_on_quota(&cloud)?;
    ctl(&cloud, "project quota other --instances 2")?;

    ctl(
        &cloud,
        "scaling-group create web micro --size 4 --max 20 --warmup 0",
    )?;
    settles(&cloud, [1, 1, 2])?;
    bad_sizes_and_foreign_groups(&cloud, &theirs)?;
    bad_templates(&cloud)?;

    let leader = cloud.process(&format!("controller-{}", cloud.leader()?))?;
    ctl(&cloud, "scale web 20 --no-wait")?;
    leader.kill()?;
    settles(&cloud, [5, 5, 10])?;
    ctl(&cloud, "scale web 4")?;
    let before = settles(&cloud, [1, 1, 2])?;

    let victim = column(&before, "id")[0];
    ctl(&cloud, &format!("delete {victim} --wait"))?;
    let after = settles(&cloud, [1, 1, 2])?;
    let mut lost = column(&before, "id");
    lost.retain(|id| !column(&after, "id").contains(id));
    assert_eq!(lost, [victim]);

    reaches(
        &cloud,
        "--project other scaling-group show theirs",
        "STEADY",
        2,
    )?;
    cloud.verify_bill()
}

/// Waits until `show` prints this state and number of healthy members. Returns the group.
fn reaches(cloud: &Cloud, show: &str, state: &str, healthy: usize) -> Result<Value> {
    let state = format!("SCALING_GROUP_STATE_{state}");
    eventually(&state, LIMIT, || {
        let group = json(cloud, show)?;
        ensure!(
            group["state"] == state && group["healthy"] == healthy,
            "{group}"
        );
        Ok(group)
    })
}

/// Waits until the project's only instances are the members of `web`, this many on each host.
/// Returns them.
fn settles(cloud: &Cloud, by_host: [usize; 3]) -> Result<Value> {
    let size = by_host.iter().sum();
    let group = reaches(cloud, "scaling-group show web", "STEADY", size)?;
    eventually("the members are spread", LIMIT, || {
        let all = json(cloud, "list")?["instances"].take();
        let hosts = column(&all, "node_name");
        let count = |node: &str| hosts.iter().filter(|host| **host == node).count();
        ensure!(
            ["node-1", "node-2", "node-3"].map(count) == by_host,
            "{hosts:?}"
        );
        let owners = column(&all, "scaling_group_id");
        ensure!(owners.iter().all(|id| group["id"] == *id), "{owners:?}");
        Ok(all)
    })
}

/// Gives the project `other` a group of two and a quota of one. Returns the group's id.
fn block_on_quota(cloud: &Cloud) -> Result<String> {
    ctl(cloud, "project create other --instances 1")?;
    ctl(cloud, "--project other ssh-key generate me")?;
    let image = nube_harness::micro_image()?;
    let image = image.to_str().context("a UTF-8 path")?;
    cloud.ctl(&["--project", "other", "image", "import", image])?;
    let create = "scaling-group create theirs micro --size 2 --zone b --warmup 0 --no-wait";
    ctl(cloud, &format!("--project other {create}"))?;
    let group = reaches(
        cloud,
        "--project other scaling-group show theirs",
        "BLOCKED",
        1,
    )?;
    ensure!(group["problem"].to_string().contains("quota"), "{group}");
    Ok(group["id"].as_str().context("an id")?.to_owned())
}

fn bad_sizes_and_foreign_groups(cloud: &Cloud, theirs: &str) -> Result<()> {
    for (line, rule) in [
        ("scale web 21", "21 is not 0 to 20"),
        ("scaling-group update web --min 21", "21 is not 0 to 20"),
        (
            "scaling-group create big micro --size 10001",
            "10001 is not 0 to 10000",
        ),
    ] {
        let error = refused(cloud, line, 1)?;
        ensure!(error.contains(rule), "{line}: {error}");
    }
    refused(cloud, "scaling-group create web micro", 5)?;
    refused(cloud, &format!("scale {theirs} 0"), 3)?;
    refused(cloud, &format!("scaling-group members {theirs}"), 3).map(drop)
}

/// `cloudctl` has no options for these fields.
fn bad_templates(cloud: &Cloud) -> Result<()> {
    type Edit = fn(&mut v1::LaunchInstancesRequest);
    let edits: [(&str, Edit); 6] = [
        ("template.name", |template| template.name = "one".into()),
        ("template.count", |template| template.count = 2),
        ("template.node", |template| template.node = "node-1".into()),
        ("template.delete_protection", |template| {
            template.delete_protection = true
        }),
        ("template.on_host_failure", |template| {
            template.set_on_host_failure(v1::HostFailurePolicy::Restore)
        }),
        ("template.restore_delay_seconds", |template| {
            template.restore_delay_seconds = 600
        }),
    ];
    let api = Api::operator(cloud)?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut client = ScalingGroupServiceClient::new(api.connect(0).await?);
        for (field, edit) in edits {
            let mut template = v1::LaunchInstancesRequest {
                image: "micro".to_owned(),
                ..v1::LaunchInstancesRequest::default()
            };
            edit(&mut template);
            let request = v1::CreateScalingGroupRequest {
                request_id: uuid::Uuid::new_v4().to_string(),
                name: "bad".to_owned(),
                template: Some(template),
                ..v1::CreateScalingGroupRequest::default()
            };
            let status = client.create_scaling_group(request).await.err();
            let status = status.with_context(|| format!("{field} was accepted"))?;
            assert_eq!(status.code(), tonic::Code::InvalidArgument, "{status}");
            ensure!(status.message().contains(field), "{status}");
        }
        anyhow::Ok(())
    })
}
