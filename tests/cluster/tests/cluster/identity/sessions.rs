//! A login session works at every controller until its logout, and at none afterwards.

use std::time::Duration;

use anyhow::Context;
use nube_cluster_tests::api::Api;
use nube_harness::{Cloud, Size};
use nube_proto::v1;
use nube_proto::v1::access_key_service_client::AccessKeyServiceClient;
use nube_proto::v1::watch_service_client::WatchServiceClient;
use tonic::Code;

#[test]
#[ignore = "CI"]
fn a_logout_holds_at_every_controller_and_closes_streams() -> anyhow::Result<()> {
    // Another test in this process may have installed it already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let cloud = Cloud::up_bare(Size {
        controllers: 3,
        nodes: 1,
    })?;
    // Labels need the same cluster version as a login.
    nube_harness::eventually(
        "the cluster version has risen",
        Duration::from_secs(60),
        || cloud.ctl(&["label", "project", "default", "team=web"]),
    )?;
    cloud.ctl(&["principal", "create", "carol"])?;
    cloud.ctl(&[
        "principal",
        "role",
        "carol",
        "viewer",
        "--project",
        "default",
    ])?;
    let create = "access-key create --principal carol --role viewer --project default";
    let tenant = cloud.json(&create.split(' ').collect::<Vec<_>>())?;
    let token = tenant["token"].as_str().context("a token")?;
    let key = Api::outsider(&cloud)?.with_token(token);
    tokio::runtime::Runtime::new()?.block_on(log_in_and_out(key))
}

async fn log_in_and_out(key: Api) -> anyhow::Result<()> {
    let mut clients = Vec::new();
    for number in 0..key.count() {
        clients.push(AccessKeyServiceClient::new(key.connect(number).await?));
    }
    let log_in = |api: &Api| api.request(v1::CreateSessionRequest {});
    let made = clients[0].create_session(log_in(&key)?).await?.into_inner();
    let session = key.clone().with_token(&made.token);
    let who = |api: &Api| api.request(v1::WhoAmIRequest {});
    for client in &mut clients {
        let me = client.who_am_i(who(&session)?).await?.into_inner();
        assert_eq!(me.actor, "user/carol");
        let nested = client.create_session(log_in(&session)?).await;
        assert_eq!(
            nested.err().map(|status| status.code()),
            Some(Code::FailedPrecondition)
        );
    }
    let mut watcher = WatchServiceClient::new(key.connect(2).await?);
    let watch = session.request(v1::WatchRequest::default())?;
    let mut changes = watcher.watch(watch).await?.into_inner();
    let request_id = uuid::Uuid::new_v4().to_string();
    let log_out = session.request(v1::EndSessionRequest { request_id })?;
    clients[1].end_session(log_out).await?;
    for client in &mut clients {
        let list = session.request(v1::ListAccessKeysRequest::default())?;
        let refused = client.list_access_keys(list).await;
        assert_eq!(
            refused.err().map(|status| status.code()),
            Some(Code::Unauthenticated)
        );
        client.who_am_i(who(&key)?).await?;
    }
    let end = async {
        while changes.message().await?.is_some() {}
        Ok::<_, tonic::Status>(())
    };
    let end = tokio::time::timeout(Duration::from_secs(60), end).await?;
    assert_eq!(
        end.err().map(|status| status.code()),
        Some(Code::Unauthenticated)
    );
    Ok(())
}
