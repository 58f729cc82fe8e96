//! Grows a VM's disk. QEMU does it even for a stopped VM, because the qcow2 tables are its own.

use serde_json::json;

use super::copier::Copier;
use super::overlay;
use crate::error::DriverError;
use crate::sandbox::Host;
use crate::sandbox::qmp::Qmp;
use crate::sandbox::record::Record;
use crate::sandbox::watch::Live;

fn fault(error: impl std::fmt::Display) -> DriverError {
    DriverError::host("grow disk", error)
}

pub async fn running(live: &Live, disk_mib: u64) -> Result<(), DriverError> {
    resize(&*live.control().await.map_err(fault)?, disk_mib).await
}

pub async fn stopped(host: &Host, record: &Record) -> Result<(), DriverError> {
    let spec = &record.spec;
    let disk = host.directory(spec.instance).overlay(spec.epoch);
    // Each start comes through here, and QEMU's own error would name no next step.
    overlay::check_header(&disk).map_err(|error| DriverError::host("open disk", error))?;
    if overlay::size_bytes(&disk).map_err(fault)? >= spec.disk_mib << 20 {
        return Ok(());
    }
    let copier = Copier::of_own_disk(host, record).await?;
    resize(&copier.control, spec.disk_mib).await
}

async fn resize(control: &Qmp, disk_mib: u64) -> Result<(), DriverError> {
    if disk_mib > overlay::DISK_MIB_MAX {
        return Err(fault(overlay::Error::TooLarge(disk_mib)));
    }
    let size = json!({ "node-name": "root", "size": disk_mib << 20 });
    let result = control.execute("block_resize", size, None).await;
    result.map(drop).map_err(fault)
}
