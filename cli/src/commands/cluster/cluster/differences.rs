//! `cluster differences`, `cluster adopt` and `cluster discard`.

use std::time::Duration;

use nube_client::Client;
use nube_client::error::Result;
use nube_client::wait::Waiter;
use nube_present::text::{escape, shell_word, time};
use nube_proto::v1::{
    AdoptDiskRequest, CopyRelation, Difference, DifferenceKind, DiscardDiskRequest,
    ListDifferencesRequest, ListDifferencesResponse,
};
use nube_types::VolumeId;

use super::args::Held;
use crate::args::Confirm;
use crate::commands::App;
use crate::commands::cluster::node;

/// How long `discard` waits for the host's cleanup. After that, the host goes on by itself.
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
    let response = list(&app.client()?).await?;
    app.output
        .message(&response, |_| report(&response, "cloudctl"))
}

/// Lists the differences with the commands that settle them. Each command begins with `ctl`.
pub fn report(response: &ListDifferencesResponse, ctl: &str) -> String {
    let mut text = String::new();
    for difference in &response.differences {
        let (finding, commands) = advice(difference);
        text += &(escape(&format!("{}: {finding}", difference.node_name)) + "\n");
        for command in commands {
            text += &(escape(&format!("  {ctl} {command}")) + "\n");
        }
    }
    match (text.is_empty(), response.more) {
        (true, _) => "The hosts have exactly the instances and volumes of the state.\n".to_owned(),
        (_, 0) => text,
        (_, more) => text + &format!("and {more} more; settle these, and ask again\n"),
    }
}

/// Returns a sentence on what differs, and the commands of which any one settles it.
fn advice(difference: &Difference) -> (String, Vec<String>) {
    let id = &difference.id;
    let node = shell_word(&difference.node_name);
    let is_volume = id.parse::<VolumeId>().is_ok();
    let kind = if is_volume { "volume" } else { "instance" };
    let subject = match (difference.name.as_str(), difference.project_name.as_str()) {
        ("", _) => format!("{kind} {id}"),
        (name, "") => format!("{kind} `{name}`"),
        (name, project) => format!("{kind} `{name}` of project {project}"),
    };
    let adopt = format!("cluster adopt {node} {id}");
    let keep = format!("{adopt} --as-volume");
    let discard = format!("cluster discard {node} {id}");
    let group = if is_volume { "volume " } else { "" };
    let project = shell_word(&difference.project_name);
    match difference.kind() {
        DifferenceKind::Unknown => advice_on_unknown(difference, &subject, &adopt, discard),
        DifferenceKind::Misplaced if difference.relation() == CopyRelation::Newer => {
            (format!("{subject} is here, with newer data"), vec![adopt])
        }
        DifferenceKind::Misplaced if difference.backup_created_at_ms > 0 => {
            let made_at = time(difference.backup_created_at_ms);
            let finding = format!(
                "{subject} is here; use this copy, or set it aside if the backup of {made_at} is newer"
            );
            (finding, vec![adopt, keep])
        }
        DifferenceKind::Misplaced => (format!("{subject} is here"), vec![adopt]),
        DifferenceKind::SecondCopy if difference.running => {
            let finding = format!(
                "{subject} has a second copy here, which runs too; stop it and keep it as a volume, \
                 or use it in place of the other"
            );
            (finding, vec![keep, adopt])
        }
        DifferenceKind::SecondCopy => {
            let finding = format!(
                "{subject} has a second copy here, which may have data that the one in use lacks"
            );
            (finding, vec![keep])
        }
        DifferenceKind::OtherImage => (format!("{subject} has another image"), vec![adopt]),
        DifferenceKind::SpareCopy => (format!("{subject} has a spare copy here"), vec![discard]),
        DifferenceKind::Missing if difference.backup_created_at_ms > 0 => {
            let made_at = time(difference.backup_created_at_ms);
            let finding = format!("{subject} is gone, and has a backup of {made_at}");
            let restore = format!("{group}restore {id} --project {project}");
            (finding, vec![format!("node recover {node}"), restore])
        }
        DifferenceKind::Missing => {
            let finding = format!("{subject} is gone, and has no backup");
            (
                finding,
                vec![format!("{group}delete {id} --project {project}")],
            )
        }
        DifferenceKind::SilentHost | DifferenceKind::Unspecified => {
            let finding = "no answer from it or its Ceph pool; start or join it first, because it \
                         may have what is gone";
            (finding.to_owned(), vec!["cluster differences".to_owned()])
        }
    }
}

/// Returns the [`advice`] on a disk that the state does not know.
fn advice_on_unknown(
    difference: &Difference,
    subject: &str,
    adopt: &str,
    discard: String,
) -> (String, Vec<String>) {
    let is_volume = difference.id.parse::<VolumeId>().is_ok();
    // An unknown local volume has no name.
    if is_volume && !difference.name.is_empty() {
        let finding = format!(
            "Ceph image `{}` is unknown and not billed; keep or remove it as \
             docs/operations/backup-restore.md describes",
            difference.name
        );
        return (finding, Vec::new());
    }
    // An unknown instance gets its project from its network, unless that is unknown too.
    if !is_volume && difference.project_name.is_empty() {
        let finding = format!(
            "{subject} is unknown, and so is its network; stop it and keep its disk as a volume"
        );
        return (
            finding,
            vec![format!("{adopt} --as-volume --project PROJECT")],
        );
    }
    let project = if is_volume { " --project PROJECT" } else { "" };
    let finding = format!("{subject} is unknown; adopt or discard it");
    (finding, vec![format!("{adopt}{project}"), discard])
}

pub async fn adopt(app: &App, mut request: AdoptDiskRequest) -> Result<()> {
    let client = app.client()?;
    let text = format!("adopted {} on {}", request.disk, request.node);
    request.request_id = client.request_id();
    let response = client.call("adopt", request).await?;
    app.output.line(&response, &text)
}

pub async fn discard(app: &App, held: Held, force: bool, confirm: Confirm) -> Result<()> {
    let client = app.client()?;
    let disk = format!("{} on {}", held.id, held.node);
    crate::confirm::ask(confirm, &format!("the data of {disk}"), &held.id)?;
    let request = DiscardDiskRequest {
        request_id: client.request_id(),
        node: held.node.clone(),
        disk: held.id,
        force,
    };
    let response = client.call("discard", request).await?;
    // Until the host has cleaned up, it takes no instance and none can be adopted on it.
    let mut waiter = Waiter::new(CLEANUP);
    while node::get(&client, held.node.clone()).await?.evictions > 0 && waiter.again().await {}
    app.output.line(&response, &format!("discarded {disk}"))
}
