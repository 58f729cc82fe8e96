//! The snapshot service. Creating a snapshot copies the instance's disk, as for an image, and
//! commits one log entry. To restore, the host first fetches the blob, and then one log entry gives
//! the instance a new placement.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use nube_proto::agent::v1::{FilesTarget, open_stream};
use nube_proto::v1;
use nube_proto::v1::snapshot_service_server::SnapshotService;
use nube_state::command::RegisterImage;
use nube_state::storage::snapshot::{self, CreateSnapshot};
use nube_state::{Command, DesiredState, Image, Instance, Kind, Refusal, Snapshot, State, label};
use nube_types::{ImageId, ProjectId, SnapshotId};
use tonic::{Request, Response, Status};

use super::image::create;
use crate::agents::desired;
use crate::api::compute::{instance, stream};
use crate::api::mutate::{self, Done, mutate};
use crate::api::resolve;
use crate::api::warning;
use crate::auth;
use crate::context::SharedContext;
use crate::sessions::attach::{Attached, FromGuest};
use crate::wire::{Reply, convert, field, page, status};

pub struct Service {
    pub context: SharedContext,
}

/// Long enough for a host to fetch a large blob.
const FETCH_MAX: Duration = Duration::from_secs(3600);

fn find<'a>(state: &'a State, project: ProjectId, reference: &str) -> Result<&'a Snapshot, Status> {
    resolve::owned(state, project, reference)
}

fn created_snapshot(done: &Done) -> Reply<v1::Snapshot> {
    done.show(SnapshotId(done.digits()?), convert::snapshot)
}

/// The instance to restore, and the image that holds the snapshot's disk.
fn target(state: &State, project: ProjectId, reference: &str) -> Result<(Instance, Image), Status> {
    let snapshot = find(state, project, reference)?;
    let image = state.images.get(&snapshot.image());
    let image = image.ok_or_else(|| status::fault("restoring a snapshot", &"no file"))?;
    let instance = state.instances.get(&snapshot.instance);
    match instance.filter(|instance| instance.desired != DesiredState::Deleted) {
        Some(instance) => Ok((instance.clone(), image.clone())),
        None => {
            let name = &snapshot.name;
            let image = image.name();
            let text = format!(
                "the instance of snapshot `{name}` was deleted; launch a new one from image `{image}`"
            );
            Err(status::precondition("INSTANCE_DELETED", text))
        }
    }
}

/// Has the host fetch the image's blobs, so that any failure happens while the instance still has
/// its disk.
async fn fetch(context: SharedContext, instance: Instance, image: Image) -> Result<(), Status> {
    let (image, base_format) = desired::image(&image);
    let kind = open_stream::Kind::Files(FilesTarget {
        image: Some(Box::new(image)),
        base_format,
    });
    // Keep `down` until the end: the host aborts the fetch when it closes.
    let Attached { mut up, down } = stream::open(&context, &instance, kind, 0).await?;
    let answer = tokio::time::timeout(FETCH_MAX, up.next()).await;
    drop(down);
    match answer.ok().flatten().transpose()? {
        Some(FromGuest::Done) => Ok(()),
        Some(FromGuest::Failed(reason)) => {
            let name = &instance.name;
            let text = format!("the host of `{name}` cannot get the snapshot: {reason}");
            Err(status::precondition("FILES_NOT_FETCHED", text))
        }
        _ => Err(create::lost()),
    }
}

#[tonic::async_trait]
impl SnapshotService for Service {
    async fn create_snapshot(
        &self,
        request: Request<v1::CreateSnapshotRequest>,
    ) -> Reply<v1::Snapshot> {
        let (permit, change) = mutate::take(request)?;
        let change = change.reviewed_by(warning::review_snapshot);
        let name = field::name("name", &change.name)?;
        // Do not copy the disk for a retried request.
        if let Some(done) = mutate::remembered(&self.context, &change, &permit).await? {
            return created_snapshot(&done);
        }
        let instance = stream::find(&self.context, permit.project, &change.instance).await?;
        let state = self.context.views.now();
        if snapshot::of_project(&state, permit.project).any(|snapshot| snapshot.name == name) {
            let kind = Kind::Snapshot;
            return Err(status::from_refusal(&Refusal::NameTaken { kind, name }));
        }
        let instance_id = instance.id;
        let version = format!("of {}", instance.name);
        // A dry run ends before the copy, so it has no result to review.
        warning::if_volumes_are_left_out(&state, instance.id, "snapshot");
        let image = create::of_disk(
            &self.context,
            &state,
            (&permit, &change),
            instance,
            change.incremental,
        )
        .await?;
        drop(state);
        let create = |_: &State| {
            let id = ImageId(rand::random());
            Ok(Command::CreateSnapshot(CreateSnapshot {
                name: name.clone(),
                instance: instance_id,
                image: RegisterImage {
                    id,
                    name: field::name("name", &format!("snapshot-{}", id.hex()))?,
                    version: version.clone(),
                    ..image.clone()
                },
            }))
        };
        created_snapshot(&mutate(&self.context, &change, &permit, create).await?)
    }

    async fn get_snapshot(&self, request: Request<v1::GetSnapshotRequest>) -> Reply<v1::Snapshot> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let snapshot = find(&state, caller.project, &message.snapshot)?;
        Ok(Response::new(convert::snapshot(&state, snapshot)))
    }

    async fn list_snapshots(
        &self,
        request: Request<v1::ListSnapshotsRequest>,
    ) -> Reply<v1::ListSnapshotsResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let snapshots = snapshot::of_project(&state, caller.project);
        let snapshots = snapshots.filter(|snapshot| {
            label::selects(&state, Kind::Snapshot, snapshot.id.0, &message.labels)
        });
        let show = |snapshot: &_| convert::snapshot(&state, snapshot);
        page::list(&message, &state, snapshots, |snapshot| snapshot.id, show)
    }

    async fn restore_snapshot(
        &self,
        request: Request<v1::RestoreSnapshotRequest>,
    ) -> Reply<v1::Instance> {
        let (permit, change) = mutate::take(request)?;
        // A retry must not wait for the host, or fetch a blob that has since been deleted.
        if let Some(done) = mutate::remembered(&self.context, &change, &permit).await? {
            return instance::changed(&done, &permit);
        }
        let project = permit.project;
        let (instance, image) = {
            let state = self.context.read().await?;
            target(&state, project, &change.snapshot)?
        };
        let restore = |state: &State| {
            let id = find(state, project, &change.snapshot)?.id;
            Ok(Command::RestoreSnapshot(project, id))
        };
        // A dry run ends here, because `mutate` returns its result as an error.
        if change.is_dry_run() {
            mutate(&self.context, &change, &permit, restore).await?;
        }
        // The fetch may take long, so the permission is checked throughout.
        let fetching = fetch(Arc::clone(&self.context), instance, image).into_stream();
        stream::guarded(Arc::clone(&self.context), permit.caller(), fetching.boxed())
            .next()
            .await
            .ok_or_else(create::lost)??;
        let done = mutate(&self.context, &change, &permit, restore).await?;
        instance::changed(&done, &permit)
    }

    async fn delete_snapshot(
        &self,
        request: Request<v1::DeleteSnapshotRequest>,
    ) -> Reply<v1::DeleteSnapshotResponse> {
        let (permit, change) = mutate::take(request)?;
        let delete = |state: &State| {
            let id = find(state, permit.project, &change.snapshot)?.id;
            Ok(Command::DeleteSnapshot(permit.project, id))
        };
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteSnapshotResponse {}))
    }
}
