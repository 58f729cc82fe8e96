//! The image service. Clients upload blobs by digest and then register an image that uses them.

pub(crate) mod create;
mod offer;

use futures::StreamExt;
use nube_proto::v1;
use nube_proto::v1::image_service_server::ImageService;
use nube_state::cluster::version;
use nube_state::command::RegisterImage;
use nube_state::compute::hardware::Boot;
use nube_state::network::security_group::Protocol;
use nube_state::storage::image;
use nube_state::storage::image::{DeleteImageVersions, ExposedPort, Hints, UserDataSupport};
use nube_state::{
    Blob, Command, Datasource, DiskFormat, DiskUse, Firmware, Image, Kind, Outcome, State, label,
};
use nube_types::limits::{IMAGE_FILE_BYTES_MAX, IMAGE_PORTS_MAX};
use nube_types::{ImageId, Mib, ProjectId};
use tonic::{Request, Response, Status, Streaming};

use super::upload;
use crate::api::mutate::{self, Done, mutate};
use crate::api::{resolve, warning};
use crate::auth;
use crate::context::SharedContext;
use crate::replication;
use crate::wire::status::blob_status;
use crate::wire::{Reply, convert, field, page, status};

/// An image's minimum memory and disk are capped at this size, which is 1 PiB.
const MINIMUM_MIB_MAX: u64 = 1 << 30;

pub struct Service {
    pub context: SharedContext,
}

fn registered(done: &Done) -> Reply<v1::Image> {
    match done.outcome {
        Outcome::Image(id) => done.show(id, convert::priced_image),
        _ => Err(done.unexpected("registering an image")),
    }
}

/// Looks up a blob that this project has uploaded, and checks the stated size.
fn uploaded_blob(
    state: &State,
    project: ProjectId,
    field: &str,
    blob: &v1::Blob,
) -> Result<Blob, Status> {
    let sha256 = field::sha256(&format!("{field}.sha256"), &blob.sha256)?;
    let file = nube_state::storage::upload::owned(state, project, &sha256);
    let file = file.ok_or_else(|| {
        let text = format!("{field}: this project has no such file; upload it first");
        status::precondition("BLOB_MISSING", text)
    })?;
    if blob.size_bytes != 0 && blob.size_bytes != file.size_bytes {
        let rule = format!("the stored file has {} bytes", file.size_bytes);
        return Err(status::invalid(&format!("{field}.size_bytes"), rule));
    }
    Ok(file)
}

fn disk_format(image: &v1::Image) -> Result<DiskFormat, Status> {
    match v1::DiskFormat::try_from(image.disk_format) {
        Ok(v1::DiskFormat::Raw) => Ok(DiskFormat::Raw),
        Ok(v1::DiskFormat::Qcow2) => Ok(DiskFormat::Qcow2),
        Ok(v1::DiskFormat::Cd) if image.kernel.is_some() => {
            let rule = "not allowed: an installer disc has its own kernel";
            Err(status::invalid("image.kernel", rule))
        }
        Ok(v1::DiskFormat::Cd) => Ok(DiskFormat::Cd),
        Ok(v1::DiskFormat::Rootfs | v1::DiskFormat::Application) if image.kernel.is_some() => {
            let rule = "not allowed: containers use the host's kernel";
            Err(status::invalid("image.kernel", rule))
        }
        Ok(v1::DiskFormat::Rootfs) => Ok(DiskFormat::Rootfs),
        Ok(v1::DiskFormat::Application) => Ok(DiskFormat::Application),
        _ => {
            let rule = "raw, qcow2, rootfs, application or cd, always named";
            Err(status::invalid("image.disk_format", rule))
        }
    }
}

