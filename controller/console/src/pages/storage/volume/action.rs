//! Forms that create, attach, detach, resize and delete a volume.

use nube_client::error::Result;
use nube_present::text::mib;
use nube_proto::v1::{
    AttachVolumeRequest, CreateVolumeRequest, DeleteVolumeRequest, DetachVolumeRequest,
    UpdateVolumeRequest, Volume, VolumeBackend,
};

use super::{get, path};
use crate::action::Done;
use crate::pages::billing::price;
use crate::pages::choice;
use crate::route::Route;
use crate::view::{Choice, Command, Control, Field, Form};
use crate::visit::Visit;

pub fn routes() -> Vec<Route> {
    vec![
        Route::action("/volumes/create", create_form, |visit| {
            create(visit, String::new())
        }),
        Route::action("/volumes/{id}/attach", attach_form, attach),
        Route::action("/volumes/{id}/detach", detach_form, detach),
        Route::action("/volumes/{id}/resize", resize_form, resize),
        Route::action("/volumes/{id}/edit", edit_form, edit),
        Route::action("/volumes/{id}/delete", delete_form, delete),
    ]
}

fn form(volume: &Volume, verb: &str, command: &'static str) -> Form {
    let command = Command::new(command).argument(&volume.name);
    Form::new(
        format!("{verb} volume {}", volume.name),
        format!("{verb} volume"),
        command,
    )
    .parent(&volume.name, path(volume))
}

fn size_field(help: &str) -> Field {
    Field::text("size_mib", "Size")
        .example("10 GiB")
        .help(format!("A bare number is GiB. {help}"))
        .flag("--size")
}

/// Adds the fields of a new volume. With a `source`, the size is optional.
pub fn with_settings(form: Form, source: Option<&str>) -> Form {
    let size = match source {
        Some(source) => size_field(&format!("Leave it empty for the size of the {source}.")),
        None => size_field("A volume can grow later.").required(),
    };
    let backends = [
        Choice::new("local", "Local").detail("A file on one host. It is lost with that host."),
        Choice::new("ceph", "Ceph").detail("In the operator's Ceph cluster, if there is one."),
    ];
    form.field(Field::new_name("data")).field(size).field(
        Field::new(Control::Radios, "backend", "Backend")
            .choices(backends)
            .flag("--backend"),
    )
}

async fn create_form(visit: Visit) -> Result<Form> {
    let image = choice::image(&visit, "None: an empty volume").await?;
    let form = Form::new("Create a volume", "Create volume", "volume create")
        .summary("Billing starts at once. The space is allocated at the first attachment.")
        .parent("Volumes", "/volumes")
        .preview(price::quote(&visit, create_request(&visit, String::new()), "disk").await?);
    Ok(
        with_settings(form, visit.is_checked("image").then_some("image")).field(
            image
                .help("A server can boot from a copy of an image.")
                .flag("--image"),
        ),
    )
}

/// Returns the request for the form's volume. `backup` names the backup to restore, or is empty.
pub fn create_request(visit: &Visit, backup: String) -> Result<CreateVolumeRequest> {
    let backend = visit.parse("backend", |text| match text {
        "local" => Ok(VolumeBackend::Local),
        "ceph" => Ok(VolumeBackend::Ceph),
        _ => Err("local or ceph"),
    })?;
    Ok(CreateVolumeRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        size_mib: visit.size_mib("size_mib")?,
        backend: backend.unwrap_or_default().into(),
        image: visit.get("image"),
        backup,
        ..Default::default()
    })
}

pub async fn create(visit: Visit, backup: String) -> Result<Done> {
    let request = create_request(&visit, backup)?;
    let volume = visit.client.call("create volume", request).await?;
    Ok(Done::created(path(&volume), &volume.name))
}

async fn attach_form(visit: Visit) -> Result<Form> {
    let volume = get(&visit).await?;
    let mount = Field::text("path", "Mount point")
        .example(format!("/mnt/{}", volume.name))
        .help("Only for a container.")
        .flag("--path");
    Ok(form(&volume, "Attach", "volume attach")
        .summary("A VM gets a block device, and a container a mounted file system.")
        .field(choice::instance(&visit).await?)
        .field(mount))
}

async fn attach(visit: Visit) -> Result<Done> {
    let request = AttachVolumeRequest {
        request_id: visit.request_id(),
        volume: visit.parameter("id"),
        instance: visit.get("instance"),
        path: visit.get("path"),
        ..Default::default()
    };
    let volume = visit.client.call("attach volume", request).await?;
    Ok(Done::go(
        path(&volume),
        format!("Attaching it to `{}`.", volume.instance_name),
    ))
}

async fn detach_form(visit: Visit) -> Result<Form> {
    let warning = "In a VM, unmount the volume first, or unwritten data is lost. The volume \
        stays, and is still billed.";
    Ok(form(&get(&visit).await?, "Detach", "volume detach").warning(warning))
}

async fn detach(visit: Visit) -> Result<Done> {
    let request = DetachVolumeRequest {
        force: false,
        request_id: visit.request_id(),
        volume: visit.parameter("id"),
    };
    let volume = visit.client.call("detach volume", request).await?;
    Ok(Done::go(path(&volume), "Detaching the volume."))
}

async fn resize_form(visit: Visit) -> Result<Form> {
    let volume = get(&visit).await?;
    let size = size_field("A volume cannot shrink.")
        .required()
        .initially(mib(volume.size_mib));
    Ok(form(&volume, "Resize", "volume resize")
        .summary("A VM must grow its own partitions and file systems afterwards.")
        .preview(price::quote(&visit, resize_request(&visit), "disk").await?)
        .field(size))
}

fn resize_request(visit: &Visit) -> Result<UpdateVolumeRequest> {
    Ok(UpdateVolumeRequest {
        request_id: visit.request_id(),
        volume: visit.parameter("id"),
        size_mib: visit.size_mib("size_mib")?,
        ..Default::default()
    })
}

async fn resize(visit: Visit) -> Result<Done> {
    let request = resize_request(&visit)?;
    let volume = visit.client.call("resize volume", request).await?;
    Ok(Done::go(
        path(&volume),
        format!("The size is {}.", mib(volume.size_mib)),
    ))
}

async fn edit_form(visit: Visit) -> Result<Form> {
    let volume = get(&visit).await?;
    let choices = [
        Choice::new("false", "Keep the volume"),
        Choice::new("true", "Delete the volume too"),
    ];
    let on_deletion = Field::select(
        "delete_with_instance",
        "When its server is deleted",
        choices,
    )
    .initially(volume.delete_with_instance.to_string())
    .flag("--delete-with-instance");
    Ok(form(&volume, "Edit", "volume set").field(on_deletion))
}

async fn edit(visit: Visit) -> Result<Done> {
    let request = UpdateVolumeRequest {
        request_id: visit.request_id(),
        volume: visit.parameter("id"),
        delete_with_instance: Some(visit.get("delete_with_instance") == "true"),
        ..Default::default()
    };
    Ok(Done::go(
        path(&visit.client.call("edit volume", request).await?),
        "Saved.",
    ))
}

async fn delete_form(visit: Visit) -> Result<Form> {
    let warning = "All data on the volume is lost. Its backups stay.";
    Ok(form(&get(&visit).await?, "Delete", "volume delete")
        .warning(warning)
        .danger())
}

async fn delete(visit: Visit) -> Result<Done> {
    let request = DeleteVolumeRequest {
        request_id: visit.request_id(),
        volume: visit.parameter("id"),
    };
    visit.client.call("delete volume", request).await?;
    Ok(Done::go("/volumes", "Deleted the volume."))
}
