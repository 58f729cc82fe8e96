//! The superblock: a small file next to the log with the member's identity, its term and vote, and
//! the synced end of the log. It holds two checksummed copies, which are written alternately.
//!
//! The log alone cannot tell a torn tail from a lost one. This file can, because it is written
//! separately: it names a position that was synced (the mark) and the checksum of the record there.
//! Writing it costs an `fdatasync` of its own, so it is written
//! - always before sending a message that relies on a new term or vote, which is rare;
//! - otherwise once per [`MARK_INTERVAL`] at most, with whatever the log thread does then, and when
//!   it has nothing to do.
//!
//! While the log gets only routine entries, the mark is written as often, but synced only once per
//! [`ROUTINE_SYNC_INTERVAL`]. An idle member then needs one sync per entry instead of two.
//!
//! If anything that was synced before the last mark is lost, the next start always notices. If a
//! synced record after the mark is lost, the next start notices when any record of a later sync
//! group survives (see `wal::replay`). It does not notice when the log loses everything from some
//! record on, and that record is younger than the mark, which is at most one `MARK_INTERVAL` old.
//! The mark is written only after the log was synced, so it never claims too much.

use std::path::{Path, PathBuf};
use std::time::Duration;

use super::files::{self, DiskFile, Files};
use super::wal::{Mark, Owner};
use crate::error::Error;

const MAGIC: &[u8; 8] = b"NUBESUPR";
const FORMAT: u32 = 1;
const COPY_BYTES: usize = 120;
/// Each copy has a page of its own, so a torn write damages only one of them.
const COPY_EVERY: u64 = 4096;

/// While the log is busy, the mark is at most this old. Smaller: more syncs in addition to those of
/// the log. Larger: a longer end of the log could vanish unnoticed.
pub(crate) const MARK_INTERVAL: Duration = Duration::from_secs(1);
/// While the log gets only routine entries, the mark is synced this often. Larger: a disk that
/// loses synced data in a power cut could hide a longer run of those entries.
const ROUTINE_SYNC_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    pub(crate) owner: Owner,
    /// False while the first files of a new member are being written. After a crash in that state
    /// they are created again.
    pub(crate) formed: bool,
    pub(crate) incarnation: u64,
    pub(crate) term: u64,
    pub(crate) vote: u64,
    pub(crate) mark: Mark,
}

pub(crate) struct Superblock {
    files: Files,
    file: Box<dyn DiskFile>,
    path: PathBuf,
    version: u64,
    content: Content,
    written_at: Duration,
    synced_at: Duration,
    /// The content is newer than what was written.
    dirty: bool,
    /// The spare copy was written, and not synced.
    is_unsynced: bool,
    /// The log has more than routine entries after the synced mark.
    has_data: bool,
}

impl Superblock {
    /// Writes both copies to a temporary file, makes them durable, and only then gives the file its
    /// name. So a file with this name that has no intact copy is damaged; a crash cannot have left
    /// it.
    pub(crate) fn create(files: &Files, path: &Path, content: Content) -> Result<Self, Error> {
        let temporary = path.with_extension("tmp");
        let file = files.create(&temporary)?;
        let mut block = Self {
            files: files.clone(),
            file,
            path: path.to_owned(),
            version: 0,
            content,
            written_at: files.now(),
            synced_at: files.now(),
            is_unsynced: false,
            has_data: false,
            dirty: true,
        };
        // Each write fills one of the two copies.
        block.write()?;
        block.write()?;
        // The size of the file changed, so it is readable after a crash only with a full fsync.
        files::sync_all(&*block.file, path)?;
        files.rename(&temporary, path)?;
        files.sync_dir(path.parent().unwrap_or(path))?;
        Ok(block)
    }

    /// Opens the file and uses the newer intact copy. Returns `None` if there is no file.
    pub(crate) fn open(files: &Files, path: &Path) -> Result<Option<Self>, Error> {
        let Some((version, content)) = Self::read(files, path)? else {
            return Ok(None);
        };
        let file = files.open_write(path)?;
        // The newer copy may be a spare one, and must be durable before the other is overwritten.
        files::sync_data(&*file, path)?;
        let path = path.to_owned();
        let written_at = files.now();
        Ok(Some(Self {
            files: files.clone(),
            file,
            path,
            version,
            content,
            written_at,
            synced_at: written_at,
            is_unsynced: false,
            has_data: false,
            dirty: false,
        }))
    }

