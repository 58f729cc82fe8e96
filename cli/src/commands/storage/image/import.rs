//! `image import`: verifies an image locally, uploads the missing files and registers it.

mod kernel;
mod options;
mod volumes;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use nube_client::Client;
use nube_client::error::{Error, Exit, Result};
use nube_image::catalog::Release;
use nube_image::{DataDisk, Meter as _};
use nube_proto::v1::image_service_client::ImageServiceClient;
use nube_proto::v1::{
    Datasource, Firmware, Image, PreviewImageRequest, RegisterImageRequest, UploadBlobRequest,
    UploadBlobResponse, upload_blob_request,
};
use nube_types::limits::CHUNK_BYTES;
use tokio::io::AsyncReadExt;
use tokio::sync::mpsc;
use tokio::task::block_in_place;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::manifest::{Checked, MANIFEST, Manifest};
use crate::commands::App;
use crate::commands::storage::image::args::ImportOptions;
use crate::output::progress::{Meter, Progress, warn};

/// A dry run needs no cluster, so it waits only briefly for one.
const DRY_RUN_WAIT: Duration = Duration::from_secs(5);
/// Chunks read ahead of the network.
const QUEUE: usize = 4;
/// A slow link may take this long for one file; dead ones are noticed by pings.
const UPLOAD_MAX: Duration = Duration::from_secs(6 * 3600);

/// Imports a directory with `image.json` unchanged, and converts any other source. Returns the
/// registered image, even if it already existed.
pub async fn run(app: &App, source: String, mut options: ImportOptions) -> Result<Image> {
    options.check()?;
    // Check the client configuration before a conversion that takes minutes.
    let client = match app.client() {
        Err(error) if !options.dry_run => return Err(error),
        client => client.ok(),
    };
    // `--request-id` names one mutation, the image's registration, so no volumes can follow.
    options.boot_disk_only |= client
        .iter()
        .any(|client| client.allow_mutations(2).is_err());
    let progress = Progress::new();
    let dir = Path::new(&source);
    let (mut image, files, prepared) = if dir.join(MANIFEST).is_file() {
        options.refuse_for_manifests()?;
        let manifest = Manifest::read(dir)?;
        let image = manifest.image(options.name.clone())?;
        (image, block_in_place(|| manifest.check_files(dir))?, None)
    } else {
        let pipeline = options.for_pipeline(&source)?;
        let mut files = block_in_place(|| kernel::files(&options))?;
        let prepared = block_in_place(|| nube_image::prepare(&source, &pipeline, &progress))?;
        let mut image = prepared.image.clone();
        kernel::add(&mut image, &files, options.cmdline.as_deref())?;
        files.push(disk_of(&prepared));
        (image, files, Some(prepared))
    };
    if image.hardware.is_none() && options.devices.message().is_some() {
        return Err(Error::usage(
            "the options for devices are for VMs, and this is a container's image",
        ));
    }
    image.version = options.version.unwrap_or(image.version);
    let data_disks = prepared
        .as_ref()
        .map_or(&[][..], |prepared| &prepared.data_disks);
    let done = match (nube_proto::image::check(&image), client, options.dry_run) {
        (Err((field, rule)), ..) => Err(Error::failed(format!("the image's {field}: {rule}"))),
        (Ok(()), Some(client), false) => {
            send_all(&client, image, &files, data_disks, &progress).await
        }
        (Ok(()), Some(client), true) => dry_run(&client, image).await,
        (Ok(()), None, _) => Ok(image),
    };
    // After a dry run or a failure, downloaded layers stay cached for the next import.
    if let Some(prepared) = prepared.filter(|_| !options.dry_run) {
        prepared.finish(done.is_ok());
    }
    done
}

fn disk_of(prepared: &nube_image::Prepared) -> Checked {
    Checked {
        what: "disk",
        path: prepared.path.clone(),
        blob: prepared.image.disk.clone().unwrap_or_default(),
    }
}

/// Imports a vendor's image. `memory_mib` is the least that it boots with.
pub async fn release(
    client: &Client,
    release: Release,
    memory_mib: u64,
    progress: &Progress,
) -> Result<Image> {
    let prepared =
        block_in_place(|| nube_image::prepare(&release.url, &release.options, progress))?;
    let image = Image {
        version: release.version,
        memory_mib_min: memory_mib,
        ..prepared.image.clone()
    };
    let done = send(client, image, &[disk_of(&prepared)], progress).await;
    prepared.finish(done.is_ok());
    done
}

