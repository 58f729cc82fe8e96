//! A cold move, which sends the files of stopped disks, or those of a sleeping VM with its memory.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

use nube_os::durable;
use nube_types::limits::DISK_MIB_MAX;
use nube_types::lineage::Lineage;
use serde::{Deserialize, Serialize};
use tokio_util::io::SyncIoBridge;

use super::super::{LocalDriver, lineages};
use super::{STEP, guest};
use crate::driver::local::sleep::luggage::Luggage;
use crate::driver::storage::MoveSpec;
use crate::error::{DriverError, fault};
use crate::host::{self, sparse};
use crate::runtime::container::disk;
use crate::runtime::qemu::tpm;
use crate::sandbox::history::Acceptance;
use crate::transfer::{self, Progress, Stream, Target};
use crate::volume::Sources;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
/// A received file may have twice the size of the largest disk.
const FILE_BYTES_MAX: u64 = 2 * (DISK_MIB_MAX << 20);

/// The first message of a cold move.
#[derive(Serialize, Deserialize)]
struct Files {
    /// For each of [`LocalDriver::paths`]: whether the source has the file.
    present: Vec<bool>,
    used_bytes: u64,
    #[serde(default)]
    tpm_state: Vec<u8>,
    /// The source can send an instance's history. An agent before 0.4.0 cannot.
    #[serde(default)]
    has_history: bool,
    /// The lineage of each of [`LocalDriver::moved_disks`].
    #[serde(default)]
    lineages: Vec<Option<Lineage>>,
    /// The last refill of each volume. A restored cluster may not know that it is done.
    #[serde(default)]
    refills: Vec<Option<u64>>,
    /// Only a VM that moves while it sleeps has this.
    #[serde(default)]
    luggage: Option<Luggage>,
}

impl LocalDriver {
    /// Waits until nothing writes to the files of a cold move any more.
    async fn settle_files(&self, move_spec: &MoveSpec) -> io::Result<()> {
        for volume in &move_spec.volumes {
            let holder = self.host.volumes.holder(volume.id)?;
            if holder.is_some_and(|holder| Some(holder.instance) != move_spec.instance) {
                return Err(io::Error::other(
                    "another guest has not released the volume yet",
                ));
            }
            self.await_write_back(volume.id).await?;
        }
        // A stopped instance may have been restored since its last start.
        if let Some(spec) = &move_spec.guest {
            let directory = self.host.directory(spec.instance);
            if let Some(before) = directory.read()? {
                super::super::prepare::restore_variables(&directory, &before, spec)?;
            }
        }
        Ok(())
    }

