//! Launches a new instance from a backup, or from a volume that has a system.

use nube_client::error::Result;
use nube_client::instance::LAUNCH_ATTEMPT_MAX;
use nube_client::relaunch;
use nube_proto::v1::LaunchInstancesRequest;

use super::backup;
use crate::action::Done;
use crate::pages::compute::launch;
use crate::route::Route;
use crate::view::{Command, Field, Form};
use crate::visit::Visit;

#[derive(Clone, Copy)]
enum Source {
    Backup,
    Volume,
}

pub fn routes() -> Vec<Route> {
    vec![
        Route::variant(
            "/volumes/backups/{id}/launch",
            Source::Backup,
            (form, submit),
        ),
        Route::variant("/volumes/{id}/launch", Source::Volume, (form, submit)),
    ]
}

async fn form(visit: Visit, source: Source) -> Result<Form> {
    let form = match source {
        Source::Backup => {
            let backup = backup::get(&visit).await?;
            let command = Command::new("launch").option("--backup", &backup.name);
            Form::new(format!("New server from {}", backup.name), "Launch", command)
                .summary("It gets the backup's disks as new volumes, and the type and firewall of the original, which does not change.")
                .parent("Backups", backup::LIST)
        }
        Source::Volume => {
            let volume = super::get(&visit).await?;
            let command = Command::new("launch").option("--boot-volume", &volume.name);
            Form::new(
                format!("New server from {}", volume.name),
                "Launch",
                command,
            )
            .summary("It boots from this volume, with the smallest type that suits it.")
            .parent(&volume.name, super::path(&volume))
        }
    };
    let form = form.field(
        Field::text("name", "Name")
            .required()
            .example("web-copy")
            .flag("--name"),
    );
    Ok(launch::keys_field(&visit)
        .await?
        .into_iter()
        .fold(form, Form::field))
}

async fn submit(visit: Visit, source: Source) -> Result<Done> {
    let client = &visit.client;
    let request_id = |step: &str| visit.request_id_of(step);
    let mut request = LaunchInstancesRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        ssh_keys: visit.all("ssh_keys"),
        ..Default::default()
    };
    let restored = match source {
        Source::Backup => {
            relaunch::prepare(client, visit.parameter("id"), &mut request, request_id).await?
        }
        Source::Volume => {
            request.boot_volume = visit.parameter("id");
            Vec::new()
        }
    };
    match client
        .slow(LAUNCH_ATTEMPT_MAX)
        .call("launch", request)
        .await
    {
        Ok(response) => Ok(launch::launched(&response.instances)),
        Err(error) => Err(relaunch::undo(client, restored, error, request_id).await),
    }
}
