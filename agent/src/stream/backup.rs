//! Copies disks and sends a controller what their last backups lack. A copy is an unnamed file, so
//! nothing is left if either side goes away.

use std::fs::File;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use nube_proto::agent::v1::{
    BackupMade, BackupPack, BackupTarget, StreamDown, StreamUp, stream_up,
};
use nube_types::ProjectId;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::Stream;
use tonic::Status;

use super::disk::{Copies, send_message};
use super::serial::{finish_stream, until_closed};
use super::{CHUNK_BYTES, send};
use crate::driver::{DiskId, Driver};
use crate::error::DriverError;
use crate::host;
use crate::reconciler::report::shorten;
use crate::volume::packs;

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

impl Copies {
    pub async fn back_up<D: Driver>(
        &self,
        driver: &D,
        (project, disks): (Option<ProjectId>, &[(DiskId, BackupTarget)]),
        up: mpsc::Sender<StreamUp>,
        mut down: impl Stream<Item = Result<StreamDown, Status>> + Unpin,
    ) -> Result<(), String> {
        let sent = tokio::select! {
            sent = self.send_backup(driver, (project, disks), &up) => sent,
            () = until_closed(&mut down) => return Err("the controller left".to_owned()),
        };
        if let Err(error) = sent {
            let disk = disks.first().map(|(disk, _)| disk);
            tracing::warn!(?disk, error = %error.escape_debug(), "a backup failed");
            send_message(&up, stream_up::Message::Failed(shorten(&error))).await?;
        }
        finish_stream(up, down).await
    }

    /// Returns the packs of the previous backup that the controller still has intact.
    async fn reusable(&self, request: &BackupTarget) -> io::Result<Vec<BackupPack>> {
        let Some(index) = &request.previous_index else {
            return Ok(Vec::new());
        };
        let mut intact = packs::read_index(&*self.copies, index).await?.packs;
        intact.retain(|pack| {
            pack.file
                .as_ref()
                .is_some_and(|file| request.sound_packs.contains(file))
        });
        Ok(intact)
    }

    async fn send_backup<D: Driver>(
        &self,
        driver: &D,
        (project, disks): (Option<ProjectId>, &[(DiskId, BackupTarget)]),
        up: &mpsc::Sender<StreamUp>,
    ) -> Result<(), String> {
        let mut reusable = Vec::new();
        for (_, request) in disks {
            reusable.push(self.reusable(request).await.map_err(text)?);
        }
        // Copy all disks at one instant, with their UEFI variables and TPM state.
        let ids: Vec<DiskId> = disks.iter().map(|(disk, _)| *disk).collect();
        let copying = async {
            let variables = ids
                .iter()
                .map(|disk| Ok((driver.uefi_variables(*disk)?, driver.tpm_state(*disk)?)));
            let variables: Vec<_> = variables.collect::<Result<_, DriverError>>()?;
            Ok((variables, driver.copy_raw(&ids).await?))
        };
        let (variables, (files, disk_use)) = self.in_turn(project, copying).await?;
        // Describe every backup first.
        let mut planned = Vec::new();
        for ((file, reusable), (variables, tpm)) in files.into_iter().zip(reusable).zip(variables) {
            let file: Arc<File> = Arc::new(file);
            let reader = Arc::clone(&file);
            let planning =
                host::cancellable(move |is_over| packs::plan(&reader, reusable, is_over));
            let mut plan = planning.await.map_err(text)?;
            let index = Bytes::from(plan.index.encode_to_vec());
            let new_packs = plan.index.packs.split_off(plan.first_new);
            let files =
                |packs: &[BackupPack]| packs.iter().filter_map(|pack| pack.file.clone()).collect();
            let backup = BackupMade {
                index: Some(packs::describe(&index)),
                new_packs: files(&new_packs),
                reused_packs: files(&plan.index.packs),
                size_bytes: plan.index.size_bytes,
                disk_use: disk_use.into(),
                uefi_variables: variables.into(),
                tpm_state: tpm.into(),
            };
            send_message(up, stream_up::Message::Backup(Box::new(backup))).await?;
            planned.push((file, index, new_packs));
        }
        // Then send each one's index and new packs.
        for (file, index, new_packs) in planned {
            send_all(up, index).await?;
            nube_failpoint::reach("backup-sending");
            for chunk in new_packs.into_iter().flat_map(|pack| pack.chunks) {
                let file = Arc::clone(&file);
                let stored = host::blocking(move || packs::compress(&file, &chunk)).await;
                send_all(up, stored.map_err(text)?.into()).await?;
            }
        }
        Ok(())
    }
}

async fn send_all(up: &mpsc::Sender<StreamUp>, mut bytes: Bytes) -> Result<(), String> {
    while !bytes.is_empty() {
        send(up, bytes.split_to(bytes.len().min(CHUNK_BYTES))).await?;
    }
    Ok(())
}