/// Validates a blob that has not been uploaded yet.
pub(crate) fn announced(field: &str, blob: &v1::Blob) -> Result<Blob, Status> {
    if !(1..=IMAGE_FILE_BYTES_MAX).contains(&blob.size_bytes) {
        let rule = format!("1 to {IMAGE_FILE_BYTES_MAX}");
        return Err(status::invalid(&format!("{field}.size_bytes"), rule));
    }
    Ok(Blob {
        sha256: field::sha256(&format!("{field}.sha256"), &blob.sha256)?,
        size_bytes: blob.size_bytes,
    })
}

/// Converts the image's hints. They only improve defaults, so they are dropped if the cluster
/// version cannot store them.
fn hints(state: &State, image: &v1::Image) -> Option<Hints> {
    let hints = Hints {
        memory: Mib(image.default_memory_mib),
        vcpus: image.default_vcpus,
        user_data: match image.user_data_support() {
            v1::UserDataSupport::Unspecified => None,
            v1::UserDataSupport::None => Some(UserDataSupport::None),
            v1::UserDataSupport::Scripts => Some(UserDataSupport::Scripts),
            v1::UserDataSupport::CloudInit => Some(UserDataSupport::CloudInit),
        },
        keeps_interface_name: version::current(state) >= version::V3,
    };
    (version::current(state) >= version::IMAGE_HINTS).then_some(hints)
}

/// Waits until a new cluster has raised its version, which takes a second or two after its start.
///
/// An image registered before that would lack its hints for good. An upgrade may take days, so an
/// older cluster does not wait.
async fn wait_for_hints(context: &SharedContext) {
    const NEW_CLUSTER_AGE_MS: u64 = 5_000;
    const POLL_EVERY_MS: u64 = 100;
    for _ in 0..NEW_CLUSTER_AGE_MS / POLL_EVERY_MS {
        let state = context.views.now();
        let age_ms =
            |cluster: nube_state::Cluster| state.time.0.saturating_sub(cluster.created_at.0);
        let is_new = state.cluster.map_or(0, age_ms) < NEW_CLUSTER_AGE_MS;
        if !is_new || version::current(&state) >= version::MAX {
            return;
        }
        tokio::time::sleep(std::time::Duration::from_millis(POLL_EVERY_MS)).await;
    }
}

/// Validates an image and builds its registration. `file` checks each of the image's files.
pub(crate) fn validate_image(
    state: &State,
    project: ProjectId,
    image: Option<&v1::Image>,
    file: impl Fn(&str, &v1::Blob) -> Result<Blob, Status>,
) -> Result<RegisterImage, Status> {
    let image = image.ok_or_else(|| status::invalid("image", "required"))?;
    let invalid = |(field, rule)| status::invalid(&format!("image.{field}"), rule);
    nube_proto::image::check(image).map_err(invalid)?;
    let optional = |field, blob: &Option<v1::Blob>| blob.as_ref().map(|blob| file(field, blob));
    let boot = Boot {
        devices: image
            .hardware
            .unwrap_or_default()
            .devices()
            .map_err(invalid)?,
        uefi_variables: image.uefi_variables.to_vec(),
        tpm_state: Vec::new(),
    };
    Ok(RegisterImage {
        project,
        id: ImageId(rand::random()),
        name: field::name("image.name", &image.name)?,
        version: image.version.clone(),
        architecture: image.architecture.clone(),
        user: image.user.clone(),
        disk: file("image.disk", &image.disk.clone().unwrap_or_default())?,
        disk_format: disk_format(image)?,
        virtual_size_bytes: image.virtual_size_bytes,
        kernel: optional("image.kernel", &image.kernel).transpose()?,
        initrd: optional("image.initrd", &image.initrd).transpose()?,
        cmdline: image.cmdline.clone(),
        memory_min: Mib(image.memory_mib_min.min(MINIMUM_MIB_MAX)),
        disk_min: Mib(image.disk_mib_min.min(MINIMUM_MIB_MAX)),
        datasource: match image.datasource() {
            v1::Datasource::Unspecified | v1::Datasource::Seed => Datasource::Seed,
            v1::Datasource::Ec2 => Datasource::Ec2,
            v1::Datasource::Nocloud => Datasource::NoCloud,
            v1::Datasource::NocloudNet => Datasource::NoCloudNet,
            v1::Datasource::ConfigDrive => Datasource::ConfigDrive,
        },
        firmware: match image.firmware() {
            v1::Firmware::Unspecified | v1::Firmware::Bios => Firmware::Bios,
            v1::Firmware::Uefi => Firmware::Uefi,
        },
        clones_of: None,
        exposed_ports: exposed_ports(&image.exposed_ports)?,
        disk_use: DiskUse::Unknown,
        hints: hints(state, image),
        layer: None,
        boot: boot.unless_default(),
        memory: None,
    })
}