/// Runs the cluster's checks for a dry run. If the cluster does not answer, it only warns.
async fn dry_run(client: &Client, image: Image) -> Result<Image> {
    let checked = tokio::time::timeout(DRY_RUN_WAIT, preview(client, &image)).await;
    match checked {
        Ok(Ok(_)) => {}
        Ok(Err(error)) if error.exit() != Exit::Unavailable => return Err(error),
        _ => warn("the cloud does not answer: name and quota were not checked"),
    }
    Ok(image)
}

/// Runs the cluster's checks before the upload. Returns the image if it already exists.
async fn preview(client: &Client, wanted: &Image) -> Result<Option<Image>> {
    if let Some(stored) = existing(client, wanted).await? {
        return Ok(Some(stored));
    }
    let image = Some(wanted.clone());
    match client
        .call("import image", PreviewImageRequest { image })
        .await
    {
        // An older controller checks only when it registers.
        Err(error) if error.is_unimplemented() => Ok(None),
        answer => answer.map(|_| None),
    }
}

/// The container variant in the source's `container` subdirectory, if there is one. It gets its own
/// version, because a version identifies one image.
pub fn for_containers(source: &str, options: &ImportOptions) -> Option<(String, ImportOptions)> {
    let inside = Path::new(source).join("container");
    if !inside.join(MANIFEST).is_file() {
        return None;
    }
    let mut options = options.clone();
    options.version = options.version.map(|version| version + "+container");
    Some((inside.to_str()?.to_owned(), options))
}

async fn send_all(
    client: &Client,
    wanted: Image,
    files: &[Checked],
    data_disks: &[DataDisk],
    progress: &Progress,
) -> Result<Image> {
    let image = send(client, wanted, files, progress).await?;
    volumes::create_all(client, &image, data_disks, progress).await?;
    Ok(image)
}

/// Uploads the files that the cluster lacks and registers the image.
async fn send(
    client: &Client,
    wanted: Image,
    files: &[Checked],
    progress: &Progress,
) -> Result<Image> {
    let stored = preview(client, &wanted).await?;
    // Upload even if the image exists: its files may be missing after a restore.
    for file in files {
        let answer = upload(client, file, progress).await?;
        let how = if answer.existed {
            "already there"
        } else {
            "sent"
        };
        progress.print(&format!(
            "{}: {how}, {} bytes",
            file.what, file.blob.size_bytes
        ));
    }
    if let Some(stored) = stored {
        progress.print(&format!("{}: already there, identical", stored.name));
        return Ok(stored);
    }
    let request = RegisterImageRequest {
        request_id: client.request_id(),
        image: Some(wanted),
        ..Default::default()
    };
    client.call("register image", request).await
}

