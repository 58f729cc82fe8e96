//! Receives an import's file from a controller, and sends back the image that it converts to.

use std::fs::File;
use std::io;

use nube_proto::agent::v1::{ConvertTarget, StreamDown, StreamUp, stream_up};
use nube_types::{ProjectId, Queue};
use tokio::sync::mpsc;
use tokio_stream::{Stream, StreamExt};
use tonic::Status;

use super::disk::{send_file, send_message};
use super::send;
use super::serial::{finish_stream, until_closed};
use crate::driver::Driver;
use crate::reconciler::report::shorten;

/// The queue for the host's one conversion at a time, in which projects take turns.
pub struct Imports(Queue<Option<ProjectId>>);

impl Default for Imports {
    fn default() -> Self {
        Self(Queue::new(1, 0))
    }
}

impl Imports {
    pub async fn serve(
        &self,
        driver: &impl Driver,
        request: (Option<ProjectId>, ConvertTarget),
        up: mpsc::Sender<StreamUp>,
        mut down: impl Stream<Item = Result<StreamDown, Status>> + Unpin,
    ) -> Result<(), String> {
        match self.convert(driver, request, &mut down).await {
            Ok((image, disk)) => {
                send(&up, image.into()).await?;
                tokio::select! {
                    sent = send_file(disk, &up) => sent?,
                    () = until_closed(&mut down) => return Ok(()),
                }
            }
            Err(error) => {
                send_message(&up, stream_up::Message::Failed(shorten(&error.to_string()))).await?
            }
        }
        finish_stream(up, down).await
    }

    /// The file arrives before the project's turn, so that a slow source holds up nobody.
    async fn convert(
        &self,
        driver: &impl Driver,
        (project, target): (Option<ProjectId>, ConvertTarget),
        down: &mut (impl Stream<Item = Result<StreamDown, Status>> + Unpin),
    ) -> io::Result<(Vec<u8>, File)> {
        let mut conversion = driver.conversion()?;
        let gone = || io::Error::other("the controller left");
        loop {
            let data = down
                .next()
                .await
                .and_then(Result::ok)
                .ok_or_else(gone)?
                .data;
            // An empty message ends the file.
            if data.is_empty() {
                break;
            }
            conversion.append(&data).await?;
        }
        let converting = async {
            let _turn = self.0.take(project).await;
            conversion.run(&target).await
        };
        tokio::select! {
            converted = converting => converted,
            () = until_closed(down) => Err(gone()),
        }
    }
}
