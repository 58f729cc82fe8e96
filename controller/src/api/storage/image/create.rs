//! Creates an image from an instance's disk. The host copies the disk and sends it over an agent
//! stream. The controller stores the blob and commits one log entry.
//!
//! Nothing needs cleanup before that entry. If the host, controller or client fails, the stream
//! closes and each side discards its partial work.

use std::sync::Arc;

use futures::{FutureExt, StreamExt};
use nube_proto::agent::v1::{DiskCopied, DiskTarget, open_stream};
use nube_proto::{machine, v1};
use nube_state::cluster::version;
use nube_state::command::RegisterImage;
use nube_state::compute::hardware;
use nube_state::compute::instance::admission::{self, Action};
use nube_state::storage::image;
use nube_state::storage::image::Firmware;
use nube_state::storage::{restore, volume};
use nube_state::{Blob, Command, DiskFormat, Image, Instance, State};
use nube_types::ImageId;
use nube_types::ability::Ability;
use nube_types::limits::IMAGE_FILE_BYTES_MAX;
use tonic::Status;

use crate::agents::{desired, facts};
use crate::api::compute::stream;
use crate::api::mutate::{self, Change, Done, mutate};
use crate::api::storage::upload;
use crate::api::warning;
use crate::auth::{Caller, Permit};
use crate::context::{Context, SharedContext};
use crate::sessions::attach::{Attached, FromGuest, Up};
use crate::wire::{field, status};

/// Creates the image, or returns the stored outcome of a retried request.
pub(super) async fn create(
    context: &SharedContext,
    permit: &Permit,
    change: &Change<v1::CreateImageRequest>,
) -> Result<Done, Status> {
    let name = field::name("name", &change.name)?;
    let version = field::printable(
        "version",
        &change.version,
        nube_proto::image::VERSION_BYTES_MAX,
    )?;
    // Do not copy the disk for a retried request.
    if let Some(done) = mutate::remembered(context, change, permit).await? {
        return Ok(done);
    }
    let state = context.views.now();
    let instance = stream::find(context, permit.project, &change.instance).await?;
    image::edition(&state, permit.project, &name, &version)
        .map_err(|refusal| status::from_refusal(&refusal))?;
    // A dry run ends before the copy, so it has no result to review.
    warning::if_volumes_are_left_out(&state, instance.id, "image");
    let command = RegisterImage {
        name,
        version,
        ..of_disk(context, &state, (permit, change), instance, false).await?
    };
    let register = |_: &State| {
        let mut command = command.clone();
        command.id = ImageId(rand::random());
        Ok(Command::RegisterImage(command))
    };
    mutate(context, change, permit, register).await
}

/// Copies the disk and describes it as an image with the boot settings of the instance's image.
/// With `incremental`, the copy is a layer if every host can use one.
pub(in crate::api) async fn of_disk<T: Sync>(
    context: &SharedContext,
    state: &State,
    (permit, change): (&Permit, &Change<T>),
    instance: Instance,
    incremental: bool,
) -> Result<RegisterImage, Status> {
    let source = Source::check(state, instance, incremental)?;
    change.end_dry_run()?;
    let caller = permit.caller();
    let _share = take_upload_share(context, &caller)?;
    source.keep_files(context, &caller).await?;
    let copying = copy_disk(
        Arc::clone(context),
        caller.clone(),
        source.instance.clone(),
        source.is_layer,
    );
    let (disk, copied) = while_permitted(context, caller, copying).await?;
    Ok(source.image(state, disk, &copied))
}

/// Counts a copy against the caller's limit on concurrent uploads while the result lives.
pub(in crate::api) fn take_upload_share(
    context: &Context,
    caller: &Caller,
) -> Result<impl Sized + use<>, Status> {
    let share = context.blobs.uploads.take(caller.actor.clone());
    share.ok_or_else(|| status::too_many("uploads"))
}

/// Awaits work that may take long, and drops it if the caller loses its permission meanwhile.
pub(in crate::api) async fn while_permitted<T: Send + 'static>(
    context: &SharedContext,
    caller: Caller,
    work: impl Future<Output = Result<T, Status>> + Send + 'static,
) -> Result<T, Status> {
    let mut guarded = stream::guarded(Arc::clone(context), caller, work.into_stream().boxed());
    guarded.next().await.ok_or_else(lost)?
}

/// An instance whose disk can be copied.
#[derive(Clone)]
pub(in crate::api) struct Source {
    pub instance: Instance,
    image: Image,
    /// The copy holds only what differs from the disk of `image`.
    pub is_layer: bool,
}

impl Source {
    pub fn check(state: &State, instance: Instance, incremental: bool) -> Result<Self, Status> {
        let image = check(state, &instance)?;
        if crate::placement::shutdown::cannot_wake(state, &instance) {
            let name = &instance.name;
            let text = format!(
                "`{name}` sleeps, and its host has no room to wake it for the copy; try again once \
                 `cloudctl wake {name}` has succeeded, or take a backup, which needs no room"
            );
            return Err(status::precondition("CONFLICT", text));
        }
        // A VM's root volume has all of the image's data, so it has no layer to copy.
        let is_flat = !image.is_for_containers() && volume::root_of(state, instance.id).is_some();
        let is_layer = incremental
            && !is_flat
            && image.spec.disk_format != DiskFormat::Cd
            && version::current(state) >= 1
            && state
                .hosts()
                .all(|node| node.can(Ability::KeepsVolumes) || node.facts.drivers.is_empty());
        Ok(Self {
            instance,
            image,
            is_layer,
        })
    }

    /// Returns the files that the copy takes over from the instance's image.
    pub fn inherited_files(&self) -> impl Iterator<Item = &Blob> {
        let spec = &self.image.spec;
        let base = self.is_layer.then_some(&spec.disk);
        spec.kernel.iter().chain(&spec.initrd).chain(base)
    }

