//! Collects the facts for `nube_present::health`: the local view of each controller, and the nodes,
//! instances and prices.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use nube_present::health::cluster::{Answer, Reply};
use nube_present::health::load::Load;
use nube_present::health::{self, Check};
use nube_proto::v1::billing_service_client::BillingServiceClient;
use nube_proto::v1::cluster_service_client::ClusterServiceClient;
use nube_proto::v1::{
    CheckStorageRequest, GetBillingDetailsRequest, GetClusterRequest, GetPricesRequest,
    ListInstancesRequest, ListInvoicesRequest, ListNodesRequest, StorageCheck,
};
use nube_proto::v1::{ListProblemsRequest, Problem};

use nube_client::error::{Error, Result};
use nube_client::{Client, Link};

/// A controller that takes longer counts as unreachable.
pub const SILENT: Duration = Duration::from_secs(3);
/// For a call in which the hosts measure their links.
pub const LINKS_ATTEMPT_MAX: Duration = Duration::from_secs(120);
/// Delay between rounds.
const PAUSE: Duration = Duration::from_millis(70);
/// Rounds in which to observe all controllers at one log index, which advances every second.
const ROUNDS: usize = 8;

/// Queries all controllers concurrently, repeating until their state hashes are comparable.
pub async fn controllers(client: &Client) -> Vec<Answer> {
    let mut answers: Vec<Answer> = Vec::new();
    for round in 0..ROUNDS {
        if round > 0 {
            tokio::time::sleep(PAUSE).await;
        }
        let newer = ask_all(client).await;
        answers = match round {
            0 => newer,
            _ => answers.into_iter().zip(newer).map(merge).collect(),
        };
        if share_a_log_index(&answers) {
            break;
        }
    }
    answers
}

/// One round of [`controllers`]. It needs no quorum.
pub async fn ask_all(client: &Client) -> Vec<Answer> {
    let mut calls = Vec::new();
    for (address, link) in client.each() {
        let address = address.to_owned();
        calls.push(async move {
            let reply = ask(link).await;
            Answer {
                address,
                said: reply,
            }
        });
    }
    futures::future::join_all(calls).await
}

/// Whether all responding controllers were observed at a common log index.
fn share_a_log_index(answers: &[Answer]) -> bool {
    let replies: Vec<&Reply> = answers
        .iter()
        .filter_map(|answer| answer.said.as_ref().ok())
        .collect();
    let Some(first) = replies.first() else {
        return true;
    };
    let common = |index: &u64| replies.iter().all(|reply| reply.hashes.contains_key(index));
    first.hashes.keys().any(common)
}

/// Keeps the newer view and adds the older one's hashes.
fn merge((older, newer): (Answer, Answer)) -> Answer {
    let reply = match (older.said, newer.said) {
        (Ok(older), Ok(mut newer)) => {
            newer.hashes.extend(older.hashes);
            newer.took_ms = newer.took_ms.min(older.took_ms);
            Ok(newer)
        }
        (_, newer) => newer,
    };
    Answer {
        address: newer.address,
        said: reply,
    }
}

/// Requests one controller's local view, and measures its response time and clock skew.
async fn ask(channel: Link) -> std::result::Result<Reply, String> {
    let begun = Instant::now();
    let mut service = ClusterServiceClient::new(channel);
    let call = service.get_cluster(GetClusterRequest { stale: true });
    let answer = match tokio::time::timeout(SILENT, call).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(status)) => return Err(reason(&status)),
        Err(_) => return Err(format!("no answer within {} s", SILENT.as_secs())),
    };
    let took = begun.elapsed();
    let date = answer
        .metadata()
        .get("date")
        .and_then(|date| date.to_str().ok());
    let skew_ms = date.and_then(|date| skew_ms(date, took));
    let cluster = answer.into_inner();
    let hashes = BTreeMap::from([(cluster.applied_index, cluster.state_hash.clone())]);
    Ok(Reply {
        cluster,
        hashes,
        skew_ms,
        took_ms: u64::try_from(took.as_millis()).unwrap_or(u64::MAX),
    })
}

/// Returns the innermost cause: `Connection refused` rather than `transport error`.
fn reason(status: &tonic::Status) -> String {
    let mut text = status.message().to_owned();
    let mut next = std::error::Error::source(status);
    while let Some(cause) = next {
        text = cause.to_string();
        next = cause.source();
    }
    text
}

/// Returns how far a controller's clock is ahead of ours at the middle of the call. Its `date`
/// header is truncated to seconds, so half a second is added.
fn skew_ms(date: &str, took: Duration) -> Option<i64> {
    let theirs = jiff::fmt::rfc2822::parse(date).ok()?.timestamp();
    let ours =
        jiff::Timestamp::now().as_millisecond() - i64::try_from(took.as_millis() / 2).ok()?;
    Some(theirs.as_millisecond() + 500 - ours)
}

