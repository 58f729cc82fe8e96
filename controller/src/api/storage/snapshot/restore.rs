//! Restores a snapshot, or all of a lab's. Each host first fetches and checks the files, so that a
//! failure happens while the instances still have their disks.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::try_join_all;
use nube_proto::agent::v1::{FilesTarget, open_stream};
use nube_proto::v1;
use nube_state::storage::restore::recovery;
use nube_state::storage::snapshot::resume::{ResumeSnapshots, WAY_OUT};
use nube_state::storage::snapshot::{Snapshot, lab};
use nube_state::{Command, DesiredState, Image, Instance, State, apply};
use nube_types::{NodeId, ProjectId};
use tonic::Status;

use crate::agents::desired;
use crate::api::compute::stream;
use crate::api::mutate::{Change, Done, mutate};
use crate::api::storage::image::create;
use crate::api::{resolve, warning};
use crate::auth::Permit;
use crate::context::SharedContext;
use crate::placement;
use crate::sessions::attach::{Attached, FromGuest};
use crate::wire::status;

/// Long enough for a host to fetch a large blob.
const FETCH_MAX: Duration = Duration::from_secs(3600);

/// Returns the snapshot with this name or id, or else those of the lab's snapshot with this name.
pub fn find_all<'a>(
    state: &'a State,
    project: ProjectId,
    reference: &str,
) -> Result<Vec<&'a Snapshot>, Status> {
    match super::find_lab(state, project, reference) {
        Some(saved) => Ok(lab::parts(state, saved)),
        None => Ok(vec![resolve::owned(state, project, reference)?]),
    }
}

/// Returns the instance to restore, and the image that holds the snapshot's files.
fn target<'a>(state: &'a State, snapshot: &Snapshot) -> Result<(&'a Instance, &'a Image), Status> {
    let image: &Image = resolve::by_id(state, snapshot.image())?;
    let instance = state.instances.get(&snapshot.instance);
    if let Some(instance) = instance.filter(|instance| instance.desired != DesiredState::Deleted) {
        return Ok((instance, image));
    }
    let saved_lab = snapshot.lab.and_then(|id| state.labs.get(&id));
    let next_step = match (saved_lab, &image.spec.memory) {
        (Some(lab), _) => format!(
            "`cloudctl lab reset {}` launches a lab from it, and resets that one later",
            lab.name
        ),
        (None, Some(_)) => format!(
            "`cloudctl launch {} --resume` launches a running copy",
            image.id
        ),
        (None, None) => format!("launch a new one from image `{}`", image.name()),
    };
    let text = format!(
        "the instance of snapshot `{}` was deleted; {next_step}",
        snapshot.name
    );
    Err(status::precondition("INSTANCE_DELETED", text))
}

fn command(
    state: &State,
    project: ProjectId,
    request: &v1::RestoreSnapshotRequest,
) -> Result<Command, Status> {
    let snapshots = find_all(state, project, &request.snapshot)?;
    let mut resume = ResumeSnapshots {
        project,
        snapshots: Vec::new(),
        boots: request.boot,
    };
    for snapshot in snapshots {
        let (instance, image) = target(state, snapshot)?;
        if snapshot.lab.is_none() && image.spec.memory.is_none() {
            return Ok(Command::RestoreSnapshot(project, snapshot.id));
        }
        if !request.boot
            && image.spec.memory.is_some()
            && instance.disk.0 << 20 > image.spec.virtual_size_bytes
        {
            warning::add(format!(
                "the disk of `{}` has grown since the snapshot, and its guest sees the new size after a reboot",
                instance.name
            ));
        }
        let new_host = recovery::is_lost(state, instance)
            .then(|| choose_host(state, &resume, snapshot))
            .transpose()?;
        resume.snapshots.push((snapshot.id, new_host));
    }
    Ok(Command::ResumeSnapshots(resume))
}

