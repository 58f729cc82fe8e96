//! The flags that name a bucket or a backup, and the controller's program that reads a backup.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use clap::Args;
use nube_client::error::{Context, Error, Result};
use nube_present::expiry::Expiry;
use nube_present::text::{escape, plural, time};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::up::layout::binary;
use crate::output::now_ms;
use crate::output::progress::Track;

/// A restore prints this many suspended keys, and refers to `access-key list` for the rest.
const KEYS_SHOWN_MAX: usize = 20;
/// The controller's program reports its progress in lines that begin like this.
const PROGRESS: &str = "copying files";
/// At most one of those lines is passed on in this time.
const LINE_EVERY: Duration = Duration::from_secs(10);

// No doc comment: clap would show it instead of the command's help.
#[derive(Debug, Clone, Default, Args)]
#[group(skip)]
#[command(next_help_heading = "For a target s3://BUCKET[/PREFIX]")]
pub struct Bucket {
    /// `https://HOST[:PORT]` of the S3 service.
    #[arg(long, value_name = "URL")]
    pub s3_endpoint: Option<String>,
    /// The region that requests are signed for. [default: us-east-1]
    #[arg(long, value_name = "REGION")]
    pub s3_region: Option<String>,
    /// A private TOML file with `access_key_id` and `secret_access_key`. [default: the variables
    /// AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY]
    #[arg(long, value_name = "FILE")]
    pub s3_credentials: Option<PathBuf>,
}

// No doc comment: clap would show it instead of the command's help.
#[derive(Debug, Clone, Default, Args)]
#[group(skip)]
pub struct Choice {
    /// Take a target's newest backup from before this time, such as 2027-01-31T18:00Z, or at least
    /// this old, such as 2d.
    #[arg(long, value_name = "WHEN", value_parser = parse_past)]
    before: Option<u64>,
    /// Accept a secret that is known to have been replaced, because the newer file is lost. After a
    /// leak, the thief's credentials then work again.
    #[arg(long)]
    allow_old_secret: bool,
    #[command(flatten)]
    bucket: Bucket,
}

/// Parses a time, or an age that counts back from now, as Unix milliseconds.
fn parse_past(text: &str) -> Result<u64, &'static str> {
    match Expiry::parse(text) {
        Ok(Expiry {
            at_ms: at_ms @ 1.., ..
        }) => Ok(at_ms),
        Ok(Expiry {
            in_seconds: age_s @ 1..,
            ..
        }) => Ok(now_ms().saturating_sub(age_s.saturating_mul(1000))),
        _ => Err("an age such as 8h or 2d, or a time with its zone such as 2027-01-31T18:00Z"),
    }
}

/// What `cloud-controller backup-show` prints.
#[derive(Debug, Deserialize)]
pub struct Summary {
    pub cluster_id: String,
    pub index: u64,
    pub time_ms: u64,
    pub state_hash: String,
    pub nodes: Vec<String>,
}

/// What `cloud-controller restore` prints.
#[derive(Debug, Serialize, Deserialize)]
pub struct Restored {
    pub cluster_id: String,
    pub index: u64,
    pub state_hash: String,
    /// The directory to which the replaced cluster's files were moved.
    pub aside: Option<PathBuf>,
    pub sleeping_keys: Vec<SuspendedKey>,
    pub billing_note: String,
    /// The number of files that the target lacks. It is `None` for a backup file, which holds none.
    pub lost_files: Option<usize>,
    /// The backup is from before a leak of the cluster secret.
    pub precedes_leak: bool,
}

/// An access key from the backup. It is suspended, because it may have been deleted since.
#[derive(Debug, Deserialize, Serialize)]
pub struct SuspendedKey {
    id: String,
    principal: String,
    project: Option<String>,
    role: String,
}

/// A backup file, or a backup in the target of a schedule.
pub struct Source<'a> {
    pub place: &'a Path,
    pub secret: &'a Path,
    pub choice: &'a Choice,
}

