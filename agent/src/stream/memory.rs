//! Saves a VM's memory and layer on a controller's cues, and sends both. `MemoryTarget` in
//! `memory.proto` has the protocol.

use nube_proto::agent::v1::{MemoryTarget, StreamDone, StreamDown, StreamUp, stream_up};
use nube_proto::v1::DiskUse;
use nube_types::{InstanceId, PlacementEpoch};
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use super::disk::{COPYING_MAX, Copies, send_file, send_message};
use super::serial::finish_stream;
use crate::driver::Driver;
use crate::guest::DiskFormat;
use crate::reconciler::report::shorten;
use crate::runtime::DiskCopy;
use crate::runtime::qemu::{MemoryCopy, Pace};
use crate::volume::DiskId;

impl Copies {
    /// Saves and sends a VM's memory and layer. It does not queue with other copies, because the
    /// VMs of a lab must be saved at the same time.
    pub async fn send_with_memory<D: Driver>(
        &self,
        driver: &D,
        (id, request): (InstanceId, &MemoryTarget),
        up: mpsc::Sender<StreamUp>,
        mut down: impl Stream<Item = Result<StreamDown, Status>> + Unpin,
    ) -> Result<(), String> {
        let (cue_count, cues) = watch::channel(0);
        let count_cues = async {
            while let Some(Ok(message)) = down.next().await {
                cue_count.send_modify(|count| *count += message.data.len());
            }
        };
        let sending = async {
            let Err(error) = self.save_and_send(driver, (id, request), cues, &up).await else {
                return Ok(());
            };
            tracing::warn!(instance = %id, error = %error.escape_debug(), "no copy of its memory");
            send_message(&up, stream_up::Message::Failed(shorten(&error))).await
        };
        tokio::select! {
            sent = sending => sent?,
            () = count_cues => return Err("the controller left".to_owned()),
        }
        finish_stream(up, down).await
    }

    async fn save_and_send<D: Driver>(
        &self,
        driver: &D,
        (id, request): (InstanceId, &MemoryTarget),
        cues: watch::Receiver<usize>,
        up: &mpsc::Sender<StreamUp>,
    ) -> Result<(), String> {
        let (steps, mut steps_taken) = mpsc::channel(1);
        let report_steps = async {
            while steps_taken.recv().await.is_some() {
                send_message(up, stream_up::Message::Done(StreamDone {})).await?;
            }
            Ok(())
        };
        let saving = async {
            let space = |bytes| {
                self.copies
                    .scratch(bytes)
                    .map_err(|error| error.to_string())
            };
            let copying = driver.copy_memory(id, request, &space, Pace { steps, cues });
            let copied = timeout(COPYING_MAX, copying).await;
            copied
                .map_err(|_| "the copying took too long")?
                .map_err(|error| error.to_string())
        };
        let (
            MemoryCopy {
                memory,
                report,
                layer,
            },
            (),
        ) = tokio::try_join!(saving, report_steps)?;

        let variables =
            driver.uefi_variables(DiskId::Own(id, PlacementEpoch(request.placement_epoch)));
        let variables = variables.map_err(|error| error.to_string())?;
        let memory = DiskCopy {
            file: memory,
            format: DiskFormat::Raw,
            virtual_size_bytes: 0,
            disk_use: DiskUse::Unspecified,
        };
        let mut files = Vec::new();
        for (copy, variables, report) in
            [(memory, Vec::new(), Some(report)), (layer, variables, None)]
        {
            let (file, mut copied, kept) = self.keep(copy, variables).await?;
            copied.memory = report;
            send_message(up, stream_up::Message::Copied(copied)).await?;
            send_file(file, up).await?;
            files.push(kept);
        }
        files.iter_mut().for_each(|kept| kept.is_wanted = true);
        Ok(())
    }
}
