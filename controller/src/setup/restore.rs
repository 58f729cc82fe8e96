//! `restore`: creates a new cluster from a backup. The cluster id, the CA and all certificates are
//! new, so the old cluster cannot connect to it. The state is kept, and so is the cluster secret,
//! on which guests' SSH host keys and encrypted user-data depend.
//!
//! ```text
//! read and check ─► DIR/restoring: files, seeded logs ─► old ones aside ─► new ones in place
//! ```

mod settings;
pub mod source;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use nube_state::identity::access_key;
use nube_state::{AccessKey, Instance, State, codec};
use serde::Serialize;

use self::source::{Source, TargetArgs, USE_NEW_SECRET};
use crate::auth::secret::{Secret, SecretFile};
use crate::config::Config;
use crate::setup::backup::Backup;
use crate::setup::bootstrap;
use crate::setup::bootstrap::{Cluster, Host};

/// The staging directory. While it exists, the restore is incomplete.
pub const STAGING: &str = "restoring";
/// Exceeds any term that the old cluster may have reached since the backup. Agents ignore a leader
/// with a lower term than the last one.
const TERM_GAP: u64 = 100_000;
/// The files of a host's identity, which exclude its data.
const NODE_FILES: [&str; 4] = ["ca.pem", "tls.pem", "tls.key", "agent.toml"];

/// Creates a new cluster from a backup.
#[derive(Debug, clap::Args)]
// Both types are called `Args`, and clap's groups take a type's name.
#[group(skip)]
pub struct Args {
    /// The backup file, or the target of a schedule: a directory or `s3://BUCKET[/PREFIX]`.
    #[arg(long)]
    pub backup: PathBuf,
    #[command(flatten)]
    pub target: TargetArgs,
    /// The old cluster's secret: `cluster.secret` of any of its controllers.
    #[arg(long)]
    pub cluster_secret: PathBuf,
    /// Replace a stopped cluster in the directory. Its controllers' files are moved aside. Its
    /// hosts get new certificates and keep their data.
    #[arg(long)]
    pub replace: bool,
    /// The `controller.toml` of an old controller, whose settings the new ones get. With --replace,
    /// each controller and host keeps its own by default.
    #[arg(long, value_name = "FILE")]
    pub settings: Option<PathBuf>,
    /// The new cluster. Hosts in the backup always get a directory. --nodes creates those of
    /// `node-1` to `node-N` that the backup lacks.
    #[command(flatten)]
    pub cluster: bootstrap::Args,
}

/// The JSON output of `restore`.
#[derive(Debug, Serialize)]
struct Restored {
    cluster_id: String,
    index: u64,
    /// The hash before the rotations of the secret that came after the backup.
    state_hash: String,
    /// Where the replaced cluster's files are now.
    aside: Option<PathBuf>,
    /// Keys that are suspended until an admin confirms them.
    sleeping_keys: Vec<SleepingKey>,
    /// What the backup cannot know about billing.
    billing_note: String,
    /// The files that the target lacked. `None` for a backup file, which has no image files.
    lost_files: Option<usize>,
    /// The backup is from before a leak of the secret, so its credentials were revoked again.
    precedes_leak: bool,
    /// The hosts that must join again.
    nodes: Vec<String>,
}

#[derive(Debug, Serialize)]
struct SleepingKey {
    id: String,
    principal: String,
    /// `None` for cluster scope.
    project: Option<String>,
    role: &'static str,
}

fn billing_note(state: &State) -> String {
    let time = nube_billing::rfc3339(state.time);
    let next = nube_state::billing::invoice::numbering::next(state);
    format!(
        "Usage, top-ups, paid marks, credit notes and invoices from after {time} are missing. If \
         invoices may have been issued since, none is issued until you give the next unused number, \
         {next} or higher. Mail waits for it too: cloudctl invoice next-number NUMBER"
    )
}

/// The suspended keys. Some may have been deleted after the backup was taken.
fn sleeping_keys(state: &State) -> Vec<SleepingKey> {
    let asleep = state
        .access_keys
        .iter()
        .filter(|key| access_key::is_asleep(state, key) && !key.is_expired(state.time));
    let describe = |key: &AccessKey| {
        let principal = state.principals.get(&key.principal);
        let project = key.project.and_then(|id| state.projects.get(&id));
        SleepingKey {
            id: key.id.to_string(),
            principal: principal.map_or_else(String::new, |principal| principal.name.to_string()),
            project: project.map(|project| project.name.to_string()),
            role: key.role.word(),
        }
    };
    asleep.map(describe).collect()
}

