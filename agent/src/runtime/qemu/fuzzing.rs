//! Entry points for `tests/fuzz`: parsing QMP, and encoding user input in a guest's seed.

use crate::guest::{GuestSpec, seed};
use crate::sandbox::qmp;

/// One line of the control channel.
pub fn qmp_line(line: &[u8]) {
    if let Some(said) = qmp::parse_line(line) {
        // Reasons are logged in escaped form.
        let _ = format!("{said:?}");
    }
}

/// The text files of a seed for direct boot, by name.
pub fn seed_files(spec: &GuestSpec) -> Vec<(&'static str, Vec<u8>)> {
    seed::files(spec)
}

/// The text files of a seed for cloud-init: meta data, network, vendor data.
pub fn cloud_texts(spec: &GuestSpec) -> [String; 3] {
    seed::cloud_texts(spec)
}
