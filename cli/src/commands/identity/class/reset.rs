//! Waits for resets that first save the present disk. A script can then rely on the new disk, as it
//! could before resets kept anything.

use std::time::{Duration, Instant};

use nube_client::error::{Error, Result};
use nube_client::{Client, class};
use nube_proto::v1::Child;
use tokio::sync::Mutex;

const POLL: Duration = Duration::from_millis(300);

/// Several waits share one list of the class.
pub struct Watcher<'a> {
    client: &'a Client,
    /// The children, and the time at which they were asked for.
    last: Mutex<Option<(Instant, Vec<Child>)>>,
}

impl<'a> Watcher<'a> {
    pub fn new(client: &'a Client) -> Self {
        Self {
            client,
            last: Mutex::default(),
        }
    }

    /// Returns the child as it was after this time, unless it is gone.
    async fn read(&self, child: &Child, after: Instant) -> Result<Option<Child>> {
        let mut last = self.last.lock().await;
        if last.as_ref().is_none_or(|(asked_at, _)| *asked_at < after) {
            *last = Some((
                Instant::now(),
                class::children(self.client, &child.class_name).await?,
            ));
        }
        let mut children = last.iter().flat_map(|(_, children)| children);
        Ok(children
            .find(|listed| listed.project_id == child.project_id)
            .cloned())
    }

    /// The backup's own deadline ends the wait.
    pub async fn until_done(&self, child: &Child) -> Result<()> {
        loop {
            let before_pause = Instant::now();
            tokio::time::sleep(POLL).await;
            match self.read(child, before_pause).await? {
                Some(now) if now.resetting => {}
                Some(now) if now.reset_problem.is_empty() => return Ok(()),
                Some(now) => {
                    let error = Error::failed(format!(
                        "the server is unchanged, because {}",
                        now.reset_problem
                    ));
                    return Err(
                        error.hint("try again, or reset it with --discard, which keeps nothing")
                    );
                }
                None => return Err(Error::failed("it has left the class")),
            }
        }
    }
}
