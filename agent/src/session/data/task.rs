//! Carries out the hub's requests about this host's files. A slow disk must not delay heartbeats, so
//! this is a task of its own.

use std::io;
use std::sync::Arc;

use nube_os::problem::Effect;
use nube_types::lineage::Lineage;
use nube_types::{InstanceId, NodeId};
use tokio::sync::mpsc;

use super::{Answer, Belief, Request};
use crate::driver::Driver;
use crate::failure::{self, Work};
use crate::host::blocking;
use crate::reconciler::journal::{Journal, Marks};

const MARKING: Work = Work {
    check: "data marks",
    effect: Effect::Degraded,
    advice: "check the agent's data directory; an older copy of it would not be noticed",
};
pub const DELETED_FILES: Work = Work {
    check: "deleted disks",
    effect: Effect::Degraded,
    advice: "have their owners copy the data out now, because a crash would lose it",
};

pub struct Task<D> {
    driver: Arc<D>,
    journal: Journal,
    node: NodeId,
    agent_epoch: u64,
}

impl<D: Driver> Task<D> {
    pub fn new(driver: &Arc<D>, journal: &Journal, node: NodeId, agent_epoch: u64) -> Self {
        Self {
            driver: Arc::clone(driver),
            journal: journal.clone(),
            node,
            agent_epoch,
        }
    }

    /// Starts the task, and returns the hub's ends of its channels.
    pub fn spawn(
        self,
        tasks: &mut tokio::task::JoinSet<()>,
    ) -> (
        mpsc::UnboundedSender<Request>,
        mpsc::UnboundedReceiver<Answer>,
    ) {
        let (to_task, requests) = mpsc::unbounded_channel();
        let (answers, from_task) = mpsc::unbounded_channel();
        tasks.spawn(self.run(requests, answers));
        (to_task, from_task)
    }

    /// Runs until the hub is gone.
    async fn run(
        self,
        mut requests: mpsc::UnboundedReceiver<Request>,
        answers: mpsc::UnboundedSender<Answer>,
    ) {
        while let Some(request) = requests.recv().await {
            let answer = match request {
                Request::AddMark(lineage) => Answer::Marked(self.add_mark(lineage).await),
                Request::Check(beliefs) => Answer::Checked(self.check(beliefs).await),
            };
            if answers.send(answer).is_err() {
                return;
            }
        }
    }

    async fn add_mark(&self, previous: Option<Lineage>) -> Option<Marks> {
        let marks = Marks {
            lineage: Lineage::extended(previous, rand::random()),
            owner: self.node,
            at_ms: crate::sleep::now_ms(),
            agent_epoch: self.agent_epoch,
        };
        let journal = self.journal.clone();
        let written = blocking(move || {
            journal.set_marks(&marks).map_err(io::Error::other)?;
            Ok(marks)
        });
        let written = written.await;
        failure::track(MARKING, &written);
        written.ok()
    }

    /// Returns the wrong beliefs. A disk that cannot be looked at is not known to be missing.
    async fn check(&self, mut beliefs: Vec<Belief>) -> Vec<Belief> {
        let driver = Arc::clone(&self.driver);
        let checking = blocking(move || {
            beliefs.retain(|belief| match driver.has_disk(belief.disk) {
                Ok(exists) => belief.is_wrong(exists),
                Err(error) => {
                    tracing::warn!(disk = ?belief.disk, %error, "cannot look for a disk");
                    false
                }
            });
            Ok(beliefs)
        });
        checking.await.unwrap_or_default()
    }
}

/// Tells the operator of the guests that run on deleted files.
pub fn track_deleted_files(instances: &[InstanceId]) {
    let cause = "these guests run on disks whose files were deleted";
    failure::track_guests(DELETED_FILES, cause, instances);
}