/// Verifies a backup and prints a summary as JSON. It makes a restore's checks of the secret, so that
/// the cluster in `replaced` is not stopped in vain.
pub fn show(
    place: &Path,
    secret: Option<&Path>,
    replaced: Option<&Path>,
    target: &TargetArgs,
) -> anyhow::Result<()> {
    let source = tokio::runtime::Runtime::new()?.block_on(Source::open(place, secret, target))?;
    let Backup {
        header,
        state,
        archive,
    } = source.backup;
    if let Some(path) = secret {
        read_secret(path, &state, replaced.filter(|_| !target.allow_old_secret))?;
    }
    let nodes = state.hosts().map(|node| node.facts.name.to_string());
    let summary = serde_json::json!({
        "cluster_id": header.cluster_id,
        "index": header.index,
        "time_ms": header.time_ms,
        "term": header.term,
        "state_hash": header.state_hash,
        "size_bytes": header.size_bytes,
        "version": header.version,
        "archive_files": archive.len(),
        "missing_archive_files": state.archives.len() - archive.len(),
        "nodes": nodes.collect::<Vec<_>>(),
    });
    println!("{summary}");
    Ok(())
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    args.cluster.check()?;
    let runtime = tokio::runtime::Runtime::new()?;
    let source = runtime.block_on(Source::open(
        &args.backup,
        Some(&args.cluster_secret),
        &args.target,
    ))?;
    let Backup {
        header,
        state,
        archive,
    } = source.backup;
    let dir = &args.cluster.dir;
    let compared = (!args.target.allow_old_secret).then_some(dir.as_path());
    let secret = read_secret(&args.cluster_secret, &state, compared)?;
    anyhow::ensure!(
        args.replace || !dir.join("pki").exists(),
        "{} has a cluster: --replace puts it aside",
        dir.display()
    );

    // Build the new cluster in the staging directory.
    let mut staged = args.cluster.clone();
    staged.dir = dir.join(STAGING);
    if staged.dir.exists() {
        fs::remove_dir_all(&staged.dir)
            .with_context(|| format!("removing {}", staged.dir.display()))?;
    }
    let cluster = Cluster::new(&args.cluster, secret.to_string())?;
    let hosts = hosts(&args.cluster, &state);
    bootstrap::write(&staged, &cluster, &hosts)?;
    keep_settings(args, &staged, &hosts)?;
    let state = with_new_identity(state, &cluster)?;
    let state_hash = hex::encode(codec::state_hash(&state));
    let precedes_leak = secret
        .newer_than(&state)
        .iter()
        .any(|line| line.is_after_leak);
    let state = with_newer_generations(state, &secret);
    for id in 1..=staged.controllers {
        seed(&bootstrap::controller_dir(&staged, id), &state, header.term)?;
    }
    write_archive(&dir.join("images/sha256"), &archive)?;

    // Swap it into place, and report.
    let aside = args.replace.then(|| put_aside(dir)).transpose()?.flatten();
    install(&staged.dir, dir, &hosts, &state)?;
    let lost_files = source.target.map(|target| {
        let config = Config::load(&dir.join("controller-1/controller.toml"))?;
        runtime.block_on(source::copy_files(&target, &state, &config))
    });
    let lost_files = lost_files
        .transpose()
        .context("copying the image files; repeat the restore with --replace")?;
    let restored = Restored {
        cluster_id: cluster.id,
        index: state.index,
        state_hash,
        aside,
        sleeping_keys: sleeping_keys(&state),
        billing_note: billing_note(&state),
        lost_files,
        precedes_leak,
        nodes: state
            .hosts()
            .map(|node| node.facts.name.to_string())
            .collect(),
    };
    println!("{}", serde_json::to_string(&restored)?);
    eprintln!(
        "next: start the controllers, join the hosts, and run `cloudctl cluster differences` to \
         find what has changed on them since the backup"
    );
    Ok(())
}

/// Returns the path of a file of the cluster that `--replace` replaces. After an interrupted
/// restore, the file is in the newest directory that was put aside.
fn replaced(args: &Args, name: &str) -> Option<PathBuf> {
    let dir = &args.cluster.dir;
    let aside = (1..).map(|number| aside(dir, number));
    let places = [
        Some(dir.clone()),
        aside.take_while(|path| path.exists()).last(),
    ];
    let mut files = places.into_iter().flatten().map(|place| place.join(name));
    files.find(|file| args.replace && file.exists())
}

fn aside(dir: &Path, number: u32) -> PathBuf {
    dir.join(format!("before-restore-{number}"))
}

