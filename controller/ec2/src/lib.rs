//! The EC2 endpoint: AWS's query protocol, translated to calls of the API under the caller's access
//! key. It has no state and no permissions of its own.
//!
//! ```text
//! request ─► signature ─► params ─► actions/<resource> ─► call ─► API
//!                                          └─► listing (ids, filters, paging) ─► xml
//! ```

#![forbid(unsafe_code)]
// A panic aborts the controller.
#![cfg_attr(
    not(test),
    deny(clippy::indexing_slicing, clippy::string_slice, clippy::expect_used)
)]

#[macro_use]
mod xml;
mod actions;
mod call;
mod envelope;
mod fault;
mod id;
mod listing;
mod params;
#[cfg(test)]
mod reference;
mod request;
mod signature;
mod tags;
mod wording;
mod zones;

use futures::future::BoxFuture;
use nube_client::InProcess;
use nube_types::{AccessKeyId, ProjectId};

pub use axum::body::Body;
pub use request::{is_for_endpoint, serve};

/// The controller's access keys.
pub trait Keys: Send + Sync {
    fn find(&self, id: AccessKeyId) -> BoxFuture<'_, Result<Signer, Refused>>;
}

/// What an access key gives to a request that is signed with it.
pub struct Signer {
    pub secret: String,
    pub project: ProjectId,
    /// The API under this key. It may be used only after the signature has been verified.
    pub services: InProcess,
}

/// Why an access key cannot be used.
pub enum Refused {
    Unknown,
    TooFast,
    Unavailable,
}