impl Source<'_> {
    fn command(&self, verb: &str, not_after_ms: Option<u64>) -> Result<Command> {
        let mut command = Command::new(binary("cloud-controller")?);
        command.arg(verb).arg("--cluster-secret").arg(self.secret);
        command.args(self.choice.allow_old_secret.then_some("--allow-old-secret"));
        let bucket = &self.choice.bucket;
        if let Some(file) = &bucket.s3_credentials {
            command.arg("--s3-credentials").arg(file);
        }
        let not_after_ms = not_after_ms.map(|ms| ms.to_string());
        for (flag, value) in [
            ("--s3-endpoint", &bucket.s3_endpoint),
            ("--s3-region", &bucket.s3_region),
            ("--not-after-ms", &not_after_ms),
        ] {
            if let Some(value) = value {
                command.args([flag, value]);
            }
        }
        Ok(command)
    }

    /// Checks the backup and the secret for a restore into `dir`. It changes nothing.
    pub fn verify(&self, dir: &Path, track: &Track<'_>) -> Result<Summary> {
        track.doing("reading the backup");
        let mut show = self.command("backup-show", self.choice.before)?;
        show.arg("--replaces").arg(dir);
        let backup: Summary = run_for_json(show.arg(self.place), "reading the backup", track)?;
        track.done(&format!(
            "backup of {} at {}, taken {}",
            backup.cluster_id,
            backup.index,
            time(backup.time_ms)
        ));
        Ok(backup)
    }

    /// Restores the verified backup. `add_cluster` adds the arguments that describe the new cluster.
    pub fn restore(
        &self,
        backup: &Summary,
        track: &Track<'_>,
        add_cluster: impl FnOnce(&mut Command),
    ) -> Result<Restored> {
        // The old cluster may have written a newer backup meanwhile.
        let mut command = self.command("restore", Some(backup.time_ms))?;
        add_cluster(command.arg("--backup").arg(self.place));
        let restored: Restored = run_for_json(&mut command, "making the new cluster", track)?;
        if restored.state_hash != backup.state_hash {
            return Err(Error::failed(
                "the restored state has another hash than the backup: do not start it",
            ));
        }
        Ok(restored)
    }
}

/// Runs the command, shows its progress, and parses its output. If it fails, its other messages
/// become the error's details.
fn run_for_json<T: DeserializeOwned>(
    command: &mut Command,
    what: &str,
    track: &Track<'_>,
) -> Result<T> {
    command.stdin(Stdio::null()).stderr(Stdio::piped());
    let output = tempfile::tempfile().context(what)?;
    let mut child = command
        .stdout(output.try_clone().context(what)?)
        .spawn()
        .context(what)?;
    let mut messages = Vec::new();
    let mut printed_at = Instant::now();
    for line in child
        .stderr
        .take()
        .into_iter()
        .flat_map(|stderr| BufReader::new(stderr).lines())
    {
        let line = line.context(what)?;
        if !line.starts_with(PROGRESS) {
            messages.push(line);
        } else if printed_at.elapsed() >= LINE_EVERY {
            track.done(&line);
            printed_at = Instant::now();
        }
    }
    let status = child.wait().context(what)?;
    if !status.success() {
        return Err(messages.iter().fold(
            Error::failed(format!("{what} failed ({status})")),
            Error::detail,
        ));
    }
    std::io::Seek::rewind(&mut &output).context(what)?;
    serde_json::from_reader(BufReader::new(output)).context(what)
}

impl Restored {
    /// Says what the operator must still look after. `images` is the new cluster's image directory.
    pub fn notes(&self, images: &Path) -> String {
        let files = match self.lost_files {
            None => format!(
                "Image files are not part of a backup file: unless {} has them, copy the old ones \
                 there, or import them again.\n",
                images.display()
            ),
            Some(0) => String::new(),
            Some(lost) => format!(
                "The target lacks {}; `cloudctl status` will say what needs them.\n",
                plural(lost, "file")
            ),
        };
        let leak = match self.precedes_leak {
            true => {
                "The backup is from before the leak of the cluster secret, so its access keys, one-time \
                     codes and generated SSH keys are revoked again.\n"
            }
            false => "",
        };
        format!(
            "{files}{leak}{}{}\n",
            keys_text(&self.sleeping_keys),
            self.billing_note
        )
    }
}

fn keys_text(keys: &[SuspendedKey]) -> String {
    if keys.is_empty() {
        return String::new();
    }
    let mut text =
        "These access keys are suspended until you confirm them (cloudctl access-key confirm \
                    KEY):\n"
            .to_owned();
    for key in keys.iter().take(KEYS_SHOWN_MAX) {
        let place = key.project.as_deref().unwrap_or("the cluster");
        let line = format!("  {} {}, {} of {place}", key.id, key.principal, key.role);
        text += &(escape(&line) + "\n");
    }
    if let more @ 1.. = keys.len().saturating_sub(KEYS_SHOWN_MAX) {
        text += &format!("  and {more} more: cloudctl access-key list\n");
    }
    text
}