/// Carries the old controllers' and agents' settings over into the staged configuration files.
fn keep_settings(args: &Args, staged: &bootstrap::Args, hosts: &[Host]) -> anyhow::Result<()> {
    let old_config = |id| replaced(args, &format!("controller-{id}/controller.toml"));
    for id in 1..=staged.controllers {
        // Controllers must agree on settings such as the bucket.
        let any_old_config = || (1..=nube_types::limits::MEMBERS_MAX as u64).find_map(old_config);
        if let Some(old) = args
            .settings
            .clone()
            .or_else(|| old_config(id))
            .or_else(any_old_config)
        {
            let new = bootstrap::controller_dir(staged, id).join("controller.toml");
            settings::keep_for_controller(&old, &new)?;
        } else if id == 1 {
            eprintln!(
                "warning: the controllers have default settings; --settings keeps the old ones, \
                 such as image_bucket"
            );
        }
    }
    for name in hosts.iter().map(|host| format!("{}/agent.toml", host.name)) {
        if let Some(old) = replaced(args, &name) {
            settings::keep_for_agent(&old, &staged.dir.join(name))?;
        }
    }
    Ok(())
}

/// Writes the archive files where the new controllers keep their blobs.
fn write_archive(dir: &Path, files: &[([u8; 32], bytes::Bytes)]) -> anyhow::Result<()> {
    let write = |sha256, bytes| {
        fs::create_dir_all(dir)?;
        let mut temporary = tempfile::NamedTempFile::new_in(dir)?;
        std::io::Write::write_all(&mut temporary, bytes)?;
        temporary.as_file().sync_all()?;
        temporary.persist(dir.join(hex::encode(sha256)))?;
        fs::File::open(dir)?.sync_all()
    };
    for (sha256, bytes) in files {
        write(sha256, bytes).with_context(|| format!("writing to {}", dir.display()))?;
    }
    Ok(())
}

/// Reads the secret and checks it against the backup. With another cluster's secret, the guests'
/// SSH host keys would not match. The controllers in `replaced` may know that it has leaked.
fn read_secret(path: &Path, state: &State, replaced: Option<&Path>) -> anyhow::Result<SecretFile> {
    let file = SecretFile::load(path)?;
    file.check(state)
        .with_context(|| path.display().to_string())?;
    let secret = Secret::first_of(file.clone().into());
    let is_foreign = |instance: &&Instance| {
        secret
            .with_host_key(instance.id, &instance.ssh_host_public_key)
            .is_none()
    };
    if let Some(instance) = state.instances.iter().find(is_foreign) {
        anyhow::bail!(
            "{}: not the secret of the cluster in the backup (host key of {})",
            path.display(),
            instance.id
        );
    }
    let mut newer = replaced.into_iter().flat_map(controllers_secrets);
    anyhow::ensure!(
        !newer.any(|newer| newer.marks_as_stolen(&file)),
        "{}: this secret has leaked, and the thief's credentials would work again; {USE_NEW_SECRET}",
        path.display()
    );
    Ok(file)
}

/// Returns the secrets of the controllers below a directory. A restore must work although their disks
/// are damaged, so it skips what it cannot read.
fn controllers_secrets(dir: &Path) -> impl Iterator<Item = SecretFile> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| SecretFile::load(&entry.path().join("cluster.secret")).ok())
}

/// Repeats the rotations of the secret that came after the backup.
fn with_newer_generations(mut state: State, secret: &SecretFile) -> State {
    for line in secret.newer_than(&state) {
        nube_state::cluster::secret::begin_generation(&mut state, line.id, line.is_after_leak);
    }
    state
}

/// The hosts in the backup, and new ones up to `--nodes`.
fn hosts(args: &bootstrap::Args, state: &State) -> Vec<Host> {
    let to_host = |node: &nube_state::Node| Host {
        id: node.facts.id,
        name: node.facts.name.to_string(),
        zone: node.facts.zone.clone(),
        vcpus: node.facts.vcpus,
        memory_mib: node.facts.memory.0,
        disk_mib: node.facts.disk.0,
        labels: node.facts.labels.clone(),
        installation: node.trust.installation,
    };
    // A host that never connected has only a name, and must join again.
    let connected = state.hosts().filter(|node| node.facts.agent_epoch > 0);
    let mut old: Vec<Host> = connected.map(to_host).collect();
    // The order determines the user id ranges, as in `bootstrap`.
    let mut hosts = Vec::new();
    for number in 1..=args.nodes {
        let fresh = Host::fresh(args, number);
        let index = old.iter().position(|host| host.name == fresh.name);
        hosts.push(index.map_or(fresh, |index| old.remove(index)));
    }
    hosts.append(&mut old);
    hosts
}

