//! Validates where a port's further interfaces lead.

use nube_proto::agent::v1;
use nube_types::limits::INTERFACES_PER_INSTANCE_MAX;

use super::NUMBER_MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Cable {
    /// The segment's VXLAN identifier.
    pub segment: u32,
    pub is_unplugged: bool,
}

pub(super) fn check(wire: &[v1::Cable]) -> Result<Vec<Cable>, String> {
    if wire.len() > INTERFACES_PER_INSTANCE_MAX {
        return Err("cables: too many".to_owned());
    }
    let cable = |cable: &v1::Cable| match cable.segment_number {
        segment @ 1..=NUMBER_MAX => Ok(Cable {
            segment,
            is_unplugged: cable.unplugged,
        }),
        number => Err(format!("cables: {number} is not 1 to {NUMBER_MAX}")),
    };
    wire.iter().map(cable).collect()
}
