//! Waits for an instance by watching it, and for anything else by polling.

use std::time::{Duration, Instant};

use nube_proto::v1::{DesiredState, GetVolumeRequest, Instance, InstanceState};

use crate::error::{Error, Exit, Result};
use crate::{Client, Watch};

/// The pause between two polls doubles, so that a short wait ends soon and a long one is cheap.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// Paces the polls of one wait, and ends it.
pub struct Waiter {
    begun: Instant,
    limit: Duration,
    pause: Duration,
    pause_max: Duration,
}

impl Waiter {
    pub fn new(limit: Duration) -> Self {
        Self {
            begun: Instant::now(),
            limit,
            pause: PAUSE_MIN,
            pause_max: PAUSE_MAX,
        }
    }

    /// For a wait that its caller or the cluster limits.
    pub fn endless() -> Self {
        Self::new(Duration::MAX)
    }

    /// Polls at a fixed pace: the pause does not grow.
    pub fn every(self, pause: Duration) -> Self {
        Self {
            pause,
            pause_max: pause,
            ..self
        }
    }

    /// Pauses before the next poll. Returns false at once if the limit has passed.
    pub async fn again(&mut self) -> bool {
        if self.begun.elapsed() >= self.limit {
            return false;
        }
        tokio::time::sleep(self.pause).await;
        self.pause = self.pause_max.min(2 * self.pause);
        true
    }
}

/// Waits until `instance` reaches `goal` for its current generation. `on_state` is called with each
/// observed state.
pub async fn until(
    client: &Client,
    instance: &Instance,
    goal: InstanceState,
    mut on_state: impl FnMut(&Instance),
) -> Result<Instance> {
    let generation = instance.generation;
    let mut watch = Watch::new(client, &instance.id);
    loop {
        let current = watch.next().await?;
        on_state(&current);
        match progress(&current, goal, generation) {
            Step::Reached => return Ok(current),
            Step::Hopeless(error) => return Err(error),
            Step::OnTheWay => {}
        }
    }
}

/// Waits until no volume is detaching from a deleted instance, so that they can be used again.
pub async fn volumes_released(client: &Client, instance: &Instance) -> Result<()> {
    for id in &instance.volume_ids {
        let mut waiter = Waiter::endless();
        loop {
            let request = GetVolumeRequest { volume: id.clone() };
            match client.call("show volume", request).await {
                Ok(volume) if volume.instance_id == instance.id && waiter.again().await => {}
                Err(error) if error.exit() != Exit::NotFound => return Err(error),
                _ => break,
            }
        }
    }
    Ok(())
}

/// Returns an error, with the reason, as soon as the instance stops running.
pub async fn while_running(client: &Client, instance: &Instance) -> Error {
    let mut watch = Watch::new(client, &instance.id);
    loop {
        match watch.next().await {
            Ok(current) if current.state() == InstanceState::Running => {}
            Ok(current) => {
                let state_name = format!("{:?}", current.state()).to_lowercase();
                return Error::failed(format!(
                    "`{}` is {state_name}: {}",
                    current.name,
                    reason(&current)
                ))
                .hint(format!(
                    "`cloudctl logs {0}`, `cloudctl show {0}`",
                    current.name
                ));
            }
            Err(error) => return error,
        }
    }
}

/// Waits until the deletion of an instance is requested. Fails when the access key is revoked.
pub async fn until_deleted(client: &Client, id: &str) -> Result<()> {
    let mut watch = Watch::new(client, id);
    while watch.next().await?.desired_state() != DesiredState::Deleted {}
    Ok(())
}

/// Applies a timeout to a wait. The instance is not affected.
pub async fn limited<T>(
    timeout: Duration,
    subject: String,
    wait: impl Future<Output = Result<T>>,
) -> Result<T> {
    match tokio::time::timeout(timeout, wait).await {
        Ok(result) => result,
        Err(_) => Err(Error::new(
            Exit::Unavailable,
            format!("`{subject}` is not ready after {} s", timeout.as_secs()),
        )
        .hint(format!(
            "the operation continues: `cloudctl show {subject}`, `cloudctl logs {subject}`"
        ))),
    }
}

