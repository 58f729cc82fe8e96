//! Checks on a healed cluster: one leader, equal replicas, ready hosts and an exact bill. Also
//! reads the audit log.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Context;
use nube_proto::v1;
use nube_proto::v1::billing_service_client::BillingServiceClient;
use nube_proto::v1::cluster_service_client::ClusterServiceClient;
use nube_proto::v1::event_service_client::EventServiceClient;
use nube_proto::v1::node_service_client::NodeServiceClient;

use super::client::{ATTEMPT, Controllers};
use super::load::PAGE;

/// A10: the time allowed for convergence after the faults end.
const PATIENCE: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(100);
/// The interval between progress messages while waiting.
const SLOW: Duration = Duration::from_secs(5);

/// One controller's local view, from a stale read.
pub async fn view(controllers: &Controllers, number: usize) -> anyhow::Result<v1::Cluster> {
    let ask = |channel| async move {
        let request = v1::GetClusterRequest { stale: true };
        ClusterServiceClient::new(channel)
            .get_cluster(request)
            .await
    };
    Ok(controllers.ask(number, ATTEMPT, ask).await?)
}

/// The leader of the highest term that any reachable controller reports.
pub async fn leader(controllers: &Controllers) -> anyhow::Result<u64> {
    let begun = Instant::now();
    loop {
        let views = (0..controllers.count()).map(|number| view(controllers, number));
        let views = futures::future::join_all(views).await;
        let newest = views.into_iter().flatten().max_by_key(|view| view.term);
        match newest.filter(|view| view.leader_id != 0) {
            Some(view) => return Ok(view.leader_id),
            None => anyhow::ensure!(begun.elapsed() < PATIENCE, "A10: no leader"),
        }
        tokio::time::sleep(LOOK).await;
    }
}

/// Waits until all controllers have the same leader and state, and all hosts are ready. Fails
/// immediately if two states differ at the same index (A4).
pub async fn settle(controllers: &Controllers) -> anyhow::Result<v1::Cluster> {
    let begun = Instant::now();
    let mut told = SLOW;
    loop {
        let lack = match look(controllers).await? {
            Ok(cluster) => return Ok(cluster),
            Err(lack) => lack,
        };
        anyhow::ensure!(begun.elapsed() < PATIENCE, "A10: not settled: {lack}");
        if begun.elapsed() > told {
            println!("not settled after {} s: {lack}", told.as_secs());
            told += SLOW;
        }
        tokio::time::sleep(LOOK).await;
    }
}

async fn look(controllers: &Controllers) -> anyhow::Result<Result<v1::Cluster, String>> {
    let views = (0..controllers.count()).map(|number| view(controllers, number));
    let mut views: Vec<v1::Cluster> = match futures::future::try_join_all(views).await {
        Ok(views) => views,
        Err(error) => return Ok(Err(format!("{error:#}"))),
    };
    let mut hashes: BTreeMap<u64, &str> = BTreeMap::new();
    for view in &views {
        let hash = hashes.entry(view.applied_index).or_insert(&view.state_hash);
        anyhow::ensure!(
            *hash == view.state_hash,
            "A4: two states at index {}: {views:#?}",
            view.applied_index
        );
    }
    let one = hashes.len() == 1;
    let led = |view: &v1::Cluster| view.leader_id != 0 && view.leader_id == views[0].leader_id;
    let whole = |view: &v1::Cluster| view.nodes_ready == view.nodes;
    if one && views.iter().all(|view| led(view) && whole(view)) {
        return Ok(Ok(views.swap_remove(0)));
    }
    let each = |view: &v1::Cluster| {
        let id = view.answered_by;
        let at = view.applied_index;
        let term = view.term;
        let leader = view.leader_id;
        let ready = view.nodes_ready;
        format!("{id}: index {at}, term {term}, leader {leader}, {ready} hosts ready")
    };
    Ok(Err(views.iter().map(each).collect::<Vec<_>>().join("; ")))
}

/// D1: on every controller, replaying the log gives exactly the same bill.
pub async fn verify_bill(controllers: &Controllers) -> anyhow::Result<()> {
    for number in 0..controllers.count() {
        let ask = |channel| async move {
            BillingServiceClient::new(channel)
                .verify_bill(v1::VerifyBillRequest {})
                .await
        };
        // Replaying the whole log is slow on a loaded host.
        let verified = controllers.ask(number, PATIENCE, ask).await?;
        anyhow::ensure!(
            verified.exact,
            "D1: controller {}: {verified:#?}",
            number + 1
        );
    }
    Ok(())
}

/// All audit records after a revision, the oldest first.
pub async fn audit(controllers: &Controllers, after: u64) -> anyhow::Result<Vec<v1::Event>> {
    let mut all = Vec::new();
    let mut token = String::new();
    loop {
        let page = controllers
            .call(|channel| {
                let request = v1::ListEventsRequest {
                    page_size: PAGE,
                    page_token: token.clone(),
                    all_projects: true,
                    ..v1::ListEventsRequest::default()
                };
                async move { EventServiceClient::new(channel).list_events(request).await }
            })
            .await?;
        // A page of archived events may be empty although more follow.
        let is_complete = page.events.last().is_some_and(|e| e.revision <= after);
        all.extend(page.events.into_iter().filter(|e| e.revision > after));
        token = page.next_page_token;
        if token.is_empty() || is_complete {
            all.reverse();
            return Ok(all);
        }
    }
}

pub async fn node(controllers: &Controllers, name: &str) -> anyhow::Result<v1::Node> {
    let ask = |channel| async move {
        let request = v1::ListNodesRequest::default();
        NodeServiceClient::new(channel).list_nodes(request).await
    };
    let list = controllers.call(ask).await?;
    let found = list.nodes.into_iter().find(|node| node.name == name);
    found.with_context(|| format!("no host {name}"))
}
