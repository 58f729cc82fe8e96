//! Writes one blob, which stays invisible until its size and digest are verified.

use bytes::Bytes;
use nube_state::Blob;
use object_store::WriteMultipart;

use super::{BlobError, Hasher, Volume, local_error};

/// A local file is synced in steps of this size. One sync of a whole large file would hold up the
/// syncs of the Raft log on the same disk for seconds.
const UNSYNCED_BYTES_MAX: u64 = 16 << 20;

/// An upload in progress. It must be finished or aborted.
pub struct Upload {
    /// This is `None` for an upload to a bucket.
    volume: Option<Volume>,
    writer: WriteMultipart,
    /// At most this many parts are being written at a time.
    at_once: usize,
    /// This is `None` if the file's name is not its digest.
    hasher: Option<Hasher>,
    sha256: [u8; 32],
    size: u64,
    received_bytes: u64,
    synced_bytes: u64,
}

impl Upload {
    pub(super) fn new(
        volume: Option<Volume>,
        writer: WriteMultipart,
        at_once: usize,
        file: Blob,
    ) -> Self {
        Self {
            volume,
            writer,
            at_once,
            hasher: Some(Hasher::default()),
            sha256: file.sha256,
            size: file.size_bytes,
            received_bytes: 0,
            synced_bytes: 0,
        }
    }

    /// Checks only the size, for an encrypted file whose contents the caller has checked.
    pub(in crate::images) fn with_any_digest(self) -> Self {
        Self {
            hasher: None,
            ..self
        }
    }

    /// Appends data. Data beyond the declared size is rejected before it is written.
    pub async fn write(&mut self, data: Bytes) -> Result<(), BlobError> {
        self.received_bytes += data.len() as u64;
        if self.received_bytes > self.size {
            let text = format!("more than the {} bytes announced", self.size);
            return Err(BlobError::Mismatch(text));
        }
        // Other writers share the volume, so check the reserve again.
        if let Some(volume) = &self.volume {
            volume.check(0)?;
        }
        if let Some(hasher) = &mut self.hasher {
            hasher.update(data.clone()).await;
        }
        // This wait limits the memory that a fast sender can fill.
        self.writer.wait_for_capacity(self.at_once).await?;
        self.writer.put(data);
        self.sync_if_due().await
    }

    async fn sync_if_due(&mut self) -> Result<(), BlobError> {
        let is_due = self.received_bytes - self.synced_bytes >= UNSYNCED_BYTES_MAX;
        let Some(volume) = self.volume.clone().filter(|_| is_due) else {
            return Ok(());
        };
        self.synced_bytes = self.received_bytes;
        let sha256 = self.sha256;
        let syncing = tokio::task::spawn_blocking(move || volume.sync_staged(&sha256));
        let synced = syncing.await.unwrap_or_else(|error| Err(error.into()));
        Ok(synced.map_err(local_error)?)
    }

    /// Checks size and digest, and only then makes the file visible.
    pub async fn finish(self) -> Result<(), BlobError> {
        let digest = match self.hasher {
            Some(hasher) => hasher.finish().await,
            None => self.sha256,
        };
        let fault = if self.received_bytes != self.size {
            Some(format!(
                "{} bytes instead of the {} announced",
                self.received_bytes, self.size
            ))
        } else if digest != self.sha256 {
            Some(format!("the bytes have sha256 {}", hex::encode(digest)))
        } else {
            None
        };
        if let Some(text) = fault {
            self.writer.abort().await?;
            return Err(BlobError::Mismatch(text));
        }
        self.writer.finish().await?;
        Ok(())
    }

    /// Discards the upload.
    pub async fn abort(self) {
        if let Err(error) = self.writer.abort().await {
            tracing::warn!("an aborted upload may have left a partial file: {error}");
        }
    }
}
