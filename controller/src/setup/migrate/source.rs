//! Finds out which storage format a data directory has, and reads one of format 1.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::Context;
use nube_consensus::{DiskLock, Replay};
use nube_state::cluster::member;
use nube_state::codec::{self, FORMAT, format1};
use nube_state::{CodecError, State};

use super::{RAFT, STAGING, STORE};
use crate::config::Config;
use crate::replica::store;

/// The content of a format 1 directory in the current format.
pub struct Source {
    /// The newest state that the old release wrote.
    pub state: State,
    /// The proposals after it, by index.
    pub entries: BTreeMap<u64, Vec<u8>>,
    /// Term and index of the log's last entry.
    pub last: (u64, u64),
    _lock: Box<dyn DiskLock>,
}

impl Source {
    /// Reads the data directory if it has format 1. Returns `None` if there is nothing to migrate.
    pub fn read(config: &Config) -> anyhow::Result<Option<Self>> {
        let data = &config.data_dir;
        if !data.join(RAFT).join("superblock").exists() {
            return Ok(None);
        }
        let describe = || format!("{} cannot be opened, and it is unchanged", data.display());
        let log = match nube_consensus::replay(&data.join(RAFT)) {
            Ok(log) => log,
            // The store has format 1, so the unreadable log is of the old release too.
            Err(error) if matches!(read_store(data), Ok(Ok(_))) => {
                return Err(error).with_context(describe);
            }
            // Not known to be format 1: consensus repairs the log or reports the damage.
            Err(_) => return Ok(None),
        };
        // The first byte of the snapshot, or else of the first entry, is the format's number.
        let payloads = std::iter::once(&log.body[..]).chain(log.all().map(|(.., data)| data));
        match payloads.filter_map(<[u8]>::first).next().copied() {
            None | Some(FORMAT) => Ok(None),
            Some(format1::NUMBER) => Self::convert(data).map(Some).with_context(describe),
            Some(found) => Err(CodecError::Format { found }).with_context(describe),
        }
    }

    /// Takes the newer of the snapshot and the store, and converts the log entries after it.
    fn convert(data: &Path) -> anyhow::Result<Self> {
        let lock = nube_consensus::lock(&data.join(RAFT)).context("stop the running controller")?;
        let log = nube_consensus::replay(&data.join(RAFT))?;
        let mut state = match log.body.is_empty() {
            true => State::default(),
            false => format1::decode_snapshot(&log.body).context("the newest snapshot")?,
        };
        let mut note = String::new();
        match read_store(data)? {
            Ok(stored) if stored.index > state.index => state = stored,
            Ok(_) => {}
            Err(error) => note = format!(" (its store is not usable: {error:#})"),
        }
        let entries = convert_entries(state.clone(), &log).map_err(|index| {
            anyhow::anyhow!(
                "it has storage format 1 and was not stopped cleanly: only the previous release \
                 can apply log entry {index}{note}. Start the cluster with the previous \
                 release, stop its agents, wait five seconds, stop its controllers, and upgrade \
                 again"
            )
        })?;
        Ok(Self {
            state,
            entries,
            last: log.last,
            _lock: lock,
        })
    }
}

/// Converts the entries after `state`. The error is the index of one that cannot be converted.
fn convert_entries(mut state: State, log: &Replay) -> Result<BTreeMap<u64, Vec<u8>>, u64> {
    let base = state.index;
    let alone = member::present(&state).count() == 1;
    let later = log.all().filter(|(index, ..)| *index > base);
    later
        .map(|(index, _, data)| {
            let envelope = format1::convert_entry(&mut state, index, data, alone).ok_or(index)?;
            Ok((index, codec::encode_envelope(&envelope)))
        })
        .collect()
}

/// Reads a copy, because sled writes to the files that it opens. The inner error is a missing
/// or damaged store, which the log may make up for.
fn read_store(data: &Path) -> anyhow::Result<anyhow::Result<State>> {
    let dir = data.join(STORE);
    let copy = data.join(format!("{STAGING}-{STORE}"));
    if !dir.exists() {
        return Ok(Err(anyhow::anyhow!("it is missing")));
    }
    super::remove(&copy)?;
    let read = copy_dir(&dir, &copy).map(|()| {
        store::with_sled(&copy, |db| {
            let (rows, hash) = store::rows(&db)?;
            let rows: Vec<_> = rows.iter().map(|(k, v)| (k.to_vec(), v.to_vec())).collect();
            Ok(format1::decode_rows(&rows, &hash)?)
        })
    });
    super::remove(&copy)?;
    read.with_context(|| format!("copying {} to {}", dir.display(), copy.display()))
}

fn copy_dir(from: &Path, to: &Path) -> std::io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            copy_dir(&entry.path(), &to.join(entry.file_name()))?;
        } else {
            fs::copy(entry.path(), to.join(entry.file_name()))?;
        }
    }
    Ok(())
}