/// Returns the project's image with this name and version if it is identical. A different image is
/// a conflict, as is a new unversioned image under an existing name.
async fn existing(client: &Client, wanted: &Image) -> Result<Option<Image>> {
    let name = &wanted.name;
    let version = &wanted.version;
    let reference = match version.as_str() {
        "" => name.clone(),
        version => format!("{name}@{version}"),
    };
    let stored = match super::get(client, reference.clone()).await {
        Ok(stored) if stored.offered_by.is_empty() => stored,
        // Another project's image does not conflict.
        Ok(_) => return Ok(None),
        Err(error) if error.exit() == Exit::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    if same_content(&stored, wanted) {
        let devices = |image: &Image| image.hardware.unwrap_or_default().devices().ok();
        if devices(&stored) != devices(wanted) {
            warn(&format!(
                "`{reference}` keeps the hardware that it was imported with; for the one above, \
                 import it with a new --version"
            ));
        }
        return Ok(Some(stored));
    }
    let text = format!("an image `{reference}` exists and is a different one");
    Err(Error::new(Exit::Conflict, text).hint(format!(
        "make a newer version of it with --version, register under another name with --name, \
         or `cloudctl image delete {reference}`"
    )))
}

/// Compares all fields except those that the cluster assigns.
fn same_content(existing: &Image, wanted: &Image) -> bool {
    let mut stored = existing.clone();
    stored.id = wanted.id.clone();
    stored.project_id = wanted.project_id.clone();
    stored.created_at_ms = wanted.created_at_ms;
    stored.revision = wanted.revision;
    stored.stored_mib = wanted.stored_mib;
    stored.price_nanos_per_month = wanted.price_nanos_per_month;
    stored.public = wanted.public;
    // An earlier release stored no hints, and the minimum includes the disk's own size.
    stored.default_memory_mib = wanted.default_memory_mib;
    stored.default_vcpus = wanted.default_vcpus;
    stored.user_data_support = wanted.user_data_support;
    stored.disk_mib_min = wanted.disk_mib_min;
    stored.shared_with.clone_from(&wanted.shared_with);
    // An earlier release stored no hardware, and UEFI variables are never returned.
    stored.hardware = wanted.hardware;
    stored.uefi_variables = wanted.uefi_variables.clone();
    // An older controller leaves the firmware unset, which means BIOS.
    if stored.firmware() == Firmware::Unspecified {
        stored.set_firmware(Firmware::Bios);
    }
    // An older controller leaves the datasource unset, which means the seed.
    if stored.datasource() == Datasource::Unspecified {
        stored.set_datasource(Datasource::Seed);
    }
    stored == *wanted
}

async fn upload(
    client: &Client,
    file: &Checked,
    progress: &Progress,
) -> Result<UploadBlobResponse> {
    let meter = Arc::new(progress.bytes(file.what, file.blob.size_bytes));
    let send = |channel| {
        // Each attempt restarts from the first byte.
        let stream = chunks(file.clone(), Arc::clone(&meter));
        async move { ImageServiceClient::new(channel).upload_blob(stream).await }
    };
    client.slow(UPLOAD_MAX).retry("upload", send).await
}

fn chunks(file: Checked, meter: Arc<Meter>) -> ReceiverStream<UploadBlobRequest> {
    let (sender, queue) = mpsc::channel(QUEUE);
    tokio::spawn(async move {
        // A closed receiver means that the server needs no more data. A read error ends the stream
        // early, and the server reports the missing bytes.
        if let Err(error) = feed(&file, &sender, &meter).await {
            eprintln!("{}: {}", file.what, error.message());
        }
    });
    ReceiverStream::new(queue)
}

async fn feed(
    file: &Checked,
    sender: &mpsc::Sender<UploadBlobRequest>,
    meter: &Meter,
) -> std::result::Result<(), Status> {
    let message = |message| UploadBlobRequest {
        message: Some(message),
    };
    let first = message(upload_blob_request::Message::Blob(file.blob.clone()));
    if sender.send(first).await.is_err() {
        return Ok(());
    }
    let broken = |error: std::io::Error| Status::data_loss(error.to_string());
    let mut source = tokio::fs::File::open(&file.path).await.map_err(broken)?;
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut sent = 0;
    loop {
        let len = source.read(&mut buffer).await.map_err(broken)?;
        if len == 0 {
            return Ok(());
        }
        let data = Bytes::copy_from_slice(&buffer[..len]);
        let data = message(upload_blob_request::Message::Data(data));
        if sender.send(data).await.is_err() {
            return Ok(());
        }
        sent += len as u64;
        meter.set(sent);
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn only_content_decides_about_identity() {
        let wanted = Image {
            name: "micro".into(),
            cmdline: "quiet".into(),
            datasource: Datasource::Seed.into(),
            firmware: Firmware::Bios.into(),
            ..Image::default()
        };
        let mut there = Image {
            id: "img-1".into(),
            project_id: "p-1".into(),
            created_at_ms: 7,
            revision: 8,
            stored_mib: 19,
            price_nanos_per_month: 948_145,
            public: true,
            shared_with: vec!["bee".into()],
            ..wanted.clone()
        };
        assert!(same_content(&there, &wanted));
        there.set_datasource(Datasource::Unspecified);
        assert!(same_content(&there, &wanted));
        there.set_datasource(Datasource::Ec2);
        assert!(!same_content(&there, &wanted));
        there.set_datasource(Datasource::Seed);
        there.cmdline = "loud".into();
        assert!(!same_content(&there, &wanted));
    }

    #[tokio::test]
    async fn a_file_becomes_one_header_and_chunks() {
        use tokio_stream::StreamExt;
        let dir = super::super::manifest::test::sample();
        let path = dir.path().join("big");
        std::fs::write(&path, vec![7_u8; CHUNK_BYTES + 5]).expect("written");
        let file = Checked {
            what: "disk",
            path,
            blob: Default::default(),
        };
        let messages: Vec<_> = chunks(file, Arc::new(Progress::new().bytes("disk", 0)))
            .collect()
            .await;
        let sizes = messages.iter().map(|m| match &m.message {
            Some(upload_blob_request::Message::Data(data)) => data.len(),
            _ => 0,
        });
        assert_eq!(messages.len(), 3);
        assert!(sizes.clone().all(|len| len <= CHUNK_BYTES));
        assert_eq!(sizes.sum::<usize>(), CHUNK_BYTES + 5);
    }
}
