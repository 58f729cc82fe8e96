//! Reads the rest of a refused request, so that its connection can carry further ones.
//!
//! Otherwise an HTTP/1.1 connection is closed after the answer, while its client may already send
//! the next request. HTTP/2 counts the data in flight as a client error, and closes the whole
//! connection after `RESETS_MAX` of those.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body, Frame, SizeHint};
use http_body_util::BodyExt;
use hyper::body::Incoming;

/// How much of a refused request is drained. Unary requests are smaller.
const REST_BYTES_MAX: usize = 64 << 10;
const REST_WAIT: Duration = Duration::from_secs(2);

/// Briefly reads a body in the background, and discards it.
pub fn drain(mut rest: impl Body<Data = Bytes> + Send + Unpin + 'static) {
    tokio::spawn(tokio::time::timeout(REST_WAIT, async move {
        let mut bytes = 0;
        while bytes <= REST_BYTES_MAX
            && let Some(Ok(frame)) = rest.frame().await
        {
            bytes += frame.data_ref().map_or(0, Bytes::len);
        }
    }));
}

/// A request's body that is drained if its handler leaves a small rest.
pub struct DrainOnDrop {
    /// It is `None` only during the drop.
    body: Option<Incoming>,
}

impl DrainOnDrop {
    pub fn new(body: Incoming) -> Self {
        Self { body: Some(body) }
    }
}

impl Body for DrainOnDrop {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        match &mut self.body {
            Some(body) => Pin::new(body).poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map(Body::size_hint).unwrap_or_default()
    }
}

impl Drop for DrainOnDrop {
    fn drop(&mut self) {
        // Reading would invite a client that has sent `Expect: 100-continue` to upload a large body.
        let rest_bytes = self.size_hint().exact().unwrap_or(0);
        if (1..=REST_BYTES_MAX as u64).contains(&rest_bytes)
            && let Some(rest) = self.body.take()
        {
            drain(rest);
        }
    }
}