    /// Returns the newer intact copy and its version, without opening the file for writing.
    pub(crate) fn read(files: &Files, path: &Path) -> Result<Option<(u64, Content)>, Error> {
        if !files.exists(path) {
            return Ok(None);
        }
        let bytes = files.read(path)?;
        let copies =
            [0, COPY_EVERY as usize].map(|at| bytes.get(at..at + COPY_BYTES).and_then(decode));
        let newest = copies
            .into_iter()
            .flatten()
            .max_by_key(|(version, _)| *version);
        if let Some(found) = newest {
            return Ok(Some(found));
        }
        // No copy is intact. A slightly higher format number means a file of a newer version, and
        // an implausible one means damage.
        let format = bytes
            .get(8..12)
            .and_then(|b| b.try_into().ok())
            .map_or(0, u32::from_le_bytes);
        if bytes.starts_with(MAGIC) && format > FORMAT && format < 1000 {
            return Err(Error::UnknownFormat {
                path: path.to_owned(),
                found: format,
                known: FORMAT,
            });
        }
        Err(Error::Amnesia {
            reason: format!("no copy of the superblock `{}` is intact", path.display()),
        })
    }

    pub(crate) fn content(&self) -> &Content {
        &self.content
    }

    /// Remembers a synced position of the log. It is written at once if the term or the vote
    /// changed, else after [`MARK_INTERVAL`].
    pub(crate) fn note(
        &mut self,
        mark: Mark,
        term: u64,
        vote: u64,
        has_data: bool,
    ) -> Result<(), Error> {
        self.has_data |= has_data;
        let promise_changed = (term, vote) != (self.content.term, self.content.vote);
        self.dirty |= promise_changed || mark != self.content.mark;
        self.content.mark = mark;
        self.content.term = term;
        self.content.vote = vote;
        if promise_changed {
            return self.write();
        }
        self.write_due()
    }

    /// Writes what [`Superblock::note`] postponed if that was [`MARK_INTERVAL`] ago.
    pub(crate) fn write_due(&mut self) -> Result<(), Error> {
        let age = self.files.now().saturating_sub(self.written_at);
        if age >= MARK_INTERVAL {
            self.settle()?;
        }
        Ok(())
    }

    /// Writes what [`Superblock::note`] postponed, and syncs it unless it is routine.
    pub(crate) fn settle(&mut self) -> Result<(), Error> {
        let sync_age = self.files.now().saturating_sub(self.synced_at);
        if !self.dirty {
            Ok(())
        } else if self.has_data || sync_age >= ROUTINE_SYNC_INTERVAL {
            self.write()
        } else {
            self.write_spare_copy()
        }
    }

    /// Makes what [`Superblock::note`] postponed durable.
    pub(crate) fn write_postponed(&mut self) -> Result<(), Error> {
        if self.dirty || self.is_unsynced {
            self.write()
        } else {
            Ok(())
        }
    }

    /// Changes the content and writes it durably.
    pub(crate) fn update(&mut self, change: impl FnOnce(&mut Content)) -> Result<(), Error> {
        change(&mut self.content);
        self.write()
    }

    /// Writes the spare copy without a sync. The other copy is the newest synced one, and stays
    /// whole in a crash.
    fn write_spare_copy(&mut self) -> Result<(), Error> {
        let version = self.version + 1;
        let bytes = encode(version, &self.content);
        files::write_at(&*self.file, &self.path, &bytes, (version % 2) * COPY_EVERY)?;
        self.written_at = self.files.now();
        self.dirty = false;
        self.is_unsynced = true;
        Ok(())
    }

    fn write(&mut self) -> Result<(), Error> {
        nube_failpoint::reach("superblock-before");
        self.write_spare_copy()?;
        files::sync_data(&*self.file, &self.path)?;
        nube_failpoint::reach("superblock-after");
        self.version += 1;
        self.synced_at = self.written_at;
        self.is_unsynced = false;
        self.has_data = false;
        Ok(())
    }
}

