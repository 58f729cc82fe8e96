//! Waits for a guest's port. Shows the boot's progress meanwhile, and names the cause if the port
//! does not open.

use std::time::{Duration, Instant};

use nube_client::Client;
use nube_client::error::{Error, Exit, Result};
use nube_client::instance::serial_log;
use nube_present::serial_log::plain;
use nube_present::text::enum_word;
use nube_proto::v1::{Instance, InstanceStage, InstanceState, TunnelOpen};

use super::Open;
use crate::commands::compute::{hardware, instance};
use crate::output::progress::Progress;

/// An ordinary connection is made within the first attempt, and prints nothing.
const ATTEMPT: Duration = Duration::from_secs(5);
/// A guest that keeps printing is not waited for beyond this.
const BOOT_MAX: Duration = Duration::from_secs(600);
const CONSOLE_BYTES: u64 = 1024;
const CONSOLE_CHARS: usize = 100;

/// What was last seen of a boot.
#[derive(Default)]
pub struct Boot {
    shown: String,
    console: String,
}

impl Boot {
    /// Returns a line about the boot, if the boot has advanced.
    pub async fn progress_line(&mut self, client: &Client, instance: &Instance) -> Option<String> {
        let line = match (instance.state(), instance.stage()) {
            (InstanceState::Running, _) => {
                // Progress is optional, and the caller reports what is wrong with the instance.
                let log =
                    tokio::time::timeout(ATTEMPT, serial_log(client, &instance.id, CONSOLE_BYTES));
                let log = plain(&log.await.ok()?.ok()?);
                let last = log.lines().map(str::trim).rfind(|line| !line.is_empty());
                self.console = last
                    .unwrap_or_default()
                    .chars()
                    .take(CONSOLE_CHARS)
                    .collect();
                match self.console.as_str() {
                    "" => "booting".to_owned(),
                    last => format!("console: {last}"),
                }
            }
            (_, InstanceStage::Image) => "its host is getting the image ready".to_owned(),
            _ => "its host is preparing it".to_owned(),
        };
        (std::mem::replace(&mut self.shown, line.clone()) != line).then_some(line)
    }
}

/// Fails unless the instance runs or is about to.
pub fn check_state(instance: &Instance) -> Result<()> {
    use InstanceState::{Pending, Running, Starting};
    let name = &instance.name;
    if nube_present::instance::is_paused(instance) {
        return Err(Error::failed(format!("`{name}` is paused")).detail(&instance.reason));
    }
    if matches!(instance.state(), Pending | Starting | Running) {
        return Ok(());
    }
    let state = enum_word(instance.state().as_str_name(), "INSTANCE_STATE");
    let error = Error::failed(format!("`{name}` is {state}"));
    Err(match instance.reason.as_str() {
        "" => error.hint(format!("`cloudctl start {name} --wait`")),
        reason => error.detail(reason),
    })
}

/// Opens a tunnel to the port. It gives up when the guest has made no progress for `wait`.
pub async fn connect(client: &Client, name: &str, port: u16, wait: Duration) -> Result<Open> {
    let attempt = ATTEMPT
        .min(wait)
        .min(client.deadline().map_or(ATTEMPT, |deadline| deadline / 2));
    let begun = Instant::now();
    let progress = Progress::new();
    let mut boot = Boot::default();
    let mut advanced_at = begun;
    loop {
        let target = TunnelOpen {
            instance: name.to_owned(),
            port: port.into(),
            wait_ms: u32::try_from(attempt.as_millis()).unwrap_or(u32::MAX),
            knock: false,
            half_close: true,
        };
        let next_at = tokio::time::Instant::now() + attempt;
        let cause = match super::open(client, target).await? {
            Ok(open) => return Ok(open),
            Err(cause) => cause,
        };
        let instance = instance::get(client, name).await?;
        check_state(&instance)?;
        let is_first = boot.shown.is_empty();
        let progress_line = boot.progress_line(client, &instance).await;
        // The first line only shows where the boot is. A guest that does not run yet is not timed.
        let has_advanced = progress_line.is_some() && !is_first;
        if has_advanced || instance.state() != InstanceState::Running {
            advanced_at = Instant::now();
        }
        if wait.is_zero() || advanced_at.elapsed() >= wait || begun.elapsed() >= BOOT_MAX {
            let error = gave_up(&instance, port, &cause, &boot, begun.elapsed());
            return Err(match port {
                22 if !wait.is_zero() => hardware::explain(client, &instance.id, error).await,
                _ => error,
            });
        }
        if let Some(line) = progress_line {
            progress.print(&format!(
                "{}: waiting for port {port}; {line}",
                instance.name
            ));
        }
        tokio::time::sleep_until(next_at).await;
    }
}

fn gave_up(instance: &Instance, port: u16, cause: &str, boot: &Boot, waited: Duration) -> Error {
    let name = &instance.name;
    let seconds = waited.as_secs();
    let text = match instance.state() {
        InstanceState::Running => {
            format!("`{name}` is running, but its port {port} did not open in {seconds} s")
        }
        _ => format!("`{name}` is still starting after {seconds} s"),
    };
    let mut error =
        Error::new(Exit::Unavailable, text).detail(format!("its host reports: {cause}"));
    if !boot.console.is_empty() {
        error = error.detail(format!("last line on its console: {}", boot.console));
    }
    error.hint(format!(
        "`cloudctl logs {name}` shows the boot; `cloudctl exec` and `console` work without SSH; \
         `cloudctl ssh --boot-wait SECONDS` waits longer"
    ))
}
