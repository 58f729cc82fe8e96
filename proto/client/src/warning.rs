//! Receives the warnings that a controller sends with the answer to a mutation or a dry run.

use std::fmt;
use std::sync::Arc;

use tonic::metadata::MetadataMap;

/// The response has one such header for each warning. Its value is UTF-8 text.
pub const METADATA: &str = "x-nube-warning-bin";

/// The function that a client calls with each warning.
#[derive(Clone)]
pub(crate) struct Handler(pub Arc<dyn Fn(String) + Send + Sync>);

impl Handler {
    pub fn receive(&self, metadata: &MetadataMap) {
        let values = metadata.get_all_bin(METADATA).into_iter();
        for bytes in values.filter_map(|value| value.to_bytes().ok()) {
            self.0(String::from_utf8_lossy(&bytes).into_owned());
        }
    }
}

impl Default for Handler {
    fn default() -> Self {
        Self(Arc::new(drop))
    }
}

impl fmt::Debug for Handler {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Handler")
    }
}
