//! An instance's main process before it is watched: newly spawned, or left by an earlier agent.

use std::any::Any;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use super::console::buffer::Buffer;
use super::spawn::{self, Launch, Launched, Spawner};
use super::stderr;
use super::watch::{self, Connection, Context, Live};
use crate::error::{DriverError, fault};
use crate::host::process::{self, Run, Watched};

/// A share of the driver's lock on one instance. Blocking work keeps one, so that the instance
/// stays locked even if the caller stops waiting.
pub type Lock = Arc<dyn Any + Send + Sync>;

/// A new process that has answered on its control socket.
pub struct Spawned {
    pub process: Process,
    pub connection: Connection,
    pub buffer: Buffer,
    stderr: OwnedFd,
}

pub struct Process {
    pub run: Run,
    watched: Watched,
}

impl Spawned {
    /// A start that fails leaves no process, and reports no exit. `prerequisite` runs beside the
    /// spawn, and the deadline for the handshake starts after it.
    pub async fn start(
        (launch, buffer): (Launch, Buffer),
        spawner: Spawner,
        context: &Context,
        boot_id: &str,
        lock: Lock,
        prerequisite: impl Future<Output = Result<(), DriverError>>,
    ) -> Result<Self, DriverError> {
        let instance = context.instance;
        // No other task may start the instance before the process is in its cgroup, where the
        // driver would find it.
        let spawning = tokio::task::spawn_blocking(move || (lock, spawn::launch(launch, spawner)));
        let (spawned, prerequisite) = tokio::join!(spawning, prerequisite);
        let (_lock, launched) =
            spawned.map_err(|error| DriverError::host("start process", error))?;
        let Launched { pid, stderr } = launched.map_err(fault("start process"))?;
        // If the prerequisite has failed, the process exits by itself.
        prerequisite?;
        let Some(process) = Process::open(pid, boot_id)? else {
            return Err(died(stderr, None).await);
        };
        let connection = match watch::handshake(&context.directory).await {
            Ok(connection) => connection,
            Err(error) => {
                tracing::warn!(%instance, %error, "the instance did not start");
                process.kill().await?;
                let error = DriverError::host("connect to control socket", error);
                return Err(died(stderr, Some(error)).await);
            }
        };
        // A process that answers has opened its log.
        if let Err(error) = buffer.seal() {
            tracing::warn!(%instance, %error, "cannot seal the serial log");
        }
        Ok(Self {
            process,
            connection,
            buffer,
            stderr,
        })
    }

    pub fn watch(self, context: Context) -> Live {
        let Process { run, watched } = self.process;
        let connection = Some(self.connection);
        let stderr = Some(self.stderr);
        Live::begin(context, run, watched, connection, stderr, Some(self.buffer))
    }
}

impl Process {
    /// Returns `None` if it has exited.
    pub fn open(pid: u32, boot_id: &str) -> Result<Option<Self>, DriverError> {
        let Some(run) = process::run_of(pid, boot_id) else {
            return Ok(None);
        };
        let watched = Watched::open(&run, boot_id).map_err(fault("watch process"))?;
        Ok(watched.map(|watched| Self { run, watched }))
    }

    pub async fn kill(&self) -> Result<(), DriverError> {
        self.watched.kill().map_err(fault("kill process"))?;
        self.watched.gone().await.map_err(fault("kill process"))
    }

    /// Watches a process that an earlier agent started.
    pub fn adopt(self, context: Context, connection: Option<Connection>) -> Live {
        let adopted = Buffer::adopt(self.run.pid, &self.watched).and_then(|buffer| {
            buffer.as_ref().map_or(Ok(()), Buffer::seal)?;
            Ok(buffer)
        });
        let buffer = adopted.unwrap_or_else(|error| {
            // The console still works, and the log marks the gap.
            tracing::warn!(instance = %context.instance, %error, "adopted without its buffered output");
            None
        });
        Live::begin(context, self.run, self.watched, connection, None, buffer)
    }
}

/// An adopted process runs even without a connection; the power button connects again.
pub async fn reconnect(context: &Context) -> Option<Connection> {
    let connected = watch::handshake(&context.directory).await;
    connected
        .inspect_err(|error| {
            tracing::warn!(instance = %context.instance, %error, "adopted without its control socket");
        })
        .ok()
}

/// Returns the error of a failed start.
/// QEMU's last messages explain most. `agent_error` is what the agent saw go wrong.
async fn died(stderr: OwnedFd, agent_error: Option<DriverError>) -> DriverError {
    let cause = match (stderr::last(stderr).await, agent_error) {
        (text, Some(error)) if text.is_empty() => return error,
        (text, None) if text.is_empty() => "the process exited without a message".to_owned(),
        (text, _) => text,
    };
    DriverError::host("start instance", cause)
}

#[cfg(test)]
mod test {
    use std::io;

    use super::*;
    use crate::sandbox::qmp;

    #[tokio::test]
    async fn a_silent_qemu_is_explained_by_what_the_agent_saw() {
        let silence = || OwnedFd::from(io::pipe().expect("a pipe").0);
        let slow = || DriverError::host("connect", qmp::Error::Deadline("handshake".into()));
        let reason = died(silence(), Some(slow())).await;
        assert_eq!(reason.to_string(), slow().to_string());
        let reason = died(silence(), None).await.to_string();
        assert!(reason.ends_with("exited without a message"), "{reason}");
    }
}
