//! The connection to one controller: connects, reconnects with backoff, passes messages to the hub
//! and opens streams. It knows nothing about leadership.

use std::sync::Arc;
use std::time::Duration;

use nube_proto::agent::v1::agent_service_client::AgentServiceClient;
use nube_proto::agent::v1::{AgentMessage, Hello, agent_message, controller_message, open_stream};
use nube_types::limits::MESSAGE_BYTES_MAX;
use nube_types::retry::Backoff;
use rand::Rng;
use tokio::sync::{mpsc, watch};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;

use super::LinkEvent;
use super::blobs::Controllers;
use super::rules::LinkId;
use crate::driver::Driver;
use crate::log::chain;
use crate::metrics;
use crate::network::wireguard::key::{PublicKey, PublicKeys};
use crate::reconciler::report::View;
use crate::session::renew;
use crate::session::tls::Tls;
use crate::stream::Streams;

/// Each pause is random within the upper half, so that a cluster's agents do not reconnect in step.
const RECONNECTS: Backoff = Backoff::Doubling {
    first_ms: 100,
    max_ms: 2_000,
};
/// Messages queued for one controller before it counts as stuck.
const QUEUE_MAX: usize = 64;
/// For a controller that accepts the connection but does not open the session.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// The words with which either side rejects a certificate of another CA. A replaced CA keeps its
/// subject, so it may also show as a bad signature. HTTP/2 passes on only the text of a TLS error.
const OTHER_CA: [&str; 4] = ["UnknownIssuer", "BadSignature", "UnknownCA", "DecryptError"];

pub struct Shared<D> {
    pub tls: Tls,
    /// The handshake message, without keys and unknown resources.
    pub hello: watch::Receiver<Hello>,
    /// This host's WireGuard keys, for the handshake. `None` when guests are simulated.
    pub keys: watch::Receiver<Option<PublicKeys>>,
    /// Source of the unknown resources in the handshake.
    pub view: watch::Receiver<View>,
    pub events: mpsc::Sender<(LinkId, LinkEvent)>,
    /// Connected controllers, as sources of image files.
    pub controllers: Controllers,
    /// Tunnels and logs.
    pub streams: Arc<Streams<D>>,
}

#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error("cannot connect")]
    Connect(#[source] tonic::transport::Error),
    #[error("this node's certificate has expired and was not renewed: {0}")]
    Expired(String),
    #[error("the controller did not open the session in time")]
    Timeout,
    #[error("the connection has failed: {0}")]
    Transport(String),
    #[error("refused: {}", .0.message())]
    Status(Box<tonic::Status>),
    #[error("the controller closed the session")]
    Closed,
    #[error("the agent ends")]
    Over,
}

impl From<tonic::Status> for Ended {
    fn from(status: tonic::Status) -> Self {
        // Only a status that the transport in this process has made has a source.
        if let Some(source) = std::error::Error::source(&status) {
            return Self::Transport(chain(source));
        }
        Self::Status(Box::new(status))
    }
}

impl Ended {
    /// Returns the cause for the log, with the next step if the host is cut off.
    fn explain(&self) -> String {
        let cause = chain(self);
        if !OTHER_CA.iter().any(|word| cause.contains(word)) {
            return cause;
        }
        format!(
            "{cause}; this host and the controller have different CAs. If the cluster's CA was \
             replaced, run `cloudctl node add` with this host's name, and its line with --again here"
        )
    }
}

/// Keeps one link up until the hub is gone.
pub async fn run<D: Driver>(shared: Arc<Shared<D>>, link: LinkId, controller: String) {
    let mut failures = 0_u32;
    let mut last_cause = String::new();
    loop {
        let mut was_open = false;
        let ended = session(&shared, link, &controller, &mut was_open).await;
        shared.controllers.remove(link);
        if matches!(ended, Ended::Over)
            || shared.events.send((link, LinkEvent::Down)).await.is_err()
        {
            return;
        }
        if let Ended::Status(refusal) = &ended
            && refusal
                .metadata()
                .contains_key(nube_proto::host::REMOVED_KEY)
            && notify_hub(&shared, link, LinkEvent::Removed).await.is_err()
        {
            return;
        }
        failures = if was_open {
            0
        } else {
            failures.saturating_add(1)
        };
        let cause = ended.explain();
        // Log a repeated cause only once.
        if was_open || cause != last_cause {
            tracing::warn!(%controller, %cause, "no session; trying again");
        }
        last_cause = cause;
        let pause = pause(failures, &mut rand::rng());
        tokio::time::sleep(pause).await;
    }
}

/// The wait before the next attempt to connect.
pub fn pause(failures: u32, rng: &mut impl Rng) -> Duration {
    let full = RECONNECTS.pause_ms(failures);
    Duration::from_millis(rng.random_range(full / 2..=full))
}

async fn session<D: Driver>(
    shared: &Arc<Shared<D>>,
    link: LinkId,
    controller: &str,
    was_open: &mut bool,
) -> Ended {
    match exchange(shared, link, controller, was_open).await {
        Ok(never) => match never {},
        Err(ended) => ended,
    }
}

