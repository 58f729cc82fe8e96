//! Reads the cached image files now and then, and replaces those that no longer match their digest.
//! A running guest keeps the file that it has open until its next start.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nube_os::problem::Effect;
use sha2::{Digest, Sha256};

use super::{BlobSource, Cache, Error, Wanted};
use crate::failure::{self, Work};
use crate::host::{cancellable, unless_absent};

/// An agent that has just started is busy with its guests.
const FIRST_AFTER: Duration = Duration::from_secs(600);
const EVERY: Duration = Duration::from_secs(7 * 86_400);
/// This pause after each MiB leaves the disk to the guests.
const PAUSE_PER_MIB: Duration = Duration::from_millis(30);

const SCRUB: Work = Work {
    check: "cached images",
    effect: Effect::Degraded,
    advice: "the agent keeps trying to fetch the file; check the host's disk",
};

fn digest_slowly(path: &Path, is_over: &dyn Fn() -> bool) -> io::Result<String> {
    let file = File::open(path)?;
    let mut hasher = Sha256::new();
    while io::copy(&mut (&file).take(1 << 20), &mut hasher)? > 0 {
        if is_over() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        std::thread::sleep(PAUSE_PER_MIB);
    }
    Ok(hex::encode(hasher.finalize()))
}

impl<S: BlobSource> Cache<S> {
    /// Checks the cache at long intervals, and sooner after a check that has failed.
    pub async fn scrub_forever(self: Arc<Self>) {
        tokio::time::sleep(FIRST_AFTER).await;
        loop {
            let scrubbed = self.scrub().await;
            failure::track(SCRUB, &scrubbed);
            tokio::time::sleep(if scrubbed.is_ok() { EVERY } else { FIRST_AFTER }).await;
        }
    }

    /// Checks every downloaded file. One that cannot be repaired does not stop the others' checks.
    pub(super) async fn scrub(&self) -> io::Result<()> {
        let mut result = Ok(());
        for file in self
            .files_by_age()?
            .iter()
            .filter(|file| file.name == file.digest())
        {
            let sha256 = file.digest();
            let path = self.path(sha256);
            match cancellable(move |is_over| digest_slowly(&path, is_over)).await {
                Ok(digest) if digest == sha256 => {}
                // The file was evicted meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Ok(_) | Err(_) => match self.replace_damaged(sha256).await {
                    Ok(()) => tracing::warn!(sha256, "replaced a damaged file in the image cache"),
                    Err(error) => {
                        result = Err(io::Error::other(format!("{sha256} is damaged: {error}")))
                    }
                },
            }
        }
        result
    }

    /// Fetches the file again if an instance needs it, and otherwise removes it.
    async fn replace_damaged(&self, sha256: &str) -> Result<(), Error> {
        let pinned_bytes = self.shared().pinned.get(sha256).copied();
        let Some(size_bytes) = pinned_bytes else {
            return Ok(unless_absent(fs::remove_file(self.path(sha256)))?);
        };
        let wanted = Wanted {
            sha256,
            size_bytes,
            format: None,
        };
        let turn = self.download_lock(sha256);
        let _turn = turn.lock().await;
        self.shared().inspected.clear();
        self.fetch(&wanted).await
    }
}
