//! Starts, stops, reboots and deletes an instance.

use nube_client::error::Result;
use nube_client::instance::{PowerAction, ask};
use nube_proto::v1::ChangeInstanceRequest;

use crate::action::Done;
use crate::pages::compute::launch;
use crate::view::{Field, Form, Part, Value};
use crate::visit::Visit;

pub const DELETION_WARNING: &str = "This cannot be undone. All data is lost on a server's disk, and on \
    volumes that are set to be deleted with it. Other volumes, backups and snapshots are kept, and are \
    still billed.";

pub fn force_field() -> Field {
    Field::checkbox("force", "Cut the power at once")
        .help("The guest does not shut down, and loses what it has not written to its disk.")
        .flag("--force")
}

pub async fn form(visit: Visit, action: PowerAction) -> Result<Form> {
    let instance = super::get(&visit).await?;
    let form = |label| super::form(&instance, label, super::command(action.verb(), &instance));
    let force = force_field();
    Ok(match action {
        PowerAction::Start => {
            let price = launch::hourly(instance.price_nanos_per_hour, &instance.currency);
            form("Start")
                .summary("Billing resumes when the server runs.")
                .note(Part::facts([("Price", Value::from(price))]))
        }
        PowerAction::Stop => form("Stop")
            .summary(
                "Its disk and addresses are kept. Its running time is no longer billed, but its \
                 volumes and extra disk space are.",
            )
            .field(force),
        PowerAction::Reboot => form("Reboot")
            .summary("The guest shuts down and boots again. Its disk and addresses are kept.")
            .field(force),
        PowerAction::Delete => form("Delete").warning(DELETION_WARNING).danger(),
    })
}

pub async fn submit(visit: Visit, action: PowerAction) -> Result<Done> {
    let request = ChangeInstanceRequest {
        request_id: visit.request_id(),
        instance: visit.parameter("id"),
        force: visit.is_checked("force"),
    };
    let instance = ask(&visit.client, action, request).await?;
    Ok(match action {
        PowerAction::Start => super::done(&instance, "Starting"),
        PowerAction::Stop => super::done(&instance, "Stopping"),
        PowerAction::Reboot => super::done(&instance, "Rebooting"),
        PowerAction::Delete => Done::go("/instances", format!("Deleting `{}`.", instance.name)),
    })
}