/// Returns the best host for the snapshot's instance, once the `earlier` ones have got theirs.
fn choose_host(
    state: &State,
    earlier: &ResumeSnapshots,
    snapshot: &Snapshot,
) -> Result<NodeId, Status> {
    let (instance, image) = target(state, snapshot)?;
    let memory = image.spec.memory.as_deref().filter(|_| !earlier.boots);
    let previewed = apply::previewed(state, &Command::ResumeSnapshots(earlier.clone()));
    let state = &previewed.map_err(|refusal| status::from_refusal(&refusal))?;
    let mut fleet = placement::among(state, |host| {
        memory.is_none_or(|memory| super::can_resume(host, memory))
    });
    let (vcpus, memory_size, disk) = instance.size_on_host();
    let size = (
        vcpus,
        memory_size,
        placement::with_image(state, image.id, disk),
    );
    let request = placement::elsewhere(state, instance, size);
    if let Some((host, _)) = placement::choose(state, &mut fleet, &request, &[], false) {
        return Ok(host);
    }
    let mut text = format!(
        "`{}` was lost with its host, and no other has room for it",
        instance.name
    );
    if memory.is_some() {
        text += &format!(" and can resume its memory; ask the operator, or {WAY_OUT}");
    }
    Err(status::no_capacity(text))
}

/// Has the host fetch the image's blobs, and with `resumes` check that it can resume the memory.
async fn fetch(
    context: SharedContext,
    instance: Instance,
    image: Image,
    resumes: bool,
) -> Result<(), Status> {
    let memory = image.spec.memory.as_deref().filter(|_| resumes);
    let (for_host, base_format) = desired::image(&image);
    let kind = open_stream::Kind::Files(FilesTarget {
        image: Some(Box::new(for_host)),
        base_format,
        saved_memory: memory.map(|memory| desired::saved_memory(&context.secret(), memory)),
    });
    // Keep `down` until the end: the host aborts the fetch when it closes.
    let Attached { mut up, down } = stream::open(&context, &instance, kind, 0).await?;
    let answer = tokio::time::timeout(FETCH_MAX, up.next()).await;
    drop(down);
    let name = &instance.name;
    match answer.ok().flatten().transpose()? {
        Some(FromGuest::Done) => Ok(()),
        Some(FromGuest::Failed(reason)) if memory.is_some() => {
            let text = format!(
                "`{name}` is unchanged, because its host cannot resume the snapshot: {reason}; {WAY_OUT}"
            );
            Err(status::precondition("MEMORY_NOT_RESUMABLE", text))
        }
        Some(FromGuest::Failed(reason)) => {
            let text = format!("the host of `{name}` cannot get the snapshot: {reason}");
            Err(status::precondition("FILES_NOT_FETCHED", text))
        }
        _ => Err(create::lost()),
    }
}

fn check_host_answers(state: &State, instance: &Instance) -> Result<(), Status> {
    if state
        .nodes
        .get(&instance.node)
        .is_none_or(|host| host.reachable)
    {
        return Ok(());
    }
    let text = format!(
        "the host of `{}` does not answer; try again when it is back, or when the operator has given it \
         up with `cloudctl node recover`",
        instance.name
    );
    Err(status::precondition("CONFLICT", text))
}

pub async fn restore(
    context: &SharedContext,
    permit: &Permit,
    change: &Change<v1::RestoreSnapshotRequest>,
) -> Result<Done, Status> {
    let project = permit.project;
    let restore = |state: &State| command(state, project, change);
    let state = context.read().await?;
    let planned = restore(&state)?;
    // A dry run ends here, because `mutate` returns its result as an error.
    if change.is_dry_run() {
        mutate(context, change, permit, restore).await?;
    }

    let mut fetches = Vec::new();
    if matches!(planned, Command::ResumeSnapshots(_)) {
        apply::previewed(&state, &planned).map_err(|refusal| status::from_refusal(&refusal))?;
    }
    for snapshot in find_all(&state, project, &change.snapshot)? {
        let (instance, image) = target(&state, snapshot)?;
        // An instance that gets another host has no disk to lose.
        let is_recovery =
            matches!(planned, Command::ResumeSnapshots(_)) && recovery::is_lost(&state, instance);
        if !is_recovery {
            check_host_answers(&state, instance)?;
            let context = Arc::clone(context);
            fetches.push(fetch(
                context,
                instance.clone(),
                image.clone(),
                !change.boot,
            ));
        }
    }
    drop(state);
    create::while_permitted(context, permit.caller(), try_join_all(fetches)).await?;
    mutate(context, change, permit, restore).await
}