/// Builds the registration of an image whose files the project has uploaded.
pub(crate) fn registration(
    state: &State,
    project: ProjectId,
    image: Option<&v1::Image>,
) -> Result<RegisterImage, Status> {
    validate_image(state, project, image, |field, blob| {
        uploaded_blob(state, project, field, blob)
    })
}

fn exposed_ports(texts: &[String]) -> Result<Vec<ExposedPort>, Status> {
    let field = "image.exposed_ports";
    if texts.len() > IMAGE_PORTS_MAX {
        return Err(status::invalid(field, format!("{IMAGE_PORTS_MAX} at most")));
    }
    let parse = |text: &String| {
        let (port, protocol) = text.split_once('/')?;
        let protocol = match protocol {
            "tcp" => Protocol::Tcp,
            "udp" => Protocol::Udp,
            _ => return None,
        };
        let port = nube_types::port::parse(port).ok()?;
        Some(ExposedPort { protocol, port })
    };
    let ports = texts.iter().map(parse).collect::<Option<_>>();
    ports.ok_or_else(|| status::invalid(field, "as 8080/tcp or 53/udp"))
}

/// Deletes one version, or all of them with `all_versions`.
fn delete(
    state: &State,
    image: &Image,
    change: &v1::DeleteImageRequest,
) -> Result<Command, Status> {
    let project = image.spec.project;
    let id = image.id;
    let name = image.name();
    if change.all_versions {
        let versions = DeleteImageVersions { project, image: id };
        return Ok(Command::DeleteImageVersions(versions));
    }
    let count = image::versions(state, project, name).count();
    if count > 1 && !offer::names_version(&change.image) {
        let newest = &image.spec.version;
        let text = format!(
            "image `{name}` has {count} versions: say which one, as `{name}@{newest}`, or all"
        );
        return Err(status::precondition("SEVERAL_VERSIONS", text));
    }
    Ok(Command::DeleteImage(project, id))
}

#[tonic::async_trait]
impl ImageService for Service {
    type DownloadImageStream = crate::wire::stream::BoxStream<v1::DownloadImageResponse>;

    async fn upload_blob(
        &self,
        request: Request<Streaming<v1::UploadBlobRequest>>,
    ) -> Reply<v1::UploadBlobResponse> {
        let caller = auth::caller(&request)?;
        let stored = upload::receive(&self.context, &caller, request.into_inner()).await?;
        Ok(Response::new(stored))
    }

    async fn register_image(&self, request: Request<v1::RegisterImageRequest>) -> Reply<v1::Image> {
        let (permit, change) = mutate::take(request)?;
        let change = change.reviewed_by(warning::review_registered_image);
        wait_for_hints(&self.context).await;
        let register = |state: &State| {
            registration(state, permit.project, change.image.as_ref()).map(Command::RegisterImage)
        };
        registered(&mutate(&self.context, &change, &permit, register).await?)
    }

