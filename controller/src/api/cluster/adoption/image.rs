//! Builds the record of an image that a host has and the state lacks.

use nube_proto::agent::v1::HeldInstance;
use nube_proto::v1;
use nube_state::cluster::version;
use nube_state::command::RegisterImage;
use nube_state::identity::child;
use nube_state::storage::image;
use nube_state::{DiskFormat, Image, State};
use nube_types::limits::IMAGE_DISK_BYTES_MAX;
use nube_types::{InstanceId, ProjectId};
use tonic::Status;

use crate::api::storage::image::{announced, validate_image};
use crate::wire::status;

/// Returns a new record for the image of a project's instance, or `None` if its host does not
/// describe the image or the cluster's version is too low. A child's parent gets the image, so that a
/// class pays for its template once.
pub fn from_host(
    state: &State,
    (project, id): (ProjectId, InstanceId),
    recorded_image: Option<&Image>,
    held: &HeldInstance,
) -> Result<Option<Image>, Status> {
    let reported = held.image.as_ref();
    let Some(reported) = reported.filter(|_| version::current(state) >= version::V4) else {
        return Ok(None);
    };
    let top_digest = match held.layer_sha256.is_empty() {
        true => &held.disk_sha256,
        false => &held.layer_sha256,
    };
    let disk_bytes = held.disk_mib.saturating_mul(1 << 20);
    let message = v1::Image {
        name: format!("adopted-{top_digest:.12}"),
        architecture: "x86_64".to_owned(),
        virtual_size_bytes: disk_bytes.min(IMAGE_DISK_BYTES_MAX),
        ..reported.clone()
    };
    let owner = child::payer(state, project);
    let base = validate_image(state, owner, Some(&message), announced)?;
    let layer = reported.layer.as_ref();
    let layer = layer
        .map(|layer| announced("image.layer", layer))
        .transpose()?;
    // A host does not tell the kinds of containers apart, and a rebuild keeps the kind.
    let was_application =
        recorded_image.is_some_and(|image| image.spec.disk_format == DiskFormat::Application);
    let command = RegisterImage {
        disk_format: match base.disk_format {
            DiskFormat::Rootfs if was_application => DiskFormat::Application,
            format => format,
        },
        // Only snapshots and clones have a layer, and their images end with their last user.
        clones_of: layer.is_some().then_some(id),
        layer,
        ..base
    };
    let record = image::new_record(state, &command);
    record
        .map(Some)
        .map_err(|refusal| status::from_refusal(&refusal))
}
