//! Copies disks and sends a controller what their last backups lack. A copy is an unnamed file, so
//! nothing is left if either side goes away.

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
use crate::driver::Driver;
use crate::error::DriverError;
use crate::host;
use crate::reconciler::report::shorten;
use crate::volume::DiskId;
use crate::volume::packs;
use crate::volume::packs::plan::Previous;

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

    async fn send_backup<D: Driver>(
        &self,
        driver: &D,
        (project, disks): (Option<ProjectId>, &[(DiskId, BackupTarget)]),
        up: &mpsc::Sender<StreamUp>,
    ) -> Result<(), String> {
        let mut previous_backups = Vec::new();
        let mut tracked = Vec::new();
        for (disk, request) in disks {
            let previous = Previous::read(&*self.copies, request).await;
            tracked.push((*disk, previous.tracking.clone()));
            previous_backups.push(previous);
        }

        // Copy all disks at one instant, with their UEFI variables and TPM state.
        let copying = async {
            let variables = disks
                .iter()
                .map(|(disk, _)| Ok((driver.uefi_variables(*disk)?, driver.tpm_state(*disk)?)));
            let variables: Vec<_> = variables.collect::<Result<_, DriverError>>()?;
            Ok((variables, driver.copy_raw(&tracked).await?))
        };
        let (variables, (copies, disk_use)) = self.in_turn(project, copying).await?;
        // Describe every backup first.
        let mut planned = Vec::new();
        for ((copy, previous), (variables, tpm)) in
            copies.into_iter().zip(previous_backups).zip(variables)
        {
            let mut plan = previous.plan(&*self.copies, copy).await.map_err(text)?;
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
                from_bitmap: plan.is_from_bitmap,
                contradicts_bitmap: plan.contradicts_bitmap,
            };
            send_message(up, stream_up::Message::Backup(Box::new(backup))).await?;
            planned.push((plan.file, index, new_packs));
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
