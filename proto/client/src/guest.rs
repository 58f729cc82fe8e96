//! Opens the streams to a guest: its serial console, its screen, and a command in it. Nothing
//! reaches the guest until a stream is open, so retrying at another controller is safe.

use std::time::Duration;

use nube_proto::v1::instance_service_client::InstanceServiceClient;
use nube_proto::v1::vm_service_client::VmServiceClient;
use nube_proto::v1::{
    ConsoleOpen, ConsoleRequest, ConsoleResponse, ExecOpen, ExecRequest, ExecResponse,
    GetScreenshotRequest, Screenshot, console_request, console_response, exec_request,
    exec_response,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

use crate::error::Result;
use crate::{Client, Link};

/// Messages in flight; the stream's flow control does the rest.
pub const QUEUE: usize = 4;
/// The API's limit for one message to a console.
pub const KEYS_BYTES_MAX: usize = 4 * 1024;
/// Longer than the ten seconds that the host has to open a stream.
const WAY_MAX: Duration = Duration::from_secs(15);

pub struct Console {
    pub to_guest: mpsc::Sender<ConsoleRequest>,
    pub from_guest: Streaming<ConsoleResponse>,
}

/// An exec stream on which no command has been sent yet.
pub struct Exec {
    pub is_machine: bool,
    pub to_guest: mpsc::Sender<ExecRequest>,
    pub from_guest: Streaming<ExecResponse>,
}

pub async fn console(client: &Client, instance: &str) -> Result<Console> {
    let attempt = |link| console_once(link, instance.to_owned(), false);
    client.slow(WAY_MAX).retry("console", attempt).await
}

/// Opens a VM's screen. The stream carries RFB, the protocol of VNC.
pub async fn screen(client: &Client, instance: &str) -> Result<Console> {
    let attempt = |link| console_once(link, instance.to_owned(), true);
    client.slow(WAY_MAX).retry("screen", attempt).await
}

pub async fn screenshot(client: &Client, request: GetScreenshotRequest) -> Result<Screenshot> {
    client.slow(WAY_MAX).call("screenshot", request).await
}

pub async fn exec(client: &Client, instance: &str) -> Result<Exec> {
    let attempt = |link| exec_once(link, instance.to_owned());
    client.slow(WAY_MAX).retry("exec", attempt).await
}

/// Makes one attempt to open a console or a screen, and waits for the confirmation.
async fn console_once(
    link: Link,
    instance: String,
    is_screen: bool,
) -> Result<Response<Console>, Status> {
    let (to_guest, queue) = mpsc::channel(QUEUE);
    let closed = || Status::unavailable("the console was closed before it opened");
    let message = Some(console_request::Message::Open(ConsoleOpen { instance }));
    let first = ConsoleRequest { message };
    to_guest.send(first).await.map_err(|_| closed())?;
    let queue = ReceiverStream::new(queue);
    let response = match is_screen {
        true => VmServiceClient::new(link).open_screen(queue).await?,
        false => InstanceServiceClient::new(link).open_console(queue).await?,
    };
    let mut from_guest = response.into_inner();
    match from_guest
        .message()
        .await?
        .and_then(|response| response.message)
    {
        Some(console_response::Message::Opened(_)) => Ok(Response::new(Console {
            to_guest,
            from_guest,
        })),
        Some(_) => Err(Status::internal("the console sent data before it opened")),
        None => Err(closed()),
    }
}

/// Makes one attempt to open an exec stream, and waits for the confirmation.
async fn exec_once(link: Link, instance: String) -> Result<Response<Exec>, Status> {
    let (to_guest, queue) = mpsc::channel(QUEUE);
    let closed = || Status::unavailable("the exec stream was closed before it opened");
    let message = Some(exec_request::Message::Open(ExecOpen { instance }));
    let first = ExecRequest { message };
    to_guest.send(first).await.map_err(|_| closed())?;
    let mut client = InstanceServiceClient::new(link);
    let response = client.exec(ReceiverStream::new(queue)).await?;
    let mut from_guest = response.into_inner();
    match from_guest
        .message()
        .await?
        .and_then(|response| response.message)
    {
        Some(exec_response::Message::Opened(opened)) => Ok(Response::new(Exec {
            is_machine: opened.is_machine,
            to_guest,
            from_guest,
        })),
        Some(_) => Err(Status::internal("exec sent data before it opened")),
        None => Err(closed()),
    }
}
