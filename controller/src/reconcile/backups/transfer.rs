//! Carries out one backup: receives its files from the host, replicates them and commits it.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use nube_proto::agent::v1::{BackupIndex, BackupMade, BackupTarget, open_stream};
use nube_proto::v1;
use nube_state::cluster::version;
use nube_state::storage::backup::job::{self, Files};
use nube_state::storage::backup::{self, Origin};
use nube_state::storage::damage;
use nube_state::storage::volume::{Source, Volume};
use nube_state::{Blob, Command, Operation, Outcome, State};
use nube_types::limits::IMAGE_FILE_BYTES_MAX;
use nube_types::{ImageId, InstanceId, Mib, OperationId};
use tokio::time::Instant;
use tonic::Status;

use crate::agents::{desired, facts};
use crate::context::{Context, SharedContext};
use crate::images::blob::Upload;
use crate::reconcile::propose;
use crate::replication;
use crate::replication::check::{self, Speed};
use crate::sessions::attach::{Attached, FromGuest, Up};
use crate::wire::status::{self, blob_status};
use crate::wire::{convert, field};

/// How long a host may take to copy and read a disk, including the wait for its turn.
const COPYING_MAX: Duration = Duration::from_secs(4 * 3600);
/// A host that sends nothing for this long loses its slot.
const SILENCE_MAX: Duration = Duration::from_secs(120);
const PROGRESS_EVERY: Duration = Duration::from_secs(2);
const MIB_BYTES: u64 = 1 << 20;
/// If a disk was not read in full for this long, its next backup does so to check the dirty bitmap.
const AUDIT_AFTER_MS: u64 = 7 * 86_400_000;

