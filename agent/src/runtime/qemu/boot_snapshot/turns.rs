//! Shares the host's one snapshot builder. Projects take turns and have a limited time each, and a
//! build ends when nothing needs it any more.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use nube_types::{ProjectId, Queue, Turn};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::Key;
use crate::host::lock;

/// A project that has used this much of the builder within `PERIOD` starts no further build.
const TIME_MAX: Duration = Duration::from_secs(20 * 60);
const PERIOD: Duration = Duration::from_secs(3600);

/// The project of a build, or `None` for the host's own builds, which have no limit.
type Owner = Option<ProjectId>;
/// The build is cancelled when the last clone is dropped.
pub type Need = Arc<DropGuard>;

#[derive(Debug)]
pub struct Turns {
    queue: Queue<Owner>,
    current: watch::Sender<Option<(Owner, Key)>>,
    needs: Mutex<BTreeMap<Key, Weak<DropGuard>>>,
    recent_builds: Mutex<Vec<PastBuild>>,
}

#[derive(Debug)]
struct PastBuild {
    owner: Owner,
    ended: Instant,
    duration: Duration,
}

/// Holds the builder until it is dropped.
pub struct Building<'a> {
    turns: &'a Turns,
    owner: Owner,
    since: Instant,
    _turn: Turn<Owner>,
}

impl Default for Turns {
    fn default() -> Self {
        Self {
            queue: Queue::new(1, 0),
            current: watch::Sender::default(),
            needs: Mutex::default(),
            recent_builds: Mutex::default(),
        }
    }
}

impl Turns {
    /// Joins those that need a snapshot. The first of them also gets the token that ends the build.
    pub fn need(&self, key: &Key) -> (Need, Option<CancellationToken>) {
        let mut needs = lock(&self.needs);
        needs.retain(|_, need| need.strong_count() > 0);
        if let Some(need) = needs.get(key).and_then(Weak::upgrade) {
            return (need, None);
        }
        let unneeded = CancellationToken::new();
        let need = Arc::new(unneeded.clone().drop_guard());
        needs.insert(key.clone(), Arc::downgrade(&need));
        (need, Some(unneeded))
    }

    /// Call this when a build has ended, so that the next need starts another.
    pub fn forget(&self, key: &Key) {
        lock(&self.needs).remove(key);
    }

    /// Waits for the builder. Returns `None` if the owner has used up its time.
    pub async fn take(&self, owner: Owner, key: &Key) -> Option<Building<'_>> {
        let turn = self.queue.take(owner).await;
        let mut recent_builds = lock(&self.recent_builds);
        recent_builds.retain(|build| build.ended.elapsed() < PERIOD);
        let owners_builds = recent_builds
            .iter()
            .filter(|build| owner.is_some() && build.owner == owner);
        if owners_builds.map(|build| build.duration).sum::<Duration>() >= TIME_MAX {
            return None;
        }
        self.current.send_replace(Some((owner, key.clone())));
        Some(Building {
            turns: self,
            owner,
            since: Instant::now(),
            _turn: turn,
        })
    }

    /// Returns once another project has the builder for another snapshot.
    pub async fn taken_by_another(&self, owner: Owner, key: &Key) {
        let is_other = |(building_owner, building_key): &(Owner, Key)| {
            building_owner.is_some() && *building_owner != owner && building_key != key
        };
        let mut current = self.current.subscribe();
        // The sender lives as long as `self`.
        drop(
            current
                .wait_for(|current| current.as_ref().is_some_and(is_other))
                .await,
        );
    }
}

impl Drop for Building<'_> {
    fn drop(&mut self) {
        self.turns.current.send_replace(None);
        lock(&self.turns.recent_builds).push(PastBuild {
            owner: self.owner,
            ended: Instant::now(),
            duration: self.since.elapsed(),
        });
    }
}

#[cfg(test)]
mod test {
    use futures::FutureExt;

    use super::*;

    const GREEDY: Owner = Some(ProjectId(1));
    const OTHER: Owner = Some(ProjectId(2));

    #[test]
    fn g7_a_build_is_cancelled_with_its_last_need() {
        let turns = Turns::default();
        let key = "image".to_owned();
        let (first, unneeded) = turns.need(&key);
        let (second, again) = turns.need(&key);
        let unneeded = unneeded.expect("the first one builds");
        drop(first);
        assert!(again.is_none() && !unneeded.is_cancelled());
        drop(second);
        assert!(unneeded.is_cancelled() && turns.need(&key).1.is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn g7_a_project_has_limited_time_and_keeps_no_other_waiting() {
        let turns = Turns::default();
        let [stuck, stock] = ["stuck", "stock"].map(str::to_owned);
        let building = turns.take(GREEDY, &stuck).await.expect("its first build");
        let boots = |owner, key| turns.taken_by_another(owner, key).now_or_never().is_some();
        assert!(boots(OTHER, &stock) && !boots(OTHER, &stuck) && !boots(GREEDY, &stock));
        tokio::time::sleep(TIME_MAX).await;
        drop(building);
        assert!(turns.take(GREEDY, &stuck).await.is_none());
        assert!(turns.take(OTHER, &stock).await.is_some());
        tokio::time::sleep(PERIOD).await;
        assert!(turns.take(GREEDY, &stuck).await.is_some());
    }
}
