//! Starts a reader of backups. `cloudctl` does the reading, jailed like QEMU and without a network.
//! It has only a socket, which the agent connects to a controller.

use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use nube_proto::host::reader::WORD;

use super::child::Child;
use super::jail::View;
use super::spawn::{self, Launch};
use super::{Host, convert};
use crate::host;
use crate::host::cgroup::Limits;

/// A host runs this many readers at once.
pub const READERS_MAX: usize = 4;
/// Each reader has a cgroup of its own, so that one tenant's file system cannot use up the memory of
/// another's reader.
const CGROUPS: [&str; READERS_MAX] = ["reader-1", "reader-2", "reader-3", "reader-4"];
const LIMITS: Limits = Limits {
    memory_bytes: 256 << 20,
    vcpus: 1,
    tasks: 4,
};
/// Guests come first.
const NICE: i32 = 10;

pub struct Reader {
    host: Arc<Host>,
    cgroup: &'static str,
}

/// Removes the readers that a killed agent has left behind.
pub async fn sweep(host: &Host) -> io::Result<()> {
    for cgroup in CGROUPS {
        host.cgroups.remove(cgroup).await?;
    }
    Ok(())
}

impl Reader {
    /// No other reader may have this `slot`, which is below [`READERS_MAX`].
    pub fn new(host: Arc<Host>, slot: usize) -> Self {
        Self {
            host,
            cgroup: CGROUPS[slot],
        }
    }

    /// Runs the reader for as long as `relay` uses its socket.
    pub async fn run<Relay: Future<Output = ()>>(
        self,
        relay: impl FnOnce(tokio::net::UnixStream) -> Relay,
    ) -> io::Result<()> {
        let (ours, theirs) = UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let ours = tokio::net::UnixStream::from_std(ours)?;
        self.host.cgroups.ensure(self.cgroup, &LIMITS)?;
        let launch = Launch {
            program: convert::program()?,
            arguments: vec![WORD.into(), theirs.as_raw_fd().to_string().into()],
            inherited: vec![theirs.into()],
            open_files: spawn::OPEN_FILES,
            cgroup: self.host.cgroups.open_entrance(self.cgroup)?,
            uid: self.host.config.uids.of_snapshot_builder(),
            group: None,
            view: View::Program,
            sockets: None,
            fencer: None,
            passthrough: None,
        };
        let result = match host::blocking(move || Child::start(launch, NICE, "reader")).await {
            Ok(_child) => {
                relay(ours).await;
                Ok(())
            }
            Err(error) => Err(error),
        };
        self.host.cgroups.remove(self.cgroup).await?;
        result
    }
}
