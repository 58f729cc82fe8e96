//! The leader's loop for backups: it starts those that are due, and carries out the running ones.
//! A new leader starts each of them again from the copy of the disk.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use nube_proto::agent::v1::{BackupIndex, BackupMade, BackupTarget, open_stream};
use nube_proto::v1;
use nube_state::cluster::operation;
use nube_state::cluster::operation::moves::{self, Step};
use nube_state::storage::backup::job::{self, Files};
use nube_state::storage::backup::{self, Origin, schedule};
use nube_state::storage::volume::{Source, Volume};
use nube_state::{Blob, Command, Operation, Outcome, State};
use nube_types::limits::IMAGE_FILE_BYTES_MAX;
use nube_types::{ImageId, InstanceId, Mib, OperationId, ProjectId, Rotation};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::{leading_term, propose};
use crate::agents::facts;
use crate::context::{Context, SharedContext};
use crate::images::blob::Upload;
use crate::replication;
use crate::sessions::attach::{Attached, FromGuest, Up};
use crate::wire::status::{self, blob_status};
use crate::wire::{convert, field};

const EVERY: Duration = Duration::from_millis(250);
/// There is one slot per host, within this range, because all data passes through the leader.
const SLOTS: RangeInclusive<usize> = 4..=32;
/// Further slots for projects that have none.
const SLOTS_SPARE: usize = 4;
/// How long a host may take to copy and read a disk, with the wait for its turn.
const COPYING_MAX: Duration = Duration::from_secs(4 * 3600);
/// A host that sends nothing for this long loses its slot.
const SILENCE_MAX: Duration = Duration::from_secs(120);
const PROGRESS_EVERY: Duration = Duration::from_secs(2);
const MIB_BYTES: u64 = 1 << 20;

/// Starts the schedules that are due, one for each project. No I/O.
pub fn due(state: &State, mut new_id: impl FnMut() -> OperationId) -> Vec<Command> {
    let mut due: Vec<_> = schedule::due(state).collect();
    due.sort_by_key(|schedule| (schedule.project, schedule.next_at));
    due.dedup_by_key(|schedule| schedule.project);
    let start =
        |schedule: &schedule::BackupSchedule| Command::RunBackupSchedule(schedule.origin, new_id());
    due.into_iter().map(start).collect()
}

/// Whether the operation is a backup that may run now. It waits while one of its disks is being
/// moved. A backup that is part of another one does not run by itself.
pub fn can_run(state: &State, operation: &Operation) -> bool {
    let is_not_moving = |part: &Operation| {
        let moving = match part.subject {
            Origin::Instance(id) => moves::of_instance(state, id),
            Origin::Volume(id) => moves::of_volume(state, id),
        };
        let step = moving
            .and_then(Operation::as_move)
            .map(|migration| migration.step);
        step.is_none_or(|step| step == Step::Queued)
    };
    operation
        .as_backup()
        .is_some_and(|job| job.part_of.is_none())
        && job::together(state, operation)
            .into_iter()
            .all(is_not_moving)
}

/// The waiting backup that gets a slot now. Projects take turns, each with its oldest first.
fn next<'a>(
    runnable: &[&'a Operation],
    has_slot: impl Fn(&Operation) -> bool,
    slots: usize,
    turns: &mut Rotation<ProjectId>,
) -> Option<&'a Operation> {
    let (busy, waiting): (Vec<&Operation>, Vec<_>) =
        runnable.iter().partition(|operation| has_slot(operation));
    let slots_held = |operation: &Operation| {
        busy.iter()
            .filter(|other| other.project == operation.project)
            .count()
    };
    let rank = |operation: &&Operation| {
        (
            turns.rank(&operation.project, slots_held(operation)),
            operation.created_at,
        )
    };
    let next = waiting.into_iter().min_by_key(rank)?;
    let spare = if slots_held(next) == 0 {
        SLOTS_SPARE
    } else {
        0
    };
    (busy.len() < slots + spare).then(|| {
        turns.serve(next.project);
        next
    })
}

