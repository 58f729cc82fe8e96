//! Chooses the image version for a launch when one name has both VM and container versions.

use nube_proto::v1;
use nube_state::storage::image;
use nube_state::storage::snapshot::memory::{self, Memory};
use nube_state::{Image, State, Volume};
use nube_types::{ImageId, ProjectId};
use tonic::Status;

use crate::api::resolve;
use crate::wire::{field, status};

/// Resolves the image of a launch.
///
/// Without an explicit kind, the instance type decides. Otherwise VM versions are preferred, even
/// over newer container versions, so that no caller gets a container by accident.
pub fn image<'a>(
    state: &'a State,
    project: ProjectId,
    request: &v1::LaunchInstancesRequest,
) -> Result<&'a Image, Status> {
    if !request.boot_volume.is_empty() {
        return boot_volume_image(state, project, request);
    }
    let named = &request.image;
    let resolved = resolve::image(state, project, named)?;
    let wants_container = match v1::InstanceKind::try_from(request.kind) {
        Ok(v1::InstanceKind::Unspecified) => None,
        Ok(v1::InstanceKind::Machine) => Some(false),
        Ok(v1::InstanceKind::Container) => Some(true),
        _ => return Err(status::invalid("kind", "machine or container")),
    };
    let size = state
        .instance_types
        .get(&field::type_or_alias(state, &request.instance_type));
    let wanted = wants_container.unwrap_or_else(|| size.is_some_and(|size| size.for_containers));
    let fitting = image::candidates(state, project, &resolve::image_reference(named))
        .into_iter()
        .filter(|image| image.is_for_containers() == wanted)
        .max_by_key(|image| (image.spec.project == project, image.edition));
    match (fitting, wants_container) {
        // Without an explicit kind, do not switch to an image of another project.
        (Some(image), None) if image.spec.project != resolved.spec.project => Ok(resolved),
        (Some(image), _) => Ok(image),
        (None, None) => Ok(resolved),
        (None, Some(_)) => {
            let (has, lacks) = match wanted {
                true => ("VMs", "containers"),
                false => ("containers", "VMs"),
            };
            let rule = format!("image `{named}` is for {has}, and has no version for {lacks}");
            Err(status::invalid("kind", rule))
        }
    }
}

fn boot_volume_image<'a>(
    state: &'a State,
    project: ProjectId,
    request: &v1::LaunchInstancesRequest,
) -> Result<&'a Image, Status> {
    if !request.image.is_empty() {
        return Err(status::invalid(
            "image",
            "a boot volume has its own image; leave it out",
        ));
    }
    let volume: &Volume = resolve::owned(state, project, &request.boot_volume)?;
    let image = volume.image.and_then(|id| state.images.get(&id));
    image.ok_or_else(|| {
        let text = format!(
            "volume `{}` is not bootable; create one with `cloudctl volume create NAME --image IMAGE`",
            volume.name
        );
        status::precondition("CONFLICT", text)
    })
}

/// Returns the memory that the launch resumes, if it asks for that.
pub(super) fn saved_memory<'a>(
    project: ProjectId,
    request: &v1::LaunchInstancesRequest,
    image: &'a Image,
) -> Result<Option<&'a Memory>, Status> {
    if !request.resume_memory {
        return Ok(None);
    }
    let memory =
        memory::for_launch(image, project).map_err(|refusal| status::from_refusal(&refusal))?;
    if !request.user_data.is_empty() {
        return Err(status::invalid(
            "user_data",
            "a guest that resumes does not run it; leave it out",
        ));
    }
    crate::api::storage::snapshot::capture::warn_of_shared_secrets();
    Ok(Some(memory))
}

/// Returns the name of the launch's type, which is empty for the image's default.
pub(super) fn type_name<'a>(
    request: &'a v1::LaunchInstancesRequest,
    memory: Option<&'a Memory>,
) -> &'a str {
    match memory {
        Some(memory) if request.instance_type.is_empty() => &memory.instance_type,
        _ => &request.instance_type,
    }
}

/// The name that `apply` resolves again: the caller's, or a fully qualified one if the caller's
/// would resolve to another version.
pub(super) fn reference(
    state: &State,
    project: ProjectId,
    named: &str,
    image: &Image,
) -> Option<String> {
    if named.is_empty() || named.parse::<ImageId>().is_ok() {
        return None;
    }
    let meant = image::find(state, project, named);
    if meant.is_some_and(|meant| meant.id == image.id) {
        return Some(named.to_owned());
    }
    let owner = &state.projects.get(&image.spec.project)?.name;
    let name = image.name();
    let version = &image.spec.version;
    Some(format!("{owner}/{name}@{version}"))
}

#[cfg(test)]
mod test {
    use nube_state::command::RegisterImage;
    use nube_state::{Command, DiskFormat};

    use super::*;
    use crate::fixture::{ClusterFixture, PROJECT};

    /// A fixture whose image `micro` has VM and container versions.
    fn cluster() -> ClusterFixture {
        let mut cluster = ClusterFixture::new();
        let first = cluster.state.images.iter().next().expect("an image");
        let first = first.spec.clone();
        for (id, version, disk_format) in [
            (2, "2", DiskFormat::Qcow2),
            (3, "2+container", DiskFormat::Rootfs),
        ] {
            cluster.done(Command::RegisterImage(RegisterImage {
                id: ImageId(id),
                version: version.to_owned(),
                disk_format,
                ..first.clone()
            }));
        }
        cluster
    }

    fn launch(image: &str, kind: v1::InstanceKind, size: &str) -> v1::LaunchInstancesRequest {
        v1::LaunchInstancesRequest {
            image: image.to_owned(),
            kind: kind.into(),
            instance_type: size.to_owned(),
            ..v1::LaunchInstancesRequest::default()
        }
    }

    #[test]
    fn kind_or_type_chooses_and_vms_come_first() {
        use v1::InstanceKind::{Application, Container, Machine, Unspecified};
        let cluster = cluster();
        let means = |image: &str, kind, size: &str| {
            let resolved = super::image(&cluster.state, PROJECT, &launch(image, kind, size))?;
            // `apply` must resolve the reference to the same image.
            let named = reference(&cluster.state, PROJECT, image, resolved);
            let named = named.expect("a name, not an id");
            let applied = image::find(&cluster.state, PROJECT, &named).map(|image| image.id);
            assert_eq!(applied, Some(resolved.id), "{named}");
            Ok::<u64, Status>(resolved.id.0)
        };
        for (name, kind, size, id) in [
            ("micro", Unspecified, "", 2),
            ("micro", Unspecified, "c1.micro", 3),
            ("micro", Unspecified, "n1.micro", 2),
            ("micro", Machine, "", 2),
            ("micro", Container, "", 3),
            ("micro@2+container", Unspecified, "", 3),
            ("micro@", Machine, "", 1),
        ] {
            let resolved = means(name, kind, size).expect(name);
            assert_eq!(resolved, id, "{name} {kind:?} {size}");
        }
        let refused = means("micro@2", Container, "").expect_err("for VMs");
        assert!(refused.message().contains("is for VMs"), "{refused}");
        let refused = means("micro@2+container", Machine, "").expect_err("for containers");
        assert!(refused.message().contains("is for containers"), "{refused}");
        let refused = means("micro", Application, "").expect_err("no such choice");
        assert_eq!(refused.message(), "kind: machine or container");
    }
}
