//! Migrates a data directory from storage format 1, before the controller opens it.
//!
//! ```text
//! raft, store ─► migrating/raft ─► verify ─► raft, store to format-1/ ─► migrating/raft to raft
//! ```
//!
//! The original is only read and renamed. Before the first rename a repeat starts over; after
//! it, a repeat does the remaining renames.

mod source;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use nube_state::cluster::member;
use nube_state::{State, codec};

use crate::auth::tls::Tls;
use crate::config::Config;
use crate::replica::peer::versions;
use source::Source;

/// In the data directory: the result until it is verified.
const STAGING: &str = "migrating";
/// In the data directory: the original, until the operator deletes it.
const ORIGINAL: &str = "format-1";
const RAFT: &str = "raft";
const STORE: &str = "store";
const PEER_POLL: Duration = Duration::from_secs(5);

/// Checks that this release can open or migrate a stopped controller's data, and changes
/// nothing.
#[derive(Debug, clap::Args)]
pub struct CheckArgs {
    /// The controller's `controller.toml`.
    #[arg(long)]
    pub config: PathBuf,
}

/// `check-data`.
pub fn check(args: &CheckArgs) -> anyhow::Result<()> {
    let config =
        Config::load(&args.config).with_context(|| format!("reading {}", args.config.display()))?;
    match Source::read(&config)? {
        Some(_) => println!("storage format 1: the next start migrates it"),
        None => println!("nothing to migrate"),
    }
    Ok(())
}

/// Does nothing unless the data has format 1.
pub async fn run(config: &Config) -> anyhow::Result<()> {
    let data = &config.data_dir;
    let staging = data.join(STAGING);
    // The log is moved away only after verification, so an interrupted run just has to finish.
    let is_verified = data.join(ORIGINAL).join(RAFT).exists() && !data.join(RAFT).exists();
    if is_verified && staging.join(RAFT).exists() {
        return install(data, &staging);
    }
    let Some(source) = Source::read(config)? else {
        return remove(&staging);
    };
    wait_for_peers(config, &source.state).await?;
    tracing::info!(index = source.state.index, "migrating storage format 1");
    if let Err(error) = stage(config, &source, &staging) {
        remove(&staging)?;
        let dir = data.display();
        return Err(error.context(format!(
            "migrating {dir} from storage format 1 failed, and it is unchanged; fix the \
                 cause and start again, or go on with the previous release"
        )));
    }
    // Left by an earlier migration that was rolled back.
    remove(&data.join(ORIGINAL))?;
    install(data, &staging)
}

/// Waits until no other controller runs the previous release. An old controller and a migrated one
/// would each stop at the other's entries.
async fn wait_for_peers(config: &Config, state: &State) -> anyhow::Result<()> {
    let tls = Tls::load(config)?;
    for peer in member::present(state).filter(|peer| peer.id != config.id) {
        while versions::is_first_release(tls.channel(&peer.address)?).await {
            tracing::warn!(
                "waiting to migrate storage format 1: controller {} at {} still runs the \
                 previous release; stop or upgrade it",
                peer.id,
                peer.address
            );
            tokio::time::sleep(PEER_POLL).await;
        }
    }
    Ok(())
}

/// Writes the converted log to `staging`, and reads it back to verify it.
fn stage(config: &Config, source: &Source, staging: &Path) -> anyhow::Result<()> {
    remove(staging)?;
    let from = config.data_dir.join(RAFT);
    let to = staging.join(RAFT);
    let raft = nube_consensus::Config::new(config.id, config.cluster_id_bytes()?, to.clone());
    let body = codec::encode_snapshot(&source.state);
    nube_failpoint::reach("migrate-read");
    let entries = source.entries.clone();
    nube_consensus::rewrite(&from, &raft, source.state.index, &body, entries)?;
    nube_failpoint::reach("migrate-written");

    let written = nube_consensus::replay(&to)?;
    let state = codec::decode_snapshot(&written.body)?;
    let expected = source.entries.iter().map(|(at, data)| (*at, &data[..]));
    anyhow::ensure!(
        codec::copy_hash(&state) == codec::copy_hash(&source.state)
            && written.all().map(|(at, _, data)| (at, data)).eq(expected)
            && written.last == source.last,
        "{} does not hold what was written",
        to.display()
    );
    nube_failpoint::reach("migrate-verified");
    Ok(())
}

/// Moves the original away and the staged log into place. A repeat skips the finished renames.
fn install(data: &Path, staging: &Path) -> anyhow::Result<()> {
    let original = data.join(ORIGINAL);
    fs::create_dir_all(&original).with_context(|| format!("creating {}", original.display()))?;
    for (name, from, to, step) in [
        (RAFT, data, original.as_path(), "migrate-log-kept"),
        (STORE, data, original.as_path(), "migrate-store-kept"),
        (RAFT, staging, data, "migrate-installed"),
    ] {
        let path = from.join(name);
        if path.exists() {
            let renamed = fs::rename(&path, to.join(name));
            let synced = renamed.and_then(|()| fs::File::open(to)?.sync_all());
            let synced = synced.and_then(|()| fs::File::open(from)?.sync_all());
            synced.with_context(|| format!("moving {} to {}", path.display(), to.display()))?;
        }
        nube_failpoint::reach(step);
    }
    tracing::info!(
        "storage format 1 is migrated; the original stays in {} until you delete it",
        original.display()
    );
    remove(staging)
}

fn remove(dir: &Path) -> anyhow::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("removing {}", dir.display()))
        }
        _ => Ok(()),
    }
}
