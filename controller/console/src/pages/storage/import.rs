//! Imports of images, from the catalog, a URL or a file.

use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures::{StreamExt, stream};
use nube_client::error::{Error, Result};
use nube_proto::v1::task_service_client::TaskServiceClient;
use nube_proto::v1::{GetCatalogRequest, ImportImageRequest, UploadImageRequest};
use tonic::Status;

use crate::action::Done;
use crate::pages::cluster::operation;
use crate::route::Route;
use crate::view::{Card, Choice, Control, Field, Form, Part};
use crate::visit::{Role, Visit};

const UPLOAD: &str = "/images/upload";
const UPLOAD_MAX: Duration = Duration::from_secs(6 * 3600);
const FORMATS: &str = "A disk (raw, qcow2, VMDK, VDI, VHD), an OVA, an installer ISO or a container archive, also compressed.";

pub fn routes() -> Vec<Route> {
    vec![
        Route::action("/images/pull", pull_form, import),
        Route::action("/images/import", url_form, import),
        Route::action(UPLOAD, upload_form, |_| async {
            Err(Error::failed("An upload needs JavaScript."))
        }),
        Route::upload("/images/upload/file", upload),
    ]
}

pub fn card(visit: &Visit) -> Card {
    let button = |label, path| visit.button(Role::Member, label, path);
    let text = "The catalog has the cloud images of common systems. `cloudctl image import` also \
                reads container registries.";
    Card::new("Add an image")
        .button(button("From the catalog", "/images/pull").primary())
        .button(button("From a URL", "/images/import"))
        .button(button("From a file", UPLOAD))
        .with(Part::text(text))
}

fn with_name(form: Form) -> Form {
    form.parent("Images", "/images").field(
        Field::text("name", "Name")
            .help("Empty takes it from the source.")
            .flag("--name"),
    )
}

fn with_options(form: Form) -> Form {
    with_name(form.summary(FORMATS))
        .field(Field::text("user", "Login user").advanced().flag("--user"))
        .field(
            Field::text("version", "Version")
                .advanced()
                .flag("--version"),
        )
        .field(
            Field::text("sha256", "SHA-256 of the file")
                .advanced()
                .flag("--sha256"),
        )
}

async fn pull_form(visit: Visit) -> Result<Form> {
    let request = GetCatalogRequest {};
    let images = visit.client.call("catalog", request).await?.images;
    let choices = images.iter().map(|image| {
        let label = if image.title.is_empty() {
            &image.name
        } else {
            &image.title
        };
        Choice::new(&image.name, label).with_system_mark()
    });
    let form = Form::new("Add an image from the catalog", "Add image", "image pull")
        .summary("It is downloaded from its vendor. Its storage is billed.");
    Ok(with_name(
        form.field(
            Field::new(Control::Radios, "source", "System")
                .choices(choices)
                .argument(),
        ),
    ))
}

async fn url_form(_: Visit) -> Result<Form> {
    let url = Field::text("source", "URL")
        .required()
        .example("https://example.com/disk.qcow2")
        .argument();
    Ok(with_options(
        Form::new("Import an image from a URL", "Import", "image import").field(url),
    ))
}

async fn upload_form(_: Visit) -> Result<Form> {
    let file = Field::new(Control::Upload, "file", "File")
        .help("Keep this page open until the file is sent.");
    Ok(with_options(
        Form::new("Import an image from a file", "Upload", "image import FILE").field(file),
    ))
}

fn request(visit: &Visit) -> ImportImageRequest {
    ImportImageRequest {
        request_id: visit.request_id(),
        source: visit.get("source"),
        name: visit.get("name"),
        version: visit.get("version"),
        user: visit.get("user"),
        sha256: visit.get("sha256"),
        ..Default::default()
    }
}

async fn import(visit: Visit) -> Result<Done> {
    let import = visit.client.call("import image", request(&visit)).await?;
    Ok(operation::started(&import))
}

/// Streams the request's body to the API as an image, and answers with the URL of the operation's
/// page. The token is that of the upload form.
async fn upload(visit: Visit, body: Body) -> Result<Response> {
    visit.check_upload_token(UPLOAD)?;
    let first = UploadImageRequest {
        import: Some(request(&visit)),
        size_bytes: visit.number("size")?.unwrap_or(0),
        ..Default::default()
    };
    // A read error just ends the stream. The import then fails and reports the missing bytes.
    let rest = tokio_stream::StreamExt::map_while(body.into_data_stream(), |data| {
        Some(UploadImageRequest {
            data: data.ok()?,
            ..Default::default()
        })
    });
    // The body can be read only once, so a retry fails.
    let mut parts = Some(stream::iter([first]).chain(rest));
    let send = move |link| -> futures::future::BoxFuture<'static, _> {
        let parts = parts.take().ok_or_else(|| {
            Status::failed_precondition("the upload was interrupted; reload the page")
        });
        Box::pin(async move { TaskServiceClient::new(link).upload_image(parts?).await })
    };
    let started = visit
        .client
        .without_deadline()
        .slow(UPLOAD_MAX)
        .retry("upload", send)
        .await?;
    Ok(visit.link(&operation::path(&started)).into_response())
}