pub async fn run(context: SharedContext) {
    let mut tasks = BTreeMap::<OperationId, AbortOnDropHandle<()>>::new();
    let mut turns = Rotation::default();
    loop {
        tokio::time::sleep(EVERY).await;
        let Some(term) = leading_term(&context) else {
            tasks.clear();
            continue;
        };
        let state = context.views.now();
        let runnable: Vec<_> = operation::running(&state)
            .filter(|operation| can_run(&state, operation))
            .collect();
        tasks.retain(|id, task| {
            !task.is_finished() && runnable.iter().any(|operation| operation.id == *id)
        });
        let slots = state.hosts().take(*SLOTS.end()).count().max(*SLOTS.start());
        while let Some(operation) = next(
            &runnable,
            |operation| tasks.contains_key(&operation.id),
            slots,
            &mut turns,
        ) {
            let task = tokio::spawn(carry_out(Arc::clone(&context), term, operation.clone()));
            tasks.insert(operation.id, AbortOnDropHandle::new(task));
        }
        for command in due(&state, || OperationId(rand::random())) {
            // A failure is logged, and the next round plans again.
            propose(&context, term, command).await.ok();
        }
    }
}

/// Runs a backup, and records its failure if it fails.
async fn carry_out(context: SharedContext, term: u64, operation: Operation) {
    let job = Job {
        context: &context,
        term,
        id: operation.id,
        done_bytes: 0,
        reported_at: Instant::now(),
        rest: Bytes::new(),
    };
    if let Err(error) = job.run(&operation).await {
        let fail = Command::FailOperation(operation.id, error.message().to_owned());
        // If this is lost, the next round runs the backup again.
        propose(&context, term, fail).await.ok();
    }
}

/// A running backup, of one disk or of several that are copied together.
struct Job<'a> {
    context: &'a Context,
    term: u64,
    /// The operation whose files are being stored.
    id: OperationId,
    done_bytes: u64,
    reported_at: Instant,
    /// Bytes that were received and belong to the next file.
    rest: Bytes,
}

fn connection_lost() -> Status {
    Status::unavailable("the connection to its host was lost")
}

async fn next_message(up: &mut Up, limit: Duration) -> Result<Option<FromGuest>, Status> {
    let text = || {
        format!(
            "its host has sent nothing for {} minutes",
            limit.as_secs() / 60
        )
    };
    let next = tokio::time::timeout(limit, up.next()).await;
    next.map_err(|_| Status::deadline_exceeded(text()))?
        .transpose()
}

/// Validates a file that the host has announced.
fn blob(blob: &v1::Blob) -> Result<Blob, Status> {
    if !(1..=IMAGE_FILE_BYTES_MAX).contains(&blob.size_bytes) {
        return Err(Status::invalid_argument(
            "the host announced a file of an invalid size",
        ));
    }
    Ok(Blob {
        sha256: field::sha256("sha256", &blob.sha256)?,
        size_bytes: blob.size_bytes,
    })
}

