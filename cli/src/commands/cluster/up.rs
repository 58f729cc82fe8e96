//! `up` and `down`: run a trial cluster as processes on this host. Running `up` again starts the
//! stopped processes with the original settings.
//!
//! ```text
//! check host ─► hosts (namespaces) ─► bootstrap (once) ─► controllers ─► agents ─► ready
//! ```

pub mod args;
mod down;
pub mod layout;
mod offer;
pub mod preflight;
mod process;
mod restore;

use std::fs::File;
use std::net::UdpSocket;
use std::path::Path;
use std::process::{Command, Stdio};

use nube_proto::v1::{ListDifferencesResponse, Node, NodeState};
use serde::Deserialize;

use self::args::{Sizes, Up};
use self::layout::{LocalCluster, binary};
use self::process::Process;
use super::{cluster, node};
use crate::args::Global;
use crate::commands::App;
use crate::commands::network::address;
use crate::output::progress::{Progress, Track, warn};
use nube_client::Client;
use nube_client::error::{Context, Error, Exit, Result};
use nube_client::wait::Waiter;
use nube_present::text::shell_word;

pub use self::down::run as down;
pub use self::restore::run as restore;

const CONTROLLERS: u32 = 3;
const NODES: u32 = 2;
const BASE_PORT: u16 = 7101;
/// Fraction of the free memory and disk that the nodes offer to instances.
const SHARE_NUMERATOR: u64 = 2;
const SHARE_DENOMINATOR: u64 = 3;
/// An error quotes this many of a failed command's last lines.
const ERROR_LINES_MAX: usize = 5;

pub async fn run(app: &App, args: Up) -> Result<()> {
    layout::keep_private();
    let dir = app.cloud_dir()?;
    let subnet_lock = LocalCluster::read(&dir)?
        .is_none()
        .then(lock_subnets)
        .flatten();
    // Another `up` may have created the cluster while this one waited for the lock.
    let existing = LocalCluster::read(&dir)?;
    let subnet_lock = subnet_lock.filter(|_| existing.is_none());
    let cluster = match &existing {
        Some(cluster) => check_sizes(cluster, &args.sizes)?,
        None => new_cluster(&args.sizes)?,
    };
    restore::refuse_unfinished(&dir)?;
    let progress = Progress::new();
    let track = progress.track("up");
    track.doing("checking this host");
    let report = preflight::check(&dir, &cluster, existing.is_none());
    for line in &report.degraded {
        warn(line);
    }
    report.firewall.iter().for_each(super::system::warn);
    report.into_result()?;
    track.done("this host can run a cluster");
    if args.check {
        return Ok(());
    }
    // Write the record first, so that `down --purge` finds everything created after it.
    cluster.write(&dir)?;
    // Concurrent runs would start the same processes twice.
    let directory_lock = File::open(&dir).and_then(|dir| dir.lock().map(|()| dir));
    let _directory_lock = directory_lock.context(format!("locking `{}`", dir.display()))?;
    let hosts = make_hosts(&cluster)?;
    drop(subnet_lock);
    track.done(&format!("{} hosts on {}/24", hosts.len(), cluster.subnet()));
    bootstrap(&dir, &cluster, &args.sizes, &hosts)?;
    renew_operator(&dir, &cluster)?;
    start_controllers(&dir, &cluster, &track)?;
    start_agents(&dir, &hosts, &track)?;
    let client = ready(app, &dir, &cluster, &args, &track).await?;
    offer::ways_in(&client, &dir, &cluster).await;
    let differences = restore::differences(&client, &dir, &cluster).await?;
    drop(track);
    next_steps(app, &cluster, differences.as_ref())
}

/// Rejects flags that differ from the existing cluster's sizes.
fn check_sizes(cluster: &LocalCluster, args: &Sizes) -> Result<LocalCluster> {
    let differs = |what: &str, have: u64, want: Option<u64>| match want {
        Some(want) if want != have => Err(Error::usage(format!(
            "this cluster was created with {have} {what}, not {want}"
        ))
        .hint("`cloudctl down --purge` first, or leave the flag out")),
        _ => Ok(()),
    };
    differs(
        "controllers",
        cluster.controllers.into(),
        args.controllers.map(Into::into),
    )?;
    differs("nodes", cluster.nodes.into(), args.nodes.map(Into::into))?;
    differs(
        "as base port",
        cluster.base_port.into(),
        args.base_port.map(Into::into),
    )?;
    differs(
        "as subnet index",
        cluster.subnet_index.into(),
        args.subnet_index.map(Into::into),
    )?;
    Ok(cluster.clone())
}

