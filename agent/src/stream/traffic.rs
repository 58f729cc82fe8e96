//! Bills and limits the bytes of tunnels, commands, consoles and screens. They bypass the packet
//! rules, which count and limit the rest of an instance's traffic.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use nube_proto::agent::v1::{OpenStream, StreamDown, StreamUp, stream_up};
use nube_types::InstanceId;
use tokio::time::Instant;
use tonic::Status;

use crate::driver::Driver;
use crate::host::lock;

/// As with the packet rules, an idle instance may send this much time's traffic at once.
const BURST: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Direction {
    FromGuest,
    ToGuest,
}

/// For each instance and direction, the time at which the bytes so far have had their turn.
#[derive(Debug, Default)]
pub struct Limiter(Mutex<HashMap<(InstanceId, Direction), Instant>>);

impl Limiter {
    /// Returns when these bytes may pass.
    fn admit(
        &self,
        flow: (InstanceId, Direction),
        bytes: usize,
        mbit_per_s: u32,
        now: Instant,
    ) -> Instant {
        // One Mbit/s is one bit per microsecond.
        let needed = Duration::from_micros(bytes as u64 * 8 / u64::from(mbit_per_s));
        let mut busy_until = lock(&self.0);
        busy_until.retain(|_, until| *until > now);
        let until = busy_until.entry(flow).or_insert(now);
        *until += needed;
        now + until.duration_since(now).saturating_sub(BURST)
    }
}

/// The account of one stream.
pub struct Account<D> {
    driver: Arc<D>,
    limiter: Arc<Limiter>,
    /// The instance and its limit in Mbit/s. `None` if the stream is free.
    metered: Option<(InstanceId, u32)>,
}

impl<D: Driver> Account<D> {
    pub fn new(driver: &Arc<D>, limiter: &Arc<Limiter>, open: &OpenStream) -> Arc<Self> {
        let limit = open
            .traffic
            .map(|traffic| traffic.bandwidth_mbit_per_second);
        Arc::new(Self {
            driver: Arc::clone(driver),
            limiter: Arc::clone(limiter),
            metered: open.instance_id.parse().ok().zip(limit),
        })
    }

    /// Waits until the limit lets these bytes pass, and then bills them.
    async fn pass(&self, direction: Direction, bytes: usize) {
        let Some((instance, mbit_per_s)) = self.metered.filter(|_| bytes > 0) else {
            return;
        };
        if mbit_per_s > 0 {
            let turn = self
                .limiter
                .admit((instance, direction), bytes, mbit_per_s, Instant::now());
            tokio::time::sleep_until(turn).await;
        }
        match direction {
            Direction::FromGuest => self.driver.count_traffic(instance, bytes as u64, 0),
            Direction::ToGuest => self.driver.count_traffic(instance, 0, bytes as u64),
        }
    }

    pub fn upward(
        self: Arc<Self>,
        messages: impl Stream<Item = StreamUp> + Send + 'static,
    ) -> impl Stream<Item = StreamUp> + Send + 'static {
        let pass = move |message: StreamUp| {
            let account = Arc::clone(&self);
            async move {
                if let Some(stream_up::Message::Data(data) | stream_up::Message::Errors(data)) =
                    &message.message
                {
                    account.pass(Direction::FromGuest, data.len()).await;
                }
                message
            }
        };
        messages.then(pass)
    }

    pub fn downward(
        self: Arc<Self>,
        messages: impl Stream<Item = Result<StreamDown, Status>> + Send + 'static,
    ) -> BoxStream<'static, Result<StreamDown, Status>> {
        let pass = move |message: Result<StreamDown, Status>| {
            let account = Arc::clone(&self);
            async move {
                if let Ok(message) = &message {
                    account.pass(Direction::ToGuest, message.data.len()).await;
                }
                message
            }
        };
        messages.then(pass).boxed()
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_streams_of_an_instance_share_its_limit() {
        let limiter = Limiter::default();
        let now = Instant::now();
        let wait = |instance, direction| {
            limiter.admit((InstanceId(instance), direction), 125_000, 1, now) - now
        };
        assert_eq!(wait(1, Direction::FromGuest), Duration::ZERO);
        assert_eq!(wait(1, Direction::FromGuest), Duration::from_secs(1));
        assert_eq!(wait(1, Direction::FromGuest), Duration::from_secs(2));
        assert_eq!(wait(1, Direction::ToGuest), Duration::ZERO);
        assert_eq!(wait(2, Direction::FromGuest), Duration::ZERO);
    }
}
