//! Slows launches down while the hosts are behind. A launch costs the leader's sessions far more
//! than its log entry, so an unbounded backlog would delay heartbeats until hosts are fenced.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nube_state::{Instance, InstanceState, State};
use nube_types::{InstanceId, ProjectId, Queue, Turn};
use tokio::time::{Instant, sleep_until};

/// The hosts are behind if they have not reported so many of this controller's launches.
pub const UNREPORTED_MAX: usize = 500;
/// The pace while hosts are behind. Launches never stop, because those hosts may be down.
pub const PACED_MS_PER_INSTANCE: u32 = 3;
/// Limits the memory for launches. The oldest beyond it are forgotten.
const REMEMBERED_MAX: usize = 4 * UNREPORTED_MAX;

pub struct Pace {
    /// The instances that were launched here and are not known to be reported, oldest first.
    launched: Mutex<VecDeque<InstanceId>>,
    queue: Queue<ProjectId>,
}

/// Dropping it lets the next launch go at once, so a refused one delays nobody.
pub struct Admitted<'a> {
    pace: &'a Pace,
    turn: Option<(Turn<ProjectId>, Instant)>,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            launched: Mutex::default(),
            queue: Queue::new(1, 0),
        }
    }
}

impl Pace {
    fn launched(&self) -> MutexGuard<'_, VecDeque<InstanceId>> {
        self.launched.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether too many launches are still pending. The list is pruned only when it is too long.
    fn is_behind(&self, state: &State) -> bool {
        let mut launched = self.launched();
        if launched.len() > UNREPORTED_MAX {
            let is_unreported = |instance: &Instance| {
                instance.state == InstanceState::Pending && !instance.awaits_start()
            };
            launched.retain(|id| state.instances.get(id).is_some_and(is_unreported));
        }
        launched.len() > UNREPORTED_MAX
    }

    /// Waits until a launch may go on. While the hosts are behind, projects take turns.
    pub fn admit(
        &self,
        state: &State,
        project: ProjectId,
    ) -> impl Future<Output = Admitted<'_>> + use<'_> {
        let is_behind = self.is_behind(state);
        async move {
            let turn = match is_behind {
                true => Some((self.queue.take(project).await, Instant::now())),
                false => None,
            };
            Admitted { pace: self, turn }
        }
    }
}

impl Admitted<'_> {
    /// Records the new instances. A paced launch keeps its turn in proportion to their number.
    pub fn launched(self, instances: &[InstanceId]) {
        let mut launched = self.pace.launched();
        launched.extend(instances);
        let surplus = launched.len().saturating_sub(REMEMBERED_MAX);
        launched.drain(..surplus);
        if let Some((turn, begun)) = self.turn {
            let per_instance = Duration::from_millis(PACED_MS_PER_INSTANCE.into());
            let end = begun + instances.iter().map(|_| per_instance).sum::<Duration>();
            tokio::spawn(async move {
                sleep_until(end).await;
                drop(turn);
            });
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::fixture::{ClusterFixture, NETWORK, PROJECT};

    /// The simulated milliseconds until a launch after one of a hundred instances is admitted.
    async fn delay_ms(pace: &Pace, state: &State, id: InstanceId) -> u128 {
        pace.admit(state, PROJECT).await.launched(&[id; 100]);
        let begun = Instant::now();
        drop(pace.admit(state, PROJECT).await);
        begun.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn launches_take_turns_only_while_hosts_have_not_reported() {
        let (mut cluster, pace) = (ClusterFixture::new(), Pace::default());
        cluster.launch("web", 1, NETWORK, &[]);
        let mut state = cluster.state;
        let id = state.instances.iter().next().expect("launched").id;
        state
            .instances
            .update(&id, |instance| instance.state = InstanceState::Pending);
        let mut delays = Vec::new();
        for _ in 0..8 {
            delays.push(delay_ms(&pace, &state, id).await);
        }
        assert_eq!(delays, [0, 0, 0, 0, 0, 0, 300, 300]);
        state
            .instances
            .update(&id, |instance| instance.state = InstanceState::Starting);
        assert_eq!(delay_ms(&pace, &state, id).await, 0);
    }
}