/// Returns the record of a new cluster, with the defaults for the sizes that were not given.
fn new_cluster(args: &Sizes) -> Result<LocalCluster> {
    let subnet_index = match args.subnet_index {
        Some(index) => index,
        None => free_subnet()?,
    };
    Ok(LocalCluster {
        id: format!("{:08x}", rand::random::<u32>()),
        controllers: args.controllers.unwrap_or(CONTROLLERS),
        nodes: args.nodes.unwrap_or(NODES),
        base_port: args.base_port.unwrap_or(BASE_PORT),
        subnet_index,
    })
}

/// A lock held from choosing a free subnet until its addresses are assigned, so that concurrent
/// runs do not choose the same one. `None` without privileges, which the preflight checks report.
fn lock_subnets() -> Option<File> {
    std::fs::create_dir_all("/run/nube").ok()?;
    let file = File::create("/run/nube/up.lock").ok()?;
    file.lock().ok()?;
    Some(file)
}

/// Finds a subnet whose first address is not assigned on this host.
fn free_subnet() -> Result<u8> {
    // Binding succeeds only if the address belongs to this host.
    let taken = |index: &u8| UdpSocket::bind((format!("10.213.{index}.1"), 0)).is_ok();
    (1..=254)
        .find(|index| !taken(index))
        .ok_or_else(|| Error::failed("all networks 10.213.N.0/24 are in use"))
}

/// An emulated host, as the agent's testbed prints it.
#[derive(Debug, Deserialize)]
struct Host {
    node: String,
    namespace: String,
    address: String,
}

fn make_hosts(cluster: &LocalCluster) -> Result<Vec<Host>> {
    let mut command = Command::new(binary("cloud-agent")?);
    command.args([
        "testbed",
        "create",
        "--cell",
        &cluster.id,
        "--subnet",
        &cluster.subnet(),
    ]);
    let out = output(command.args(cluster.node_names()), "making the hosts")?;
    serde_json::from_slice(&out).context("the testbed's answer")
}

/// Runs a command and returns its output. An error includes the end of its standard error.
fn output(command: &mut Command, what: &str) -> Result<Vec<u8>> {
    let output = command.stdin(Stdio::null()).output().context(what)?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let text = String::from_utf8_lossy(&output.stderr);
    let error = Error::failed(format!("{what} failed ({})", output.status));
    let lines: Vec<&str> = text.lines().collect();
    let last_lines = &lines[lines.len().saturating_sub(ERROR_LINES_MAX)..];
    Err(last_lines.iter().fold(error, Error::detail))
}

/// Creates the CA, certificates and configuration files on the first run.
fn bootstrap(dir: &Path, cluster: &LocalCluster, sizes: &Sizes, hosts: &[Host]) -> Result<()> {
    if dir.join("pki").exists() {
        return Ok(());
    }
    let mut command = Command::new(binary("cloud-controller")?);
    command.arg("bootstrap");
    add_cluster_arguments(&mut command, dir, cluster, sizes);
    for host in hosts {
        command.args(["--node-address", &host.address]);
    }
    output(&mut command, "making the cluster's CA and files")?;
    Ok(())
}

/// Adds the arguments that describe the cluster's size and addresses.
fn add_cluster_arguments(command: &mut Command, dir: &Path, cluster: &LocalCluster, sizes: &Sizes) {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let share = |free: u64| free * SHARE_NUMERATOR / SHARE_DENOMINATOR / u64::from(cluster.nodes);
    let memory = sizes
        .memory_mib_per_node
        .unwrap_or_else(|| share(preflight::memory_free_mib()));
    let disk = sizes
        .disk_mib_per_node
        .unwrap_or_else(|| share(preflight::disk_free_mib(dir)));
    let vcpus = sizes
        .vcpus_per_node
        .unwrap_or(u32::try_from(cores).unwrap_or(1));
    command.arg("--dir").arg(dir);
    for (flag, value) in [
        ("--controllers", u64::from(cluster.controllers)),
        ("--nodes", cluster.nodes.into()),
        ("--base-port", cluster.base_port.into()),
        ("--memory-mib-per-node", memory),
        ("--vcpus-per-node", vcpus.into()),
        ("--uid-base", cluster.uid_base().into()),
        ("--disk-mib-per-node", disk),
    ] {
        command.args([flag, &value.to_string()]);
    }
    command.args(["--underlay", &cluster.underlay()]);
}

