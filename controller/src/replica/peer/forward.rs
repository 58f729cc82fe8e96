//! Forwards commands to the leader over one stream, which costs both sides far less than a call for
//! each.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::{Stream, StreamExt, TryFutureExt};
use nube_proto::peer::v1::peer_service_client::PeerServiceClient;
use nube_proto::peer::v1::{ForwardRequest, ForwardResponse, ProposeRequest, ProposeResponse};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Response, Status};

/// Commands that the leader works on for one follower, and as many that wait to be sent.
pub const IN_FLIGHT_MAX: usize = 4_096;

/// The stream to the member that was last taken for the leader.
#[derive(Default)]
pub struct Forwarder {
    /// The member's ID, and the stream to it.
    current: Mutex<Option<(u64, Link)>>,
}

#[derive(Clone)]
struct Link {
    requests: mpsc::Sender<ForwardRequest>,
    /// `None` once the stream has ended.
    waiting: Arc<Mutex<Option<Waiting>>>,
}

/// The callers that wait for a response, by the ticket that pairs it with their request.
#[derive(Default)]
struct Waiting {
    last_ticket: u64,
    callers: BTreeMap<u64, oneshot::Sender<ForwardResponse>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Forwarder {
    /// Forwards a proposal, and returns what the unary call `Propose` would. Opens a new stream if
    /// the leader has changed or the last stream has ended.
    pub async fn propose(
        &self,
        (leader, channel): (u64, Channel),
        proposal: ProposeRequest,
    ) -> Result<ProposeResponse, Status> {
        let open_stream = |requests| {
            let opened = async move { PeerServiceClient::new(channel).forward(requests).await };
            opened
                .map_ok(Response::into_inner)
                .try_flatten_stream()
                .boxed()
        };
        let link = {
            let mut current = lock(&self.current);
            current.take_if(|(member, link)| *member != leader || lock(&link.waiting).is_none());
            let (_, link) = current.get_or_insert_with(|| (leader, Link::open(open_stream)));
            link.clone()
        };
        link.propose(proposal).await
    }
}

impl Link {
    /// Opens the stream, and spawns a task that hands each response to its caller. When the stream
    /// ends, the task drops the remaining callers, whose proposals then fail.
    fn open<S>(call: impl FnOnce(ReceiverStream<ForwardRequest>) -> S) -> Self
    where
        S: Stream<Item = Result<ForwardResponse, Status>> + Unpin + Send + 'static,
    {
        let (requests, queue) = mpsc::channel(IN_FLIGHT_MAX);
        let mut responses = call(ReceiverStream::new(queue));
        let shared = Arc::new(Mutex::new(Some(Waiting::default())));
        let waiting = Arc::clone(&shared);
        tokio::spawn(async move {
            let log_end = |status: &Status| tracing::debug!("forwarding to the leader: {status}");
            while let Some(Ok(response)) = responses
                .next()
                .await
                .map(|result| result.inspect_err(log_end))
            {
                let take = |waiting: &mut Waiting| waiting.callers.remove(&response.ticket);
                let caller = lock(&shared).as_mut().and_then(take);
                if let Some(caller) = caller {
                    // The caller may have given up.
                    let _ = caller.send(response);
                }
            }
            *lock(&shared) = None;
        });
        Self { requests, waiting }
    }

    async fn propose(self, proposal: ProposeRequest) -> Result<ProposeResponse, Status> {
        let broken = || Status::unavailable("the stream to the leader has ended");
        let (caller, response) = oneshot::channel();
        let permit = self.requests.reserve().await.map_err(|_| broken())?;
        {
            let mut waiting = lock(&self.waiting);
            let waiting = waiting.as_mut().ok_or_else(broken)?;
            waiting.last_ticket += 1;
            let ticket = waiting.last_ticket;
            let proposal = Some(proposal);
            waiting.callers.insert(ticket, caller);
            permit.send(ForwardRequest { ticket, proposal });
        }
        let response = response.await.map_err(|_| broken())?;
        let refused = || Status::new(response.code.into(), "the leader did not commit it");
        response.committed.ok_or_else(refused)
    }
}

#[cfg(test)]
mod test {
    use futures::future::join_all;
    use tonic::Code;

    use super::*;

    #[tokio::test]
    async fn each_caller_gets_its_own_answer_and_the_rest_learn_of_the_end() {
        let answer = |request: ForwardRequest| {
            let index = request.proposal.expect("a proposal").envelope.len() as u64;
            let committed = ProposeResponse {
                index,
                ..ProposeResponse::default()
            };
            Ok(ForwardResponse {
                ticket: request.ticket,
                committed: (index != 2).then_some(committed),
                code: Code::ResourceExhausted.into(),
            })
        };
        // The leader answers three of four, in reverse, and then fails.
        let link = Link::open(|requests| {
            let all = futures::stream::once(requests.take(4).collect::<Vec<_>>());
            let three = all.flat_map(|all| futures::stream::iter(all.into_iter().rev().take(3)));
            three.map(answer).boxed()
        });
        let propose = async |length| {
            let envelope = vec![0; length].into();
            let answer = link.clone().propose(ProposeRequest { envelope }).await;
            answer
                .map(|response| response.index)
                .map_err(|status| status.code())
        };
        let (lost, refused) = (Err(Code::Unavailable), Err(Code::ResourceExhausted));
        assert_eq!(
            join_all((0..4).map(&propose)).await,
            [lost, Ok(1), refused, Ok(3)]
        );
        assert_eq!(propose(1).await, lost);
    }
}
