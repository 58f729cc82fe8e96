//! The directory or bucket that holds the cluster's scheduled backups, which share their files.
//!
//! ```text
//! TARGET/nube-FINGERPRINT/sha256/DIGEST        the state of each backup, images and disk backups
//! TARGET/nube-FINGERPRINT/backups/TIME_MS.json the list that makes a backup complete, written last
//! TARGET/nube-FINGERPRINT/backups/TIME_MS.sealed  the list of an encrypted backup
//! TARGET/nube-FINGERPRINT/backups/TIME_MS.GENERATION.sealed  the same, after a rotation of the secret
//! ```
//! The fingerprint is that of the cluster's first secret, so several clusters can share a target.
//! The files of an encrypted backup have a keyed hash of their digest as their name.

mod cipher;
mod location;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt};
use nube_os::s3::Credentials;
use nube_state::cluster::backup_schedule::Plan;
use nube_state::cluster::secret::{self, GenerationId};
use nube_state::{Blob, State};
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

/// The values, derived from a cluster's secret, that find and decrypt its backups.
pub struct Owner {
    pub fingerprint: String,
    /// The key of each generation of the secret, newest first.
    pub keys: Vec<(Option<GenerationId>, [u8; 32])>,
}

/// How a backup is stored. A target has several forms until the backups of an earlier plan expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    Plain,
    /// Its key is from this generation of the secret.
    Encrypted(Option<GenerationId>),
}

impl Form {
    /// Returns the form of the next backup.
    pub fn of(plan: &Plan, state: &State) -> Self {
        match plan.is_encrypted {
            true => Self::Encrypted(secret::current(state)),
            false => Self::Plain,
        }
    }

    fn list_suffix(self) -> String {
        match self {
            Self::Plain => "json".to_owned(),
            Self::Encrypted(None) => "sealed".to_owned(),
            Self::Encrypted(Some(GenerationId(id))) => format!("{id:016x}.sealed"),
        }
    }

    fn parse(suffix: &str) -> Option<Self> {
        match suffix {
            "json" => Some(Self::Plain),
            "sealed" => Some(Self::Encrypted(None)),
            _ => {
                let id = u64::from_str_radix(suffix.strip_suffix(".sealed")?, 16).ok()?;
                Some(Self::Encrypted(Some(GenerationId(id))))
            }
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
        format!("{LISTS}/{}.{}", self.time_ms, self.form.list_suffix()).into()
    }

    fn parse(file_name: &str) -> Option<Self> {
        let (time_ms, suffix) = file_name.split_once('.')?;
        Some(Self {
            time_ms: time_ms.parse().ok()?,
            form: Form::parse(suffix)?,
        })
    }
}

/// One cluster's folder in a target.
pub struct Target {
    files: Blobs,
    ciphers: Vec<(Form, Cipher)>,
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
    /// Opens the owner's folder. A directory must have that folder already, unless `may_create` is
    /// set. A bucket gets no request yet.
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
        let keys = owner.keys.iter();
        let ciphers =
            keys.map(|(generation, key)| (Form::Encrypted(*generation), Cipher::new(*key)));
        Ok(Self {
            files,
            ciphers: ciphers.collect(),
        })
    }

    /// Returns whether the form is plain, or the owner has its key.
    pub fn can_open(&self, form: Form) -> bool {
        self.cipher(form).is_ok()
    }

    /// Returns `None` for the plain form, and fails if the owner lacks the form's key.
    fn cipher(&self, form: Form) -> anyhow::Result<Option<&Cipher>> {
        let entry = self.ciphers.iter().find(|(own_form, _)| *own_form == form);
        ensure!(
            entry.is_some() || form == Form::Plain,
            "it was encrypted after the cluster secret was replaced; use the file that `cloudctl \
             cluster rotate-secret` has saved"
        );
        Ok(entry.map(|(_, cipher)| cipher))
    }

    /// Returns the forms in which a file may be stored, beginning with this one. A file that the
    /// cluster has lost was not copied again when the form changed.
    fn forms(&self, preferred: Form) -> impl Iterator<Item = Form> {
        let all = self
            .ciphers
            .iter()
            .map(|(form, _)| *form)
            .chain([Form::Plain]);
        [preferred]
            .into_iter()
            .chain(all.filter(move |form| *form != preferred))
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
        if let Some(cipher) = self.cipher(backup.form)? {
            text = cipher.decrypt(path.as_ref(), text).await?;
        }
        serde_json::from_slice(&cipher::collect(text).await?)
            .with_context(|| format!("{path} is damaged"))
    }