/// Opens a session and relays its messages until it fails. Sets `was_open` at the first message
/// from the controller.
async fn exchange<D: Driver>(
    shared: &Arc<Shared<D>>,
    link: LinkId,
    controller: &str,
    was_open: &mut bool,
) -> Result<std::convert::Infallible, Ended> {
    let renewed = renew::if_expired(&shared.tls, controller).await;
    renewed.map_err(Ended::Expired)?;
    let channel = shared.tls.connect(controller).await;
    let mut client = client(channel.map_err(Ended::Connect)?);
    let transfers = shared.tls.for_transfers(controller);
    let transfers = transfers.map_err(Ended::Connect)?;
    let (up, queue) = mpsc::channel(QUEUE_MAX);
    let mut keys = shared.keys.clone();
    let mut hello = shared.hello.clone();
    handshake(shared, &up, &mut keys).await?;
    let opened = tokio::time::timeout(OPEN_TIMEOUT, client.session(ReceiverStream::new(queue)));
    let mut down = opened.await.map_err(|_| Ended::Timeout)??.into_inner();
    shared.controllers.insert(link, transfers.clone());
    let _open = metrics::events().session_open(link);
    notify_hub(shared, link, LinkEvent::Up(up.clone())).await?;
    loop {
        let message = tokio::select! {
            message = down.next() => message.ok_or(Ended::Closed)??,
            Ok(()) = keys.changed() => {
                handshake(shared, &up, &mut keys).await?;
                continue;
            }
            Ok(()) = hello.changed() => {
                handshake(shared, &up, &mut keys).await?;
                continue;
            }
        };
        if !*was_open {
            tracing::info!(%controller, "session is open");
            *was_open = true;
        }
        match message.message {
            Some(controller_message::Message::OpenStream(open)) => {
                // Disks and backups use the second connection, so that they do not delay
                // heartbeats.
                let client = match open.kind {
                    Some(open_stream::Kind::Disk(_) | open_stream::Kind::Backup(_)) => {
                        self::client(transfers.clone())
                    }
                    _ => client.clone(),
                };
                shared.streams.clone().open(client, open);
            }
            Some(controller_message::Message::RenewNow(_)) => {
                tokio::spawn(renew::on_request(shared.tls.clone(), controller.to_owned()));
            }
            Some(message) => notify_hub(shared, link, LinkEvent::Received(message)).await?,
            // A newer controller may send messages that this agent does not know.
            None => tracing::debug!(%controller, "skipped an unknown message"),
        }
    }
}

/// A snapshot of a host is one message, and each instance adds up to 100 KiB of keys and
/// user-data to it.
const DESIRED_BYTES_MAX: usize = 1 << 30;

/// A client with the protocol's message limits.
pub fn client(channel: Channel) -> AgentServiceClient<Channel> {
    AgentServiceClient::new(channel)
        .max_decoding_message_size(DESIRED_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

/// Sends the current `Hello`.
async fn handshake<D>(
    shared: &Shared<D>,
    up: &mpsc::Sender<AgentMessage>,
    keys: &mut watch::Receiver<Option<PublicKeys>>,
) -> Result<(), Ended> {
    let unknown_resources = shared.view.borrow().unknown.clone();
    let keys = *keys.borrow_and_update();
    let bytes = |key: PublicKey| key.to_vec().into();
    let hello = Hello {
        unknown_resources,
        overlay_key: keys.map(|keys| bytes(keys.current)).unwrap_or_default(),
        overlay_key_next: keys
            .and_then(|keys| keys.next)
            .map(bytes)
            .unwrap_or_default(),
        ..shared.hello.borrow().clone()
    };
    send(up, agent_message::Message::Hello(hello)).await
}

async fn send(
    up: &mpsc::Sender<AgentMessage>,
    message: agent_message::Message,
) -> Result<(), Ended> {
    up.send(AgentMessage {
        message: Some(message),
    })
    .await
    .map_err(|_| Ended::Closed)
}

async fn notify_hub<D>(shared: &Shared<D>, link: LinkId, event: LinkEvent) -> Result<(), Ended> {
    shared
        .events
        .send((link, event))
        .await
        .map_err(|_| Ended::Over)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn only_a_certificate_of_another_ca_brings_the_advice_to_join_again() {
        use rustls::{AlertDescription, CertificateError, Error};
        for (error, is_cut_off) in [
            (Error::from(CertificateError::UnknownIssuer), true),
            (Error::from(CertificateError::BadSignature), true),
            (Error::AlertReceived(AlertDescription::UnknownCA), true),
            (Error::AlertReceived(AlertDescription::DecryptError), true),
            (Error::from(CertificateError::Expired), false),
        ] {
            let cause = error.to_string();
            let logged = Ended::from(tonic::Status::from_error(Box::new(error))).explain();
            assert!(logged.contains(&cause), "{logged}");
            assert_eq!(logged.contains("--again"), is_cut_off, "{logged}");
        }
    }

    #[test]
    fn pauses_grow_and_stay_bounded() {
        let mut rng = rand::rng();
        for failures in 0..40 {
            let pause = pause(failures, &mut rng).as_millis();
            assert!((50..=2_000).contains(&pause), "{failures}: {pause}");
        }
        assert!(pause(30, &mut rng).as_millis() >= 1_000);
    }
}
