//! Waits for resets that first save the present disk. A script can then rely on the new disk as soon
//! as the command returns.

use std::time::{Duration, Instant};

use nube_client::error::{Error, Result};
use nube_client::{Client, class};
use nube_proto::v1::{Child, ChildAction};
use tokio::sync::Mutex;

const POLL: Duration = Duration::from_millis(300);

/// Lets concurrent waits share one list of the class's children, so that each need not fetch it.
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

    /// Returns the child from a list that was requested after `after`, or `None` if it is gone.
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

    /// Waits until the child's reset has ended. It needs no time limit, because the backup has one.
    pub async fn until_done(&self, child: &Child, action: ChildAction) -> Result<()> {
        loop {
            let before_pause = Instant::now();
            tokio::time::sleep(POLL).await;
            match self.read(child, before_pause).await? {
                Some(current) if current.resetting => {}
                Some(current) if current.reset_problem.is_empty() => return Ok(()),
                Some(current) => return Err(failure(action, &current.reset_problem)),
                None => return Err(Error::failed("it has left the class")),
            }
        }
    }
}

fn failure(action: ChildAction, problem: &str) -> Error {
    let hint = match action {
        ChildAction::UndoReset => "correct that, and undo the reset again",
        _ => "try again, or reset it with --discard, which keeps nothing",
    };
    Error::failed(format!("the server is unchanged, because {problem}")).hint(hint)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_failed_undo_does_not_advise_discarding_the_disk() {
        let text = |action| failure(action, "its backup failed").render();
        assert!(text(ChildAction::ResetKeepingDisk).contains("--discard"));
        assert!(!text(ChildAction::UndoReset).contains("--discard"));
    }
}
