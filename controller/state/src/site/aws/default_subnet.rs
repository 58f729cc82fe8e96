//! The default subnet of each zone letter, which configurations for AWS expect.
//!
//! The first letter gets the default network's first subnet. Each further one gets an ordinary
//! subnet, which its project may delete. A label tells the EC2 endpoint which letter a subnet has.

use std::net::Ipv4Addr;

use nube_types::net::Ipv4Prefix;
use nube_types::{Kind, Labels, Name, NetworkId, ProjectId, SubnetId};

use crate::label::{self, SetLabels};
use crate::network::network;
use crate::network::subnet::{self, CreateSubnet};
use crate::{Refusal, State};

/// The label with the name under which AWS tools see a resource's zone.
const ZONE_LABEL: &str = "aws:zone";
/// AWS's default subnets are the /20 ranges of 172.31.0.0/16.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(172, 31, 0, 0);
const PREFIX_LENGTH: u8 = 20;
const RANGES: u32 = 16;

/// Returns the id of a letter's subnet. Every replica derives the same one.
fn subnet_id(network: NetworkId, letter: &str) -> SubnetId {
    let mut bytes = [0; 8];
    let mut hasher = blake3::Hasher::new();
    hasher
        .update(&network.0.to_be_bytes())
        .update(letter.as_bytes());
    hasher.finalize_xof().fill(&mut bytes);
    SubnetId(u64::from_be_bytes(bytes))
}

/// Returns the zone aliases that are single letters, each with its zone.
fn letters(state: &State) -> Vec<(String, String)> {
    let aliases = super::current(state).zones.into_iter();
    aliases.filter(|(alias, _)| alias.len() == 1).collect()
}

/// Gives a project the subnets that it lacks, if the operator has turned them on.
pub(crate) fn add_missing(state: &mut State, project: ProjectId) {
    let is_on = super::current(state).default_subnet_per_zone == Some(true);
    let Some(network) = network::default_of(state, project)
        .filter(|_| is_on)
        .cloned()
    else {
        return;
    };
    for (position, (letter, zone)) in (0..RANGES).zip(letters(state)) {
        let add = |state: &mut State| {
            let mut id = subnet::first_id(network.id);
            if position > 0 {
                id = subnet_id(network.id, &letter);
                let start = FIRST_ADDRESS.to_bits() + (position << (32 - PREFIX_LENGTH));
                let name =
                    |text: &str| Name::general(text).map_err(|_| Refusal::invalid("zones", text));
                let command = CreateSubnet {
                    project,
                    network: network.id,
                    id,
                    name: name(&format!("default-{letter}"))?,
                    range: Ipv4Prefix::around(Ipv4Addr::from_bits(start), PREFIX_LENGTH),
                    zone: Some(name(&zone)?),
                    public_addresses: network.public_addresses,
                };
                subnet::create(state, &command)?;
            }
            let labels = Labels::from([(ZONE_LABEL.to_owned(), letter.clone())]);
            label::set(
                state,
                &SetLabels::adding(project, Kind::Subnet, id.0, &labels),
            )
        };
        // A refusal means that the project has this subnet, or uses its name, range or room itself.
        let _present_or_displaced = state.atomically(add);
    }
}

/// Makes a default network's subnets of the further letters give public addresses, or none.
pub(super) fn set_public(state: &mut State, network: NetworkId, is_public: bool) {
    let index = state.index;
    for (letter, _) in letters(state) {
        state
            .subnets
            .update(&subnet_id(network, &letter), |subnet| {
                subnet.public_addresses = is_public;
                subnet.revision = index;
            });
    }
}
