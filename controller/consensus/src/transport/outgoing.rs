//! The sending end of a snapshot transfer: reads a verified snapshot file in chunks, and always
//! reports the outcome to raft. `driver` creates it, and the transport consumes it.

use std::fs::File;
use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;

use crate::entry::SnapshotMeta;
use crate::error::Error;
use crate::storage::SnapshotFile;

/// Largest chunk in bytes. Larger: closer to the 4 MiB message limit of tonic, and heartbeats on
/// the same connection wait longer. Smaller: more calls.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;

/// Reports the outcome to the driver; true means delivered.
pub(crate) type Reporter = Arc<dyn Fn(bool) + Send + Sync>;

/// A snapshot for one member. Read it to the end, then call [`OutgoingSnapshot::finish`].
pub struct OutgoingSnapshot {
    file: SnapshotFile,
    preamble: Bytes,
    reader: Option<File>,
    report: Option<Reporter>,
}

impl OutgoingSnapshot {
    pub(crate) fn new(file: SnapshotFile, preamble: Bytes, report: Reporter) -> Self {
        Self {
            file,
            preamble,
            reader: None,
            report: Some(report),
        }
    }

    pub fn meta(&self) -> &SnapshotMeta {
        &self.file.meta
    }

    pub fn len_bytes(&self) -> u64 {
        self.file.len_bytes
    }

    /// What the receiver needs first, to pass it to [`crate::Handle::receive_snapshot`].
    pub fn preamble(&self) -> Bytes {
        self.preamble.clone()
    }

    /// The next chunk, or `None` at the end. It reads from the disk and blocks.
    pub fn next_chunk(&mut self) -> Result<Option<Bytes>, Error> {
        let io = |step, source| Error::Io {
            step,
            path: self.file.path.clone(),
            source,
        };
        if self.reader.is_none() {
            self.reader = Some(File::open(&self.file.path).map_err(|e| io("open", e))?);
        }
        let Some(reader) = self.reader.as_mut() else {
            return Ok(None);
        };
        let mut chunk = Vec::with_capacity(SNAPSHOT_CHUNK_BYTES);
        reader
            .take(SNAPSHOT_CHUNK_BYTES as u64)
            .read_to_end(&mut chunk)
            .map_err(|e| io("read", e))?;
        Ok((!chunk.is_empty()).then(|| Bytes::from(chunk)))
    }

    /// Ends the transfer. `delivered` is true if the receiver answered that it holds the verified
    /// file.
    pub fn finish(mut self, delivered: bool) {
        if let Some(report) = self.report.take() {
            report(delivered);
        }
    }
}

impl Drop for OutgoingSnapshot {
    /// Without a report, raft would send nothing to the follower until the timeout.
    fn drop(&mut self) {
        if let Some(report) = self.report.take() {
            report(false);
        }
    }
}
