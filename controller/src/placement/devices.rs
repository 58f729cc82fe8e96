//! Recognizes the offered devices among those that a host reports. An address changes when a card is
//! added or moved, or after an update of the firmware.

use nube_proto::v1::PciDevice;
use nube_state::cluster::node::device::{Change, Identity, Offer, Sighting};
use nube_state::{Command, Node};

fn alike<'a>(reported: &'a [PciDevice], model: &'a str) -> impl Iterator<Item = &'a PciDevice> {
    reported.iter().filter(move |device| device.model == model)
}

pub fn identity(reported: &[PciDevice], device: &PciDevice) -> Identity {
    let count = |count: usize| u32::try_from(count).unwrap_or(u32::MAX);
    let before = alike(reported, &device.model).take_while(|other| other.address != device.address);
    // Some vendors give all their cards the same number.
    let is_unique = alike(reported, &device.model)
        .filter(|other| other.serial == device.serial)
        .count()
        == 1;
    Identity {
        model: device.model.clone(),
        serial: if is_unique {
            device.serial.clone()
        } else {
            String::new()
        },
        rank: count(before.count()),
        alike: count(alike(reported, &device.model).count()),
    }
}

pub fn sighting(device: &PciDevice) -> Sighting {
    Sighting {
        address: device.address.clone(),
        obstacle: device.obstacle.clone(),
        advice: device.advice.clone(),
    }
}

/// Finds a device by its serial number. Without one, its rank among the devices of its model counts
/// while the host has as many of those as it had, and otherwise its last address.
fn find<'a>(reported: &'a [PciDevice], offer: &'a Offer) -> Option<&'a PciDevice> {
    let Identity {
        model,
        serial,
        rank,
        alike: count,
    } = &offer.identity;
    let mut candidates = alike(reported, model);
    if !serial.is_empty() {
        candidates.find(|device| device.serial == *serial)
    } else if alike(reported, model).count() == *count as usize {
        candidates.nth(*rank as usize)
    } else {
        candidates.find(|device| device.address == offer.sighting.address)
    }
}

/// Returns a command for each offer whose address or obstacle has changed. A device that two offers
/// would match goes to the first.
pub fn observations(host: &Node, reported: &[PciDevice]) -> Vec<Command> {
    let mut commands = Vec::new();
    let mut taken = Vec::new();
    for offer in &host.devices {
        let device = find(reported, offer).filter(|device| !taken.contains(&&device.address));
        taken.extend(device.map(|device| &device.address));
        let latest = device.map_or_else(|| vanished(host, offer), sighting);
        if latest != offer.sighting {
            commands.push(Command::ChangeDevice(
                host.facts.id,
                Change::Observe(offer.number, latest),
            ));
        }
    }
    commands
}

fn vanished(host: &Node, offer: &Offer) -> Sighting {
    let address = offer.sighting.address.clone();
    Sighting {
        obstacle: "it has vanished from its host".to_owned(),
        advice: format!(
            "check the card, and power the host off and on; or run `cloudctl node withdraw {} {address}`",
            host.facts.name
        ),
        address,
    }
}

#[cfg(test)]
mod test {
    use super::*;

    fn card(address: &str, serial: &str) -> PciDevice {
        PciDevice {
            address: address.to_owned(),
            model: "10de:2204:0:0".to_owned(),
            serial: serial.to_owned(),
            ..PciDevice::default()
        }
    }

    /// Offers the second of these cards, and returns its address among the later ones.
    fn later_address(at_offer: &[PciDevice], later: &[PciDevice]) -> Option<String> {
        let offer = Offer {
            number: 0,
            name: nube_types::Name::new("gpu").expect("it is a name"),
            identity: identity(at_offer, &at_offer[1]),
            sighting: sighting(&at_offer[1]),
        };
        find(later, &offer).map(|device| device.address.clone())
    }

    #[test]
    fn a_card_is_recognized_at_another_address_and_its_twin_is_not_taken_for_it() {
        let numbered = [card("01", "a"), card("02", "b")];
        assert_eq!(
            later_address(&numbered, &[card("01", "b"), card("02", "a")]).expect("it is found"),
            "01"
        );
        assert_eq!(later_address(&numbered, &[card("02", "a")]), None);

        for serial in ["", "same"] {
            let twins = [card("01", serial), card("02", serial)];
            assert_eq!(
                later_address(&twins, &[card("02", serial), card("03", serial)])
                    .expect("it is found"),
                "03"
            );
            assert_eq!(
                later_address(&twins, &[card("02", serial)]).expect("it is found"),
                "02"
            );
            assert_eq!(later_address(&twins, &[card("01", serial)]), None);
        }
    }
}
