//! The controllers, their leader and their quorum. These reads need no quorum.

use nube_client::error::{Error, Exit, Result};
use nube_present::health::Verdict;
use nube_present::health::cluster::{Standing, best_view, known_margin, standing};
use nube_present::resource::node::controller_role;
use nube_present::text::capitalized;
use nube_proto::v1::{Cluster, GetClusterRequest, Member};
use nube_report::survey;

use super::health::with_advice;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Card, Command, Page, Part, Table, Tile, Tone, Value};
use crate::visit::{Role, Visit};

pub fn routes() -> Vec<Route> {
    vec![Route::page("/controllers", show).menu(Menu::Cluster, 20, "Controllers")]
}

/// Gets the API's refusal for a tenant, on operator pages whose own calls would not.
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
    let silent = || Error::new(Exit::Unavailable, "No controller answered.");
    let cluster = best_view(&answers).ok_or_else(silent)?;
    let row = |member: &Member| {
        let (state, behind) = match standing(&answers, cluster, member) {
            Standing::Up(behind) => (Value::badge("up", Tone::Good), behind),
            Standing::Silent => (Value::badge("silent", Tone::Bad), None),
            Standing::Unknown => {
                let unknown = Value::badge("unknown", Tone::Neutral);
                (unknown.detail("Only a leader knows"), None)
            }
        };
        vec![
            Value::from(format!("Controller {}", member.id)).detail(&member.name),
            controller_role(cluster, member).into(),
            state,
            Value::code(&member.address),
            Value::from(&member.version),
            behind.map(Value::from).unwrap_or_default(),
        ]
    };
    let headings = [
        "Controller",
        "Role",
        "State",
        "Address",
        "Version",
        ">Entries behind",
    ];
    let table = Table::new("Controllers", &headings).rows(cluster.members.iter().map(row));
    let quorum = known_margin(&answers, cluster);
    let word = match quorum.verdict {
        _ if cluster.leader_id == 0 => Value::badge("no leader", Tone::Bad),
        Verdict::Ok => Value::badge("quorum", Tone::Good),
        Verdict::Warn => Value::badge("quorum at risk", Tone::Warning),
        Verdict::Fail => Value::badge("no quorum", Tone::Bad),
    };
    let page = Page::new("Controllers")
        .summary(capitalized(&quorum.found) + ".")
        .status(word);
    Ok(with_advice(page, &[quorum])
        .card(Card::untitled().with(tiles(cluster)))
        .card(Card::untitled().with(table))
        .card(Card::new("Cluster").with(facts(cluster)))
        .command(Command::new("cluster status --stale"))
        .every(10))
}

fn tiles(cluster: &Cluster) -> Part {
    let leader = match cluster.leader_id {
        0 => Value::from("None"),
        id => format!("Controller {id}").into(),
    };
    let running = format!("{} of {}", cluster.instances_running, cluster.instances);
    Part::Tiles(vec![
        Tile::new("Leader", leader.detail(format!("Term {}", cluster.term))),
        Tile::new(
            "Hosts ready",
            format!("{} of {}", cluster.nodes_ready, cluster.nodes),
        ),
        Tile::new("Instances running", running),
    ])
}

fn facts(cluster: &Cluster) -> Part {
    let (committed, applied) = (cluster.commit_index, cluster.applied_index);
    Part::facts([
        ("ID", Value::code(&cluster.id)),
        (
            "Log",
            format!("committed {committed}, applied {applied}").into(),
        ),
        ("State hash", Value::code(&cluster.state_hash)),
        ("Time", Value::time(cluster.time_ms)),
        ("Cluster version", cluster.cluster_version.into()),
        (
            "Answered by",
            format!("Controller {}", cluster.answered_by).into(),
        ),
    ])
}
