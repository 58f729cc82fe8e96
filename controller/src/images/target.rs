//! The directory or bucket that holds the cluster's scheduled backups, which share their files.
//!
//! ```text
//! TARGET/nube-FINGERPRINT/sha256/DIGEST        the state of each backup, images and disk backups
//! TARGET/nube-FINGERPRINT/backups/TIME_MS.json the list that makes a backup complete, written last
//! TARGET/nube-FINGERPRINT/backups/TIME_MS.sealed  the list of an encrypted backup
//! ```
//! The fingerprint is that of the cluster secret, so several clusters can share a target. The files of
//! an encrypted backup have a keyed hash of their digest as their name.

mod cipher;
mod location;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt};
use nube_os::s3::Credentials;
use nube_state::Blob;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt};
use serde::{Deserialize, Serialize};

use super::blob::{BlobError, Blobs, Hasher, Upload};
use crate::config::Bucket;

use self::cipher::{Cipher, Data};
pub use self::location::Location;

/// The folder that has one list for each complete backup.
const LISTS: &str = "backups";

/// A target has a disk of its own, so it need not leave room for a controller's log.
const FREE_BYTES_MIN: u64 = 16 << 20;

/// A directory lacks the cluster's folder, as it does while its file system is not mounted.
#[derive(Debug, thiserror::Error)]
#[error("it has no backup of the cluster with this secret; is its disk mounted?")]
pub struct NoFolder;

/// The service that has a bucket, and the key for it.
pub struct S3 {
    pub endpoint: String,
    pub region: String,
    pub credentials: Credentials,
    /// Each upload carries a checksum, as a bucket with Object Lock demands.
    pub sends_checksums: bool,
}

/// The files of one backup, as hexadecimal digests.
#[derive(Debug, Serialize, Deserialize)]
pub struct List {
    /// This file has the format of `cloudctl cluster backup`.
    pub state: String,
    pub files: Vec<String>,
}

/// What a cluster's secret gives to find and read its backups.
pub struct Owner {
    pub fingerprint: String,
    pub key: [u8; 32],
}

/// How a backup is stored. A target has both forms until the backups of an earlier plan expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    Plain,
    Encrypted,
}

impl Form {
    pub fn of(plan: &nube_state::cluster::backup_schedule::Plan) -> Self {
        match plan.is_encrypted {
            true => Self::Encrypted,
            false => Self::Plain,
        }
    }

    fn other(self) -> Self {
        match self {
            Self::Plain => Self::Encrypted,
            Self::Encrypted => Self::Plain,
        }
    }

    fn list_suffix(self) -> &'static str {
        match self {
            Self::Plain => ".json",
            Self::Encrypted => ".sealed",
        }
    }
}

/// A complete backup in a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listed {
    pub time_ms: u64,
    pub form: Form,
}

impl Listed {
    fn path(self) -> object_store::path::Path {
        format!("{LISTS}/{}{}", self.time_ms, self.form.list_suffix()).into()
    }

    fn parse(file_name: &str) -> Option<Self> {
        [Form::Plain, Form::Encrypted].into_iter().find_map(|form| {
            let time_ms = file_name.strip_suffix(form.list_suffix())?.parse().ok()?;
            Some(Self { time_ms, form })
        })
    }
}

/// One cluster's folder in a target.
pub struct Target {
    files: Blobs,
    cipher: Cipher,
}

/// Parses a digest from a [`List`].
pub fn digest(text: &str) -> anyhow::Result<[u8; 32]> {
    let mut sha256 = [0; 32];
    hex::decode_to_slice(text, &mut sha256).context("a list names a file wrongly")?;
    Ok(sha256)
}

/// Stores a stream as a file, which appears only if its digest is right.
pub async fn copy<E: Into<anyhow::Error>>(
    to: &Blobs,
    file: &Blob,
    data: impl Stream<Item = Result<Bytes, E>> + Unpin,
) -> anyhow::Result<()> {
    fill(to.upload(file.sha256, file.size_bytes).await?, data).await
}

