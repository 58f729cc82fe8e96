//! The operator's settings for labs.

use nube_client::error::Result;
use nube_present::lab::settings;
use nube_proto::v1::{AllowNetworkAdminRequest, GetLabSettingsRequest, MapLabImageRequest};

use super::{LIST, TITLE};
use crate::action::Done;
use crate::route::Route;
use crate::view::{Button, Card, Command, Field, Form};
use crate::visit::Visit;

const ALLOW: &str = "/lab-settings/allow";
const REVOKE: &str = "/lab-settings/revoke";
const MAP_IMAGE: &str = "/lab-settings/image";

pub fn routes() -> [Route; 3] {
    [
        Route::variant(ALLOW, true, (allow_form, allow)),
        Route::variant(REVOKE, false, (allow_form, allow)),
        Route::action(MAP_IMAGE, map_form, map),
    ]
}

pub async fn card(visit: &Visit) -> Result<Card> {
    let current = visit
        .client
        .call("show settings", GetLabSettingsRequest {})
        .await?;
    let permission = match current.network_admin {
        true => Button::new("Take the permission back", REVOKE),
        false => Button::new("Allow containers", ALLOW),
    };
    Ok(Card::new("Operator's settings")
        .button(permission)
        .button(Button::new("Map an image", MAP_IMAGE))
        .with(settings(&current)))
}

async fn allow_form(visit: Visit, allowed: bool) -> Result<Form> {
    let project = &visit.who.project_name;
    let command = Command::new("lab allow").switch("--revoke", !allowed);
    let form = match allowed {
        true => Form::new(format!("Allow containers in the labs of {project}"), "Allow", command)
            .summary("Containers on segments can then configure their network, in this project and its children.")
            .warning("That opens more of the host's kernel to them."),
        false => Form::new(format!("Take the permission of {project} back"), "Take it back", command)
            .warning("The containers that have it are stopped.")
            .danger(),
    };
    Ok(form.parent(TITLE, LIST))
}

async fn allow(visit: Visit, allowed: bool) -> Result<Done> {
    visit
        .client
        .call(
            "allow",
            AllowNetworkAdminRequest {
                request_id: visit.request_id(),
                allowed,
            },
        )
        .await?;
    Ok(Done::go(LIST, "Saved."))
}

async fn map_form(_: Visit) -> Result<Form> {
    Ok(
        Form::new("Map an image of Kathará", "Save", "lab map-image")
            .summary("This applies to all projects.")
            .parent(TITLE, LIST)
            .field(
                Field::text("name", "Kathará's name")
                    .example("kathara/bind")
                    .required()
                    .argument(),
            )
            .field(
                Field::text("image", "Image")
                    .example("network-lab")
                    .help("Empty removes the entry.")
                    .argument(),
            ),
    )
}

async fn map(visit: Visit) -> Result<Done> {
    let request = MapLabImageRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        image: visit.get("image"),
    };
    visit.client.call("map image", request).await?;
    Ok(Done::go(LIST, "Saved."))
}
