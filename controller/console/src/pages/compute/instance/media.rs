//! A VM's CD drives, and its rescue.

use nube_client::error::{Error, Result};
use nube_proto::rpc::UnrescueInstance;
use nube_proto::v1::{
    BootFromCdRequest, ChangeInstanceRequest, DiskFormat, EjectCdRequest, InsertCdRequest,
    Instance, RescueInstanceRequest,
};
use nube_types::limits::CD_DRIVES;

use super::{action, command, done, get, path, power, titled_form};
use crate::action::Done;
use crate::pages::storage::image;
use crate::route::Route;
use crate::view::{Card, Choice, Field, Form, Table, Value};
use crate::visit::Visit;

#[derive(Clone, Copy)]
enum Change {
    Insert,
    Eject,
    Boot,
    Rescue,
    Unrescue,
}

pub fn routes() -> Vec<Route> {
    let changes = [
        ("/instances/{id}/cd/{drive}/insert", Change::Insert),
        ("/instances/{id}/cd/{drive}/eject", Change::Eject),
        ("/instances/{id}/cd/{drive}/boot", Change::Boot),
        ("/instances/{id}/rescue", Change::Rescue),
        ("/instances/{id}/unrescue", Change::Unrescue),
    ];
    changes
        .map(|(path, change)| Route::variant(path, change, (form, submit)))
        .into()
}

pub fn card(visit: &Visit, instance: &Instance) -> Card {
    let row = |drive: u32| {
        let offer = |label, verb| action(visit, instance, label, &format!("/cd/{drive}/{verb}"));
        let (disc, buttons) = match instance.cd_drives.iter().find(|cd| cd.drive == drive) {
            Some(cd) => (
                cd.image_name.as_str(),
                vec![offer("Boot from it", "boot"), offer("Eject", "eject")],
            ),
            None => ("Empty", vec![offer("Insert", "insert")]),
        };
        vec![
            drive.to_string().into(),
            disc.into(),
            Value::buttons(buttons),
        ]
    };
    let table = Table::new("CD drives", &["Drive", "Disc", "Actions"]);
    Card::new("CD drives").with(table.rows((1..=CD_DRIVES as u32).map(row)))
}

async fn form(visit: Visit, change: Change) -> Result<Form> {
    let instance = get(&visit).await?;
    let form = |title: &str, label: &str, verb| {
        let command = command(verb, &instance).option("--drive", visit.parameter("drive"));
        titled_form(&instance, title, label, command)
    };
    Ok(match change {
        Change::Insert => {
            let mut discs = image::launchable(&visit).await?;
            discs.retain(|image| image.disk_format() == DiskFormat::Cd);
            let none = discs
                .is_empty()
                .then(|| Choice::new("", "Import an ISO image first"));
            let field = Field::select("image", "Image", image::choices(&discs)).choices(none);
            form("Insert a CD into", "Insert", "cd insert")
                .summary("A running guest sees the disc once its host has fetched it.")
                .field(field.required().argument())
        }
        Change::Eject => form("Eject a CD from", "Eject", "cd eject")
            .summary("The guest loses the disc, even if it is using it."),
        Change::Boot => form("Boot a CD in", "Boot", "cd boot")
            .summary("The VM starts or reboots from this disc, once.")
            .field(power::force_field()),
        Change::Rescue => form("Rescue server", "Rescue", "rescue")
            .summary("The VM boots a small system with its address, SSH keys and disks.")
            .field(power::force_field()),
        Change::Unrescue => form("End the rescue of", "End the rescue", "unrescue")
            .summary("A running VM reboots into its own system.")
            .field(power::force_field()),
    })
}

async fn submit(visit: Visit, change: Change) -> Result<Done> {
    let client = &visit.client;
    let request_id = visit.request_id();
    let instance = visit.parameter("id");
    let image = visit.get("image");
    let force = visit.is_checked("force");
    // A rescue has no drive in its URL, so only the changes that need one return this error.
    let drive = visit
        .parameter("drive")
        .parse()
        .map_err(|_| Error::usage("The drive is 1 or 2."));
    Ok(match change {
        Change::Insert => {
            let request = InsertCdRequest {
                request_id,
                instance,
                image,
                drive: drive?,
            };
            done(
                &client.call("insert CD", request).await?,
                "Inserted the CD into",
            )
        }
        Change::Eject => {
            let request = EjectCdRequest {
                request_id,
                instance,
                drive: drive?,
            };
            done(
                &client.call("eject CD", request).await?,
                "Ejected the CD from",
            )
        }
        Change::Boot => {
            let request = BootFromCdRequest {
                request_id,
                instance,
                drive: drive?,
                force,
            };
            let booting = client.call("boot from CD", request).await?;
            Done::go(path(&booting, "/screen"), "Booting from the CD.")
        }
        Change::Rescue => {
            let request = RescueInstanceRequest {
                request_id,
                instance,
                image,
                force,
            };
            done(&client.call("rescue", request).await?, "Rescuing")
        }
        Change::Unrescue => {
            let request = UnrescueInstance(ChangeInstanceRequest {
                request_id,
                instance,
                force,
            });
            done(
                &client.call("unrescue", request).await?,
                "Ended the rescue of",
            )
        }
    })
}
