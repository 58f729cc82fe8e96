//! Mutual TLS: a certificate and key that can be renewed at any time, and the client side of
//! connections. The controller has the server side and the authorization.
//!
//! Reading order: `identity` (certificate and key), `lifetime` (when to renew them), `dial` (client
//! connections), `pin` (the first connection of a joining host), `request` (a new key),
//! `shared_key` (connections between hosts), `ca` (files with the certificates of CAs).
//! `ssh_key` reads users' public keys, some of whose forms are those of certificates.

pub mod ca;
pub mod dial;
pub mod identity;
pub mod lifetime;
pub mod pin;
pub mod request;
pub mod shared_key;
pub mod ssh_key;

use std::path::PathBuf;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;

pub use dial::Dialer;
pub use identity::{Anchors, Files, Identity};
pub use lifetime::Life;
pub use request::KeyRequest;

/// Only controller certificates have this name. Clients verify it instead of the address, so no
/// other certificate holder can impersonate a controller.
pub const SERVER_NAME: &str = "controller.nube.internal";
/// Only HTTP/2 is offered.
pub const ALPN: &[u8] = b"h2";

/// Why certificates or connections cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot {what} `{}`", path.display())]
    File {
        /// `read` or `write`.
        what: &'static str,
        path: PathBuf,
        source: std::io::Error,
    },
    /// A file or an answer contains no certificate or no key.
    #[error("{what} holds no PEM {wanted}")]
    Pem {
        /// The name of the file, or a description of the answer.
        what: String,
        /// `certificate` or `private key`.
        wanted: &'static str,
    },
    #[error("a certificate that cannot be parsed")]
    Certificate,
    /// Certificate and key do not belong together, or are of a kind that cannot be
    /// used.
    #[error("certificate and key cannot be used")]
    Key(#[source] rustls::Error),
    /// The other side was not reached, or could not prove who it is.
    #[error("cannot connect")]
    Connect(#[source] std::io::Error),
    #[error("cannot make a key")]
    Generate(#[source] rcgen::Error),
}

/// The crypto library for all connections. It is named here, so that nothing depends on
/// the default of the process.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
