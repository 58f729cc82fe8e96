//! A client that retries like `cloudctl`: a failed attempt goes to the next controller with the
//! same request id.

use std::sync::Arc;
use std::time::{Duration, Instant};

use nube_cluster_tests::api::Api;
use nube_harness::lab::Lab;
use rand::Rng;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

/// The timeout of the first attempt, which doubles up to [`ATTEMPT`]. It starts short so that a
/// partitioned controller does not block a client for the whole round, and grows to allow for
/// delays.
const ATTEMPT_FIRST: Duration = Duration::from_millis(400);
pub const ATTEMPT: Duration = Duration::from_secs(3);
/// The timeout of a whole call. Faults end much earlier, so reaching it violates A10.
const PATIENCE: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);

/// Channels to all controllers.
#[derive(Clone)]
pub struct Controllers(Arc<[Channel]>);

impl Controllers {
    /// Connects lazily. Call within a Tokio runtime.
    pub fn of(lab: &Lab) -> anyhow::Result<Self> {
        let endpoints: Vec<String> = lab
            .controllers()
            .iter()
            .map(|name| lab.endpoint(name))
            .collect::<Result<_, _>>()?;
        let count = endpoints.len();
        let api = Api::at(endpoints, &lab.cluster())?;
        let channels: Result<Vec<_>, _> = (0..count).map(|n| api.connect_lazy(n)).collect();
        Ok(Self(channels?.into()))
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub fn channel(&self, number: usize) -> Channel {
        self.0[number % self.0.len()].clone()
    }

    /// Tries the controllers in turn, from a random one, until the result is final.
    pub async fn call<T, F>(&self, mut attempt: impl FnMut(Channel) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let begun = Instant::now();
        let mut number = rand::rng().random_range(0..self.count());
        let mut patience = ATTEMPT_FIRST;
        loop {
            let answer = tokio::time::timeout(patience, attempt(self.channel(number))).await;
            patience = ATTEMPT.min(patience * 2);
            let status = match answer {
                Ok(Ok(response)) => return Ok(response.into_inner()),
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded("no answer in time"),
            };
            if is_final(&status) || begun.elapsed() > PATIENCE {
                return Err(status);
            }
            number += 1;
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// One attempt at one controller.
    pub async fn ask<T, F>(
        &self,
        number: usize,
        patience: Duration,
        attempt: impl FnOnce(Channel) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        match tokio::time::timeout(patience, attempt(self.channel(number))).await {
            Ok(answer) => answer.map(Response::into_inner),
            Err(_) => Err(Status::deadline_exceeded("no answer in time")),
        }
    }
}

/// Whether a retry would return the same status. Transport errors are never final.
fn is_final(status: &Status) -> bool {
    let by_transport = std::error::Error::source(status).is_some();
    let may_change = matches!(
        status.code(),
        Code::Unavailable | Code::DeadlineExceeded | Code::Aborted | Code::Cancelled
    );
    !by_transport && !may_change
}
