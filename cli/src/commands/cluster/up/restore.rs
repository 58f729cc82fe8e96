//! `cluster restore`: creates a trial cluster from a backup. `cloud-controller` reads the backup
//! and writes the files; this module handles the cluster's record, sizes and processes.

use std::path::Path;
use std::time::Duration;

use nube_client::Client;
use nube_client::error::{Context, Error, Result};
use nube_client::wait::Waiter;
use nube_proto::v1::{DifferenceKind, ListDifferencesResponse};

use super::layout::{self, LocalCluster};
use super::process::Process;
use super::{add_cluster_arguments, check_sizes, new_cluster};
use crate::commands::App;
use crate::commands::cluster::backup_source::{Restored, Source, Summary};
use crate::commands::cluster::cluster::args::Restore;
use crate::commands::cluster::cluster::differences;
use crate::commands::cluster::join::again::end_old_identity;
use crate::files::read_text_if_there;
use crate::output::progress::{Progress, Track};
use crate::output::table::{Fields, lines};

/// Staging directory of `cloud-controller restore`.
const STAGING: &str = "restoring";
/// Exists from a restore until `up` has reported how the hosts differ from the backup.
const UNREPORTED: &str = "restored";
/// The restored state shows hosts as ready before their agents have connected.
const HOSTS_WAIT: Duration = Duration::from_secs(20);

/// Rejects an interrupted restore, which `up` would mistake for a new cluster.
pub fn refuse_unfinished(dir: &Path) -> Result<()> {
    if !dir.join(STAGING).exists() {
        return Ok(());
    }
    let text = format!("a restore into `{}` did not finish", dir.display());
    Err(Error::failed(text).hint("repeat `cloudctl cluster restore … --replace`"))
}

pub async fn run(app: &App, args: Restore) -> Result<()> {
    layout::keep_private();
    let dir = app.cloud_dir()?;
    let progress = Progress::new();
    let track = progress.track("restore");
    let source = Source {
        place: &args.file,
        secret: &args.secret,
        choice: &args.choice,
    };
    let backup = source.verify(&dir, &track)?;
    let cluster = cluster(&dir, &args, &backup)?;
    if args.replace {
        stop(&dir, &cluster, &track).await?;
    }
    // Write the record first, so that `down --purge` finds everything created after it.
    cluster.write(&dir)?;
    let mut old_settings = Vec::new();
    for node in cluster.node_names() {
        let config = dir.join(node).join("agent.toml");
        old_settings.extend(read_text_if_there(&config)?.map(|text| (config, text)));
    }
    let restored = source.restore(&backup, &track, |command| {
        command.args(args.replace.then_some("--replace"));
        add_cluster_arguments(command, &dir, &cluster, &args.sizes);
    })?;
    for (config, old_text) in old_settings {
        end_replaced_identity(&config, &old_text)?;
    }
    std::fs::write(dir.join(UNREPORTED), "").context("noting the restore")?;
    drop(track);
    print_result(app, &dir, &cluster, &backup, &restored)
}

/// Stops a node's guests if the backup knows it under another id, because it has joined again since.
fn end_replaced_identity(config: &Path, old_text: &str) -> Result<()> {
    let id = |text: &str| text.parse::<toml::Table>().ok()?.remove("node_id");
    if read_text_if_there(config)?.is_none_or(|text| id(&text) == id(old_text)) {
        return Ok(());
    }
    // The old settings go beside the new ones, because their paths are relative to that directory.
    let old_config = config.with_extension("before-restore");
    let what = format!("`{}`", old_config.display());
    std::fs::write(&old_config, old_text).context(&what)?;
    end_old_identity(&old_config);
    std::fs::remove_file(&old_config).context(&what)
}

/// How the hosts differ from the backup, at the first start after a restore.
pub async fn differences(
    client: &Client,
    dir: &Path,
    cluster: &LocalCluster,
) -> Result<Option<ListDifferencesResponse>> {
    if !dir.join(UNREPORTED).exists() {
        return Ok(None);
    }
    let mut waiter = Waiter::new(HOSTS_WAIT);
    let local_nodes = cluster.node_names();
    loop {
        let response = differences::list(client).await?;
        let mut reported = response.differences.iter();
        let is_early = reported.any(|difference| {
            difference.kind() == DifferenceKind::SilentHost
                && local_nodes.contains(&difference.node_name)
        });
        if !is_early || !waiter.again().await {
            std::fs::remove_file(dir.join(UNREPORTED)).context("noting the report")?;
            return Ok(Some(response));
        }
    }
}

