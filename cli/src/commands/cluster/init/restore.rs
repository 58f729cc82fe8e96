//! `init --restore`: makes this host the only controller of a cluster that is restored from a backup.

use std::fs;
use std::io;
use std::path::PathBuf;

use nube_client::Client;
use nube_client::error::{Context, Error, Result};
use nube_present::text::escape;
use nube_proto::v1::Cluster;

use super::args::Init;
use super::{
    PARTS, STAGED, add_cluster_arguments, home, join_agent, listeners, move_into_place,
    own_address, own_client, stage, wait,
};
use crate::commands::App;
use crate::commands::cluster::backup_source::{Restored, Source, Summary};
use crate::commands::cluster::system::{self, HOME, Service};
use crate::commands::cluster::{cluster, join, node};
use crate::output::progress::Progress;
use crate::output::table::{Fields, lines};

/// `name` is the host that this machine becomes if the backup has one of that name.
pub async fn run(app: &App, args: &Init, source: &Source<'_>, name: &str) -> Result<()> {
    let has_cluster = PARTS.iter().any(|(_, name)| home(name).exists());
    if has_cluster && !args.replace {
        let error = Error::failed(format!("`{HOME}` has the files of a controller already"));
        return Err(error.hint("--replace stops that controller and moves its files aside, also after an interrupted restore"));
    }
    let progress = Progress::new();
    let track = progress.track("restore");
    let backup = source.verify(std::path::Path::new(HOME), &track)?;
    let own_host = own_host(args, &backup, name)?;
    let address = own_address(args)?;
    if has_cluster {
        Service::Controller.stop()?;
    }
    let warnings = system::check(false, &listeners(address))?;
    // An interrupted run may have staged another backup.
    if home(STAGED).exists() {
        fs::remove_dir_all(home(STAGED)).context(format!("`{}`", home(STAGED).display()))?;
    }
    let own_settings = Some(Service::Controller.config()).filter(|file| file.exists());
    let settings = args.settings.clone().or(own_settings);
    let mut restored = stage(|dir| {
        // The files go to their final place, so that a second attempt does not copy them again.
        crate::files::private_dir(&home("images"))?;
        crate::files::private_dir(dir)?;
        std::os::unix::fs::symlink(home("images"), dir.join("images"))
            .context("linking the image directory")?;
        source.restore(&backup, &track, |command| {
            if let Some(file) = &settings {
                command.arg("--settings").arg(file);
            }
            add_cluster_arguments(command, address, dir);
        })
    })?;
    restored.aside = has_cluster
        .then(put_aside)
        .transpose()
        .context("moving the old controller aside")?;
    move_into_place().context(format!("moving the cluster's files into `{HOME}`"))?;
    Service::Controller.start()?;
    track.doing("waiting for the controller");
    let client = own_client(app)?;
    let ready_cluster = async || {
        let cluster = cluster::get(&client, false).await?;
        Ok(Some(cluster).filter(|cluster| !cluster::is_upgrading(cluster)))
    };
    let cluster = wait(Service::Controller, ready_cluster).await?;
    track.done("the controller runs");
    if let Some(name) = &own_host {
        track.doing("waiting for the agent");
        join_own_host(app, &client, &cluster, name, args.zone.clone()).await?;
        track.done(&format!("this machine is node {name}"));
    }
    drop(track);
    warnings.iter().for_each(system::warn);
    let mut answer = serde_json::to_value(&restored).context("the restore's answer")?;
    let is_other = |node: &&String| Some(*node) != own_host.as_ref();
    let other_hosts = Vec::from_iter(backup.nodes.iter().filter(is_other).cloned());
    answer["other_nodes"] = other_hosts.clone().into();
    answer["own_node"] = own_host.clone().into();
    let steps = next_steps(own_host.as_deref(), &other_hosts);
    app.output
        .value(&answer, |_| view(&backup, &restored, &other_hosts) + &steps)
}

