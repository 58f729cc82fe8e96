//! Mutual TLS to the controllers, with the cluster's CA and one server name for all of them.

use std::sync::Arc;
use std::time::Duration;

use nube_tls::{Dialer, Files, Identity};
use tokio::sync::{Mutex, MutexGuard};
use tonic::transport::{Channel, Endpoint};

use crate::config::Config;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// A controller that is frozen, or behind a cut cable, is noticed after the sum
/// of the two. Shorter cuts sessions of a busy host.
const PING_INTERVAL: Duration = Duration::from_secs(5);
const PING_TIMEOUT: Duration = Duration::from_secs(10);
/// A ping waits behind the data that is under way.
const TRANSFER_PING_TIMEOUT: Duration = Duration::from_secs(60);
/// With the default of 16 KiB, handling the frames costs as much CPU time as TLS.
const TRANSFER_FRAME_BYTES: u32 = 256 * 1024;
/// Enough for several fetches and tunnels on one connection.
const WINDOW_BYTES: u32 = 4 * 1024 * 1024;

#[derive(Clone)]
pub struct Tls {
    identity: Arc<Identity>,
    dialer: Dialer,
    renewal: Arc<Mutex<()>>,
}

impl Tls {
    /// Identifies the cluster by the subject of its CA, which a rotation keeps.
    pub fn cluster(&self) -> String {
        nube_tls::ca::subject(&self.identity.anchors().ca).unwrap_or_default()
    }

    /// Agents before 0.5.0 identified the cluster by this.
    pub fn ca_fingerprint(&self) -> String {
        hex::encode(nube_tls::ca::fingerprint(&self.identity.anchors().ca))
    }

    /// Reads the files that the config names. An expired certificate is no
    /// reason to stop: guests need their agent.
    pub fn load(config: &Config) -> Result<Self, nube_tls::Error> {
        let identity = Identity::load(Files {
            ca: config.ca.clone(),
            certificate: config.certificate.clone(),
            key: config.key.clone(),
        })?;
        let dialer = Dialer::new(&identity)?;
        Ok(Self {
            identity,
            dialer,
            renewal: Arc::default(),
        })
    }

    /// The shared identity. A renewed certificate is used from the next connection on.
    pub fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    pub async fn connect(&self, controller: &str) -> Result<Channel, tonic::transport::Error> {
        let endpoint = tuned(Dialer::endpoint(controller)?);
        self.dialer.connect(&endpoint).await
    }

    /// A second connection, made at its first use, for images and disks. On a slow link they
    /// would delay the session's heartbeats and pings until it breaks.
    pub fn for_transfers(&self, controller: &str) -> Result<Channel, tonic::transport::Error> {
        let endpoint = Dialer::endpoint(controller)?;
        let endpoint = tuned(endpoint)
            .keep_alive_timeout(TRANSFER_PING_TIMEOUT)
            .max_frame_size(TRANSFER_FRAME_BYTES);
        Ok(self.dialer.lazy(&endpoint))
    }

    /// Held while the certificate is renewed, so that its files are written by one task.
    pub async fn renewal(&self) -> MutexGuard<'_, ()> {
        self.renewal.lock().await
    }

    /// Like [`Self::renewal`], but returns `None` instead of waiting.
    pub fn try_renewal(&self) -> Option<MutexGuard<'_, ()>> {
        self.renewal.try_lock().ok()
    }
}

fn tuned(endpoint: Endpoint) -> Endpoint {
    endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .initial_connection_window_size(WINDOW_BYTES)
        .initial_stream_window_size(WINDOW_BYTES / 4)
}
