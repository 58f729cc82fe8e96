//! A QEMU without a CPU that opens disks of no running VM. It is confined like a VM, because the
//! agent should not parse what a guest may have written.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UnixStream;

use super::command_line::{self, Chain};
use crate::error::DriverError;
use crate::host::cgroup::Entrance;
use crate::sandbox::Host;
use crate::sandbox::child::Child;
use crate::sandbox::inherited::Inherited;
use crate::sandbox::jail::View;
use crate::sandbox::qmp::Qmp;
use crate::sandbox::record::Record;
use crate::sandbox::spawn::Launch;
use crate::volume::Disk;

/// It usually answers within 70 ms.
const HANDSHAKE_DEADLINE: Duration = Duration::from_secs(20);

fn fault(error: impl std::fmt::Display) -> DriverError {
    DriverError::host("open disk", error)
}

/// Dropping it kills the process.
pub struct Copier {
    pub control: Arc<Qmp>,
    _process: Child,
}

/// What a copier opens.
#[derive(Default)]
pub struct Disks {
    pub inherited: Inherited,
    pub own_disk: Option<Chain>,
    pub volumes: Vec<(Disk, Option<command_line::DiskFile>)>,
    pub sockets: Option<PathBuf>,
}

impl Copier {
    pub async fn of_own_disk(host: &Host, record: &Record) -> Result<Self, DriverError> {
        let overlay = host
            .directory(record.spec.instance)
            .overlay(record.spec.epoch);
        let mut disks = Disks::default();
        disks.own_disk = Some(disks.inherited.own_disk(record, &overlay, None)?);
        Self::open(host, record.uid, disks).await
    }

    pub async fn open(host: &Host, uid: u32, mut disks: Disks) -> Result<Self, DriverError> {
        let (ours, theirs) = std::os::unix::net::UnixStream::pair().map_err(fault)?;
        ours.set_nonblocking(true).map_err(fault)?;
        let control = disks.inherited.add(theirs);
        let launch = Launch {
            program: host.config.qemu.clone(),
            arguments: command_line::copier(disks.own_disk, &disks.volumes, control),
            inherited: disks.inherited.0,
            cgroup: Entrance::default(),
            uid,
            group: None,
            view: View::Program,
            sockets: disks.sockets,
            fencer: None,
            open_files: crate::sandbox::spawn::OPEN_FILES,
            passthrough: None,
        };
        let process = Child::start(launch, 0, "disk-copy").map_err(fault)?;
        let handshake = Qmp::handshake(UnixStream::from_std(ours).map_err(fault)?);
        let connection = tokio::time::timeout(HANDSHAKE_DEADLINE, handshake).await;
        let (control, mut events) = connection.map_err(fault)?.map_err(fault)?;
        // Discard events, because a full queue would block the replies.
        tokio::spawn(async move { while events.recv().await.is_some() {} });
        Ok(Self {
            control: Arc::new(control),
            _process: process,
        })
    }
}
