//! Ends an open call when its caller loses permission, for example because the access key was
//! deleted. The permission is checked periodically. After a revocation the handler reads an error,
//! and the client gets `UNAUTHENTICATED` even if the handler ignores that error.

use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use http_body::{Body as HttpBody, Frame, SizeHint};
use tokio::time::{Instant, Interval, interval_at};
use tonic::Status;
use tonic::body::Body;

use super::listener::Incoming;
use crate::auth::{BAD_KEY, Caller, identity};
use crate::context::SharedContext;
use crate::wire::status;

/// A call ends at most this long after this controller has applied the revocation.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Returns whether the caller still has permission for the call.
pub(super) type Holds = Arc<dyn Fn() -> bool + Send + Sync>;

/// A controller that has applied nothing for this long may have missed a revocation.
const CUT_OFF: Duration = Duration::from_secs(60);

/// Notices that the log index has stopped growing.
struct Progress(Mutex<(u64, Instant)>);

impl Progress {
    fn is_stalled(&self, index: u64) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (last_index, since) = *last;
        if index != last_index {
            *last = (index, Instant::now());
        }
        index == last_index && since.elapsed() >= CUT_OFF
    }
}

/// Checks the permission against the local view. While that is stale, only an operator's certificate
/// keeps its calls, so that the cluster can be repaired.
pub(super) fn holds(context: &SharedContext, caller: &Caller) -> Holds {
    let context = Arc::clone(context);
    let caller = caller.clone();
    let progress = Progress(Mutex::new((context.views.now().index, Instant::now())));
    Arc::new(move || {
        let state = context.views.now();
        let is_stale = caller.certificate.is_none() && progress.is_stalled(state.index);
        !is_stale && caller.is_still_valid(&state)
    })
}

/// Closes each connection as soon as its certificate's CA counts as leaked.
pub(super) fn close_after_leak(incoming: Incoming, context: SharedContext) -> Incoming {
    Box::pin(incoming.inspect_ok(move |stream| {
        let (guarded, session) = stream.get_ref();
        let Some((leaf, chain)) = session.peer_certificates().and_then(<[_]>::split_first) else {
            return;
        };
        let (leaf, chain) = (leaf.clone(), chain.to_vec());
        let claimed = identity::from_certificate(&leaf, &context.config.cluster_id);
        let role = claimed.map(|claimed| claimed.role);
        let mut authority = context.tls.authorities().watch();
        guarded.connection().close_when(async move {
            // The sender lives as long as the process.
            let _ = authority
                .wait_for(|authority| !authority.admits(role, &leaf, &chain))
                .await;
        });
    }))
}

/// Decides how the end is reported.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Direction {
    /// From the client to the handler, which reads an error.
    Request,
    /// From the handler to the client, which gets a status in the trailers.
    Response,
}

/// A request or response body that ends when the caller's permission is revoked.
pub(super) struct RevocableBody {
    inner: Body,
    holds: Holds,
    checks: Interval,
    direction: Direction,
    is_over: bool,
}

impl RevocableBody {
    pub(super) fn request<B>(inner: B, holds: Holds) -> Body
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<tonic::codegen::StdError>,
    {
        Body::new(Self::new(Body::new(inner), holds, Direction::Request))
    }

    pub(super) fn response(inner: Body, holds: Holds) -> Body {
        Body::new(Self::new(inner, holds, Direction::Response))
    }

    fn new(inner: Body, holds: Holds, direction: Direction) -> Self {
        Self {
            inner,
            holds,
            checks: interval_at(Instant::now() + CHECK_INTERVAL, CHECK_INTERVAL),
            direction,
            is_over: false,
        }
    }

    /// Ends the body. Dropping the inner body gives its writer an error.
    fn end(&mut self) -> Option<Result<Frame<Bytes>, Status>> {
        self.is_over = true;
        self.inner = Body::empty();
        let status = status::unauthenticated(BAD_KEY);
        if self.direction == Direction::Request {
            return Some(Err(status));
        }
        let mut trailers = http::HeaderMap::new();
        Some(match status.add_header(&mut trailers) {
            Ok(()) => Ok(Frame::trailers(trailers)),
            Err(status) => Err(status),
        })
    }
}

impl HttpBody for RevocableBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.is_over {
            return Poll::Ready(None);
        }
        // The check comes before the data, or a stream without pauses would never end.
        while self.checks.poll_tick(context).is_ready() {
            if !(self.holds)() {
                return Poll::Ready(self.end());
            }
        }
        Pin::new(&mut self.inner).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.is_over || self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

#[cfg(test)]
mod test {
    use std::sync::atomic::{AtomicBool, Ordering};

    use futures::StreamExt;
    use http_body_util::{BodyExt, StreamBody};
    use tonic::Code;

    use super::*;

    fn endless(
        pause: Duration,
    ) -> StreamBody<impl futures::Stream<Item = Result<Frame<Bytes>, Status>>> {
        let data = futures::stream::repeat(()).then(move |()| async move {
            tokio::time::sleep(pause).await;
            Ok(Frame::data(Bytes::from_static(b"x")))
        });
        StreamBody::new(data)
    }

    /// Revokes the permission. Returns the time until the stream ends, and its status.
    async fn until_end(mut body: Body, right: &AtomicBool) -> (Duration, Option<Status>) {
        for _ in 0..3 {
            let frame = body.frame().await.expect("it goes on").expect("data");
            assert!(frame.is_data());
        }
        right.store(false, Ordering::Relaxed);
        let begun = Instant::now();
        let status = loop {
            match body.frame().await {
                Some(Ok(frame)) if frame.is_data() => {}
                Some(Ok(frame)) => {
                    let trailers = frame.into_trailers().expect("trailers");
                    break Status::from_header_map(&trailers);
                }
                Some(Err(status)) => break Some(status),
                None => break None,
            }
        };
        assert!(body.frame().await.is_none(), "nothing comes after the end");
        (begun.elapsed(), status)
    }

    #[tokio::test(start_paused = true)]
    async fn a_view_is_stale_after_a_minute_without_an_entry() {
        let progress = Progress(Mutex::new((7, Instant::now())));
        tokio::time::sleep(CUT_OFF).await;
        assert!(!progress.is_stalled(8) && !progress.is_stalled(8));
        tokio::time::sleep(CUT_OFF).await;
        assert!(progress.is_stalled(8));
    }

    #[tokio::test(start_paused = true)]
    async fn both_directions_end_on_revocation_however_much_is_sent() {
        for pause in [Duration::from_millis(10), Duration::from_secs(1)] {
            for direction in [Direction::Request, Direction::Response] {
                let right = Arc::new(AtomicBool::new(true));
                let asked = Arc::clone(&right);
                let holds: Holds = Arc::new(move || asked.load(Ordering::Relaxed));
                let body = match direction {
                    Direction::Request => RevocableBody::request(Box::pin(endless(pause)), holds),
                    Direction::Response => {
                        RevocableBody::response(Body::new(Box::pin(endless(pause))), holds)
                    }
                };
                let (after, status) = until_end(body, &right).await;
                assert!(after <= Duration::from_secs(5), "{after:?}");
                let code = status.map(|status| status.code());
                assert_eq!(code, Some(Code::Unauthenticated));
            }
        }
    }
}
