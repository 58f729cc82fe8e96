//! `cluster differences`, `cluster adopt` and `cluster discard`.

use std::time::Duration;

use nube_client::Client;
use nube_client::error::Result;
use nube_client::wait::Waiter;
use nube_present::text::{escape, shell_word};
use nube_proto::v1::{
    AdoptDiskRequest, Difference, DifferenceKind, DiscardDiskRequest, ListDifferencesRequest,
    ListDifferencesResponse,
};
use nube_types::VolumeId;

use super::args::Held;
use crate::args::Confirm;
use crate::commands::{App, node};

/// After this long, the host goes on by itself.
const CLEANUP: Duration = Duration::from_secs(60);
/// One host that hangs delays the answer by 10 s, which is the whole default timeout.
const LIST_MAX: Duration = Duration::from_secs(120);

pub async fn list(client: &Client) -> Result<ListDifferencesResponse> {
    let request = ListDifferencesRequest {};
    client
        .slow(LIST_MAX)
        .call("list differences", request)
        .await
}

pub async fn show(app: &App) -> Result<()> {
    let all = list(&app.client()?).await?;
    app.output.message(&all, |_| report(&all, "cloudctl"))
}

/// `ctl` is how the suggested commands begin.
pub fn report(all: &ListDifferencesResponse, ctl: &str) -> String {
    let mut text = String::new();
    for difference in &all.differences {
        let (found, commands) = advice(difference);
        text += &(escape(&format!("{}: {found}", difference.node_name)) + "\n");
        for command in commands {
            text += &(escape(&format!("  {ctl} {command}")) + "\n");
        }
    }
    match (text.is_empty(), all.more) {
        (true, _) => "The hosts have exactly the instances and volumes of the state.\n".to_owned(),
        (_, 0) => text,
        (_, more) => text + &format!("and {more} more; settle these, and ask again\n"),
    }
}

/// What differs, and the commands of which one settles it.
fn advice(it: &Difference) -> (String, Vec<String>) {
    let (id, node) = (&it.id, shell_word(&it.node_name));
    let is_volume = id.parse::<VolumeId>().is_ok();
    let kind = if is_volume { "volume" } else { "instance" };
    let what = match (it.name.as_str(), it.project_name.as_str()) {
        ("", _) => format!("{kind} {id}"),
        (name, "") => format!("{kind} `{name}`"),
        (name, project) => format!("{kind} `{name}` of project {project}"),
    };
    let (adopt, discard) = (
        format!("cluster adopt {node} {id}"),
        format!("cluster discard {node} {id}"),
    );
    match it.kind() {
        // An unknown local volume has no name.
        DifferenceKind::Unknown if is_volume && !it.name.is_empty() => {
            let found = format!(
                "Ceph image `{}` is unknown and not billed; keep or remove it as \
                 docs/operations/backup-restore.md describes",
                it.name
            );
            (found, Vec::new())
        }
        DifferenceKind::Unknown => {
            let project = if is_volume { " --project PROJECT" } else { "" };
            let found = format!("{what} is unknown; adopt or discard it");
            (found, vec![adopt + project, discard])
        }
        DifferenceKind::Misplaced => (format!("{what} is here"), vec![adopt]),
        DifferenceKind::OtherImage => (format!("{what} has another image"), vec![adopt]),
        DifferenceKind::SpareCopy => (format!("{what} has a spare copy here"), vec![discard]),
        DifferenceKind::Missing => {
            let group = if is_volume { "volume " } else { "" };
            let delete = format!(
                "{group}delete {id} --project {}",
                shell_word(&it.project_name)
            );
            (format!("{what} is gone"), vec![delete])
        }
        DifferenceKind::SilentHost | DifferenceKind::Unspecified => {
            let found = "no answer from it or its Ceph pool; start or join it first, because it \
                         may have what is gone";
            (found.to_owned(), vec!["cluster differences".to_owned()])
        }
    }
}

pub async fn adopt(app: &App, held: Held, name: Option<String>, file_system: bool) -> Result<()> {
    let client = app.client()?;
    let text = format!("adopted {} on {}", held.id, held.node);
    let request = AdoptDiskRequest {
        request_id: client.request_id(),
        node: held.node,
        disk: held.id,
        name: name.unwrap_or_default(),
        file_system,
    };
    let done = client.call("adopt", request).await?;
    app.output.line(&done, &text)
}

pub async fn discard(app: &App, held: Held, confirm: Confirm) -> Result<()> {
    let client = app.client()?;
    let what = format!("{} on {}", held.id, held.node);
    crate::confirm::ask(confirm, &format!("the data of {what}"), &held.id)?;
    let request = DiscardDiskRequest {
        request_id: client.request_id(),
        node: held.node.clone(),
        disk: held.id,
    };
    let done = client.call("discard", request).await?;
    // Until then, the host takes no instance and none can be adopted on it.
    let mut waiter = Waiter::new(CLEANUP);
    while node::get(&client, held.node.clone()).await?.evictions > 0 && waiter.again().await {}
    app.output.line(&done, &format!("discarded {what}"))
}
