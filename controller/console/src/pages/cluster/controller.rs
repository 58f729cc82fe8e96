//! The controllers, their leader and their quorum. These reads need no quorum.

use nube_client::error::{Error, Exit, Result};
use nube_present::health::Verdict;
use nube_present::health::cluster::{best_view, known_margin, standing};
use nube_present::resource::cluster::controller::{Controller, cluster_details};
use nube_present::text::capitalized;
use nube_present::view::Fields;
use nube_proto::v1::GetClusterRequest;
use nube_report::survey;

use super::health::with_advice;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Card, Command, Page, Part, Table, Tile, Tone, Value};
use crate::visit::{Role, Visit};

pub fn routes() -> Vec<Route> {
    vec![Route::page("/controllers", show).menu(Menu::Cluster, 20, "Controllers")]
}

/// Fails with the API's own refusal unless the caller is an operator. Operator pages call it if
/// their other calls would succeed for a tenant too.
pub async fn require_operator(visit: &Visit) -> Result<()> {
    if !visit.has(Role::Operator) {
        let request = GetClusterRequest { stale: true };
        visit.client.call("cluster status", request).await?;
    }
    Ok(())
}

async fn show(visit: Visit) -> Result<Page> {
    require_operator(&visit).await?;
    let answers = survey::ask_all(&visit.client).await;
    let no_answer = || Error::new(Exit::Unavailable, "No controller answered.");
    let cluster = best_view(&answers).ok_or_else(no_answer)?;
    let controllers = Controller::all(cluster, |member| standing(&answers, cluster, member));
    let mut details = cluster_details(cluster);
    let headline = details.take(&["leader", "nodes", "instances"]);
    let quorum = known_margin(&answers, cluster);
    let badge = match quorum.verdict {
        _ if cluster.leader_id == 0 => Value::badge("no leader", Tone::Bad),
        Verdict::Ok => Value::badge("quorum", Tone::Good),
        Verdict::Warn => Value::badge("quorum at risk", Tone::Warning),
        Verdict::Fail => Value::badge("no quorum", Tone::Bad),
    };
    let page = Page::new("Controllers")
        .summary(capitalized(&quorum.found) + ".")
        .status(badge);
    Ok(with_advice(page, &[quorum])
        .card(Card::untitled().with(tiles(headline)))
        .card(Card::untitled().with(Table::from_views("Controllers", &controllers)))
        .card(Card::new("Cluster").with(details))
        .command(Command::new("cluster status --stale"))
        .every(10))
}

fn tiles(fields: Fields) -> Part {
    let pairs = fields.0.into_iter();
    let tiles = pairs.filter_map(|(name, value)| {
        Some(Tile::new(
            crate::view::for_browser(&name.label()?),
            Value::from_view(value),
        ))
    });
    Part::Tiles(tiles.collect())
}
