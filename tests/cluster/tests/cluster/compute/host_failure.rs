//! The settings of `--on-host-failure restore`. The guests are real containers, because a simulated
//! guest has no disk to clone.

use anyhow::{Context, Result, ensure};
use nube_cluster_tests::api::Api;
use nube_harness::{Cloud, Size};
use nube_proto::v1;
use nube_proto::v1::instance_service_client::InstanceServiceClient;

use crate::changes::{await_version, column, ctl, json, refused_for};

const LAUNCH: &str = "launch micro-container --wait running --name";

#[test]
#[ignore = "suite compute"]
fn a_restore_delay_is_checked_inherited_and_changed_only_while_stopped() -> Result<()> {
    // Another test in this process may have installed it already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let cloud = Cloud::up_bare(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.import("micro-container")?;
    ctl(&cloud, "ssh-key generate me")?;
    await_version(&cloud, 3)?;
    bad_delays_launch_nothing(&cloud)?;
    ctl(&cloud, &format!("{LAUNCH} web --on-host-failure restore"))?;
    has_policy(&cloud, "web", "RESTORE", 600)?;

    for change in ["--restore-delay 1h", "--on-host-failure keep"] {
        refused_for(&cloud, &format!("update web {change}"), 1, "stop it")?;
    }
    // A change of something else neither needs a stop nor resets the policy.
    ctl(&cloud, "update web --expires 1d")?;
    has_policy(&cloud, "web", "RESTORE", 600)?;
    ctl(&cloud, "stop web --wait")?;
    ctl(&cloud, "update web --restore-delay 1h")?;
    ctl(&cloud, "update web --on-host-failure restore")?;
    has_policy(&cloud, "web", "RESTORE", 3_600)?;

    ctl(&cloud, "clone web twin --wait running")?;
    has_policy(&cloud, "twin", "RESTORE", 3_600)?;
    ctl(&cloud, "update web --on-host-failure keep")?;
    has_policy(&cloud, "web", "KEEP", 0)?;
    refused_for(
        &cloud,
        "update web --restore-delay 1h",
        1,
        "only together with",
    )?;
    members_keep_their_policy(&cloud)
}

fn has_policy(cloud: &Cloud, name: &str, policy: &str, delay_s: u32) -> Result<()> {
    let instance = json(cloud, &format!("show {name}"))?;
    let policy = format!("HOST_FAILURE_POLICY_{policy}");
    ensure!(instance["on_host_failure"] == policy, "{instance}");
    ensure!(instance["restore_delay_seconds"] == delay_s, "{instance}");
    Ok(())
}

fn bad_delays_launch_nothing(cloud: &Cloud) -> Result<()> {
    for delay in ["29s", "25h", "0", "soon"] {
        let line = format!("{LAUNCH} bad --on-host-failure restore --restore-delay {delay}");
        refused_for(cloud, &line, 2, "30s to 1d")?;
    }
    for policy in ["", " --on-host-failure replace"] {
        let line = format!("{LAUNCH} bad --restore-delay 10m{policy}");
        refused_for(cloud, &line, 1, "only together with")?;
    }

    // `cloudctl` does not send a delay that is out of range.
    for delay_s in [29, 86_401] {
        let status = launch_with_delay(cloud, delay_s)?.err();
        let status = status.with_context(|| format!("{delay_s} was accepted"))?;
        assert_eq!(status.code(), tonic::Code::InvalidArgument, "{status}");
        ensure!(status.message().contains("30 to 86400"), "{status}");
    }
    launch_with_delay(cloud, 86_400)??;
    assert_eq!(
        column(&json(cloud, "list")?["instances"], "name"),
        ["patient"]
    );
    has_policy(cloud, "patient", "RESTORE", 86_400)
}

fn launch_with_delay(cloud: &Cloud, delay_s: u32) -> Result<Result<(), tonic::Status>> {
    let request = v1::LaunchInstancesRequest {
        request_id: uuid::Uuid::new_v4().to_string(),
        name: "patient".to_owned(),
        image: "micro-container".to_owned(),
        on_host_failure: v1::HostFailurePolicy::Restore.into(),
        restore_delay_seconds: delay_s,
        ..v1::LaunchInstancesRequest::default()
    };
    let api = Api::operator(cloud)?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let mut client = InstanceServiceClient::new(api.connect(0).await?);
        Ok(client.launch_instances(request).await.map(drop))
    })
}

/// The group's own test covers a template with this policy.
fn members_keep_their_policy(cloud: &Cloud) -> Result<()> {
    ctl(
        cloud,
        "scaling-group create pool micro-container --size 1 --warmup 0",
    )?;
    let members = json(cloud, "scaling-group members pool")?;
    let member = column(&members["members"], "instance_id")
        .pop()
        .context("a member")?;
    let line = format!("update {member} --on-host-failure restore");
    refused_for(cloud, &line, 1, "scaling group")?;
    ctl(cloud, "update web --on-host-failure restore")?;
    has_policy(cloud, "web", "RESTORE", 600)
}