    /// The source's side of a cold move. It sends the offer, each file and then the history. The
    /// target answers the offer, and acknowledges each file and the whole with an empty message.
    pub(super) async fn send_files(
        &self,
        move_spec: &MoveSpec,
        lineages: Vec<Option<Lineage>>,
        target: &Target,
        progress: &Arc<Progress>,
    ) -> io::Result<()> {
        self.settle_files(move_spec).await?;
        let open = |path| match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            file => file.map(Some),
        };
        let files = self
            .paths(move_spec)
            .into_iter()
            .map(open)
            .collect::<io::Result<Vec<_>>>()?;
        let sizes = files
            .iter()
            .flatten()
            .map(|file| Ok(file.metadata()?.blocks() * BLOCK_BYTES));
        let tpm_state = move_spec
            .instance
            .map(|id| tpm::read(&self.host.directory(id)));
        let volumes = move_spec.volumes.iter();
        let refills = volumes.map(|volume| self.host.volumes.last_refill(volume.id));
        let offer = Files {
            lineages,
            luggage: move_spec
                .instance
                .filter(|_| move_spec.is_asleep)
                .map(|id| self.pack_luggage(id))
                .transpose()?,
            refills: refills.collect::<io::Result<_>>()?,
            has_history: move_spec.instance.is_some(),
            tpm_state: tpm_state.transpose()?.unwrap_or_default(),
            present: files.iter().map(Option::is_some).collect(),
            used_bytes: sizes.sum::<io::Result<u64>>()?,
        };
        progress.set(0, offer.used_bytes);
        let mut link = target.meet().await?;
        transfer::send(&mut link, &offer).await?;
        nube_failpoint::reach("move-offered");
        let acceptance: Acceptance = transfer::receive(&mut link).await?;
        for file in files.into_iter().flatten() {
            let mut to = SyncIoBridge::new(link);
            let progress = Arc::clone(progress);
            let sending = host::cancellable(move |is_over| {
                disk::wait_until_free(&file)?;
                let count_sent = |bytes| progress.add(bytes);
                sparse::pack(&file, &mut to, count_sent, is_over).map(|()| to.into_inner())
            });
            link = sending.await?;
            // The target reads nothing while it syncs, and TCP would time out on more data.
            transfer::receive::<()>(&mut link).await?;
        }
        if let Some(instance) = move_spec.instance
            && acceptance == Acceptance::WithHistory
        {
            self.history(instance).send(&mut link).await?;
        }
        nube_failpoint::reach("move-sent");
        transfer::receive(&mut link).await
    }

    /// Checks the offer and creates the instance. Returns where its files go.
    async fn accept_files(
        &self,
        move_spec: &MoveSpec,
        offer: &Files,
        sources: &dyn Sources,
    ) -> Result<Vec<PathBuf>, DriverError> {
        self.host
            .volumes
            .check_space(offer.used_bytes)
            .map_err(fault(STEP))?;
        let paths = self.paths(move_spec);
        if paths.len() != offer.present.len() {
            return Err(DriverError::host(
                STEP,
                "the hosts disagree about the disks",
            ));
        }
        if let Some(luggage) = &offer.luggage {
            self.check_luggage(luggage).await.map_err(fault(STEP))?;
        }
        if move_spec.instance.is_some() {
            self.prepare_arrival(guest(move_spec)?, sources).await?;
        }
        if let Some(id) = move_spec.instance.filter(|_| !offer.tpm_state.is_empty()) {
            tpm::write(&self.host.directory(id), &offer.tpm_state).map_err(fault(STEP))?;
        }
        Ok(paths)
    }

    /// The target's side of a cold move; see [`Self::send_files`].
    pub(super) async fn receive_files(
        &self,
        move_spec: &MoveSpec,
        mut link: Stream,
        sources: &dyn Sources,
    ) -> Result<(), DriverError> {
        let offer: Files = transfer::receive(&mut link).await.map_err(fault(STEP))?;
        let paths = self.accept_files(move_spec, &offer, sources).await?;
        let history = move_spec
            .instance
            .filter(|_| offer.has_history)
            .map(|instance| self.history(instance));
        transfer::send(&mut link, &Acceptance::expecting(history.as_ref()))
            .await
            .map_err(fault(STEP))?;
        for (path, _) in paths
            .into_iter()
            .zip(offer.present)
            .filter(|(_, is_sent)| *is_sent)
        {
            let mut from = SyncIoBridge::new(link);
            let receiving = host::cancellable(move |is_over| {
                let unpack = |file: &mut File| {
                    sparse::unpack(&mut from, file, FILE_BYTES_MAX, is_over)?;
                    // After an abort, the file must not appear once the target has cleaned up.
                    file.sync_all()?;
                    match is_over() {
                        true => Err(io::Error::from(io::ErrorKind::Interrupted)),
                        false => Ok(()),
                    }
                };
                durable::write_with(&path, 0o600, unpack).map(|()| from.into_inner())
            });
            link = receiving.await.map_err(fault(STEP))?;
            transfer::send(&mut link, &()).await.map_err(fault(STEP))?;
        }
        if let Some((id, luggage)) = move_spec.instance.zip(offer.luggage) {
            self.unpack_luggage(id, &luggage).map_err(fault(STEP))?;
        }
        lineages::inherit(&self.moved_disks(move_spec), offer.lineages)?;
        for (volume, refill) in move_spec.volumes.iter().zip(offer.refills) {
            let noted = refill.map(|refill| self.host.volumes.set_refilled(volume.id, refill));
            noted.transpose().map_err(fault(STEP))?;
        }
        if let Some(history) = history {
            history.receive(&mut link).await.map_err(fault(STEP))?;
        }
        nube_failpoint::reach("move-received");
        // The source only waits for this before it closes, so a lost message does no harm.
        drop(transfer::send(&mut link, &()).await);
        Ok(())
    }
}
