//! Carries an instance's history, which is its serial log and its usage file, to another host.
//!
//! The source announces the history in its offer, and sends it only if the target's [`Acceptance`]
//! asks for it. It goes last, when the guest prints nothing more. A file that cannot be read or
//! written is left behind, because the instance matters more than its history.

use std::io;
use std::path::Path;
use std::sync::Arc;

use nube_types::InstanceId;
use nube_types::limits::SERIAL_RING_BYTES;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite};

use super::console::port::Port;
use super::console::ring::HALF_BYTES;
use super::usage::UsageFile;
use crate::transfer;

/// The target's answer to an offer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Acceptance {
    WithHistory,
    /// This is encoded as `null`, the only answer that an agent before 0.4.0 sends or understands.
    #[serde(untagged)]
    WithoutHistory,
}

impl Acceptance {
    /// Asks for the history if the target expects one.
    pub fn expecting(history: Option<&History>) -> Self {
        match history {
            Some(_) => Self::WithHistory,
            None => Self::WithoutHistory,
        }
    }
}

/// Where this host keeps the history of one instance.
pub struct History {
    instance: InstanceId,
    port: Arc<Port>,
    usage: UsageFile,
}

impl History {
    pub fn new(instance: InstanceId, port: Arc<Port>, directory: &Path) -> Self {
        Self {
            instance,
            port,
            usage: UsageFile::in_directory(directory),
        }
    }

    /// Sends the serial log and the usage file. Fails only if the link does.
    pub async fn send(&self, link: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let log = self.or_warn("serial log", self.port.tail(SERIAL_RING_BYTES));
        let usage = self.or_warn("usage", self.usage.bytes());
        transfer::send_bytes(link, &log).await?;
        transfer::send_bytes(link, &usage).await
    }

    /// Stores what [`Self::send`] has sent. Fails only if the link does. The guest must not have run
    /// on this host yet.
    pub async fn receive(&self, link: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
        let log = transfer::receive_bytes(link).await?;
        let usage = transfer::receive_bytes(link).await?;
        // These writes block the task, because on another thread they could create files after an
        // aborted move has cleaned up.
        let appended = log
            .chunks(HALF_BYTES as usize)
            .try_for_each(|half| self.port.append(half));
        self.or_warn("serial log", appended);
        let replaced = self
            .usage
            .writer()
            .and_then(|writer| writer.replace(&usage));
        self.or_warn("usage", replaced);
        Ok(())
    }

    fn or_warn<T: Default>(&self, part: &str, result: io::Result<T>) -> T {
        result.unwrap_or_else(|error| {
            let instance = self.instance;
            tracing::warn!(%instance, part, %error, "a move loses a part of the history");
            T::default()
        })
    }
}

#[cfg(test)]
mod test {
    use nube_proto::v1::{MetricsPeriod, MetricsSample};

    use super::*;

    fn empty_history() -> io::Result<(tempfile::TempDir, History)> {
        let directory = tempfile::tempdir()?;
        let port = Arc::new(Port::in_directory(directory.path()));
        let history = History::new(InstanceId(1), port, directory.path());
        Ok((directory, history))
    }

    async fn carry(source: &History, target: &History) -> io::Result<()> {
        let mut link = Vec::new();
        source.send(&mut link).await?;
        target.receive(&mut link.as_slice()).await
    }

    #[tokio::test]
    async fn a_full_log_and_the_usage_arrive() -> io::Result<()> {
        let (_source_directory, source) = empty_history()?;
        let (_target_directory, target) = empty_history()?;
        let printed: Vec<u8> = (0..=250).cycle().take(SERIAL_RING_BYTES as usize).collect();
        for chunk in printed.chunks(8192) {
            source.port.append(chunk)?;
        }
        let sample = MetricsSample {
            time_ms: 1_800_000_000_000,
            memory_bytes: 7,
            ..MetricsSample::default()
        };
        source.usage.writer()?.add(&sample)?;

        carry(&source, &target).await?;
        assert!(target.port.tail(SERIAL_RING_BYTES)? == printed);
        for period in MetricsPeriod::ALL {
            assert_eq!(target.usage.samples(period, sample.time_ms)?, [sample]);
        }
        Ok(())
    }

    #[tokio::test]
    async fn unusable_usage_files_cost_neither_the_move_nor_the_log() -> io::Result<()> {
        let (source_directory, source) = empty_history()?;
        let (target_directory, target) = empty_history()?;
        for directory in [&source_directory, &target_directory] {
            std::fs::create_dir(directory.path().join("usage.bin"))?;
        }
        source.port.append(b"login: ")?;
        carry(&source, &target).await?;
        assert_eq!(target.port.tail(100)?, b"login: ");
        Ok(())
    }

    #[test]
    fn the_empty_answer_of_an_older_agent_means_no_history() -> serde_json::Result<()> {
        let older = serde_json::to_string(&())?;
        assert_eq!(serde_json::to_string(&Acceptance::expecting(None))?, older);
        assert_eq!(
            serde_json::from_str::<Acceptance>(&older)?,
            Acceptance::WithoutHistory
        );
        Ok(())
    }
}