/// Checks nodes, instances, prices and invoices, which needs a leader. `adjust` may correct the
/// facts first.
pub async fn check_usage(client: &Client, adjust: impl FnOnce(&mut Load)) -> Vec<Check> {
    let first_line = |error: Error| error.render().lines().next().unwrap_or_default().to_owned();
    let mut checks = match load(client).await.map_err(first_line) {
        Ok(mut load) => {
            adjust(&mut load);
            health::load::check(&load)
        }
        Err(problem) => vec![Check::fail(
            "load",
            "nodes, instances",
            problem,
            "run this again",
        )],
    };
    match client
        .slow(LINKS_ATTEMPT_MAX)
        .call("check uplink", nube_proto::v1::CheckUplinkRequest {})
        .await
    {
        Ok(links) => checks.extend(health::links(&links)),
        Err(error) if error.is_unimplemented() => {}
        Err(error) => checks.push(Check::warn(
            "load",
            "links",
            first_line(error),
            "run this again",
        )),
    }
    let advice = "upgrade all controllers, and run this again";
    match billing(client).await.map_err(first_line) {
        Ok(billing) => checks.extend(billing),
        Err(problem) => checks.push(Check::warn("bill", "prices", problem, advice)),
    }
    match client
        .call("show site", nube_proto::v1::GetSiteRequest {})
        .await
    {
        Ok(site) => checks.extend(health::billing::site(&site)),
        Err(error) if error.is_unimplemented() => {}
        Err(error) => checks.push(Check::warn(
            "bill",
            "mail",
            first_line(error),
            "run this again",
        )),
    }
    match problems(client).await {
        Ok(problems) => health::problem::merge(&mut checks, &problems),
        Err(error) => checks.push(Check::warn(
            "cell",
            "problems",
            first_line(error),
            "run this again",
        )),
    }
    checks
}

/// Returns the leader's list of problems. A cluster of an earlier release has none.
pub async fn problems(client: &Client) -> Result<Vec<Problem>> {
    match client.call("list problems", ListProblemsRequest {}).await {
        Err(error) if error.is_unimplemented() => Ok(Vec::new()),
        listed => listed.map(|listed| listed.problems),
    }
}

/// Fetches the cluster's time, its nodes, and the instances of all projects.
async fn load(client: &Client) -> Result<Load> {
    let request = GetClusterRequest { stale: false };
    let cluster = client.call("cluster status", request).await?;
    let request = ListNodesRequest::default();
    let nodes = client.all("list nodes", request).await?;
    let request = ListInstancesRequest {
        all_projects: true,
        ..Default::default()
    };
    let listed = client.all("list", request).await?;
    Ok(Load {
        now_ms: cluster.time_ms,
        nodes: nodes.nodes,
        instances: listed.instances,
        // The names of the affected projects come with the leader's problems.
        projects: BTreeMap::new(),
    })
}

/// Runs the checks of prices, buyers, unpaid invoices and stored files.
async fn billing(client: &Client) -> Result<Vec<Check>> {
    let book = client.call("price", GetPricesRequest {}).await?;
    let request = GetBillingDetailsRequest {};
    let details = client.call("invoice", request).await?;
    let mut checks = health::billing::check(&book, &details);
    checks.extend(health::billing::buyers(
        &nube_client::bill::accounts(client, "").await?.accounts,
    ));
    let mut unpaid = Vec::new();
    for month in health::billing::expiring_months(&details.open_month) {
        let request = ListInvoicesRequest {
            month,
            all_projects: true,
            unpaid: true,
            ..Default::default()
        };
        // A controller of 0.2.0, which gives no number, archives no invoices and lacks the filter.
        if !details.next_number.is_empty() {
            unpaid.extend(client.all("list invoices", request).await?.invoices);
        }
    }
    checks.extend(health::billing::expiring(&unpaid));
    checks.extend(health::billing::stored_files(&stores(client).await));
    Ok(checks)
}

/// Returns each controller's address and its check of its stored files. One that does not answer is
/// left out, because the cluster's checks report it.
async fn stores(client: &Client) -> Vec<(String, StorageCheck)> {
    let mut calls = Vec::new();
    for (address, link) in client.each() {
        let address = address.to_owned();
        calls.push(async move {
            let mut service = BillingServiceClient::new(link);
            let call = service.check_storage(CheckStorageRequest {});
            let answer = tokio::time::timeout(SILENT, call).await.ok()?.ok()?;
            Some((address, answer.into_inner()))
        });
    }
    let answers = futures::future::join_all(calls).await;
    answers.into_iter().flatten().collect()
}
