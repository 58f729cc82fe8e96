//! The server's warnings reach an API client, for a dry run, the request and its retry alike.

use anyhow::Result;
use nube_cluster_tests::api::Api;
use nube_harness::Cloud;
use nube_proto::v1::LaunchInstancesRequest;
use nube_proto::v1::instance_service_client::InstanceServiceClient;
use tonic::metadata::MetadataMap;

use crate::changes::{ctl, up};

const REQUEST_ID: &str = "000102030405060708090a0b0c0d0e0f";

fn warnings(metadata: &MetadataMap) -> Result<Vec<String>> {
    let values = metadata.get_all_bin("x-nube-warning-bin").into_iter();
    values
        .map(|value| Ok(String::from_utf8(value.to_bytes()?.into())?))
        .collect()
}

/// Runs a command twice with one request id. Each run must print the warning once.
fn assert_retry_warns(cloud: &Cloud, line: &str, warning: &str) -> Result<()> {
    let request_id = format!("--request-id={:032x}", rand::random::<u128>());
    let arguments = Vec::from_iter(line.split(' ').chain([request_id.as_str()]));
    for attempt in ["request", "retry"] {
        let finished = cloud.try_ctl(&arguments)?;
        assert_eq!(
            finished.err.matches(warning).count(),
            1,
            "{attempt} of `{line}`: {finished:?}"
        );
        finished.ok()?;
    }
    Ok(())
}

fn ignored_user_data_is_reported(cloud: &Cloud) -> Result<()> {
    let file = cloud.scratch().join("user-data");
    std::fs::write(&file, "#cloud-config\n")?;
    for command in [
        "launch micro --name app --wait running",
        "scaling-group create pool micro --size 0",
    ] {
        let line = format!("{command} --user-data {}", file.display());
        assert_retry_warns(cloud, &line, "runs only scripts")?;
    }
    Ok(())
}

/// The import's preview and its registration both warn.
fn the_ec2_datasource_is_reported_once(cloud: &Cloud) -> Result<()> {
    let directory = cloud.scratch().join("image");
    let source = nube_harness::image("micro")?;
    nube_harness::shell(&format!(
        "mkdir {directory:?} && cp {source:?}/*.* {source:?}/vmlinuz {directory:?}"
    ))?;
    let file = directory.join("image.json");
    let mut manifest: serde_json::Value = serde_json::from_slice(&std::fs::read(&file)?)?;
    manifest["datasource"] = "ec2".into();
    manifest["user_data"] = "cloud-init".into();
    std::fs::write(file, manifest.to_string())?;
    let import = [
        "image",
        "import",
        &directory.to_string_lossy(),
        "--name=ec2",
    ];
    let finished = cloud.try_ctl(&import)?;
    assert_eq!(
        finished.err.matches("its own SSH host key").count(),
        1,
        "{finished:?}"
    );
    finished.ok().map(drop)
}

#[test]
#[ignore = "CI"]
fn a_dry_run_a_launch_and_its_retry_have_the_same_warnings() -> Result<()> {
    let cloud = &up(&["a"])?;
    let api = Api::operator(cloud)?;
    let runtime = tokio::runtime::Runtime::new()?;
    let launch = |request_id: &str, name: &str, without_default_key| {
        let message = LaunchInstancesRequest {
            request_id: request_id.to_owned(),
            name: name.to_owned(),
            image: "micro".to_owned(),
            without_default_key,
            ..Default::default()
        };
        runtime.block_on(async {
            let mut client = InstanceServiceClient::new(api.connect(0).await?);
            match client.launch_instances(api.request(message)?).await {
                Ok(response) => warnings(response.metadata()),
                Err(status) if status.message().contains("would have succeeded") => {
                    warnings(status.metadata())
                }
                Err(status) => Err(status.into()),
            }
        })
    };
    let expected =
        ["`web` has no SSH key of the project; `cloudctl ssh-key attach KEY web` adds one"];
    for request_id in ["dry-run", REQUEST_ID, REQUEST_ID] {
        assert_eq!(launch(request_id, "web", true)?, expected, "{request_id}");
    }
    assert_eq!(launch("dry-run", "db", false)?, Vec::<String>::new());

    ctl(cloud, "volume create data --size 64MiB")?;
    ctl(cloud, "launch micro --name db --volume data --wait running")?;
    let schedule = ["backup", "schedule", "db", "--every", "1d", "--keep", "1"];
    assert_retry_warns(
        cloud,
        &schedule.join(" "),
        "warning: the schedule has only the root disk, and not these volumes: data;",
    )?;
    assert_eq!(
        cloud
            .try_ctl(&[&schedule[..], &["--all-disks"]].concat())?
            .err,
        ""
    );
    ignored_user_data_is_reported(cloud)?;
    the_ec2_datasource_is_reported_once(cloud)
}