async fn fill<E: Into<anyhow::Error>>(
    mut upload: Upload,
    mut data: impl Stream<Item = Result<Bytes, E>> + Unpin,
) -> anyhow::Result<()> {
    while let Some(part) = data.next().await {
        let written = match part.map_err(Into::into) {
            Ok(part) => upload.write(part).await.map_err(Into::into),
            Err(error) => Err(error),
        };
        if let Err(error) = written {
            upload.abort().await;
            return Err(error);
        }
    }
    Ok(upload.finish().await?)
}

/// Passes a stream on, and ends it with an error unless it has the digest.
fn verified(data: Data, sha256: [u8; 32]) -> Data {
    let pass_on = move |(mut data, mut hasher): (Data, Hasher)| async move {
        if let Some(part) = data.try_next().await? {
            hasher.update(part.clone()).await;
            return Ok(Some((part, (data, hasher))));
        }
        let digest = hasher.finish().await;
        ensure!(
            digest == sha256,
            BlobError::Mismatch(format!("the bytes have sha256 {}", hex::encode(digest)))
        );
        Ok(None)
    };
    futures::stream::try_unfold((data, Hasher::default()), pass_on).boxed()
}

impl Target {
    /// Opens the owner's folder. A directory must have that folder already, unless `may_create` is set. A bucket gets no request yet.
    pub fn open(
        location: &Location,
        s3: Option<S3>,
        owner: &Owner,
        may_create: bool,
    ) -> anyhow::Result<Self> {
        let folder = format!("nube-{}", owner.fingerprint);
        let files = match (location, s3) {
            (Location::Directory(path), _) => {
                // A missing directory may be a file system that is not mounted.
                ensure!(
                    path.is_dir(),
                    "it is no directory on this controller's host"
                );
                let path = path.join(folder);
                ensure!(may_create || path.exists(), NoFolder);
                Blobs::with_free(&path, FREE_BYTES_MIN)
                    .context("the controller cannot write there")?
            }
            (Location::Bucket { name, prefix }, Some(s3)) => {
                let bucket = Bucket {
                    endpoint: s3.endpoint,
                    name: name.clone(),
                    region: s3.region,
                    credentials: None,
                };
                let (store, for_uploads) = bucket.open_with(s3.credentials, s3.sends_checksums)?;
                let prefix = format!("{prefix}/{folder}");
                let below = |store| Arc::new(PrefixStore::new(store, prefix.as_str()));
                Blobs::remote(below(store), below(for_uploads))
            }
            (Location::Bucket { .. }, None) => bail!("a bucket needs --s3-endpoint"),
        };
        Ok(Self {
            files,
            cipher: Cipher::new(owner.key),
        })
    }

    /// Returns the complete backups, oldest first.
    pub async fn backups(&self) -> anyhow::Result<Vec<Listed>> {
        let lists: Vec<_> = self
            .files
            .store
            .list(Some(&LISTS.into()))
            .try_collect()
            .await?;
        let names = lists.iter().filter_map(|list| list.location.filename());
        let mut backups = Vec::from_iter(names.filter_map(Listed::parse));
        backups.sort_by_key(|backup| backup.time_ms);
        Ok(backups)
    }

    pub async fn list(&self, backup: Listed) -> anyhow::Result<List> {
        let path = backup.path();
        let mut text = cipher::data(self.files.store.get(&path).await?.bytes().await?);
        if backup.form == Form::Encrypted {
            text = self.cipher.decrypt(path.as_ref(), text).await?;
        }
        serde_json::from_slice(&cipher::collect(text).await?)
            .with_context(|| format!("{path} is damaged"))
    }

    /// Completes a backup whose files are all stored.
    pub async fn complete(&self, backup: Listed, list: &List) -> anyhow::Result<()> {
        let path = backup.path();
        let mut text = serde_json::to_vec(list)?;
        if backup.form == Form::Encrypted {
            text = cipher::collect(self.cipher.encrypt(path.as_ref(), cipher::data(text))).await?;
        }
        self.files.store.put(&path, text.into()).await?;
        Ok(())
    }

    fn name(&self, form: Form, sha256: &[u8; 32]) -> [u8; 32] {
        match form {
            Form::Plain => *sha256,
            Form::Encrypted => self.cipher.name(sha256),
        }
    }

