//! Offers and withdraws a host's PCI devices.

use nube_proto::v1;
use nube_state::cluster::node::device::Change;
use nube_state::{Command, State};
use tonic::Status;

use crate::api::{resolve, warning};
use crate::context::Context;
use crate::placement::devices;
use crate::wire::{field, status};

/// Reads an address as `lspci` prints it. The domain and the function may be left out.
fn address(text: &str) -> Result<String, Status> {
    let trimmed = text.trim();
    let (place, function) = trimmed.split_once('.').unwrap_or((trimmed, "0"));
    let numbers = place
        .split(':')
        .chain([function])
        .take(5)
        .map(|part| u32::from_str_radix(part, 16).ok());
    match numbers.collect::<Option<Vec<_>>>().as_deref() {
        Some([bus @ 0..=0xff, slot @ 0..=0x1f, function @ 0..=7]) => {
            Ok(format!("0000:{bus:02x}:{slot:02x}.{function:x}"))
        }
        Some([domain, bus @ 0..=0xff, slot @ 0..=0x1f, function @ 0..=7]) => {
            Ok(format!("{domain:04x}:{bus:02x}:{slot:02x}.{function:x}"))
        }
        _ => {
            let rule = format!(
                "`{:.40}` is no PCI address; write it as 0000:01:00.0",
                text.escape_debug().to_string()
            );
            Err(status::invalid("address", rule))
        }
    }
}

/// Builds the command that offers a device. A request without a name withdraws the device.
pub fn command(
    context: &Context,
    state: &State,
    request: &v1::OfferDeviceRequest,
) -> Result<Command, Status> {
    let host = resolve::node(state, &request.node)?;
    let host_name = &host.facts.name;
    let address = address(&request.address)?;
    if request.name.is_empty() {
        if host
            .devices
            .iter()
            .all(|offer| offer.sighting.address != address)
        {
            warning::add(format!("`{host_name}` did not offer {address}"));
        }
        return Ok(Command::ChangeDevice(
            host.facts.id,
            Change::Withdraw(address),
        ));
    }
    let name = field::host_name("name", &request.name)?;
    let reported = context.agents.health(host.facts.id).pci_devices.ok_or_else(|| {
        let text = format!("`{host_name}` has not listed its devices; its agent must run, and be of 0.5.0 or later");
        status::precondition("NO_DEVICE_LIST", text)
    })?;
    let device = reported.iter().find(|device| device.address == address);
    let device = device.ok_or_else(|| {
        let rule = format!("no device of `{host_name}` begins at {address}; `cloudctl node devices {host_name}` lists them");
        status::invalid("address", rule)
    })?;
    if !device.obstacle.is_empty() {
        warning::add(format!(
            "no VM gets it yet, because {}; {}",
            device.obstacle, device.advice
        ));
    }
    let change = Change::Offer(
        name,
        devices::identity(&reported, device),
        devices::sighting(device),
    );
    Ok(Command::ChangeDevice(host.facts.id, change))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn an_address_is_read_as_people_write_it() {
        for text in ["0000:0a:00.0", " 0A:00.0\n", "a:0", "00000000:0A:00.0"] {
            assert_eq!(
                address(text).expect("it is an address"),
                "0000:0a:00.0",
                "{text}"
            );
        }
        for text in ["", "gpu", "0a", "10de:2684", "0:0:0:0:0.0", "../0a:00.0"] {
            assert!(
                address(text)
                    .expect_err("it is no address")
                    .message()
                    .contains("no PCI address"),
                "{text}"
            );
        }
    }
}