/// Joins this machine as a host of the restored cluster, and waits until the controller has heard of it.
async fn join_own_host(
    app: &App,
    client: &Client,
    cluster: &Cluster,
    name: &str,
    zone: Option<String>,
) -> Result<()> {
    let controllers = cluster.members.iter().map(|member| member.address.clone());
    join_agent(app, client, name, zone, controllers.collect()).await?;
    Service::Agent.start()?;
    // A machine without the host's data is not ready before `node recover`.
    let boot_id = system::boot_id();
    let since_ms = cluster.time_ms;
    wait(Service::Agent, async || {
        let host = node::get(client, name.to_owned()).await?;
        let is_back = host.boot_id == boot_id && host.last_seen_at_ms > since_ms;
        Ok((is_back || !host.data_problem.is_empty()).then_some(()))
    })
    .await
}

/// Returns the host of the backup that this machine is or replaces, if any.
fn own_host(args: &Init, backup: &Summary, name: &str) -> Result<Option<String>> {
    let joined_as = join::again::joined_name(&Service::Agent.dir())?;
    let name = joined_as.unwrap_or_else(|| name.to_owned());
    let is_known = backup.nodes.contains(&name);
    match &args.name {
        Some(requested) if *requested != name => Err(Error::usage(format!(
            "--name {requested}: this machine has joined as `{name}`"
        ))
        .hint("leave out --name")),
        Some(_) if !is_known => Err(Error::usage(format!(
            "--name {name}: the backup has no such host"
        ))
        .hint(format!("its hosts are: {}", backup.nodes.join(", ")))),
        _ => Ok(is_known.then_some(name)),
    }
}

/// Moves the old controller's files into a new directory `before-restore-N`, and returns its path.
fn put_aside() -> io::Result<PathBuf> {
    let mut candidates = (1..=u32::MAX).map(|number| home(&format!("before-restore-{number}")));
    let aside = candidates
        .find(|path| !path.exists())
        .ok_or(io::ErrorKind::AlreadyExists)?;
    fs::create_dir(&aside)?;
    for (_, name) in PARTS.iter().filter(|(_, name)| home(name).exists()) {
        fs::rename(home(name), aside.join(name))?;
    }
    Ok(aside)
}

fn view(backup: &Summary, restored: &Restored, other_hosts: &[String]) -> String {
    let aside = restored.aside.as_ref().map(|dir| dir.display().to_string());
    let fields = Fields::new("cluster", &restored.cluster_id)
        .with("was", &backup.cluster_id)
        .with("index", restored.index)
        .with("state hash", &restored.state_hash)
        .with("put aside", aside.unwrap_or_default())
        .with("hosts to join", other_hosts.join(", "));
    lines(fields) + &restored.notes(&home("images"))
}

fn next_steps(own_host: Option<&str>, other_hosts: &[String]) -> String {
    let mut steps = Vec::new();
    if let Some(other) = other_hosts.first().map(|name| escape(name)) {
        if own_host.is_none() {
            steps.push(format!(
                "If this machine replaces a host, run `cloudctl init --name {other}` with its name."
            ));
        }
        steps.push(format!(
            "For each host to join, run `cloudctl node add {other}` here with its name. Run the line\n     \
             that it prints on that host; add --again if Nube is still set up there."
        ));
    }
    let host = escape(own_host.unwrap_or("NAME"));
    steps.push(format!(
        "If a host has lost its disks, `cloudctl node recover {host}` restores them from their\n     \
         backups, and starts what ran."
    ));
    steps.push("Run `cloudctl cluster differences`.".to_owned());
    steps.push("`cloudctl status` lists what is paused, such as the backup schedule.".to_owned());
    let numbered = (1..)
        .zip(steps)
        .map(|(number, step)| format!("  {number}. {step}\n"));
    format!("Next:\n{}", String::from_iter(numbered))
}