fn text(path: &Path) -> Result<&str> {
    path.to_str()
        .ok_or_else(|| Error::usage(format!("`{}` is not UTF-8", path.display())))
}

fn start_controllers(dir: &Path, cluster: &LocalCluster, track: &Track<'_>) -> Result<()> {
    let program = binary("cloud-controller")?;
    let mut stopped = cluster.controller_names(dir);
    stopped.retain(|name| !Process::in_directory(&dir.join(name)).is_running());
    let config = |name: &str| dir.join(name).join("controller.toml");
    // Each controller migrates old data at startup, so first check that all of them can.
    for name in &stopped {
        let mut check = Command::new(&program);
        check.args(["check-data", "--config"]).arg(config(name));
        output(&mut check, &format!("checking the data of {name}"))?;
    }
    for name in &stopped {
        let config = config(name);
        Process::in_directory(&dir.join(name))
            .start(&program, &["run", "--config", text(&config)?])?;
        track.done(&format!("{name} started"));
    }
    Ok(())
}

/// An agent can renew an expired certificate only for a limited time. The CA's key is on this host,
/// so reissue certificates here instead of making nodes join again.
fn certify(dir: &Path, hosts: &[Host]) -> Result<()> {
    let mut stopped: Vec<&str> = hosts.iter().map(|host| host.node.as_str()).collect();
    stopped.retain(|node| !Process::in_directory(&dir.join(node)).is_running());
    if stopped.is_empty() {
        return Ok(());
    }
    let mut command = Command::new(binary("cloud-controller")?);
    command.arg("certify").arg("--dir").arg(dir).args(stopped);
    output(&mut command, "checking the nodes' certificates").map(drop)
}

fn renew_operator(dir: &Path, cluster: &LocalCluster) -> Result<()> {
    let Some(controller) = cluster.controller_names(dir).into_iter().next() else {
        return Ok(());
    };
    let mut command = Command::new(binary("cloud-controller")?);
    command
        .args(["certify-operator", "--if-due", "--out"])
        .arg(dir.join("pki"));
    command
        .arg("--config")
        .arg(dir.join(controller).join("controller.toml"));
    let _lock = crate::client::lock_certificate(&dir.join("pki/operator.pem"));
    output(&mut command, "renewing the operator's certificate").map(drop)
}

fn start_agents(dir: &Path, hosts: &[Host], track: &Track<'_>) -> Result<()> {
    let program = binary("cloud-agent")?;
    certify(dir, hosts)?;
    for host in hosts {
        let home = dir.join(&host.node);
        if !Process::in_directory(&home).is_running() {
            let config = home.join("agent.toml");
            let args = [
                "run",
                "--config",
                text(&config)?,
                "--netns",
                &host.namespace,
            ];
            Process::in_directory(&home).start(&program, &args)?;
            track.done(&format!("{} started", host.node));
        }
    }
    Ok(())
}

/// Waits until there is a leader and every node is ready.
async fn ready(
    app: &App,
    dir: &Path,
    cluster: &LocalCluster,
    args: &Up,
    track: &Track<'_>,
) -> Result<Client> {
    let mut waiter = Waiter::new(args.ready_timeout);
    // Use this cluster's file even if the environment selects another cluster.
    let config = Some(dir.join("client.toml"));
    let client = crate::client::open(&Global {
        config,
        context: None,
        project: None,
        ..app.global.clone()
    })?;
    track.doing("waiting for a leader and the nodes");
    loop {
        all_alive(dir, cluster)?;
        let readiness = not_ready(&client, cluster).await;
        match readiness {
            Ok(None) => break,
            Ok(Some(_)) | Err(_) if waiter.again().await => {}
            Ok(Some(obstacle)) => {
                return Err(Error::new(
                    Exit::Unavailable,
                    format!("not ready in time: {obstacle}"),
                ));
            }
            Err(error) => return Err(error),
        }
    }
    address::add_pool(&client, cluster.address_pool()).await?;
    crate::commands::billing::price::set_currency(&client, args.currency.as_deref()).await?;
    let leader = cluster::get(&client, false).await?.leader_id;
    track.done(&format!(
        "controller {leader} leads, {} nodes are ready",
        cluster.nodes
    ));
    Ok(client)
}

