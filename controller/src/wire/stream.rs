//! Response streams.

use std::pin::Pin;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use nube_types::limits::CHUNK_BYTES;
use tonic::Status;

pub(crate) type BoxStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Splits a blob into chunks that fit a message.
pub(crate) fn chunks<E: std::fmt::Display + Send + 'static>(
    file: impl Stream<Item = Result<Bytes, E>> + Send + 'static,
) -> BoxStream<Bytes> {
    let cut = |part: Result<Bytes, E>| {
        let parts = match part {
            Ok(mut data) => {
                let mut parts = Vec::new();
                while !data.is_empty() {
                    parts.push(Ok(data.split_to(data.len().min(CHUNK_BYTES))));
                }
                parts
            }
            // The error may reveal storage paths, so it is only logged.
            Err(error) => {
                tracing::warn!("reading a stored file: {error}");
                vec![Err(Status::unavailable("reading the file broke off"))]
            }
        };
        futures::stream::iter(parts)
    };
    Box::pin(file.flat_map(cut))
}