    /// Returns the name and the size that a file has in the target.
    fn as_stored(&self, form: Form, file: &Blob) -> Blob {
        let size_bytes = match form {
            Form::Plain => file.size_bytes,
            Form::Encrypted => cipher::encrypted_bytes(file.size_bytes),
        };
        Blob {
            sha256: self.name(form, &file.sha256),
            size_bytes,
        }
    }

    async fn stored_sizes(&self) -> anyhow::Result<BTreeMap<[u8; 32], u64>> {
        let files = self.files.sizes().await?.into_iter();
        Ok(files
            .filter_map(|(name, size)| Some((name?, size)))
            .collect())
    }

    /// Returns the `files` that are absent in this form or have the wrong size.
    pub async fn missing(&self, form: Form, mut files: Vec<Blob>) -> anyhow::Result<Vec<Blob>> {
        let sizes = self.stored_sizes().await?;
        files.retain(|file| {
            let stored = self.as_stored(form, file);
            sizes.get(&stored.sha256) != Some(&stored.size_bytes)
        });
        Ok(files)
    }

    /// Stores a stream as a file, which appears only if its digest is right.
    pub async fn store(&self, form: Form, file: &Blob, data: Data) -> anyhow::Result<()> {
        if form == Form::Plain {
            return copy(&self.files, file, data).await;
        }
        let stored = self.as_stored(form, file);
        let encrypted = self
            .cipher
            .encrypt(&hex::encode(stored.sha256), verified(data, file.sha256));
        let upload = self.files.upload(stored.sha256, stored.size_bytes).await?;
        fill(upload.with_any_digest(), encrypted).await
    }

    async fn read_form(&self, form: Form, sha256: &[u8; 32]) -> anyhow::Result<Data> {
        let name = self.name(form, sha256);
        let data = self.files.read(&name, 0).await?.err_into().boxed();
        match form {
            Form::Plain => Ok(data),
            Form::Encrypted => self.cipher.decrypt(&hex::encode(name), data).await,
        }
    }

    /// Reads a file, in the other form if it exists only in that. The caller checks its digest.
    pub async fn read(&self, form: Form, sha256: &[u8; 32]) -> anyhow::Result<Data> {
        match self.read_form(form, sha256).await {
            Err(error) if matches!(error.downcast_ref(), Some(BlobError::Absent(_))) => {
                self.read_form(form.other(), sha256).await
            }
            result => result,
        }
    }

    /// Reads the target's copy of a file, and returns whether it exists and has the right digest.
    pub async fn is_intact(&self, form: Form, file: &Blob) -> anyhow::Result<bool> {
        let reading = async {
            let mut data = verified(self.read_form(form, &file.sha256).await?, file.sha256);
            while data.try_next().await?.is_some() {}
            Ok(())
        };
        match reading.await {
            Err(error) if is_lost(&error) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Removes all but the newest `keep` backups, and then the files that no remaining backup needs.
    pub async fn expire(&self, keep: usize) -> anyhow::Result<()> {
        let backups = self.backups().await?;
        let (expired, kept) = backups.split_at(backups.len().saturating_sub(keep));
        for backup in expired {
            self.files.store.delete(&backup.path()).await?;
        }
        let stored = self.stored_sizes().await?;
        let mut needed = BTreeSet::new();
        for backup in kept {
            let list = self.list(*backup).await?;
            for file in list.files.iter().chain([&list.state]) {
                // A file that the cluster has lost was not copied again when the form changed.
                let sha256 = digest(file)?;
                let names = [backup.form, backup.form.other()].map(|form| self.name(form, &sha256));
                needed.extend(names.into_iter().find(|name| stored.contains_key(name)));
            }
        }
        self.files
            .collect(Duration::ZERO, |name| needed.contains(name))
            .await?;
        Ok(())
    }
}

/// Returns whether an error means that a file is absent or damaged, and not that a store has failed.
pub fn is_lost(error: &anyhow::Error) -> bool {
    matches!(
        error.downcast_ref(),
        Some(BlobError::Absent(_) | BlobError::Mismatch(_))
    )
}

#[cfg(test)]
mod test;
