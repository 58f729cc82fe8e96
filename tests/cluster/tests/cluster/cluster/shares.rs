//! Floods of unauthenticated calls must not grow the Raft log or break the connection.

use anyhow::Context;
use futures::StreamExt;
use nube_cluster_tests::api::Api;
use nube_harness::{Cloud, Size};
use nube_proto::v1;
use nube_proto::v1::access_key_service_client::AccessKeyServiceClient;
use nube_proto::v1::join_service_client::JoinServiceClient;
use tonic::Code;

const ONE: Size = Size {
    controllers: 1,
    nodes: 1,
};

fn up() -> anyhow::Result<Cloud> {
    // Another test in this process may have installed it already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    Cloud::up_bare(ONE)
}

fn log_index(cloud: &Cloud) -> anyhow::Result<u64> {
    let status = cloud.json(&["cluster", "status"])?;
    let index = status["commit_index"].as_str().context("an index")?;
    Ok(index.parse()?)
}

/// Anyone can read the CA's fingerprint from the TLS chain and guess the rest of a token.
#[test]
#[ignore = "CI"]
fn made_up_join_tokens_leave_the_log_where_it_was() -> anyhow::Result<()> {
    const TOKENS: u64 = 2_000;
    let cloud = up()?;
    let made = cloud.json(&["node", "add", "spare"])?;
    let token = made["token"].as_str().context("a token")?;
    let (known, _) = token.rsplit_once('.').context("three parts")?;
    let api = Api::outsider(&cloud)?;
    let before = log_index(&cloud)?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let client = JoinServiceClient::new(api.connect(0).await?);
        let calls = (0..TOKENS).map(|number| {
            let mut client = client.clone();
            // Base64 of 32 bytes.
            let token = format!("{known}.{number:0>42}A");
            async move {
                let request = v1::JoinRequest {
                    token,
                    ..v1::JoinRequest::default()
                };
                client.join(request).await.map_err(|status| status.code())
            }
        });
        for answer in futures::future::join_all(calls).await {
            // Later calls are rate limited.
            let refused = [Code::Unauthenticated, Code::ResourceExhausted];
            anyhow::ensure!(answer.is_err_and(|code| refused.contains(&code)));
        }
        Ok(())
    })?;
    // The leader also appends a clock entry once a second.
    let grown = log_index(&cloud)? - before;
    anyhow::ensure!(grown < TOKENS / 4, "{grown} entries for {TOKENS} tokens");
    Ok(())
}

/// The server rejects these calls before reading them, and HTTP/2 closes a connection that has too
/// many stream errors.
#[test]
#[ignore = "CI"]
fn refusals_leave_the_connection_to_the_other_calls() -> anyhow::Result<()> {
    let cloud = up()?;
    let api = Api::outsider(&cloud)?;
    tokio::runtime::Runtime::new()?.block_on(async {
        let client = AccessKeyServiceClient::new(api.connect(0).await?);
        let calls = (0..3_000).map(|_| {
            let mut client = client.clone();
            async move { client.who_am_i(v1::WhoAmIRequest {}).await }
        });
        let mut answers = futures::stream::iter(calls).buffer_unordered(64);
        while let Some(answer) = answers.next().await {
            let status = answer.err().context("an anonymous call was accepted")?;
            anyhow::ensure!(status.code() == Code::Unauthenticated, "{status:?}");
        }
        Ok(())
    })
}