impl Job<'_> {
    async fn commit(&self, command: Command) -> Result<(), Status> {
        match propose(self.context, self.term, command).await {
            Ok(Outcome::Refused(refusal)) => Err(status::from_refusal(&refusal)),
            Ok(_) => Ok(()),
            Err(error) => Err(status::unavailable(&error)),
        }
    }

    /// Backs up a volume whose data is on no host. See [`job::unused`].
    async fn without_host(&self, volume: Volume) -> Result<(), Status> {
        let (index, new_packs) = match volume.source {
            Some(Source::Backup { index, packs }) => (index, packs),
            _ => {
                let empty = BackupIndex {
                    size_bytes: volume.size.0 << 20,
                    packs: Vec::new(),
                };
                let index =
                    crate::archive::write(self.context, prost::Message::encode_to_vec(&empty))
                        .await?;
                (index, Vec::new())
            }
        };
        let files = Files {
            index: index.clone(),
            new_packs,
            reused_packs: Vec::new(),
            size: volume.size,
            disk_use: Default::default(),
            boot: volume.boot,
            image: volume.image,
        };
        self.commit(Command::AnnounceBackup(self.id, files)).await?;
        self.commit(Command::FinishBackup(self.id, index)).await
    }

    /// Receives the backup's files from the host, verifies and replicates them, and commits it.
    async fn run(mut self, operation: &Operation) -> Result<(), Status> {
        let unused = job::unused(&self.context.views.now(), operation.subject).cloned();
        if let Some(volume) = unused {
            return self.without_host(volume).await;
        }
        let operations: Vec<Operation> = {
            let state = self.context.views.now();
            let operations = job::together(&state, operation).into_iter();
            operations.cloned().collect()
        };
        let mut targets = Vec::new();
        for operation in &operations {
            targets.push(self.reusable(operation).await?);
        }
        // Keep `down` until the end: the host aborts the copy when it closes.
        let (Attached { mut up, down }, images) = self.open(&operations, targets).await?;
        // The host announces the files of all disks first, and then sends their data in that order.
        let mut announced = Vec::new();
        for (operation, image) in operations.iter().zip(images) {
            announced.push(self.announce(operation, image, &mut up).await?);
        }
        for (operation, files) in operations.iter().zip(&announced) {
            self.id = operation.id;
            self.done_bytes = 0;
            for file in files.new_blobs() {
                self.store(file, &mut up).await?;
            }
        }
        drop(down);

        // The backup is finished only when each new file is intact and on a majority.
        for file in announced.iter().flat_map(Files::new_blobs) {
            if let Some(damage) = replication::damage(self.context, file).await? {
                return Err(Status::data_loss(format!(
                    "reading it back failed: {damage}"
                )));
            }
            replication::spread(self.context, file).await?;
        }
        let index = announced.first().ok_or_else(connection_lost)?.index.clone();
        self.commit(Command::FinishBackup(operation.id, index))
            .await
    }

    /// Waits until the host has copied a disk, and commits the list of the copy's files.
    async fn announce(
        &self,
        operation: &Operation,
        image: Option<ImageId>,
        up: &mut Up,
    ) -> Result<Files, Status> {
        let manifest: Box<BackupMade> = match next_message(up, COPYING_MAX).await? {
            Some(FromGuest::Backup(manifest)) => manifest,
            Some(FromGuest::Failed(reason)) => return Err(Status::aborted(reason)),
            _ => return Err(connection_lost()),
        };
        let state = self.context.views.now();
        let variables = facts::uefi_variables(&state, &manifest.uefi_variables);
        let tpm_state = facts::tpm_state(&state, &manifest.tpm_state);
        let boot = job::boot(&state, operation.subject, variables, tpm_state);
        drop(state);
        let files = Files {
            index: blob(manifest.index.as_ref().ok_or_else(connection_lost)?)?,
            new_packs: manifest
                .new_packs
                .iter()
                .map(blob)
                .collect::<Result<_, _>>()?,
            reused_packs: manifest
                .reused_packs
                .iter()
                .map(blob)
                .collect::<Result<_, _>>()?,
            size: Mib(manifest.size_bytes.div_ceil(MIB_BYTES)),
            disk_use: facts::disk_use(manifest.disk_use()),
            boot,
            image,
        };
        self.commit(Command::AnnounceBackup(operation.id, files.clone()))
            .await?;
        Ok(files)
    }

    /// The files of the disk's last backup that are intact. The data of the others is sent again.
    async fn reusable(&self, operation: &Operation) -> Result<BackupTarget, Status> {
        let mut target = BackupTarget::default();
        let last = {
            let state = self.context.views.now();
            backup::of_origin(&state, operation.project, operation.subject)
                .pop()
                .cloned()
        };
        let Some(last) = last else { return Ok(target) };
        for file in last.blobs() {
            match replication::damage(self.context, file).await? {
                Some(damage) => tracing::warn!(backup = %last.id, damage, "a backup is damaged"),
                None if *file == last.index => target.previous_index = Some(convert::blob(file)),
                None => target.sound_packs.push(convert::blob(file)),
            }
        }
        Ok(target)
    }

    /// Opens the stream to the disks' host. Also returns the image that belongs to each disk now.
    async fn open(
        &self,
        operations: &[Operation],
        mut targets: Vec<BackupTarget>,
    ) -> Result<(Attached, Vec<Option<ImageId>>), Status> {
        let operation = operations.first().ok_or_else(connection_lost)?;
        let mut node = None;
        let mut images = Vec::new();
        let state = self.context.views.now();
        for (operation, target) in operations.iter().zip(&mut targets) {
            let disk = job::disk(&state, operation.project, operation.subject);
            let disk = disk.map_err(|refusal| status::from_refusal(&refusal))?;
            match operation.subject {
                Origin::Volume(id) => target.volume_id = id.to_string(),
                Origin::Instance(id) => {
                    target.placement_epoch = state
                        .instances
                        .get(&id)
                        .map_or(0, |instance| instance.epoch.0)
                }
            }
            node = node.or(disk.node);
            images.push(disk.image);
        }
        drop(state);
        let node = node.ok_or_else(connection_lost)?;
        let mut target = targets.remove(0);
        target.others = targets;
        // A host counts streams by instance, so a volume's ID stands in for an instance's.
        let instance = match operation.subject {
            Origin::Instance(id) => id,
            Origin::Volume(id) => InstanceId(id.0),
        };
        let place = (node, operation.project, instance);
        let kind = open_stream::Kind::Backup(target);
        let attached = self
            .context
            .agents
            .open_stream_to(place, kind, Duration::ZERO)
            .await?;
        Ok((attached, images))
    }

    /// Receives one file into the local blob store.
    async fn store(&mut self, file: &Blob, up: &mut Up) -> Result<(), Status> {
        let upload = self
            .context
            .blobs
            .upload(file.sha256, file.size_bytes)
            .await;
        let mut upload = upload.map_err(|error| blob_status("backup", &error))?;
        match self.receive(&mut upload, file.size_bytes, up).await {
            Ok(()) => upload
                .finish()
                .await
                .map_err(|error| blob_status("backup", &error)),
            Err(error) => {
                upload.abort().await;
                Err(error)
            }
        }
    }

    /// Copies exactly `bytes_left` bytes from the host to the upload, and reports the progress.
    async fn receive(
        &mut self,
        upload: &mut Upload,
        mut bytes_left: u64,
        up: &mut Up,
    ) -> Result<(), Status> {
        while bytes_left > 0 {
            if self.rest.is_empty() {
                self.rest = match next_message(up, SILENCE_MAX).await? {
                    Some(FromGuest::Data(data)) => data,
                    Some(FromGuest::Failed(reason)) => return Err(Status::aborted(reason)),
                    _ => return Err(connection_lost()),
                };
            }
            let count = usize::try_from(bytes_left)
                .unwrap_or(usize::MAX)
                .min(self.rest.len());
            let written = upload.write(self.rest.split_to(count)).await;
            written.map_err(|error| blob_status("backup", &error))?;
            bytes_left -= count as u64;
            self.done_bytes += count as u64;
            if self.reported_at.elapsed() >= PROGRESS_EVERY {
                self.commit(Command::ReportBackupProgress(self.id, self.done_bytes))
                    .await?;
                self.reported_at = Instant::now();
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod test {
    use nube_state::cluster::operation::{Status, Work};
    use nube_state::storage::backup::job::BackupJob;
    use nube_types::{Name, TimestampMs};

    use super::*;

    fn backup(project: u64, id: u64) -> Operation {
        let name = Name::new("disk").expect("a name");
        Operation {
            id: OperationId(id),
            project: ProjectId(project),
            subject: Origin::Instance(InstanceId(id)),
            name: name.clone(),
            work: Work::Backup(BackupJob {
                name,
                is_scheduled: false,
                files: None,
                reserved: Mib(0),
                setup: None,
                part_of: None,
            }),
            status: Status::Running,
            problem: String::new(),
            done_bytes: 0,
            total_bytes: 0,
            by_operator: false,
            created_at: TimestampMs(id),
            deadline: TimestampMs(u64::MAX),
            ended_at: None,
            revision: id,
        }
    }

    #[test]
    fn g10_sixteen_backups_of_one_project_do_not_delay_another_project() {
        let greedy = (1..=16).map(|id| backup(1, id));
        let operations: Vec<_> = greedy.chain([backup(2, 17), backup(2, 18)]).collect();
        let (mut running, mut turns) = (Vec::new(), Rotation::default());
        let mut fill = |runnable: &[Operation]| {
            let runnable = Vec::from_iter(runnable);
            while let Some(started) = next(
                &runnable,
                |operation| running.contains(&operation.id.0),
                4,
                &mut turns,
            ) {
                running.push(started.id.0);
            }
            running.clone()
        };
        assert_eq!(fill(&operations[..16]), [1, 2, 3, 4]);
        assert_eq!(fill(&operations), [1, 2, 3, 4, 17], "a spare slot");
        assert_eq!(
            fill(&operations[2..]),
            [1, 2, 3, 4, 17, 18],
            "it holds fewer"
        );
    }
}
