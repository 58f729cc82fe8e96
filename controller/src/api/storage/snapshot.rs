//! The snapshot service. Creating a snapshot copies the instance's disk, as for an image, and
//! commits one log entry.

pub(in crate::api) mod capture;
mod lab;
pub(super) mod restore;

use nube_proto::host::is_older_qemu;
use nube_proto::v1;
use nube_proto::v1::snapshot_service_server::SnapshotService;
use nube_state::command::RegisterImage;
use nube_state::compute::lab::Lab;
use nube_state::storage::snapshot::memory::Memory;
use nube_state::storage::snapshot::{self, CreateSnapshot};
use nube_state::{Command, Instance, Kind, Node, Refusal, Snapshot, State, label};
use nube_types::{ImageId, LabId, Name, ProjectId, SnapshotId};
use tonic::{Request, Response, Status};

use super::image::create;
use crate::api::compute::{instance, stream};
use crate::api::mutate::{self, Done, mutate};
use crate::api::resolve;
use crate::api::warning;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::{Reply, convert, field, page, status};

pub struct Service {
    pub context: SharedContext,
}

/// Returns the lab that was made as the snapshot with this name.
fn find_lab<'a>(state: &'a State, project: ProjectId, name: &str) -> Option<&'a Lab> {
    let named = nube_state::compute::lab::by_name(state, project, name);
    named.filter(|lab| !snapshot::lab::parts(state, lab).is_empty())
}

/// Refuses a name that a snapshot of an instance or of a lab already has.
fn check_name(state: &State, project: ProjectId, name: &Name) -> Result<(), Status> {
    let is_taken = snapshot::of_project(state, project).any(|snapshot| snapshot.name == *name)
        || find_lab(state, project, name.as_str()).is_some();
    match is_taken {
        true => Err(status::from_refusal(&Refusal::NameTaken {
            kind: Kind::Snapshot,
            name: name.clone(),
        })),
        false => Ok(()),
    }
}

/// Returns whether the host can resume the memory, as far as the controllers can know.
pub(in crate::api) fn can_resume(host: &Node, memory: &Memory) -> bool {
    memory.why_host_unfit(host).is_none()
        && !is_older_qemu(&host.facts.hypervisor_version, &memory.hypervisor_version)
}

fn command(
    name: &Name,
    source: &Instance,
    image: &RegisterImage,
) -> Result<CreateSnapshot, Status> {
    let id = ImageId(rand::random());
    Ok(CreateSnapshot {
        name: name.clone(),
        instance: source.id,
        image: RegisterImage {
            id,
            name: field::name("name", &format!("snapshot-{}", id.hex()))?,
            version: format!("of {}", source.name),
            ..image.clone()
        },
    })
}

/// Answers with the new snapshot, or with the first of a lab's. Warns of memory that no copy can resume.
fn created_snapshot(done: &Done) -> Reply<v1::Snapshot> {
    let digits = done.digits()?;
    let snapshots = match done.state.labs.get(&LabId(digits)) {
        Some(lab) => snapshot::lab::parts(&done.state, lab),
        None => Vec::from_iter(done.state.snapshots.get(&SnapshotId(digits))),
    };
    for snapshot in &snapshots {
        let memory = done
            .state
            .images
            .get(&snapshot.image())
            .and_then(|image| image.spec.memory.as_deref());
        if let Some(memory) = memory.filter(|memory| !memory.copy_problem.is_empty()) {
            warning::add(format!(
                "`{}` can be restored, but no copy can start from its memory, because {}",
                snapshot.name, memory.copy_problem
            ));
        }
    }
    let first = snapshots
        .first()
        .map_or(SnapshotId(digits), |snapshot| snapshot.id);
    done.show(first, convert::snapshot)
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
        if !change.lab.is_empty() {
            return created_snapshot(&lab::create(&self.context, &permit, &change).await?);
        }
        let instance = stream::find(&self.context, permit.project, &change.instance).await?;
        let state = self.context.views.now();
        check_name(&state, permit.project, &name)?;
        let image = if change.memory {
            capture::of_one(
                &self.context,
                &state,
                (&permit, &change),
                instance.clone(),
                capture::Purpose::Snapshot,
            )
            .await?
        } else {
            // A dry run ends before the copy, so it has no result to review.
            warning::if_volumes_are_left_out(&state, instance.id, "snapshot");
            create::of_disk(
                &self.context,
                &state,
                (&permit, &change),
                instance.clone(),
                change.incremental,
            )
            .await?
        };
        drop(state);
        let create = |_: &State| command(&name, &instance, &image).map(Command::CreateSnapshot);
        created_snapshot(&mutate(&self.context, &change, &permit, create).await?)
    }

    async fn get_snapshot(&self, request: Request<v1::GetSnapshotRequest>) -> Reply<v1::Snapshot> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let snapshot = restore::find_all(&state, caller.project, &message.snapshot)?[0];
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
        let done = restore::restore(&self.context, &permit, &change).await?;
        instance::changed(&done, &permit)
    }

    async fn delete_snapshot(
        &self,
        request: Request<v1::DeleteSnapshotRequest>,
    ) -> Reply<v1::DeleteSnapshotResponse> {
        let (permit, change) = mutate::take(request)?;
        let delete = |state: &State| {
            if let Some(lab) = find_lab(state, permit.project, &change.snapshot) {
                return Ok(Command::DeleteLabSnapshot(permit.project, lab.id));
            }
            let id = resolve::owned::<Snapshot>(state, permit.project, &change.snapshot)?.id;
            Ok(Command::DeleteSnapshot(permit.project, id))
        };
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeleteSnapshotResponse {}))
    }
}
