//! Fields that a release has added to the requests of earlier ones. An older controller would
//! ignore them, and so do something other than what was asked.

use nube_proto::rpc::{self, Rpc};
use nube_proto::v1;
use prost::Message;
use tonic::codegen::Bytes;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

use crate::Link;

/// A field's name, and the cluster version of the release that added it.
type Field = (&'static str, u32);

/// Returns an added field that is set in an encoded request for the method at `path`.
pub fn field(path: &str, request: &[u8]) -> Option<Field> {
    let method = path.rsplit('/').next()?;
    rpc::added_field(method, request).or_else(|| match method {
        "PreviewImage" => image_field(v1::PreviewImageRequest::decode(request).ok()?.image?),
        "RegisterImage" => image_field(v1::RegisterImageRequest::decode(request).ok()?.image?),
        "StartCopy" => copy_field(v1::StartCopyRequest::decode(request).ok()?.work?),
        _ => None,
    })
}

fn copy_field(work: v1::start_copy_request::Work) -> Option<Field> {
    use v1::start_copy_request::Work;
    match work {
        Work::Clone(inner) => rpc::added_field("CloneInstance", &inner.encode_to_vec()),
        Work::Snapshot(inner) => rpc::added_field("CreateSnapshot", &inner.encode_to_vec()),
        Work::Restore(inner) => rpc::added_field("RestoreSnapshot", &inner.encode_to_vec()),
        Work::Image(inner) => rpc::added_field("CreateImage", &inner.encode_to_vec()),
    }
}

/// Returns an image's field that has a new value. Being set is not enough, because an import also
/// names the default devices, which are those of 0.2.0.
fn image_field(mut image: v1::Image) -> Option<Field> {
    image
        .hardware
        .take_if(|hardware| hardware.devices().is_ok_and(|devices| devices.is_default()));
    if image.hardware.is_some() {
        return Some(("hardware", 2));
    }
    (image.datasource() == v1::Datasource::ConfigDrive).then_some(("datasource", 2))
}

/// Fails unless the controller at the other end of this very link knows the field.
pub(crate) async fn require(link: Link, (field, since): Field) -> Result<(), Status> {
    let answer = rpc::send(link, v1::WhoAmIRequest::PATH, Bytes::new()).await?;
    let answer = v1::WhoAmIResponse::decode(answer.into_inner());
    match answer
        .map_err(|error| Status::internal(error.to_string()))?
        .cluster_version_max
    {
        version_max if version_max >= since => Ok(()),
        _ => {
            let text = format!(
                "this cluster does not support `{field}` yet; ask the operator to upgrade all \
                 controllers to {}",
                env!("CARGO_PKG_VERSION")
            );
            // A controller that knows the field gives this reason until the others do too.
            let info = ErrorDetails::with_error_info("UPGRADE_PENDING", "nube", []);
            Err(Status::with_error_details(
                Code::FailedPrecondition,
                text,
                info,
            ))
        }
    }
}
