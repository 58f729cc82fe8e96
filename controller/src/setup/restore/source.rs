//! Where a restore reads from: a backup file, or the target of a schedule with its image files.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::Context;
use futures::StreamExt;
use nube_os::s3::Credentials;
use nube_state::State;
use nube_state::storage::upload;

use crate::auth::secret::{Secret, SecretFile};
use crate::config::{self, Config};
use crate::images::blob::Blobs;
use crate::images::target::{self, Form, Listed, Location, S3, Target};
use crate::setup::backup::{self, Backup};

// No doc comment: clap would show it instead of the command's help.
#[derive(Debug, Default, clap::Args)]
pub struct TargetArgs {
    /// `https://HOST[:PORT]` of the service that has the bucket.
    #[arg(long, value_name = "URL")]
    s3_endpoint: Option<String>,
    /// The region that requests are signed for.
    #[arg(long, value_name = "REGION", default_value_t = config::region_default())]
    s3_region: String,
    /// A file with `access_key_id` and `secret_access_key`. Default: the AWS variables.
    #[arg(long, value_name = "FILE")]
    s3_credentials: Option<PathBuf>,
    /// Take the target's newest backup that is not newer than this Unix time in milliseconds.
    #[arg(long, value_name = "MS")]
    not_after_ms: Option<u64>,
    /// Accept a secret that is known to have been replaced, because the newer file is lost.
    #[arg(long)]
    pub allow_old_secret: bool,
}

/// The end of the refusal of a secret that has been replaced.
pub const USE_NEW_SECRET: &str = "use the file that `cloudctl cluster rotate-secret` has saved. If it is \
    lost, add --allow-old-secret, and replace the secret again after the restore";

/// A verified backup, and the target that it was read from.
pub struct Source {
    pub backup: Backup,
    /// This is `None` for a backup file, which contains no image files.
    pub target: Option<(Target, Form)>,
}

impl Source {
    /// Reads and verifies the backup at `place`, which is a file, a directory or an `s3://` URL. The
    /// last two are targets, in which the cluster's `secret` finds its folder.
    pub async fn open(
        place: &Path,
        secret: Option<&Path>,
        args: &TargetArgs,
    ) -> anyhow::Result<Self> {
        let location = match place.to_str() {
            Some(url) if url.starts_with("s3://") => {
                Location::parse(url).map_err(anyhow::Error::msg)?
            }
            _ if place.is_dir() => Location::Directory(place.to_owned()),
            _ => {
                return Ok(Self {
                    backup: backup::load(place)?,
                    target: None,
                });
            }
        };
        let secret = SecretFile::load(secret.context("a target needs --cluster-secret")?)?;
        let secret = Secret::first_of(secret.into());
        let opened = Self::from_target(&location, &secret, args).await;
        opened.with_context(|| location.to_string())
    }

    async fn from_target(
        location: &Location,
        secret: &Secret,
        args: &TargetArgs,
    ) -> anyhow::Result<Self> {
        let s3 = args.s3_endpoint.as_ref().map(|endpoint| {
            anyhow::Ok(S3 {
                endpoint: endpoint.trim().trim_end_matches('/').to_owned(),
                region: args.s3_region.clone(),
                credentials: Credentials::load(args.s3_credentials.as_deref())?,
                sends_checksums: false,
            })
        });
        let target = Target::open(location, s3.transpose()?, &secret.backup_owner(), false)?;
        let backups = target.backups().await?;
        let oldest = backups
            .first()
            .context("it has no backup of the cluster with this secret")?;
        // The old secret may be a thief's, and would return to use.
        anyhow::ensure!(
            args.allow_old_secret || backups.iter().all(|backup| target.can_open(backup.form)),
            "it has a backup from after the cluster secret was replaced; {USE_NEW_SECRET}"
        );
        let describe =
            |backup: &Listed| nube_billing::rfc3339(nube_types::TimestampMs(backup.time_ms));
        let chosen = backups.iter().rfind(|backup| {
            args.not_after_ms
                .is_none_or(|limit| backup.time_ms <= limit)
        });
        let chosen =
            chosen.with_context(|| format!("its oldest backup is of {}", describe(oldest)))?;
        let backup = download(&target, *chosen).await.with_context(|| {
            format!(
                "the backup of {} (--before takes an earlier one)",
                describe(chosen)
            )
        })?;
        Ok(Self {
            backup,
            target: Some((target, chosen.form)),
        })
    }
}

async fn download(target: &Target, backup: Listed) -> anyhow::Result<Backup> {
    let list = target.list(backup).await?;
    let mut data = target
        .read(backup.form, &target::digest(&list.state)?)
        .await?;
    let mut file = tempfile::NamedTempFile::new()?;
    while let Some(part) = data.next().await {
        file.write_all(&part?)?;
    }
    backup::load(file.path())
}

/// Copies the state's files that a new controller lacks. Returns the number of those that are missing
/// or damaged in the target, which the cluster then marks.
pub async fn copy_files(
    (target, form): &(Target, Form),
    state: &State,
    config: &Config,
) -> anyhow::Result<usize> {
    let store = Blobs::open(config)?;
    let missing = store.missing(upload::stored(state)).await?;
    let mut left_bytes: u64 = missing.iter().map(|file| file.size_bytes).sum();
    let mut lost = 0;
    for file in &missing {
        eprintln!("copying files: {} MiB left", left_bytes.div_ceil(1 << 20));
        left_bytes -= file.size_bytes;
        let copying =
            async { target::copy(&store, file, target.read(*form, &file.sha256).await?).await };
        match copying.await {
            Err(error) if target::is_lost(&error) => lost += 1,
            copied => copied?,
        }
    }
    Ok(lost)
}
