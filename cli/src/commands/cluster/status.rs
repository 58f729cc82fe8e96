//! `status`: summarizes controllers, nodes, instances, the bill and the problems.

use std::collections::BTreeMap;

use nube_client::error::{Exit, Result};
use nube_os::version::release;
use nube_present::json::value;
use nube_present::text::{enum_word, escape, plural, time};
use nube_proto::v1::{Bill, Cluster, Instance, Node, Problem};
use serde_json::json;

use super::{cluster, node};
use crate::commands::App;
use crate::commands::billing::bill;
use crate::commands::compute::instance;
use crate::output::table::Style;

pub async fn run(app: &App) -> Result<()> {
    let client = app.client()?;
    let cluster = match cluster::get_from_all(&client).await {
        // A tenant sees only its project. Invalid credentials fail in the next call.
        Err(error) if error.exit() == Exit::Forbidden => None,
        cluster => Some(cluster?),
    };
    let instances = instance::list_all(&client, BTreeMap::new(), false).await?;
    let bill = bill::get(&client, Default::default()).await?;
    let states = by_state(&instances.instances);
    let mut answer = json!({
        "instances_by_state": states,
        "bill": {
            "currency": bill.currency,
            "as_of_ms": bill.as_of_ms.to_string(),
            "total_nanos": bill.total_nanos.to_string(),
        },
    });
    let Some(cluster) = cluster else {
        return app
            .output
            .value(&answer, |style| project(style, &states, &bill));
    };
    let nodes = node::list_all(&client).await?.nodes;
    let listed: Result<Vec<_>, _> = nodes.iter().map(value).collect();
    let problems = nube_report::survey::problems(&client).await?;
    let listed_problems: Result<Vec<_>, _> = problems.iter().map(value).collect();
    answer = json!({
        "cluster": value(&cluster)?,
        "nodes": listed?,
        "instances_by_state": states,
        "to_upgrade": to_upgrade(&cluster, &nodes),
        "bill": answer["bill"],
        "problems": listed_problems?,
    });
    let view =
        |style| view(style, &cluster, &nodes, &states, &bill) + &problem_list(style, &problems);
    app.output.value(&answer, view)
}

fn problem_list(style: Style, problems: &[Problem]) -> String {
    match problems {
        [] => String::new(),
        _ => format!("\n{}", crate::output::table::list(style, problems)),
    }
}

fn by_state(instances: &[Instance]) -> BTreeMap<String, usize> {
    let mut states = BTreeMap::new();
    for instance in instances {
        let word = enum_word(instance.state().as_str_name(), "INSTANCE_STATE");
        *states.entry(word).or_insert(0) += 1;
    }
    states
}

fn view(
    style: Style,
    cluster: &Cluster,
    nodes: &[Node],
    states: &BTreeMap<String, usize>,
    bill: &Bill,
) -> String {
    format!(
        "{}\n{}\n{}{}",
        cluster::members(style, cluster),
        crate::output::table::list(style, nodes),
        project(style, states, bill),
        upgrade(cluster, nodes),
    )
}

fn project(style: Style, states: &BTreeMap<String, usize>, bill: &Bill) -> String {
    let counts: Vec<_> = states
        .iter()
        .map(|(word, count)| format!("{count} {word}"))
        .collect();
    let total: usize = states.values().sum();
    let instances = match total {
        0 => "no instances".to_owned(),
        _ => format!("{}: {}", plural(total, "instance"), counts.join(", ")),
    };
    let amount = style.money(bill.total_nanos.saturating_add(bill.adjustment_nanos));
    let bill = format!(
        "bill this month: {amount} {} as of {}",
        escape(&bill.currency),
        time(bill.as_of_ms)
    );
    format!("{instances}\n{bill}\n")
}

/// The controllers and agents that are older than the newest component, including this program.
fn to_upgrade(cluster: &Cluster, nodes: &[Node]) -> Vec<String> {
    let controllers = cluster.members.iter().map(|member| {
        // A controller of the first releases knows only its own version.
        let uses_cluster_version = member.version.is_empty() && member.id == cluster.answered_by;
        let version = if uses_cluster_version {
            &cluster.version
        } else {
            &member.version
        };
        (format!("controller {}", member.id), version.as_str())
    });
    let agents = nodes
        .iter()
        .map(|node| (format!("node {}", node.name), node.agent_version.as_str()));
    let components: Vec<(String, &str)> = controllers
        .chain(agents)
        .filter(|(_, version)| !version.is_empty())
        .collect();
    let numbers = |version: &str| -> Vec<u32> {
        release(version)
            .split('.')
            .map(|part| part.parse().unwrap_or(0))
            .collect()
    };
    let versions = components
        .iter()
        .map(|(_, version)| *version)
        .chain([nube_os::version::text()]);
    let newest = versions.map(numbers).max();
    let behind = components
        .iter()
        .filter(|(_, version)| Some(numbers(version)) < newest);
    behind
        .map(|(component, version)| format!("{component} ({version})"))
        .collect()
}

fn upgrade(cluster: &Cluster, nodes: &[Node]) -> String {
    let lines = to_upgrade(cluster, nodes).into_iter();
    let mut text: String = lines
        .map(|component| format!("to upgrade: {}\n", escape(&component)))
        .collect();
    let supported = cluster
        .members
        .iter()
        .map(|member| member.cluster_version_max);
    if let Some(next) = supported
        .max()
        .filter(|next| *next > cluster.cluster_version)
    {
        let current = cluster.cluster_version;
        text += &format!(
            "cluster version {current}; {next} follows when every controller supports it\n"
        );
    }
    text
}

#[cfg(test)]
mod test {
    use super::*;
    use nube_proto::v1::{InstanceState, NodeState};

    #[test]
    fn the_status_fits_one_screen() {
        let running = instance::test::sample("web", InstanceState::Running);
        let stopped = instance::test::sample("db", InstanceState::Stopped);
        let states = by_state(&[running.clone(), running, stopped]);
        let nodes = [
            node::test::sample("node-1", NodeState::Ready),
            node::test::sample("node-2", NodeState::Ready),
        ];
        let bill = Bill {
            currency: "USD".into(),
            as_of_ms: 1_790_000_000_000,
            total_nanos: 33_333_333,
            ..Bill::default()
        };
        let cluster = cluster::test::sample();
        let text = view(Style::default(), &cluster, &nodes, &states, &bill);
        assert!(
            text.lines().all(|line| line.chars().count() <= 80),
            "{text}"
        );
        crate::golden::check("status", &text);
    }
}
