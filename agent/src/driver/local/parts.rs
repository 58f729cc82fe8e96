//! Finds the parts of one instance: its lock, runtime, serial port, history and record.

use std::sync::Arc;

use nube_types::InstanceId;
use tokio::sync::OwnedMutexGuard;

use super::{LocalDriver, Slot, sleep};
use crate::error::DriverError;
use crate::guest::{DiskFormat, GuestSpec};
use crate::host::lock;
use crate::runtime::Runtime;
use crate::sandbox::console::port::Port;
use crate::sandbox::history::History;
use crate::sandbox::record::Record;
use crate::sandbox::watch::Context;

impl LocalDriver {
    /// Locks the instance. Retries if the slot was removed during the wait, because the instance
    /// may have a new one.
    pub(super) async fn slot(&self, instance: InstanceId) -> OwnedMutexGuard<Slot> {
        let current = || Arc::clone(lock(&self.slots).entry(instance).or_default());
        loop {
            let slot = current();
            let guard = Arc::clone(&slot).lock_owned().await;
            if Arc::ptr_eq(&slot, &current()) {
                return guard;
            }
        }
    }

    pub(super) fn runtime(&self, spec: &GuestSpec) -> &dyn Runtime {
        match spec.image.disk_format {
            DiskFormat::Raw | DiskFormat::Qcow2 | DiskFormat::Cd => &self.qemu,
            DiskFormat::Rootfs => &self.containers,
        }
    }

    pub(super) fn port(&self, instance: InstanceId) -> Arc<Port> {
        let open = || Arc::new(Port::in_directory(self.host.directory(instance).path()));
        Arc::clone(lock(&self.ports).entry(instance).or_insert_with(open))
    }

    pub(super) fn history(&self, instance: InstanceId) -> History {
        History::new(
            instance,
            self.port(instance),
            self.host.directory(instance).path(),
        )
    }

    pub(super) fn record(&self, instance: InstanceId) -> Result<Record, DriverError> {
        self.host
            .directory(instance)
            .read()
            .map_err(|error| DriverError::host("read record", error))?
            .ok_or(DriverError::Absent(instance))
    }

    pub(super) fn context(&self, spec: &GuestSpec) -> Context {
        let instance = spec.instance;
        Context {
            instance,
            is_vm: sleep::is_vm(spec),
            directory: self.host.directory(instance).path().to_owned(),
            port: self.port(instance),
            cgroups: self.host.cgroups.clone(),
            paused: self.paused.clone(),
            resuming: self.resuming.clone(),
            ended: self.ended.clone(),
            continues: None,
            stop: self.stop.clone(),
        }
    }
}
