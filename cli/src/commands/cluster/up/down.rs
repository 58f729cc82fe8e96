//! `down`: stops agents, instances and controllers. `--purge` also deletes all data.

use std::path::Path;
use std::process::Command;

use nube_client::error::{Context, Error, Result};

use super::layout::{self, LocalCluster, binary};
use super::process::Process;
use super::{Host, output};
use crate::commands::App;
use crate::commands::cluster::up::args::Down;
use crate::confirm;
use crate::output::progress::{Progress, Track};

pub async fn run(app: &App, args: &Down) -> Result<()> {
    let dir = app.cloud_dir()?;
    let Some(cluster) = LocalCluster::read(&dir)? else {
        if args.purge && !dir.exists() {
            return Ok(());
        }
        return Err(Error::failed(format!(
            "`{}` holds no cluster created by `up`",
            dir.display()
        ))
        .hint("--dir or NUBE_DIR names another directory"));
    };
    if args.purge {
        let name = dir.file_name().unwrap_or(dir.as_os_str()).to_string_lossy();
        let loss = format!(
            "the cluster in {} with its disks, its state and its bill",
            dir.display()
        );
        confirm::ask(args.confirm, &loss, &name)?;
    }
    let progress = Progress::new();
    let track = progress.track("down");
    // Stop the agents first, so that they cannot restart instances.
    stop(&dir, &cluster.node_names(), &track).await?;
    stop_guests(&dir, &cluster, args.purge, &track)?;
    stop(&dir, &cluster.controller_names(&dir), &track).await?;
    if args.purge {
        purge(&dir, &cluster, &track)?;
    }
    Ok(())
}

async fn stop(dir: &Path, names: &[String], track: &Track<'_>) -> Result<()> {
    let running: Vec<(&String, Process)> = names
        .iter()
        .map(|name| (name, Process::in_directory(&dir.join(name))))
        .filter(|(_, process)| process.is_running())
        .collect();
    for (_, process) in &running {
        process.terminate();
    }
    for (name, process) in running {
        track.doing(&format!("waiting for {name}"));
        process.ended().await?;
        track.done(&format!("{name} stopped"));
    }
    Ok(())
}

/// Runs `cloud-agent clean`, which knows the resources of each node.
fn stop_guests(dir: &Path, cluster: &LocalCluster, purge: bool, track: &Track<'_>) -> Result<()> {
    for host in hosts(cluster)? {
        let config = dir.join(&host.node).join("agent.toml");
        if !config.exists() {
            continue;
        }
        track.doing(&format!("stopping the guests of {}", host.node));
        let mut command = Command::new(binary("cloud-agent")?);
        command
            .arg("clean")
            .arg("--config")
            .arg(&config)
            .args(["--netns", &host.namespace]);
        if !purge {
            command.arg("--keep-disks");
        }
        output(
            &mut command,
            &format!("stopping the guests of {}", host.node),
        )?;
    }
    Ok(())
}

/// Returns the hosts of the cluster's testbed: the network namespaces that emulate hosts on this
/// computer. `--cell` is the agent's option for the cluster's ID.
///
/// The list is empty if `up` exited before it created the hosts.
fn hosts(cluster: &LocalCluster) -> Result<Vec<Host>> {
    let mut command = Command::new(binary("cloud-agent")?);
    command.args(["testbed", "show", "--cell", &cluster.id]);
    let json = output(&mut command, "looking for the hosts")?;
    serde_json::from_slice(&json).context("the testbed's answer")
}

/// Deletes the emulated hosts (see `hosts`), and then the cluster's directory.
fn purge(dir: &Path, cluster: &LocalCluster, track: &Track<'_>) -> Result<()> {
    let mut command = Command::new(binary("cloud-agent")?);
    output(
        command.args(["testbed", "delete", "--cell", &cluster.id]),
        "removing the hosts",
    )?;
    layout::remove(dir)?;
    track.done("disks, state, networks and files are gone");
    Ok(())
}
