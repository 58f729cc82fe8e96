//! `image export`: writes an image's disk in a format for other clouds and hypervisors.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nube_client::Client;
use nube_client::error::{Context, Error, Exit, Result};
use nube_image::export::{self, Target};
use nube_image::{Format, Meter, Scratch};
use nube_proto::v1::image_service_client::ImageServiceClient;
use nube_proto::v1::{DiskFormat, DownloadImageRequest, Image};

use crate::commands::storage::image::args::ExportFormat;
use crate::output::progress::Progress;

/// A slow link may take this long; dead ones are noticed by pings.
const DOWNLOAD_MAX: Duration = Duration::from_secs(6 * 3600);

pub async fn run(
    client: &Client,
    image: Image,
    file: PathBuf,
    format: Option<ExportFormat>,
) -> Result<()> {
    let other = match image.disk_format() {
        DiskFormat::Rootfs | DiskFormat::Application => Some("is for containers"),
        DiskFormat::Cd => Some("is an installer disc"),
        _ => None,
    };
    if let Some(other) = other {
        let text = format!("`{}` {other}: it has no disk to write", image.name);
        return Err(Error::failed(text));
    }
    let format = format
        .or_else(|| format_from_extension(&file))
        .ok_or_else(|| {
            Error::usage("cannot infer the format from the file name")
                .hint("use --format qcow2, raw, vmdk, vdi, vhd or ova")
        })?;
    if file.exists() {
        let text = format!("`{}` exists", file.display());
        return Err(Error::new(Exit::Conflict, text).hint("name a new file"));
    }
    let progress = Progress::new();
    let scratch = Scratch::create()?;
    let stored = scratch.path().join("stored");
    download(client, &image, false, &stored, &progress).await?;
    let layer = image.layer.as_ref().map(|_| scratch.path().join("layer"));
    if let Some(layer) = &layer {
        download(client, &image, true, layer, &progress).await?;
    }
    if image.kernel.is_some() {
        progress.print("the kernel is not exported: elsewhere the disk needs its own boot loader");
    }
    let target = match format {
        ExportFormat::Qcow2 => Target::Disk(Format::Qcow2),
        ExportFormat::Raw => Target::Disk(Format::Raw),
        ExportFormat::Vmdk => Target::Disk(Format::Vmdk),
        ExportFormat::Vdi => Target::Disk(Format::Vdi),
        ExportFormat::Vhd => Target::Disk(Format::Vhd),
        ExportFormat::Ova => Target::Ova,
    };
    let files = (stored.as_path(), layer.as_deref());
    tokio::task::block_in_place(|| export::write(&image, files, target, &file, &progress))?;
    progress.print(&format!("{}: written", file.display()));
    Ok(())
}

fn format_from_extension(file: &Path) -> Option<ExportFormat> {
    match file.extension()?.to_str()?.to_ascii_lowercase().as_str() {
        "qcow2" => Some(ExportFormat::Qcow2),
        "raw" | "img" => Some(ExportFormat::Raw),
        "vmdk" => Some(ExportFormat::Vmdk),
        "vdi" => Some(ExportFormat::Vdi),
        "vhd" => Some(ExportFormat::Vhd),
        "ova" => Some(ExportFormat::Ova),
        _ => None,
    }
}

/// Downloads the disk or its layer. If a controller fails, resumes at the same offset from another.
async fn download(
    client: &Client,
    image: &Image,
    layer: bool,
    to: &Path,
    progress: &Progress,
) -> Result<()> {
    let blob = if layer { &image.layer } else { &image.disk };
    let blob = blob.clone().unwrap_or_default();
    let base = !layer && image.layer.is_some();
    let meter = &progress.bytes("download", blob.size_bytes);
    // The file and the number of bytes written to it outlive each attempt.
    let file = std::sync::Mutex::new((File::create(to).context("create a file")?, 0_u64));
    let file = std::sync::Arc::new(file);
    let fetch = |channel| {
        let file = file.clone();
        let id = image.id.clone();
        async move {
            let lock_file = || {
                file.lock()
                    .unwrap_or_else(std::sync::PoisonError::into_inner)
            };
            let (_, offset_bytes) = *lock_file();
            let request = DownloadImageRequest {
                image: id,
                offset_bytes,
                base,
                layer,
            };
            let mut service = ImageServiceClient::new(channel);
            let mut chunks = service.download_image(request).await?.into_inner();
            while let Some(chunk) = chunks.message().await? {
                let mut guard = lock_file();
                let (output, written_bytes) = &mut *guard;
                let written = output.write_all(&chunk.data);
                written.map_err(|error| tonic::Status::aborted(error.to_string()))?;
                *written_bytes += chunk.data.len() as u64;
                meter.set(*written_bytes);
            }
            Ok(tonic::Response::new(()))
        }
    };
    client.slow(DOWNLOAD_MAX).retry("download", fetch).await?;
    let (sha256, size) = tokio::task::block_in_place(|| nube_image::digest(to))?;
    match (sha256, size) == (blob.sha256, blob.size_bytes) {
        true => Ok(()),
        false => {
            Err(Error::failed("the download does not match the image's digest").hint("try again"))
        }
    }
}
