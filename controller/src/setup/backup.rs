//! Backups: the canonical encoding of the state at one index, with a header. The API takes one from
//! a view, and `backup-offline` from a stopped member's disk. `restore` reads them.
//!
//! If the state refers to archive files, the data is [`WITH_ARCHIVE`], the state's length as a
//! little-endian u64, the state, and each file in the order of its number. A file that could not be
//! read is written as zeros, so that one lost file does not prevent all backups.

use std::fs::File;
use std::io::BufWriter;
use std::path::{Path, PathBuf};

use anyhow::Context;
use bytes::Bytes;
use nube_proto::backup::{Writer, read};
use nube_proto::v1::BackupHeader;
use nube_state::{State, codec};
use sha2::{Digest, Sha256};

use crate::archive;
use crate::config::Config;
use crate::images::blob::Blobs;
use crate::replica::state_machine;

/// Not the number of any storage format, so earlier releases refuse such a backup.
const WITH_ARCHIVE: u8 = 0x80;
/// The length of [`WITH_ARCHIVE`] and of the state's length, which precede the state.
const PREFIX_BYTES: usize = 1 + size_of::<u64>();

/// Creates a backup file from the data of a stopped controller. Use it if the cluster has lost its
/// quorum.
#[derive(Debug, clap::Args)]
pub struct OfflineArgs {
    /// The stopped controller's `controller.toml`.
    #[arg(long)]
    pub config: PathBuf,
    /// The backup file to create. Only its owner can read it.
    pub file: PathBuf,
    /// Replace the file if it exists.
    #[arg(long)]
    pub force: bool,
}

/// A backup that was read and checked.
pub struct Backup {
    pub header: BackupHeader,
    pub state: State,
    /// The archive files that it has, by SHA-256.
    pub archive: Vec<([u8; 32], Bytes)>,
}

/// Encodes the state and builds its header. The archive files must be added to both.
pub fn take(state: &State, cluster_id: &str, term: u64) -> (BackupHeader, Vec<u8>) {
    let mut data = codec::encode_snapshot(state);
    if !state.archives.is_empty() {
        let length = (data.len() as u64).to_le_bytes();
        data.splice(..0, [WITH_ARCHIVE].into_iter().chain(length));
    }
    let header = BackupHeader {
        cluster_id: cluster_id.to_owned(),
        index: state.index,
        time_ms: state.time.0,
        state_hash: hex::encode(codec::state_hash(state)),
        size_bytes: data.len() as u64,
        sha256: hex::encode(Sha256::digest(&data)),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        term,
        missing_archive_files: 0,
    };
    (header, data)
}

/// Completes the result of [`take`] in memory.
pub fn add_archive(header: &mut BackupHeader, data: &mut Vec<u8>, files: &[Bytes]) {
    files.iter().for_each(|file| data.extend_from_slice(file));
    header.size_bytes = data.len() as u64;
    header.sha256 = hex::encode(Sha256::digest(data));
}

/// What stands for an archive file that could not be read.
pub fn placeholder(file: &nube_state::Blob) -> Bytes {
    vec![0; usize::try_from(file.size_bytes).unwrap_or_default()].into()
}

/// The encoded state, and the archive files after it.
fn split(mut data: Bytes) -> anyhow::Result<(Bytes, Bytes)> {
    let Some((&[WITH_ARCHIVE, length @ ..], rest)) = data.split_first_chunk::<PREFIX_BYTES>()
    else {
        return Ok((data, Bytes::new()));
    };
    let length = usize::try_from(u64::from_le_bytes(length))?;
    anyhow::ensure!(length <= rest.len(), "its state is cut off");
    let files = data.split_off(PREFIX_BYTES + length);
    Ok((data.slice(PREFIX_BYTES..), files))
}

/// Cuts `rest` into the state's archive files and verifies them. Placeholders are left out.
fn archive_files(state: &State, mut rest: Bytes) -> anyhow::Result<Vec<([u8; 32], Bytes)>> {
    let mut files = Vec::new();
    for file in state.archives.iter().map(|archive| &archive.file) {
        let size = usize::try_from(file.size_bytes)?;
        let name = hex::encode(file.sha256);
        anyhow::ensure!(size <= rest.len(), "it ends within the archive file {name}");
        let bytes = rest.split_to(size);
        if bytes != placeholder(file) {
            anyhow::ensure!(
                archive::blob_of(&bytes) == *file,
                "the archive file {name} is damaged"
            );
            files.push((file.sha256, bytes));
        }
    }
    anyhow::ensure!(rest.is_empty(), "bytes follow its archive files");
    Ok(files)
}

/// Reads a backup and verifies the state against the header.
pub fn load(path: &Path) -> anyhow::Result<Backup> {
    let describe = || format!("backup {}", path.display());
    let file = File::open(path).with_context(describe)?;
    let (mut header, data) = read(file).with_context(describe)?;
    let (data, files) = split(data.into()).with_context(describe)?;
    let is_format_1 = data.first() == Some(&codec::format1::NUMBER);
    let state = match is_format_1 {
        true => codec::format1::decode_backup(&data),
        false => codec::decode_snapshot(&data),
    };
    let state = state.with_context(describe)?;
    let hash = hex::encode(codec::state_hash(&state));
    if is_format_1 {
        // The hash depends on the format. `read` has checked the file's SHA-256.
        header.state_hash.clone_from(&hash);
    }
    anyhow::ensure!(
        hash == header.state_hash && state.index == header.index,
        "{}: its state is at index {} with hash {hash}, its header says {} and {}",
        describe(),
        state.index,
        header.index,
        header.state_hash
    );
    let archive = archive_files(&state, files).with_context(describe)?;
    Ok(Backup {
        header,
        state,
        archive,
    })
}

