//! The public API's unary methods as types, which `build.rs` generates. A request that is named
//! after its method stands for that method. A method that shares a request has a wrapper here, such
//! as [`StopInstance`].

use nube_types::Labels;
use prost::Message;

pub use crate::unary::{Raw, send};
use crate::v1;

/// A mutation whose request id is this, alone or followed by `:` and an id, is checked and not
/// performed. Releases without dry runs refuse it, because it is no UUID.
pub const DRY_RUN_ID: &str = "dry-run";
/// The reason of the error with which a dry run succeeds.
pub const DRY_RUN_REASON: &str = "DRY_RUN";

/// A unary method of the public API.
pub trait Rpc {
    const PATH: &str;
    type Request: Message;
    type Response: Message + Default;
    fn message(&mut self) -> &mut Self::Request;
}

/// A method that answers in pages.
pub trait Paged: Rpc + Clone {
    type Item;
    fn set_page(&mut self, size: u32, token: String);
    /// Returns the requested page size and page token.
    fn asked(&self) -> (u32, &str);
    fn respond(items: Vec<Self::Item>, next_page_token: String, revision: u64) -> Self::Response;
    /// Returns the items of a page, and the token of the next page.
    fn page(response: &mut Self::Response) -> (&mut Vec<Self::Item>, &mut String);
}

/// A message that asks for a change. Its request id makes it safe to send it again.
pub trait Mutation: Message {
    fn request_id(&mut self) -> &mut String;
    /// Returns the fields that have the option `labels_of`, each with the kind that it names.
    fn labels(&mut self) -> Vec<(&'static str, &mut Labels)>;
}

/// Returns the newest field with the option `since` that is set in an encoded request, and the
/// cluster version that the option names.
pub fn added_field(method: &str, request: &[u8]) -> Option<(&'static str, u32)> {
    fn is_set<T: Default + PartialEq>(value: &T) -> bool {
        *value != T::default()
    }
    type Added = Option<(&'static str, u32)>;
    fn newer(first: Added, next: Added) -> Added {
        let version = |added: Added| added.map(|(_, version)| version);
        if version(next) > version(first) {
            next
        } else {
            first
        }
    }
    include!(concat!(env!("OUT_DIR"), "/added.rs"))
}

include!(concat!(env!("OUT_DIR"), "/mutations.rs"));
include!(concat!(env!("OUT_DIR"), "/rpc.rs"));
