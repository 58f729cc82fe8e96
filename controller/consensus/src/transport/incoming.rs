//! The receiving end of a snapshot transfer: collects the chunks in a temporary file and verifies
//! it before passing it to raft. [`crate::Handle::receive_snapshot`] creates it, and the transport
//! feeds it.

use std::path::PathBuf;

use bytes::Bytes;
use tokio::sync::oneshot;

use crate::entry::SnapshotMeta;
use crate::error::Error;
use crate::storage::{DiskFile, SnapshotFile, SnapshotStore, files};

/// Hands the verified snapshot to the driver. The channel gets an answer once raft has seen it.
pub(crate) type Deliver =
    Box<dyn FnOnce(SnapshotFile, Bytes) -> Option<oneshot::Receiver<()>> + Send>;

#[derive(Debug, thiserror::Error)]
pub enum ReceiveError {
    /// The preamble is not a snapshot message from that peer to this member.
    #[error("malformed snapshot preamble")]
    Malformed,
    /// There were more bytes than announced, or the snapshot has another log position.
    #[error("snapshot does not fit its preamble")]
    Mismatch,
    /// The file did not pass its checks or could not be written.
    #[error("received snapshot is unusable")]
    Unusable(#[source] Error),
    #[error("consensus member is stopped")]
    Stopped,
}

/// Collects one snapshot. If it is dropped before [`SnapshotReceiver::finish`], what was received
/// is removed.
pub struct SnapshotReceiver {
    store: SnapshotStore,
    path: PathBuf,
    file: Option<Box<dyn DiskFile>>,
    received_bytes: u64,
    expected: SnapshotMeta,
    message: Bytes,
    deliver: Option<Deliver>,
}

impl SnapshotReceiver {
    pub(crate) fn new(
        store: SnapshotStore,
        expected: SnapshotMeta,
        message: Bytes,
        deliver: Deliver,
    ) -> Result<Self, ReceiveError> {
        let path = store.temporary_path();
        let file = store.create(&path).map_err(ReceiveError::Unusable)?;
        Ok(Self {
            store,
            path,
            file: Some(file),
            received_bytes: 0,
            expected,
            message,
            deliver: Some(deliver),
        })
    }

    /// Appends the next chunk to the page cache. This is fast enough for an async task if chunks
    /// stay near 1 MiB.
    pub fn chunk(&mut self, bytes: &[u8]) -> Result<(), ReceiveError> {
        let Some(file) = &self.file else {
            return Err(ReceiveError::Mismatch);
        };
        files::write_at(&**file, &self.path, bytes, self.received_bytes)
            .map_err(ReceiveError::Unusable)?;
        self.received_bytes += bytes.len() as u64;
        Ok(())
    }

    /// Makes the file durable, verifies it and hands it to raft. Answer the sender only after this
    /// returned. The answer means that this member holds the bytes, not yet that they are
    /// installed.
    pub async fn finish(mut self) -> Result<(), ReceiveError> {
        let verified = tokio::task::spawn_blocking(move || {
            let file = self.verify();
            (file, self)
        });
        let (file, mut receiver) = verified.await.map_err(|_| ReceiveError::Stopped)?;
        let file = file?;
        let deliver = receiver.deliver.take().ok_or(ReceiveError::Stopped)?;
        let seen = deliver(file, receiver.message.clone()).ok_or(ReceiveError::Stopped)?;
        seen.await.map_err(|_| ReceiveError::Stopped)
    }

    fn verify(&mut self) -> Result<SnapshotFile, ReceiveError> {
        let Some(file) = self.file.take() else {
            return Err(ReceiveError::Mismatch);
        };
        files::sync_all(&*file, &self.path).map_err(ReceiveError::Unusable)?;
        drop(file);
        let snapshot = self
            .store
            .verify(&self.path)
            .map_err(ReceiveError::Unusable)?;
        if snapshot.meta != self.expected {
            return Err(ReceiveError::Mismatch);
        }
        self.store
            .accept(&self.path)
            .map_err(ReceiveError::Unusable)
    }
}

impl Drop for SnapshotReceiver {
    fn drop(&mut self) {
        // If the file was accepted it has another name now, and there is nothing to remove.
        let _ = self.store.remove(&self.path);
    }
}
