//! The interface between the code that decides what a host should do and the code that
//! does it.
//!
//! A driver carries out everything that one kind of guest needs on the host, and the
//! reconciler changes guests only through these methods ("verbs"). Each of them can be
//! repeated: after a crash at any point, the same call finishes the work. A driver
//! decides nothing and talks to no controller.

pub mod clean;
pub mod local;
pub mod simulated;
pub mod starts;

use std::collections::BTreeSet;

use bytes::Bytes;
use futures::stream::BoxStream;
use nube_proto::v1::{CopyFiles, ExecCommand};
use nube_types::{InstanceId, PlacementEpoch};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};

use crate::error::DriverError;
use crate::guest::{GuestSpec, ImageFiles};
use crate::host::process::Run;
use crate::runtime::exec::{Failed, Running};
use crate::runtime::{Allocate, DiskCopy};
use crate::sandbox::console::Console;
use crate::sandbox::watch::GuestEnded;

/// What a driver finds of an instance when the agent starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Recovered {
    /// The instance has a disk and a record, but no process.
    Prepared(Box<GuestSpec>),
    /// The instance runs, and the driver watches its process again.
    Running(Box<GuestSpec>, Run),
}

/// A kind of guest on this host. Every method can be repeated safely.
pub trait Driver: Send + Sync + 'static {
    /// Name of the driver, for example `qemu`.
    fn name(&self) -> &'static str;

    /// Finds everything on this host that belongs to the driver, and watches what runs.
    /// Returns the instances, and descriptions of things that belong to no instance.
    fn recover(
        &self,
    ) -> impl Future<Output = Result<(Vec<Recovered>, Vec<String>), DriverError>> + Send;

    /// Returns when it is this guest's turn to begin. Others of its image may prepare what it
    /// begins quickly with. Changes nothing of the guest, and may be given up at any time.
    fn await_turn(
        &self,
        _spec: &GuestSpec,
        _files: &ImageFiles,
    ) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }

    /// Disk overlay, seed, port, cgroup, uid: all but the process. A changed spec on
    /// top of an old preparation keeps the disk; another placement has a new one.
    fn prepare(
        &self,
        spec: &GuestSpec,
        files: &ImageFiles,
    ) -> impl Future<Output = Result<(), DriverError>> + Send;

    /// Starts the guest's process unless it is running, and returns its run.
    fn start(&self, instance: InstanceId) -> impl Future<Output = Result<Run, DriverError>> + Send;

    /// Presses the power button, without waiting for the guest to shut down.
    fn power_button(
        &self,
        instance: InstanceId,
    ) -> impl Future<Output = Result<(), DriverError>> + Send;

    /// Ends the guest's process, and waits until it is gone.
    fn power_cut(
        &self,
        instance: InstanceId,
    ) -> impl Future<Output = Result<(), DriverError>> + Send;

    /// Removes everything of the instance: process, tap, cgroup, files and uid. It is
    /// no error if nothing is left.
    fn remove(&self, instance: InstanceId) -> impl Future<Output = Result<(), DriverError>> + Send;

    /// Connects to a TCP port of the guest, with a single attempt.
    fn connect(
        &self,
        instance: InstanceId,
        port: u16,
    ) -> impl Future<Output = Result<TcpStream, DriverError>> + Send;

    /// Succeeds if a TCP port of the guest listens. Where the driver can, the server behind the
    /// port gets no connection.
    fn probe(
        &self,
        instance: InstanceId,
        port: u16,
    ) -> impl Future<Output = Result<(), DriverError>> + Send {
        async move { self.connect(instance, port).await.map(drop) }
    }

    /// The newest bytes of the serial log, at most `bytes_max`.
    fn serial_log(
        &self,
        instance: InstanceId,
        bytes_max: u64,
    ) -> impl Future<Output = Result<Vec<u8>, DriverError>> + Send;

    /// Returns the newest bytes of the serial log, followed by everything that is added
    /// until the guest is removed.
    fn follow_log(
        &self,
        instance: InstanceId,
        bytes_max: u64,
    ) -> impl Future<Output = Result<BoxStream<'static, Bytes>, DriverError>> + Send;

    /// Connects to the serial console. Whoever had it loses it.
    fn console(
        &self,
        instance: InstanceId,
    ) -> impl Future<Output = Result<Console, DriverError>> + Send;

    /// Runs a command in the guest, and returns when it has begun, or when it will begin
    /// as soon as its input has ended.
    fn exec(
        &self,
        instance: InstanceId,
        command: &ExecCommand,
    ) -> impl Future<Output = Result<Running, Failed>> + Send {
        let _ = (instance, command);
        let error = DriverError::host("run command", "this kind of guest takes none");
        std::future::ready(Err(Failed::from(error)))
    }

    /// Carries files into the guest or out of it, through the pipes of what it returns.
    fn copy_files(
        &self,
        instance: InstanceId,
        files: &CopyFiles,
    ) -> impl Future<Output = Result<Running, Failed>> + Send {
        let _ = (instance, files);
        let error = DriverError::host("copy files", "this kind of guest takes none");
        std::future::ready(Err(Failed::from(error)))
    }

    /// Copies what the guest's disk of this placement holds at this moment. A guest
    /// that runs goes on, and what it writes from now on is not in the copy. Whoever
    /// stops waiting ends the copying; nothing of it stays.
    fn copy_disk(
        &self,
        instance: InstanceId,
        epoch: PlacementEpoch,
        space: Allocate<'_>,
    ) -> impl Future<Output = Result<DiskCopy, DriverError>> + Send {
        let _ = (instance, epoch, space);
        let cause = "this kind of guest has no disk of its own";
        std::future::ready(Err(DriverError::host("copy disk", cause)))
    }

    /// Makes the disk of a guest that runs larger; the guest sees it at once. Any other
    /// one has its new size at its next start, whether this was called or not.
    fn grow_disk(
        &self,
        instance: InstanceId,
        epoch: PlacementEpoch,
        disk_mib: u64,
    ) -> impl Future<Output = Result<(), DriverError>> + Send {
        let _ = (instance, epoch, disk_mib);
        std::future::ready(Ok(()))
    }

    /// The guests that are paused because the host's disk is full.
    fn paused(&self) -> watch::Receiver<BTreeSet<InstanceId>> {
        watch::channel(BTreeSet::new()).1
    }

    /// Reports the end of each run, in order. Only the first caller gets the reports.
    fn ended(&self) -> mpsc::Receiver<GuestEnded>;
}