    /// Completes a backup whose files are all stored.
    pub async fn complete(&self, backup: Listed, list: &List) -> anyhow::Result<()> {
        let path = backup.path();
        let mut text = serde_json::to_vec(list)?;
        if let Some(cipher) = self.cipher(backup.form)? {
            text = cipher::collect(cipher.encrypt(path.as_ref(), cipher::data(text))).await?;
        }
        self.files.store.put(&path, text.into()).await?;
        Ok(())
    }

    fn name(&self, form: Form, sha256: &[u8; 32]) -> anyhow::Result<[u8; 32]> {
        Ok(self
            .cipher(form)?
            .map_or(*sha256, |cipher| cipher.name(sha256)))
    }

    /// Returns the name and the size that a file has in the target.
    fn as_stored(&self, form: Form, file: &Blob) -> anyhow::Result<Blob> {
        let size_bytes = match form {
            Form::Plain => file.size_bytes,
            Form::Encrypted(_) => cipher::encrypted_bytes(file.size_bytes),
        };
        Ok(Blob {
            sha256: self.name(form, &file.sha256)?,
            size_bytes,
        })
    }

    async fn stored_sizes(&self) -> anyhow::Result<BTreeMap<[u8; 32], u64>> {
        let files = self.files.sizes().await?.into_iter();
        Ok(files
            .filter_map(|(name, size)| Some((name?, size)))
            .collect())
    }

    /// Returns the `files` that are absent in this form or have the wrong size.
    pub async fn missing(&self, form: Form, files: Vec<Blob>) -> anyhow::Result<Vec<Blob>> {
        let sizes = self.stored_sizes().await?;
        let mut missing = Vec::new();
        for file in files {
            let stored = self.as_stored(form, &file)?;
            if sizes.get(&stored.sha256) != Some(&stored.size_bytes) {
                missing.push(file);
            }
        }
        Ok(missing)
    }

    /// Stores a stream as a file, which appears only if its digest is right.
    pub async fn store(&self, form: Form, file: &Blob, data: Data) -> anyhow::Result<()> {
        let Some(cipher) = self.cipher(form)? else {
            return copy(&self.files, file, data).await;
        };
        let stored = self.as_stored(form, file)?;
        let encrypted = cipher.encrypt(&hex::encode(stored.sha256), verified(data, file.sha256));
        let upload = self.files.upload(stored.sha256, stored.size_bytes).await?;
        fill(upload.with_any_digest(), encrypted).await
    }

    async fn read_form(&self, form: Form, sha256: &[u8; 32]) -> anyhow::Result<Data> {
        let name = self.name(form, sha256)?;
        let data = self.files.read(&name, 0).await?.err_into().boxed();
        match self.cipher(form)? {
            None => Ok(data),
            Some(cipher) => cipher.decrypt(&hex::encode(name), data).await,
        }
    }

    /// Reads a file, in another form if it exists only in that. The caller checks its digest.
    pub async fn read(&self, form: Form, sha256: &[u8; 32]) -> anyhow::Result<Data> {
        let is_absent =
            |error: &anyhow::Error| matches!(error.downcast_ref(), Some(BlobError::Absent(_)));
        let mut result = self.read_form(form, sha256).await;
        for other in Vec::from_iter(self.forms(form).skip(1)) {
            if result.as_ref().is_err_and(is_absent) {
                result = self.read_form(other, sha256).await;
            }
        }
        result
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

    /// Removes a backup. Its files stay until the next [`Self::expire`].
    pub async fn remove(&self, backup: Listed) -> anyhow::Result<()> {
        Ok(self.files.store.delete(&backup.path()).await?)
    }

    /// Removes all but the newest `keep` backups, and then the files that no remaining backup needs.
    pub async fn expire(&self, keep: usize) -> anyhow::Result<()> {
        let backups = self.backups().await?;
        let (expired, kept) = backups.split_at(backups.len().saturating_sub(keep));
        for backup in expired {
            self.remove(*backup).await?;
        }
        let stored = self.stored_sizes().await?;
        let mut needed = BTreeSet::new();
        for backup in kept {
            let list = self.list(*backup).await?;
            for file in list.files.iter().chain([&list.state]) {
                let sha256 = digest(file)?;
                let names = self.forms(backup.form).map(|form| self.name(form, &sha256));
                let names = names.collect::<Result<Vec<_>, _>>()?;
                needed.extend(names.into_iter().find(|name| stored.contains_key(name)));
            }
        }
        self.files
            .collect(Duration::ZERO, |name, _| needed.contains(name))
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
