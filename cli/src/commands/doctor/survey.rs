//! Queries each controller for its local view, and the leader for nodes and instances.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use nube_client::error::Result;
use nube_client::{Client, Link};
use nube_present::health::cluster::{Answer, Reply};
use nube_present::health::load::Load;
use nube_proto::v1::GetClusterRequest;
use nube_proto::v1::cluster_service_client::ClusterServiceClient;

use crate::commands::{cluster, instance, node};
use crate::output::now_ms;

/// A controller that takes longer counts as unreachable.
pub const SILENT: Duration = Duration::from_secs(3);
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
        let asked = client.each().map(|(address, channel)| async move {
            let said = ask(channel).await;
            let address = address.to_owned();
            Answer { address, said }
        });
        let newer = futures::future::join_all(asked).await;
        answers = match round {
            0 => newer,
            _ => answers.into_iter().zip(newer).map(merge).collect(),
        };
        if have_met(&answers) {
            break;
        }
    }
    answers
}

/// Whether all responding controllers were observed at a common log index.
fn have_met(answers: &[Answer]) -> bool {
    let said: Vec<&Reply> = answers
        .iter()
        .filter_map(|a| a.said.as_ref().ok())
        .collect();
    let Some(first) = said.first() else {
        return true;
    };
    let common = |index: &u64| said.iter().all(|said| said.hashes.contains_key(index));
    first.hashes.keys().any(common)
}

/// Keeps the newer view and adds the older one's hashes.
fn merge((older, newer): (Answer, Answer)) -> Answer {
    let said = match (older.said, newer.said) {
        (Ok(older), Ok(mut newer)) => {
            newer.hashes.extend(older.hashes);
            newer.took_ms = newer.took_ms.min(older.took_ms);
            Ok(newer)
        }
        (_, newer) => newer,
    };
    Answer {
        address: newer.address,
        said,
    }
}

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

/// Clock skew from the `date` header, which is truncated to seconds, so 500 ms are added.
fn skew_ms(date: &str, took: Duration) -> Option<i64> {
    let theirs = jiff::fmt::rfc2822::parse(date).ok()?.timestamp();
    let ours = i64::try_from(now_ms()).ok()? - i64::try_from(took.as_millis() / 2).ok()?;
    Some(theirs.as_millisecond() + 500 - ours)
}

pub async fn load(client: &Client) -> Result<Load> {
    let cluster = cluster::get(client, false).await?;
    Ok(Load {
        now_ms: cluster.time_ms,
        nodes: node::list_all(client).await?.nodes,
        instances: instance::list_all(client, BTreeMap::new(), false)
            .await?
            .instances,
    })
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_clock_is_read_from_the_header() {
        let now = i64::try_from(now_ms()).expect("after 1970");
        let date = "Sun, 06 Nov 1994 08:49:37 GMT";
        let skew = skew_ms(date, Duration::ZERO).expect("a date");
        // The test may take a while; the date is decades ago.
        assert!((784_111_777_500 - now - skew).abs() < 60_000, "{skew}");
        assert_eq!(skew_ms("yesterday", Duration::ZERO), None);
    }
}
