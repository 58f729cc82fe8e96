//! The server's warnings reach an API client, for a dry run, the request and its retry alike.

use anyhow::Result;
use nube_cluster_tests::api::Api;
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
    let printed = cloud.try_ctl(&schedule)?.err;
    assert!(
        printed.starts_with(
            "warning: the schedule has only the root disk, and not these volumes: data;"
        ),
        "{printed}"
    );
    assert_eq!(
        cloud
            .try_ctl(&[&schedule[..], &["--all-disks"]].concat())?
            .err,
        ""
    );
    Ok(())
}
