//! A host's PCI devices, and the form that offers or withdraws one.

use nube_client::error::Result;
use nube_proto::v1::{Node, OfferDeviceRequest, PciDevice};

use super::{get, path};
use crate::action::Done;
use crate::values::segment;
use crate::view::{Button, Card, Command, Field, Form, Table};
use crate::visit::Visit;

pub fn card(host: &Node) -> Card {
    let button = |device: &PciDevice| {
        let label = if device.offered_as.is_empty() {
            "Offer"
        } else {
            "Change"
        };
        [Button::new(
            label,
            format!(
                "{}/device?address={}",
                path(&host.id),
                segment(&device.address)
            ),
        )]
    };
    Card::new("PCI devices").with(Table::with_actions("PCI devices", &host.devices, button))
}

pub async fn form(visit: Visit) -> Result<Form> {
    let host = get(&visit).await?;
    let address = visit.get("address");
    let device = host.devices.iter().find(|device| device.address == address);
    let offered_as = device.map_or("", |device| &device.offered_as);
    let withdraws = !offered_as.is_empty()
        && visit
            .values
            .pairs()
            .any(|(name, value)| name == "name" && value.is_empty());
    let command = Command::new(if withdraws {
        "node withdraw"
    } else {
        "node offer"
    })
    .argument(&host.name);
    let name = Field::text("name", "Offer it as")
        .example("rtx4090")
        .help("Instance types ask for this name. Empty withdraws the device.")
        .initially(offered_as);
    let name = Field {
        is_needed_by_command: !withdraws,
        ..name
    };
    Ok(Form::new(format!("A device of {}", host.name), "Save", command)
        .summary("A VM gets the device with all its functions. Nube never takes it from a driver of the host.")
        .parent(&host.name, path(&host.id))
        .field(Field::text("address", "PCI address").required().needed_argument())
        .field(name.flag("--as")))
}

pub async fn offer(visit: Visit) -> Result<Done> {
    let name = visit.get("name");
    let text = match name.as_str() {
        "" => "Withdrew the device.".to_owned(),
        name => format!("Offered the device as `{name}`."),
    };
    let request = OfferDeviceRequest {
        request_id: visit.request_id(),
        node: visit.parameter("id"),
        address: visit.get("address"),
        name,
    };
    let host = visit.client.call("offer device", request).await?;
    Ok(Done::go(path(&host.id), text))
}