/// Writes the file atomically. An existing one is replaced only with `force`.
pub fn save(path: &Path, force: bool, header: &BackupHeader, data: &[u8]) -> anyhow::Result<()> {
    let dir = match path.parent() {
        Some(dir) if dir != Path::new("") => dir,
        _ => Path::new("."),
    };
    // Created with mode 0600.
    let temporary = tempfile::NamedTempFile::new_in(dir)
        .with_context(|| format!("making a file in {}", dir.display()))?;
    let mut writer = Writer::new(BufWriter::new(temporary), header)?;
    writer.write(data)?;
    let temporary = writer.finish()?.into_inner().context("writing the file")?;
    temporary.as_file().sync_all()?;
    let persisted = match force {
        true => temporary.persist(path),
        false => temporary.persist_noclobber(path),
    };
    // Keep only the cause, so that the temporary file in the error is deleted.
    let persisted = persisted.map_err(|error| error.error);
    persisted.with_context(|| format!("naming {}", path.display()))?;
    Ok(File::open(dir)?.sync_all()?)
}

/// `backup-offline`.
pub fn offline(args: &OfflineArgs) -> anyhow::Result<()> {
    let config =
        Config::load(&args.config).with_context(|| format!("reading {}", args.config.display()))?;
    let raft = config.data_dir.join("raft");
    let replay = nube_consensus::replay(&raft)
        .with_context(|| format!("reading the log in {}", raft.display()))?;
    let (term, last) = replay.last;
    println!(
        "controller {}: its log ends at term {term}, index {last}; \
         known to be committed: up to {}",
        config.id, replay.commit
    );
    let state = replayed(&replay)?;
    anyhow::ensure!(
        state.cluster.is_some(),
        "this log holds no cluster yet: there is nothing to back up"
    );
    let (mut header, mut data) = take(&state, &config.cluster_id, term);
    let files = read_archive(&config, &state, &mut header)?;
    add_archive(&mut header, &mut data, &files);
    save(&args.file, args.force, &header, &data)?;
    println!(
        "{}: index {}, state hash {}, {} bytes",
        args.file.display(),
        header.index,
        header.state_hash,
        header.size_bytes
    );
    println!(
        "Do this on every controller that is left, and restore from the one whose log ends at \
         the highest term, then the highest index."
    );
    Ok(())
}

/// Reads the local archive files. An unreadable one becomes a placeholder, and `header` counts it.
fn read_archive(
    config: &Config,
    state: &State,
    header: &mut BackupHeader,
) -> anyhow::Result<Vec<Bytes>> {
    if state.archives.is_empty() {
        return Ok(Vec::new());
    }
    let runtime = tokio::runtime::Runtime::new()?;
    let blobs = Blobs::open(config)?;
    let read = |file| {
        let bytes = runtime.block_on(archive::read_local(&blobs, file));
        bytes.unwrap_or_else(|status| {
            let name = hex::encode(file.sha256);
            let cause = status.message();
            eprintln!("warning: the backup lacks the archive file {name}: {cause}");
            header.missing_archive_files += 1;
            placeholder(file)
        })
    };
    Ok(state
        .archives
        .iter()
        .map(|archive| &archive.file)
        .map(read)
        .collect())
}

/// Replays the newest snapshot and the whole log. Entries not known to be committed are included,
/// because the lost majority may have acknowledged them.
fn replayed(replay: &nube_consensus::Replay) -> anyhow::Result<State> {
    let mut state = state_machine::restored(&replay.body).context("the newest snapshot")?;
    for (index, _term, data) in replay.all() {
        let envelope = codec::decode_envelope(data);
        let envelope = envelope.with_context(|| format!("log entry {index}"))?;
        nube_state::apply(&mut state, index, &envelope);
    }
    Ok(state)
}

#[cfg(test)]
mod test {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn a_file_is_private_whole_and_never_overwritten_by_accident() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("cluster.backup");
        let mut state = State::default();
        state.index = 7;
        let (header, data) = take(&state, "c1", 3);
        save(&path, false, &header, &data).expect("written");
        let mode = std::fs::metadata(&path).expect("there").permissions();
        assert_eq!(mode.mode() & 0o777, 0o600);
        let read = load(&path).expect("whole");
        assert_eq!((read.header, read.state.index), (header.clone(), 7));
        let error = save(&path, false, &header, &data).expect_err("it exists");
        assert!(format!("{error:#}").contains("exists"), "{error:#}");
        save(&path, true, &header, &data).expect("with force");
        let left = std::fs::read_dir(dir.path()).expect("readable").count();
        assert_eq!(left, 1, "no temporary file stays");
    }

    #[test]
    fn a_header_that_belongs_to_another_state_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("cluster.backup");
        let (mut header, data) = take(&State::default(), "c1", 3);
        header.index = 8;
        save(&path, false, &header, &data).expect("a sound container");
        let error = load(&path).err().expect("refused");
        assert!(format!("{error:#}").contains("header says 8"), "{error:#}");
    }
}
