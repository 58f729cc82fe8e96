//! The tab with an instance's own disk, its volumes and its CD drives.

use nube_client::error::Result;
use nube_present::resource::compute::instance::image_title;
use nube_present::text::mib;
use nube_proto::v1::Volume;
use nube_proto::v1::{Instance, ListVolumesRequest};

use super::{PROTECTED, action, command, frame, get, is_container, media};
use crate::route::Route;
use crate::view::{Button, Card, Page, Part, Table};
use crate::visit::Visit;

pub fn routes() -> Vec<Route> {
    vec![Route::page("/instances/{id}/disks", show)]
}

async fn show(visit: Visit) -> Result<Page> {
    let instance = get(&visit).await?;
    let mut page = frame(&visit, &instance)
        .card(own_disk(&visit, &instance))
        .card(volumes(&visit, &instance).await?);
    if !is_container(&instance) {
        page = page.card(media::card(&visit, &instance));
    }
    Ok(page.command(command("show", &instance)).watch(&["volume"]))
}

fn own_disk(visit: &Visit, instance: &Instance) -> Card {
    let offer = |label, rest| action(visit, instance, label, rest);
    let mut card = Card::new("System disk").button(offer("Resize", "/resize"));
    if !is_container(instance) {
        card = card.button(match instance.rescue_image_id.as_str() {
            "" => offer("Rescue", "/rescue"),
            _ => offer("End the rescue", "/unrescue"),
        });
    }
    let rebuild = offer("Rebuild", "/rebuild").disabled_if(instance.delete_protection, PROTECTED);
    card.button(rebuild.danger()).with(Part::facts([
        ("Size", mib(instance.disk_mib).into()),
        ("Image", image_title(instance).into()),
    ]))
}

pub async fn volumes_of(visit: &Visit, instance: &Instance) -> Result<Vec<Volume>> {
    if instance.volume_ids.is_empty() {
        return Ok(Vec::new());
    }
    let request = ListVolumesRequest {
        instance: instance.id.clone(),
        ..Default::default()
    };
    Ok(visit.client.all("list volumes", request).await?.volumes)
}

async fn volumes(visit: &Visit, instance: &Instance) -> Result<Card> {
    let volumes = volumes_of(visit, instance).await?;
    let next = "Attach one for data that must outlive the server.";
    let show_all = Button::new("Show volumes", "/volumes");
    let table = Table::from_views("Volumes", &volumes).or_empty("No volumes", next, Some(show_all));
    Ok(Card::new("Volumes").with(table))
}