/// The directory's existing record, or a new one sized for the backup's nodes.
fn cluster(dir: &Path, args: &Restore, backup: &Summary) -> Result<LocalCluster> {
    match (LocalCluster::read(dir)?, args.replace) {
        (Some(cluster), true) => check_sizes(&cluster, &args.sizes),
        (Some(_), false) => Err(Error::failed(format!(
            "`{}` already holds a cluster",
            dir.display()
        ))
        .hint("--dir names another directory; --replace moves this cluster's controllers aside")),
        (None, true) => Err(Error::failed(format!(
            "`{}` holds no cluster created by `up`",
            dir.display()
        ))
        .hint("leave --replace out to make one there")),
        (None, false) => {
            let mut cluster = new_cluster(&args.sizes)?;
            if args.sizes.nodes.is_none() {
                cluster.nodes = highest_node_number(&backup.nodes).max(1);
            }
            Ok(cluster)
        }
    }
}

/// Highest N among the names `node-N`, which are the nodes that `up` can start.
fn highest_node_number(nodes: &[String]) -> u32 {
    let number = |name: &String| name.strip_prefix("node-")?.parse::<u32>().ok();
    nodes
        .iter()
        .filter_map(number)
        .filter(|number| (1..=layout::NODES_MAX).contains(number))
        .max()
        .unwrap_or_default()
}

/// Stops the agents, then the controllers. Instances keep running.
async fn stop(dir: &Path, cluster: &LocalCluster, track: &Track<'_>) -> Result<()> {
    let names = cluster
        .node_names()
        .into_iter()
        .chain(cluster.controller_names(dir));
    for name in names {
        let process = Process::in_directory(&dir.join(&name));
        if process.is_running() {
            track.doing(&format!("waiting for {name}"));
            process.terminate();
            process.ended().await?;
            track.done(&format!("{name} stopped"));
        }
    }
    Ok(())
}

fn print_result(
    app: &App,
    dir: &Path,
    cluster: &LocalCluster,
    backup: &Summary,
    restored: &Restored,
) -> Result<()> {
    let foreign: Vec<&str> = {
        let local = cluster.node_names();
        let others = backup.nodes.iter().filter(|name| !local.contains(name));
        others.map(String::as_str).collect()
    };
    let answer = serde_json::json!({
        "cluster_id": restored.cluster_id,
        "index": restored.index,
        "state_hash": restored.state_hash,
        "aside": restored.aside,
        "precedes_leak": restored.precedes_leak,
        "sleeping_keys": restored.sleeping_keys,
        "other_nodes": foreign,
        "billing_note": restored.billing_note,
        "lost_files": restored.lost_files,
    });
    let view = |_| {
        let mut fields = Fields::new("cluster", &restored.cluster_id)
            .with("was", &backup.cluster_id)
            .with("index", restored.index)
            .with("state hash", &restored.state_hash);
        if let Some(aside) = &restored.aside {
            fields = fields.with("put aside", aside.display());
        }
        fields = fields.with("hosts to join", foreign.join(", "));
        let notes = restored.notes(&dir.join("images"));
        format!(
            "{}{notes}If a host has lost its disks, `cloudctl node recover NAME` restores them once it \
             runs.\nStart it: cloudctl --dir {} up\n",
            lines(fields),
            dir.display()
        )
    };
    app.output.value(&answer, view)
}

#[cfg(test)]
mod test {
    use super::*;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn hosts_that_up_can_start_are_counted_by_their_numbers() {
        assert_eq!(
            highest_node_number(&names(&["node-1", "node-3", "rack-b7"])),
            3
        );
        assert_eq!(
            highest_node_number(&names(&["rack-b7", "node-x", "node-99999"])),
            0
        );
        assert_eq!(highest_node_number(&[]), 0);
    }

    #[test]
    fn half_a_restore_is_not_taken_for_a_cloud() {
        let dir = tempfile::tempdir().expect("a directory");
        refuse_unfinished(dir.path()).expect("nothing there");
        std::fs::create_dir(dir.path().join(STAGING)).expect("made");
        let error = refuse_unfinished(dir.path()).expect_err("half");
        assert!(error.render().contains("--replace"));
    }
}