    /// Keeps the image's files, because the owner may delete the instance and its image during the copy.
    pub async fn keep_files(&self, context: &Context, caller: &Caller) -> Result<(), Status> {
        for file in self.inherited_files() {
            upload::note(context, caller, file, false).await?;
        }
        Ok(())
    }

    /// Describes a copy of the disk as an image with the boot settings of the instance's image.
    pub fn image(&self, state: &State, disk: Blob, copied: &DiskCopied) -> RegisterImage {
        let source = self.image.spec.clone();
        let boot = hardware::boot_of(state, &self.instance);
        let mut boot = boot.updated(facts::uefi_variables(state, &copied.uefi_variables), &[]);
        let is_uefi = boot.devices.is_uefi(source.firmware == Firmware::Uefi);
        if !is_uefi {
            boot.uefi_variables.clear();
        }
        // A layer keeps the source image's disk as its base. A full copy replaces that disk.
        let (disk, disk_format, layer) = match (self.is_layer, self.image.is_for_containers()) {
            (true, _) => (source.disk.clone(), source.disk_format, Some(disk)),
            // The archive has the same format as the container's original image.
            (false, true) => (disk, source.disk_format, None),
            (false, false) => (disk, DiskFormat::Qcow2, None),
        };
        RegisterImage {
            id: ImageId(rand::random()),
            project: self.instance.project,
            disk,
            disk_format,
            layer,
            virtual_size_bytes: copied.virtual_size_bytes,
            clones_of: None,
            disk_use: facts::disk_use(copied.disk_use()),
            boot: boot.unless_default(),
            firmware: if is_uefi {
                Firmware::Uefi
            } else {
                Firmware::Bios
            },
            cmdline: machine::cmdline_of_copies(&source.cmdline),
            // The memory of the instance's image goes only with that image's disk.
            memory: None,
            ..source
        }
    }
}

/// Fails before the copy if the operation cannot succeed.
fn check(state: &State, instance: &Instance) -> Result<Image, Status> {
    let is_copyable = match version::current(state) >= version::V3 {
        true if volume::root_of(state, instance.id).is_some() => {
            restore::check_host(state, instance)
        }
        _ => volume::attach::check_own_disk(state, instance),
    };
    is_copyable.map_err(|refusal| status::from_refusal(&refusal))?;
    let node = state.nodes.get(&instance.node);
    if !node.is_some_and(|node| node.reachable) {
        let text = format!(
            "the host of instance `{}` does not answer: its disk cannot be read before it is back",
            instance.name
        );
        return Err(status::precondition("HOST_UNREACHABLE", text));
    }
    admission::check(state, instance, Action::Copy)
        .map_err(|refusal| status::from_refusal(&refusal))?;
    let source = state.images.get(&instance.image).cloned();
    source.ok_or_else(|| status::fault("creating an image", &"the instance's image is gone"))
}

/// Returns the error for a stream that the instance's host ended too early.
pub(in crate::api) fn lost() -> Status {
    Status::unavailable("the instance's host was lost; try again")
}

/// Has the host copy the disk, and stores the copy. Also returns the host's report on the copy.
pub(in crate::api) async fn copy_disk(
    context: SharedContext,
    caller: Caller,
    instance: Instance,
    layer: bool,
) -> Result<(Blob, DiskCopied), Status> {
    let kind = open_stream::Kind::Disk(DiskTarget {
        placement_epoch: instance.epoch.0,
        layer,
        image_digests: desired::image_digests(&context.views.now(), &instance),
    });
    // Keep `down` until the end: the host aborts the copy when it closes.
    let Attached { mut up, down } = stream::open(&context, &instance, kind, 0).await?;
    let received = receive(&context, &caller, &instance, &mut up).await?;
    drop(down);
    Ok(received)
}

/// Returns the next message of a host that copies the instance, or the reason why it does not.
pub(in crate::api) async fn next_message(
    instance: &Instance,
    up: &mut Up,
) -> Result<FromGuest, Status> {
    match up.next().await.ok_or_else(lost)?? {
        FromGuest::Failed(reason) => {
            let text = format!("the disk of `{}` was not copied: {reason}", instance.name);
            Err(status::precondition("DISK_NOT_COPIED", text))
        }
        message => Ok(message),
    }
}

/// Stores the next file that a host sends, and returns it with the host's report on it.
pub(in crate::api) async fn receive(
    context: &Context,
    caller: &Caller,
    instance: &Instance,
    up: &mut Up,
) -> Result<(Blob, DiskCopied), Status> {
    let FromGuest::Copied(copied) = next_message(instance, up).await? else {
        return Err(lost());
    };
    let blob = Blob {
        sha256: field::sha256("sha256", &copied.sha256)?,
        size_bytes: copied.size_bytes,
    };
    if copied.size_bytes > IMAGE_FILE_BYTES_MAX {
        let text = format!("an image file has at most {IMAGE_FILE_BYTES_MAX} bytes");
        return Err(status::precondition("DISK_NOT_COPIED", text));
    }

    // Another file may follow, so the data ends by its size.
    let data = futures::stream::try_unfold((up, blob.size_bytes), async |(up, left_bytes)| {
        if left_bytes == 0 {
            return Ok(None);
        }
        match up.next().await.ok_or_else(lost)?? {
            FromGuest::Data(data) => {
                let left_bytes = left_bytes.saturating_sub(data.len() as u64);
                Ok(Some((data, (up, left_bytes))))
            }
            _ => Err(lost()),
        }
    });
    // Like an upload, the blob counts against the project's quota before its data arrives.
    upload::take(context, caller, &blob, data).await?;
    Ok((blob, copied))
}