/// Runs a backup, and records its failure if it fails.
pub(super) async fn carry_out(context: SharedContext, term: u64, operation: Operation) {
    let job = Job {
        context: &context,
        term,
        id: operation.id,
        done_bytes: 0,
        reported_at: Instant::now(),
        leftover: Bytes::new(),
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
    leftover: Bytes,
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

/// Returns what the host may reuse of the disk's last backup: the files that are not marked as
/// damaged. The host sends the data of the others again. The result also says whether the host must
/// read the whole disk to check its dirty bitmap.
fn target(state: &State, operation: &Operation) -> BackupTarget {
    let mut target = BackupTarget {
        may_use_bitmap: version::current(state) >= version::V3,
        ..BackupTarget::default()
    };
    let Some(last) = backup::of_origin(state, operation.project, operation.disk).pop() else {
        return target;
    };
    let is_sound = |file: &&Blob| !damage::is_marked(state, file);
    target.previous_index = Some(&last.index).filter(is_sound).map(convert::blob);
    target.sound_packs = last
        .packs
        .iter()
        .filter(is_sound)
        .map(convert::blob)
        .collect();

    let is_requested = operation.as_backup().is_some_and(|job| job.reads_all);
    let is_due = last
        .full_read_at
        .is_some_and(|at| state.time.since_ms(at) >= AUDIT_AFTER_MS);
    let schedule = state.backup_schedules.get(&operation.disk);
    let has_failed = schedule.is_some_and(|schedule| schedule.failures > 0);
    target.audits_bitmap = is_requested || is_due || has_failed;
    target
}

/// Refuses the backup of a truncated disk file, because it would make the good backups expire.
fn check_size(state: &nube_state::State, disk: Origin, copied: Mib) -> Result<(), Status> {
    let nominal = match disk {
        Origin::Instance(id) => state.instances.get(&id).map(|instance| instance.disk),
        Origin::Volume(id) => state.volumes.get(&id).map(|volume| volume.size),
    };
    // A disk may not have been grown yet, but it never shrinks.
    let previous = nube_state::storage::loss::last_backup(state, disk).map(|backup| backup.size);
    let least = previous.min(nominal).unwrap_or(Mib(1));
    if copied >= least {
        return Ok(());
    }
    Err(Status::aborted(format!(
        "the disk's file has only {copied}, so it is damaged; restore the disk from a backup"
    )))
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
                    ..BackupIndex::default()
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
            is_from_bitmap: false,
            contradicts_bitmap: false,
            boot: volume.boot,
            image: volume.image,
        };
        self.commit(Command::AnnounceBackup(self.id, files)).await?;
        self.commit(Command::FinishBackup(self.id, index)).await
    }

    /// Receives the backup's files from the host, verifies and replicates them, and commits it.
    async fn run(mut self, operation: &Operation) -> Result<(), Status> {
        let unused = job::unused(&self.context.views.now(), operation.disk).cloned();
        if let Some(volume) = unused {
            return self.without_host(volume).await;
        }
        let operations: Vec<Operation> = {
            let state = self.context.views.now();
            let operations = job::together(&state, operation).into_iter();
            operations.cloned().collect()
        };

        // Keep `down` until the end: the host aborts the copy when it closes.
        let (Attached { mut up, down }, images) = self.open(&operations).await?;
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
            if let Some(damage) = check::own_damage(self.context, file, Speed::Full).await? {
                return Err(Status::data_loss(format!(
                    "reading it back failed: {damage}"
                )));
            }
            replication::spread(self.context, file).await?;
        }
        self.clear_marks(&announced).await?;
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
        let boot = job::boot(&state, operation.disk, variables, tpm_state);
        let size = Mib(manifest.size_bytes.div_ceil(MIB_BYTES));
        check_size(&state, operation.disk, size)?;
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
            size,
            disk_use: facts::disk_use(manifest.disk_use()),
            is_from_bitmap: manifest.from_bitmap,
            contradicts_bitmap: manifest.contradicts_bitmap,
            boot,
            image,
        };
        self.commit(Command::AnnounceBackup(operation.id, files.clone()))
            .await?;
        Ok(files)
    }

    /// Checks the new files that are marked as damaged. Such a file has the digest of a damaged one,
    /// so it repairs the other copies and clears the mark.
    async fn clear_marks(&self, announced: &[Files]) -> Result<(), Status> {
        for file in announced.iter().flat_map(Files::new_blobs) {
            if damage::is_marked(&self.context.views.now(), file) {
                check::verify(self.context, file, Speed::Full).await?;
            }
        }
        Ok(())
    }

    /// Opens the stream to the disks' host. Also returns the image that belongs to each disk now.
    async fn open(
        &self,
        operations: &[Operation],
    ) -> Result<(Attached, Vec<Option<ImageId>>), Status> {
        let operation = operations.first().ok_or_else(connection_lost)?;
        let mut node = None;
        let mut images = Vec::new();
        let state = self.context.views.now();
        let mut targets = Vec::new();
        for operation in operations {
            let mut target = target(&state, operation);
            let disk = job::disk(&state, operation.project, operation.disk);
            let disk = disk.map_err(|refusal| status::from_refusal(&refusal))?;
            match operation.disk {
                Origin::Volume(id) => target.volume_id = id.to_string(),
                Origin::Instance(id) => {
                    if let Some(instance) = state.instances.get(&id) {
                        target.placement_epoch = instance.epoch.0;
                        target.image_digests = desired::image_digests(&state, instance);
                    }
                }
            }
            node = node.or(disk.node);
            images.push(disk.image);
            targets.push(target);
        }
        drop(state);
        let node = node.ok_or_else(connection_lost)?;
        let mut target = targets.remove(0);
        target.others = targets;
        // A host counts streams by instance, so a volume's ID stands in for an instance's.
        let instance = match operation.disk {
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
            if self.leftover.is_empty() {
                self.leftover = match next_message(up, SILENCE_MAX).await? {
                    Some(FromGuest::Data(data)) => data,
                    Some(FromGuest::Failed(reason)) => return Err(Status::aborted(reason)),
                    _ => return Err(connection_lost()),
                };
            }
            let count = usize::try_from(bytes_left)
                .unwrap_or(usize::MAX)
                .min(self.leftover.len());
            let written = upload.write(self.leftover.split_to(count)).await;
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
