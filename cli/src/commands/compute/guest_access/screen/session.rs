//! Connects one viewer to each of a VM's runs and hosts in turn.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use flate2::Decompress;
use futures::StreamExt;
use nube_client::error::{Context, Error, Exit, Result};
use nube_client::wait::Waiter;
use nube_client::{Client, guest};
use nube_proto::v1::{ConsoleRequest, console_request, console_response};
use tokio::io::{AsyncRead, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::mpsc;
use tokio_util::io::StreamReader;
use tonic::{Code, Status};

use super::rfb::{self, Size};

/// An installer disc waits only a few seconds for a key.
const RETRY: Duration = Duration::from_millis(250);

struct Session {
    viewer: OwnedWriteHalf,
    input: mpsc::Receiver<Vec<u8>>,
    settings: Settings,
    /// The screen's size as the viewer knows it. It is `None` before the viewer's `ServerInit`.
    size: Option<Size>,
}

/// The viewer's messages that each new stream needs too.
struct Settings {
    pixel_format: Vec<u8>,
    encodings: Vec<u8>,
}

impl Settings {
    /// Keeps a copy of the viewer's message if it is a setting. Returns the message for the VM.
    fn record(&mut self, mut message: Vec<u8>) -> Vec<u8> {
        match message[0] {
            rfb::SET_PIXEL_FORMAT => self.pixel_format.clone_from(&message),
            rfb::SET_ENCODINGS => {
                message = rfb::encodings(&message);
                self.encodings.clone_from(&message);
            }
            _ => {}
        }
        message
    }
}

/// Relays between an authenticated viewer and the VM's screen, until the viewer leaves.
pub async fn serve(client: &Client, instance: &str, viewer: TcpStream) -> Result<()> {
    let (reader, viewer) = viewer.into_split();
    let (messages, input) = mpsc::channel(guest::QUEUE);
    let reading = async move {
        let mut reader = BufReader::new(reader);
        loop {
            match rfb::from_viewer(&mut reader).await {
                Ok(message) => drop(messages.send(message).await),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => return Err(error),
                Err(_closed) => return Ok(()),
            }
        }
    };
    let settings = Settings {
        pixel_format: Vec::new(),
        encodings: rfb::encodings(&[]),
    };
    let mut session = Session {
        viewer,
        input,
        settings,
        size: None,
    };
    // The viewer's last keys are still sent.
    tokio::try_join!(
        async { reading.await.context("screen") },
        session.run(client, instance)
    )
    .map(drop)
}

/// Whether the screen may become available again, as after a reboot or a move.
fn is_transient(error: &Error) -> bool {
    error.reason() == "NOT_RUNNING" || error.exit() == Exit::Unavailable
}

async fn open(client: &Client, instance: &str) -> Result<guest::Console> {
    let mut waiter = Waiter::endless().every(RETRY);
    loop {
        match guest::screen(client, instance).await {
            Err(error) if is_transient(&error) => {}
            opened => return opened,
        }
        waiter.again().await;
    }
}

/// Sends bytes to the VM. A failure is ignored, because the other direction reports its reason.
async fn send(to_vm: &mpsc::Sender<ConsoleRequest>, bytes: &[u8]) {
    let message = Some(console_request::Message::Data(bytes.to_vec().into()));
    drop(to_vm.send(ConsoleRequest { message }).await);
}

impl Session {
    /// Opens a stream and relays over it, and opens another after each transient failure.
    async fn run(&mut self, client: &Client, instance: &str) -> Result<()> {
        let mut waiter = Waiter::endless().every(RETRY);
        loop {
            // Keys that are typed meanwhile must not reach whatever is on the screen later.
            let discarding = async {
                while let Some(message) = self.input.recv().await {
                    self.settings.record(message);
                }
            };
            let stream = tokio::select! {
                stream = open(client, instance) => stream?,
                () = discarding => return Ok(()),
            };
            let Err(end) = self.relay(stream).await else {
                return Ok(());
            };
            let status = end.downcast::<Status>().map_err(Error::failed)?;
            let error = Error::from_status("screen", &status);
            let is_idle = status.code() == Code::DeadlineExceeded;
            if is_idle || !(is_transient(&error) || nube_client::is_lost(&status)) {
                return Err(error);
            }
            waiter.again().await;
        }
    }

    /// Relays over one stream. It succeeds when the viewer has left, and fails if the stream ends.
    async fn relay(&mut self, stream: guest::Console) -> io::Result<()> {
        let end = futures::stream::iter([Err(Status::unavailable("the stream has ended"))]);
        let responses = stream.from_guest.chain(end);
        let mut vm = StreamReader::new(responses.map(|received| {
            match received.map(|response| response.message) {
                Ok(Some(console_response::Message::Data(data))) => Ok(data),
                Ok(_) => Ok(Bytes::new()),
                Err(status) => Err(io::Error::other(status)),
            }
        }));
        self.handshake(&mut vm, &stream.to_guest).await?;
        let mut has_left = false;
        let input = async {
            while let Some(message) = self.input.recv().await {
                send(&stream.to_guest, &self.settings.record(message)).await;
            }
            has_left = true;
            // The host ends the stream when it has passed on everything.
            drop(stream.to_guest);
            std::future::pending().await
        };
        let output = async {
            let mut zlib = Decompress::new(true);
            loop {
                let (message, size) = rfb::from_vm(&mut vm, &mut zlib).await?;
                self.size = size.or(self.size);
                // If the viewer has left, its input ends too.
                drop(self.viewer.write_all(&message).await);
            }
        };
        let end = tokio::select! { end = output => end, never = input => never };
        if has_left { Ok(()) } else { end }
    }

    /// Completes the handshake with the VM, and brings the VM and the viewer into step.
    async fn handshake(
        &mut self,
        vm: &mut (impl AsyncRead + Unpin),
        to_vm: &mpsc::Sender<ConsoleRequest>,
    ) -> io::Result<()> {
        // The two bytes choose the security type None and a shared screen.
        send(to_vm, &[&rfb::VERSION[..], &[1, 1]].concat()).await;
        // After its version, the VM must offer one security type, None, and report success.
        let reply = rfb::array::<18>(vm).await?;
        if reply[rfb::VERSION.len()..] != [1, 1, 0, 0, 0, 0] {
            return Err(rfb::invalid("handshake"));
        }
        let size: Size = rfb::array(vm).await?;
        let mut server_init = size.to_vec();
        rfb::read_part(vm, &mut server_init, rfb::Layout::SERVER_INIT).await?;
        let Settings {
            pixel_format,
            encodings,
        } = &self.settings;
        send(to_vm, &[&pixel_format[..], encodings].concat()).await;
        match self.size.replace(size) {
            None => return self.viewer.write_all(&server_init).await,
            Some(previous) if previous == size => {}
            Some(_) if rfb::lists_encoding(encodings, rfb::DESKTOP_SIZE) => {
                self.viewer.write_all(&rfb::resize(size)).await?
            }
            Some(_) => {
                return Err(io::Error::other(
                    "the viewer cannot change its size; connect again",
                ));
            }
        }
        // Request a full update of the whole screen: not incremental, and from position 0, 0.
        send(
            to_vm,
            &[&[rfb::UPDATE_REQUEST, 0, 0, 0, 0, 0][..], &size].concat(),
        )
        .await;
        Ok(())
    }
}
