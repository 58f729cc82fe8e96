//! UEFI firmware, for guests whose disk cannot be started by a BIOS. It comes from
//! Debian's package `ovmf`. Each guest has UEFI variables of its own, which are kept as
//! long as its disk.

use std::fs::{File, OpenOptions};
use std::io;
use std::path::Path;

use nube_os::durable;

use crate::error::DriverError;

/// The firmware program, which all guests share.
pub const PROGRAM: &str = "/usr/share/OVMF/OVMF_CODE_4M.fd";
/// The initial variables of a new guest.
const VARIABLES: &str = "/usr/share/OVMF/OVMF_VARS_4M.fd";

/// The error of a host without the firmware.
pub fn absent() -> DriverError {
    let cause = "this host has no UEFI firmware; next: apt-get install ovmf";
    DriverError::host("open firmware", cause)
}

/// Opens the variables of a guest, and creates them at its first start. After a crash
/// the file is either complete or missing.
pub fn variables(path: &Path) -> Result<File, DriverError> {
    let fault = |error: io::Error| DriverError::host("make UEFI variables", error);
    if !path.exists() {
        let fresh = std::fs::read(VARIABLES).map_err(|_| absent())?;
        durable::replace(path, &fresh, 0o600).map_err(fault)?;
    }
    let mut options = OpenOptions::new();
    options.read(true).write(true).open(path).map_err(fault)
}