enum Step {
    Reached,
    OnTheWay,
    Hopeless(Error),
}

/// Decides whether a wait is over. A state counts only once the host has applied `generation`:
/// after `reboot`, the old `running` must not end the wait.
fn progress(current: &Instance, goal: InstanceState, generation: u64) -> Step {
    let state = current.state();
    let applied = current.applied_generation >= generation || goal == InstanceState::Deleted;
    if state == goal && applied {
        return Step::Reached;
    }
    let fail = |text: String| {
        let hint = format!("`cloudctl logs {0}`, `cloudctl show {0}`", current.name);
        Step::Hopeless(Error::failed(text).hint(hint))
    };
    if state == InstanceState::Failed && goal != InstanceState::Deleted {
        // This controller may still show a failure from before the request. Compare with
        // `generation`, because a failed start never advances `applied_generation`.
        if current.generation < generation {
            return Step::OnTheWay;
        }
        return fail(format!("`{}` failed: {}", current.name, reason(current)));
    }
    let is_overridden =
        current.generation > generation && current.desired_state() != requested_by(goal);
    let is_gone = matches!(state, InstanceState::Deleting | InstanceState::Deleted);
    if is_overridden && current.reason_code() == nube_proto::v1::ReasonCode::NoRoom {
        return fail(format!("`{}`: {}", current.name, current.reason));
    }
    if goal != InstanceState::Deleted && (is_gone || is_overridden) {
        return fail(format!(
            "`{}`: another request changed its desired state",
            current.name
        ));
    }
    Step::OnTheWay
}

fn requested_by(goal: InstanceState) -> DesiredState {
    match goal {
        InstanceState::Stopped => DesiredState::Stopped,
        InstanceState::Deleted => DesiredState::Deleted,
        _ => DesiredState::Running,
    }
}

fn reason(instance: &Instance) -> &str {
    match instance.reason.as_str() {
        "" => "no reason is known",
        reason => reason,
    }
}

#[cfg(test)]
mod test {
    use super::*;

    fn sample(name: &str, state: InstanceState) -> Instance {
        Instance {
            name: name.into(),
            state: state.into(),
            desired_state: DesiredState::Running.into(),
            ..Instance::default()
        }
    }

    fn step(state: InstanceState, goal: InstanceState, requested: u64, applied: u64) -> String {
        seen_by(requested, state, goal, requested, applied)
    }

    /// `known` is the newest generation that the responding controller has.
    fn seen_by(
        known: u64,
        state: InstanceState,
        goal: InstanceState,
        requested: u64,
        applied: u64,
    ) -> String {
        let mut now = sample("web", state);
        now.generation = known;
        now.applied_generation = applied;
        now.reason = "disk full".into();
        match progress(&now, goal, requested) {
            Step::Reached => "reached".into(),
            Step::OnTheWay => "on the way".into(),
            Step::Hopeless(error) => error.render(),
        }
    }

    #[test]
    fn the_goal_counts_only_for_the_requested_generation() {
        use InstanceState::{Deleted, Failed, Running, Starting, Stopped};
        assert_eq!(step(Running, Running, 2, 2), "reached");
        assert_eq!(step(Running, Running, 2, 1), "on the way");
        assert_eq!(step(Starting, Running, 1, 0), "on the way");
        assert_eq!(seen_by(1, Failed, Running, 2, 1), "on the way");
        assert!(step(Failed, Running, 1, 0).contains("disk full"));
        assert!(step(Failed, Running, 2, 1).contains("disk full"));
        assert!(step(Failed, Running, 1, 1).contains("disk full"));
        assert_eq!(step(Deleted, Deleted, 3, 1), "reached");
        assert_eq!(step(Failed, Deleted, 3, 3), "on the way");
        assert_eq!(step(Stopped, Stopped, 2, 2), "reached");
        assert!(step(Deleted, Running, 1, 1).contains("another request"));
    }
}