/// Encodes one copy. The numbers are little-endian, and start at these offsets:
///
/// ```text
///  0 magic | 8 format | 12 formed | 16 cluster id | 32 version | 40 member id | 48 incarnation
/// 56 term | 64 vote | 72 mark segment | 80 mark offset | 88 mark index | 96 mark chain | 104 crc32
/// ```
fn encode(version: u64, content: &Content) -> Vec<u8> {
    let mut out = Vec::with_capacity(COPY_BYTES);
    out.extend_from_slice(MAGIC);
    out.extend_from_slice(&FORMAT.to_le_bytes());
    out.extend_from_slice(&u32::from(content.formed).to_le_bytes());
    out.extend_from_slice(&content.owner.cluster_id);
    for number in [
        version,
        content.owner.id,
        content.incarnation,
        content.term,
        content.vote,
        content.mark.segment,
        content.mark.offset,
        content.mark.index,
        u64::from(content.mark.chain),
    ] {
        out.extend_from_slice(&number.to_le_bytes());
    }
    let crc = crc32fast::hash(&out);
    out.extend_from_slice(&crc.to_le_bytes());
    out.resize(COPY_BYTES, 0);
    out
}

/// Returns the version and content of an intact copy. See [`encode`] for the offsets.
fn decode(bytes: &[u8]) -> Option<(u64, Content)> {
    const COVERED: usize = 104;
    let (covered, rest) = bytes.split_at_checked(COVERED)?;
    let u32_at = |at: usize| {
        Some(u32::from_le_bytes(
            covered.get(at..at + 4)?.try_into().ok()?,
        ))
    };
    let u64_at = |at: usize| {
        Some(u64::from_le_bytes(
            covered.get(at..at + 8)?.try_into().ok()?,
        ))
    };
    let intact = crc32fast::hash(covered).to_le_bytes() == *rest.get(..4)?;
    if !intact || &covered[..8] != MAGIC || u32_at(8)? != FORMAT {
        return None;
    }
    let mark = Mark {
        segment: u64_at(72)?,
        offset: u64_at(80)?,
        index: u64_at(88)?,
        chain: u32::try_from(u64_at(96)?).ok()?,
    };
    let content = Content {
        owner: Owner {
            cluster_id: covered.get(16..32)?.try_into().ok()?,
            id: u64_at(40)?,
        },
        formed: u32_at(12)? == 1,
        incarnation: u64_at(48)?,
        term: u64_at(56)?,
        vote: u64_at(64)?,
        mark,
    };
    Some((u64_at(32)?, content))
}

/// For `crate::probe`: reads a copy as it is, and again with a corrected checksum.
pub(crate) fn probe(bytes: &[u8]) {
    const COVERED: usize = 104;
    let mut corrected = bytes.to_vec();
    if let Some(covered) = bytes.get(..COVERED)
        && let Some(place) = corrected.get_mut(COVERED..COVERED + 4)
    {
        place.copy_from_slice(&crc32fast::hash(covered).to_le_bytes());
    }
    for bytes in [bytes, &corrected] {
        if let Some(read) = decode(bytes) {
            assert_eq!(decode(&encode(read.0, &read.1)), Some(read));
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    fn content(term: u64) -> Content {
        Content {
            owner: Owner {
                cluster_id: [3; 16],
                id: 9,
            },
            formed: true,
            incarnation: 4,
            term,
            vote: 2,
            mark: Mark {
                segment: 5,
                offset: 6,
                chain: 7,
                index: 8,
            },
        }
    }

    #[test]
    fn b4_a_spoiled_copy_leaves_the_other_and_two_spoiled_copies_are_amnesia() {
        let dir = tempfile::tempdir().expect("temporary directory");
        let path = dir.path().join("superblock");
        let mut block = Superblock::create(&Files::real(), &path, content(1)).expect("create");
        block.update(|c| c.term = 2).expect("update");
        assert_eq!(
            Superblock::open(&Files::real(), &path)
                .expect("open")
                .expect("exists")
                .content(),
            &content(2)
        );
        let good = std::fs::read(&path).expect("read");
        for at in (0..COPY_BYTES - 12).chain(COPY_EVERY as usize..COPY_EVERY as usize + 108) {
            let mut bad = good.clone();
            bad[at] ^= 0x40;
            std::fs::write(&path, &bad).expect("write");
            let term = Superblock::read(&Files::real(), &path)
                .expect("one copy left")
                .expect("exists")
                .1
                .term;
            assert!(term == 1 || term == 2, "byte {at}");
        }
        let mut bad = good;
        bad[40] ^= 1;
        bad[COPY_EVERY as usize + 40] ^= 1;
        std::fs::write(&path, &bad).expect("write");
        assert!(matches!(
            Superblock::read(&Files::real(), &path),
            Err(Error::Amnesia { .. })
        ));
    }
}
