//! Validates a guest's further interfaces.

use nube_proto::agent::v1::{FurtherInterface, InstanceSpec};
use nube_types::limits::INTERFACES_PER_INSTANCE_MAX;

use crate::guest::{Interface, Wiring};
use crate::network::spec::mac;

/// The kernel's limit for the name of an interface.
const NAME_BYTES_MAX: usize = 15;

pub(super) fn check(spec: &InstanceSpec) -> Result<Wiring, String> {
    if spec.interfaces.len() > INTERFACES_PER_INSTANCE_MAX {
        return Err("the further interfaces are too many".to_owned());
    }
    let interface = |wire: &FurtherInterface| {
        let mac =
            mac(&wire.mac_address).ok_or("an interface's MAC is not six hexadecimal bytes")?;
        Ok::<_, String>(Interface {
            name: name(&wire.name)?,
            mac,
        })
    };
    let routed_name = (!spec.routed_interface.is_empty()).then(|| name(&spec.routed_interface));
    Ok(Wiring {
        interfaces: spec
            .interfaces
            .iter()
            .map(interface)
            .collect::<Result<_, _>>()?,
        routed_name: routed_name.transpose()?,
        is_network_admin: spec.network_admin,
    })
}

/// The name becomes part of a path below `/proc/sys`.
fn name(text: &str) -> Result<String, String> {
    let is_plain = (1..=NAME_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_plain
        .then(|| text.to_owned())
        .ok_or_else(|| "an interface's name is not letters and digits".to_owned())
}