/// Describes what is not ready yet, if anything.
async fn not_ready(client: &Client, cluster: &LocalCluster) -> Result<Option<String>> {
    let status = cluster::get_from_all(client).await?;
    if status.leader_id == 0 {
        return Ok(Some("there is no leader".to_owned()));
    }
    let silent = status
        .members
        .iter()
        .filter(|member| !member.reachable)
        .count();
    if silent > 0 {
        return Ok(Some(format!(
            "{silent} of {} controllers do not answer",
            status.members.len()
        )));
    }
    if cluster::is_upgrading(&status) {
        return Ok(Some("the cluster version has not risen yet".to_owned()));
    }
    let nodes = node::list_all(client).await?.nodes;
    let ready = nodes
        .iter()
        .filter(|node| node.state() == NodeState::Ready)
        .count();
    let wanted = usize::try_from(cluster.nodes).unwrap_or(usize::MAX);
    // A node without its data does not become ready by itself.
    let faulty = Vec::from_iter(nodes.iter().filter(|node| !node.data_problem.is_empty()));
    if ready + faulty.len() < wanted {
        return Ok(Some(format!("{ready} of {wanted} nodes are ready")));
    }
    for Node {
        name, data_problem, ..
    } in faulty
    {
        crate::output::progress::warn(&format!(
            "{name} starts nothing, because {data_problem}; put its data back, or restore its disks \
             with `cloudctl node recover {name}`"
        ));
    }
    Ok(None)
}

/// Fails early, with the end of its log, if a process has exited.
fn all_alive(dir: &Path, cluster: &LocalCluster) -> Result<()> {
    for name in cluster.process_names(dir) {
        let process = Process::in_directory(&dir.join(&name));
        if !process.is_running() {
            let log = dir.join(&name).join("log");
            let error = Error::failed(format!("{name} exited"));
            let error = process.log_tail().into_iter().fold(error, Error::detail);
            return Err(error.hint(format!("the whole log is in `{}`", log.display())));
        }
    }
    Ok(())
}

fn next_steps(
    app: &App,
    cluster: &LocalCluster,
    differences: Option<&ListDifferencesResponse>,
) -> Result<()> {
    let endpoint = |number| format!("127.0.0.1:{}", cluster.port(number));
    let endpoints: Vec<_> = (1..=cluster.controllers).map(endpoint).collect();
    let answer = serde_json::json!({
        "cell": cluster.id,
        "controllers": cluster.controllers,
        "nodes": cluster.nodes,
        "endpoints": endpoints,
        "differences": differences.map(|list| list.differences.len() + list.more as usize),
    });
    app.output.value(&answer, |_| match differences {
        Some(response) => {
            let report = cluster::differences::report(response, &own_command(app));
            format!("The restored cloud is up.\n{report}")
        }
        None => first_steps(app),
    })
}

/// How to call `cloudctl` for the local cluster.
pub fn own_command(app: &App) -> String {
    let has_other_context = app
        .locations()
        .is_ok_and(|locations| locations.context.is_some());
    match &app.global.dir {
        Some(dir) => format!("cloudctl --dir {}", shell_word(&dir.display().to_string())),
        // Another context is current, so the suggested commands must select this cluster.
        None if has_other_context => "cloudctl --context local".to_owned(),
        None => "cloudctl".to_owned(),
    }
}

/// The first commands to run on a new local cluster.
pub fn first_steps(app: &App) -> String {
    let ctl = own_command(app);
    let steps = [
        "status",
        "ssh-key generate me",
        "image build micro",
        "launch micro --name hello",
        "ssh hello",
    ];
    let lines: String = steps
        .iter()
        .map(|step| format!("  {ctl} {step}\n"))
        .collect();
    format!("The cloud is up. Next:\n{lines}")
}
