//! The rules for an image's fields. The controller enforces them, and clients apply them before
//! they convert or upload anything.

use nube_types::Name;
use nube_types::limits::{CMDLINE_BYTES_MAX, IMAGE_DISK_BYTES_MAX, UEFI_VARIABLES_BYTES_MAX};

use crate::v1::{DiskFormat, Firmware, Image};

pub const VERSION_BYTES_MAX: usize = 63;
const USER_BYTES_MAX: usize = 32;

/// The field of `Image`, and its rule.
pub type Violation = (&'static str, String);

pub fn check(image: &Image) -> Result<(), Violation> {
    check_name(&image.name)?;
    if image.disk.is_none() {
        return Err(("disk", "required".to_owned()));
    }
    if image.architecture != "x86_64" {
        return Err(("architecture", "x86_64".to_owned()));
    }
    if !(1..=IMAGE_DISK_BYTES_MAX).contains(&image.virtual_size_bytes) {
        return Err(("virtual_size_bytes", format!("1 to {IMAGE_DISK_BYTES_MAX}")));
    }
    if image.kernel.is_some() != image.initrd.is_some() {
        return Err(("initrd", "kernel and initrd go together".to_owned()));
    }
    check_hardware(image)?;
    check_user(&image.user)?;
    check_version(&image.version)?;
    printable("cmdline", &image.cmdline, CMDLINE_BYTES_MAX)
}

fn check_hardware(image: &Image) -> Result<(), Violation> {
    let devices = image.hardware.unwrap_or_default().devices()?;
    let is_uefi = image.firmware() == Firmware::Uefi && image.kernel.is_none();
    let format = image.disk_format();
    if matches!(format, DiskFormat::Rootfs | DiskFormat::Application) && !devices.is_default() {
        return Err(("hardware", "a container has none".to_owned()));
    }
    devices.check(is_uefi).map_err(|rule| ("hardware", rule))?;
    let bytes_max = if is_uefi { UEFI_VARIABLES_BYTES_MAX } else { 0 };
    if image.uefi_variables.len() > bytes_max {
        let rule = format!("at most {UEFI_VARIABLES_BYTES_MAX} bytes, and only with UEFI");
        return Err(("uefi_variables", rule));
    }
    Ok(())
}

pub fn check_name(name: &str) -> Result<Name, Violation> {
    Name::general(name).map_err(|error| ("name", error.to_string()))
}

pub fn check_version(version: &str) -> Result<(), Violation> {
    printable("version", version, VERSION_BYTES_MAX)
}

pub fn check_user(user: &str) -> Result<(), Violation> {
    let is_name = user.starts_with(|first: char| first.is_ascii_alphabetic());
    if is_name && user.len() <= USER_BYTES_MAX && Name::general(user).is_ok() {
        return Ok(());
    }
    let shown: String = user.chars().take(40).flat_map(char::escape_debug).collect();
    let rule = format!(
        "`{shown}` is not a login name: 1 to {USER_BYTES_MAX} of A-Z, a-z, 0-9, '.', '_' and '-', \
         starting with a letter"
    );
    Err(("user", rule))
}

fn printable(field: &'static str, text: &str, bytes_max: usize) -> Result<(), Violation> {
    let is_printable = |byte: u8| (b' '..=b'~').contains(&byte);
    match text.len() <= bytes_max && text.bytes().all(is_printable) {
        true => Ok(()),
        false => Err((
            field,
            format!("at most {bytes_max} printable ASCII characters"),
        )),
    }
}