    async fn preview_image(
        &self,
        request: Request<v1::PreviewImageRequest>,
    ) -> Reply<v1::PreviewImageResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let command = validate_image(&state, caller.project, message.image.as_ref(), announced)?;
        image::preview(&state, &command).map_err(|refusal| status::from_refusal(&refusal))?;
        warning::if_host_key_is_ignored(&command);
        Ok(Response::new(v1::PreviewImageResponse {}))
    }

    async fn create_image(&self, request: Request<v1::CreateImageRequest>) -> Reply<v1::Image> {
        let (permit, change) = mutate::take(request)?;
        let change = change.reviewed_by(warning::review_created_image);
        registered(&create::create(&self.context, &permit, &change).await?)
    }

    async fn get_image(&self, request: Request<v1::GetImageRequest>) -> Reply<v1::Image> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let image = resolve::image(&state, caller.project, &message.image)?;
        let image = convert::image_for(&state, image, caller.project);
        Ok(Response::new(image))
    }

    async fn list_images(
        &self,
        request: Request<v1::ListImagesRequest>,
    ) -> Reply<v1::ListImagesResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        // A filter must not reveal the labels of another project's image.
        let is_visible = |image: &&nube_state::Image| match message.labels.is_empty() {
            true => image.is_for(&state, caller.project),
            false => image.spec.project == caller.project && !image.deleted,
        };
        let images = state.images.iter().filter(is_visible);
        let images =
            images.filter(|image| label::selects(&state, Kind::Image, image.id.0, &message.labels));
        let show = |image: &_| convert::image_for(&state, image, caller.project);
        page::list(&message, &state, images, |image| image.id, show)
    }

    async fn download_image(
        &self,
        request: Request<v1::DownloadImageRequest>,
    ) -> Reply<Self::DownloadImageStream> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let image = resolve::own_image(&state, caller.project, &message.image)?;
        // An image with a layer has two files, and the request must choose exactly one of them.
        let disk = match (&image.spec.layer, message.base, message.layer) {
            (None, _, false) | (Some(_), true, false) => &image.spec.disk,
            (Some(layer), false, true) => layer,
            (None, _, true) => return Err(status::invalid("layer", "this image has none")),
            (Some(_), ..) => {
                let rule = "this image has a layer; download `base` and `layer` one by one, \
                            or use a newer `cloudctl image export`";
                return Err(status::invalid("layer", rule));
            }
        };
        let file = replication::read(&self.context, &disk.sha256, message.offset_bytes).await;
        let file = file.map_err(|error| blob_status("image.disk", &error))?;
        let answer = |data| v1::DownloadImageResponse { data };
        let chunks = file.map(move |chunk| chunk.map(answer));
        Ok(Response::new(Box::pin(chunks)))
    }

    async fn delete_image(
        &self,
        request: Request<v1::DeleteImageRequest>,
    ) -> Reply<v1::DeleteImageResponse> {
        let (permit, change) = mutate::take(request)?;
        offer::read_newest(&self.context, &change.image).await?;
        let delete = |state: &State| {
            let image = resolve::own_image(state, permit.project, &change.image)?;
            delete(state, image, &change)
        };
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteImageResponse {}))
    }

    async fn set_image_public(
        &self,
        request: Request<v1::SetImagePublicRequest>,
    ) -> Reply<v1::Image> {
        let (permit, change) = mutate::take(request)?;
        let offer = offer::Offer {
            image: &change.image,
            with: None,
            offered: change.public,
            to_children: false,
        };
        registered(&offer::change(&self.context, &permit, &change, offer).await?)
    }

    async fn set_image_share(
        &self,
        request: Request<v1::SetImageShareRequest>,
    ) -> Reply<v1::Image> {
        let (permit, change) = mutate::take(request)?;
        let with = match (change.children, change.project.as_str()) {
            (true, "") => None,
            (true, _) => return Err(status::invalid("project", "leave it out with `children`")),
            (false, name) => Some(field::name("project", name)?),
        };
        let offer = offer::Offer {
            image: &change.image,
            with,
            to_children: change.children,
            offered: change.shared,
        };
        registered(&offer::change(&self.context, &permit, &change, offer).await?)
    }
}