/// Gives the state the new cluster's identity. Anything else that names the old members must be
/// reset here, and be excluded from the state hash.
fn with_new_identity(mut state: State, cluster: &Cluster) -> anyhow::Result<State> {
    let record = state.cluster.as_mut();
    let record = record.context("the backup is of a cluster before its first entry")?;
    hex::decode_to_slice(&cluster.id, &mut record.id)?;
    record.restored_at = Some(state.index);
    record.awaits_invoice_number = true;
    // The new cluster's first leader registers its own members.
    state.members = nube_state::Table::default();
    state.join_tokens = nube_state::Table::default();
    state.problems = nube_state::Table::default();
    Ok(state)
}

/// Creates a controller's Raft log, with the restored state as its first snapshot.
fn seed(dir: &Path, state: &State, term: u64) -> anyhow::Result<()> {
    let config = Config::load(&dir.join("controller.toml"))?;
    let id = config.cluster_id_bytes()?;
    let mut raft = nube_consensus::Config::new(config.id, id, config.data_dir.join("raft"));
    raft.initial_voters = config.members.iter().map(|member| member.id).collect();
    let body = codec::encode_snapshot(state);
    nube_consensus::seed(&raft, state.index, term + TERM_GAP, body)
        .with_context(|| format!("seeding the log of controller {}", config.id))
}

fn names(dir: &Path) -> anyhow::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(dir).with_context(|| format!("listing {}", dir.display()))? {
        // A name that is not UTF-8 is not ours.
        names.extend(entry?.file_name().into_string());
    }
    names.sort();
    Ok(names)
}

fn is_controller(name: &str) -> bool {
    let number = name.strip_prefix("controller-");
    number.is_some_and(|number| number.parse::<u64>().is_ok())
}

/// Moves the old cluster's files into a new directory. Image blobs, hosts' data and users' keys
/// stay in place.
fn put_aside(dir: &Path) -> anyhow::Result<Option<PathBuf>> {
    if !dir.exists() {
        return Ok(None);
    }
    let mut moves = Vec::new();
    for name in names(dir)? {
        if name == "pki" || name == "client.toml" || is_controller(&name) {
            moves.push(name);
        } else if dir.join(&name).join("agent.toml").exists() {
            let files = NODE_FILES.iter().map(|file| format!("{name}/{file}"));
            moves.extend(files.filter(|file| dir.join(file).exists()));
        }
    }
    if moves.is_empty() {
        return Ok(None);
    }
    let free = (1..).map(|number| aside(dir, number));
    let aside = free
        .into_iter()
        .find(|path| !path.exists())
        .context("no name is free")?;
    for name in moves {
        let to = aside.join(&name);
        fs::create_dir_all(to.parent().unwrap_or(&aside))?;
        fs::rename(dir.join(&name), &to).with_context(|| format!("putting {name} aside"))?;
    }
    Ok(Some(aside))
}

/// Moves everything from the staging directory into place, the CA last.
fn install(staging: &Path, dir: &Path, hosts: &[Host], state: &State) -> anyhow::Result<()> {
    let place = |from: PathBuf, to: PathBuf| {
        fs::rename(&from, &to).with_context(|| format!("moving {} into place", from.display()))
    };
    for host in hosts {
        let from = staging.join(&host.name);
        let to = dir.join(&host.name);
        fs::create_dir_all(&to)?;
        for file in NODE_FILES {
            place(from.join(file), to.join(file))?;
        }
        raise_agent_epoch(&to, host, state)?;
        fs::remove_dir(from)?;
    }
    for name in names(staging)? {
        if name != bootstrap::PKI_NEW {
            place(staging.join(&name), dir.join(&name))?;
        }
    }
    place(staging.join(bootstrap::PKI_NEW), dir.join("pki"))?;
    fs::remove_dir(staging)?;
    Ok(fs::File::open(dir)?.sync_all()?)
}

/// The state rejects agent epochs below the one it knows, so an agent that lost its data must
/// resume from that epoch. The file belongs to the agent's journal.
fn raise_agent_epoch(home: &Path, host: &Host, state: &State) -> anyhow::Result<()> {
    let Some(node) = state.nodes.get(&host.id) else {
        return Ok(());
    };
    let journal = home.join("data/journal");
    let path = journal.join("agent_epoch");
    let stored = fs::read_to_string(&path).ok();
    let stored = stored.and_then(|text| text.trim().parse::<u64>().ok());
    if stored.unwrap_or_default() < node.facts.agent_epoch {
        fs::create_dir_all(&journal)?;
        bootstrap::write_public(&path, &node.facts.agent_epoch.to_string())?;
    }
    Ok(())
}

#[cfg(test)]
mod test;
