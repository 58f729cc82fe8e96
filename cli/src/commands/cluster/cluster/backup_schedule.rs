//! `cluster backup-schedule`: shows and changes the schedule of the cluster's own backups.

use std::time::Duration;

use clap::{Args, Subcommand};
use nube_client::Client;
use nube_client::error::{Error, Result};
use nube_client::wait::Waiter;
use nube_os::s3::Credentials;
use nube_present::resource::storage::backup::parse_interval;
use nube_proto::v1::{
    ClusterBackupSchedule, DeleteClusterBackupScheduleRequest, GetClusterBackupScheduleRequest,
    SetClusterBackupScheduleRequest,
};

use crate::commands::App;
use crate::commands::cluster::backup_source::Bucket;
use crate::output::progress::Progress;

const POLL: Duration = Duration::from_millis(500);

/// Show or change the schedule by which the cluster backs itself up.
///
/// A backup has the cluster's state and the files of images, snapshots and disk backups. Each file is
/// copied once. Keep `cluster.secret` of any controller elsewhere, because a restore needs it.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl cluster backup-schedule set /var/lib/nube/backups --every 1d --keep 14
  cloudctl cluster backup-schedule set s3://backups --encrypt --s3-endpoint https://s3.example.com")]
pub struct BackupSchedule {
    #[command(subcommand)]
    verb: Option<Verb>,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Show the schedule and its newest backup.
    Show,
    /// Set or change the schedule, and take a backup now. What you omit stays.
    Set(Set),
    /// Continue the schedule after a restore. Never do this in a trial: it expires the real backups.
    Resume,
    /// End the schedule. Its backups stay.
    #[command(visible_alias = "rm")]
    Remove,
}

#[derive(Debug, Default, Args)]
struct Set {
    /// A directory on the controllers, or `s3://BUCKET[/PREFIX]`.
    target: Option<String>,
    /// Time between backups, 5m to 366d. [default: 6h]
    #[arg(long, value_name = "TIME", value_parser = parse_interval)]
    every: Option<u64>,
    /// The number of backups to keep, 1 to 1000. [default: 28]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Encrypt the backups at the target. `cluster.secret` still suffices for a restore.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    encrypt: Option<bool>,
    /// Send a checksum with each upload, as a bucket with Object Lock demands.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    s3_checksums: Option<bool>,
    /// Do not wait for the backup.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    bucket: Bucket,
}

pub async fn run(app: &App, args: BackupSchedule) -> Result<()> {
    let client = app.client()?;
    let schedule = match args.verb.unwrap_or(Verb::Show) {
        Verb::Show => get(&client).await?,
        Verb::Set(args) => set(&client, args).await?,
        Verb::Resume => set(&client, Set::default()).await?,
        Verb::Remove => {
            let request = DeleteClusterBackupScheduleRequest {
                request_id: client.request_id(),
            };
            client.call("remove the backup schedule", request).await?
        }
    };
    app.output.details(&schedule)
}

pub(super) async fn get(client: &Client) -> Result<ClusterBackupSchedule> {
    client
        .call(
            "show the backup schedule",
            GetClusterBackupScheduleRequest {},
        )
        .await
}

async fn set(client: &Client, args: Set) -> Result<ClusterBackupSchedule> {
    let bucket = args.bucket;
    let mut request = SetClusterBackupScheduleRequest {
        request_id: client.request_id(),
        target: args.target.unwrap_or_default(),
        s3_endpoint: bucket.s3_endpoint.unwrap_or_default(),
        s3_region: bucket.s3_region.unwrap_or_default(),
        every_seconds: args.every.unwrap_or_default(),
        keep: args.keep.unwrap_or_default(),
        s3_checksums: args.s3_checksums,
        encrypted: args.encrypt,
        ..Default::default()
    };
    if bucket.s3_credentials.is_some() || !request.s3_endpoint.is_empty() {
        let key = Credentials::load(bucket.s3_credentials.as_deref());
        let key = key.map_err(|error| Error::usage(format!("--s3-credentials: {error:#}")))?;
        request.s3_access_key_id = key.access_key_id;
        request.s3_secret_access_key = key.secret_access_key;
    }
    let schedule = client.call("set the backup schedule", request).await?;
    match args.no_wait {
        true => Ok(schedule),
        false => await_attempt(client, schedule).await,
    }
}

/// Waits for the first backup attempt after a change, and fails if that attempt does.
/// The leader ends an attempt that makes no progress, so this wait needs no limit of its own.
async fn await_attempt(
    client: &Client,
    mut schedule: ClusterBackupSchedule,
) -> Result<ClusterBackupSchedule> {
    let progress = Progress::new();
    let track = progress.track("backup");
    track.done(&format!(
        "copying to {}; Ctrl-C does not stop it",
        schedule.target
    ));
    track.doing("copying");
    let mut waiter = Waiter::endless().every(POLL);
    while schedule.last_attempt_at_ms == 0 && !schedule.target.is_empty() && waiter.again().await {
        schedule = get(client).await?;
    }
    if schedule.problem.is_empty() {
        return Ok(schedule);
    }
    let error = Error::failed(format!("the backup failed: {}", schedule.problem));
    Err(error.hint(
        "the schedule is set and keeps trying; `cloudctl cluster backup-schedule set` tries now",
    ))
}
