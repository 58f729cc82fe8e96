//! The flags for what happens to an instance when its host is lost or restarts.

use clap::{Args, ValueEnum};
use nube_proto::v1::HostFailurePolicy;
use nube_types::limits::{RESTORE_DELAY_S, START_PRIORITY_MAX};

// No doc comment: clap would show it instead of the command's help.
#[derive(Debug, Args)]
#[group(skip)]
pub struct HostFailure {
    /// What to do if the host is lost. Name, addresses and host key always stay. Default for a new
    /// instance: keep.
    #[arg(long, value_enum)]
    on_host_failure: Option<Policy>,
    /// How long the host must be silent before a restore, 30s to 1d. If no controller answers for
    /// that long, the host stops the instance until one does. Default: 10m.
    #[arg(long, value_name = "TIME", value_parser = parse_delay)]
    restore_delay: Option<u32>,
    /// After a restart of its host or the cluster, the instance waits for the project's instances with a
    /// higher priority, 0 to 100. Default: 0.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(..=i64::from(START_PRIORITY_MAX)))]
    pub start_priority: Option<u32>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Policy {
    /// Wait for the host and keep the disk.
    Keep,
    /// Start on another host with a NEW disk from the image. All data on the old disk is lost.
    Replace,
    /// Start on another host from the newest backup, after --restore-delay.
    Restore,
}

fn parse_delay(text: &str) -> Result<u32, &'static str> {
    let seconds = nube_present::expiry::parse_span(&text.to_ascii_lowercase().replace(' ', ""));
    let seconds = seconds.and_then(|seconds| u32::try_from(seconds).ok());
    seconds
        .filter(|seconds| RESTORE_DELAY_S.contains(seconds))
        .ok_or("a time from 30s to 1d, such as 10m")
}

impl HostFailure {
    pub fn policy(&self) -> Option<HostFailurePolicy> {
        self.on_host_failure.map(|policy| match policy {
            Policy::Keep => HostFailurePolicy::Keep,
            Policy::Replace => HostFailurePolicy::Replace,
            Policy::Restore => HostFailurePolicy::Restore,
        })
    }

    /// Returns 0 without `--restore-delay`, which the API takes as not given.
    pub fn delay_seconds(&self) -> u32 {
        self.restore_delay.unwrap_or_default()
    }
}
