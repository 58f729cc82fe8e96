//! Chooses the controllers to connect to: those in the leader's list, which is stored across
//! restarts. The configured ones are used at first, and as a fallback when there has been no leader
//! for a while.

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};

use super::LinkEvent;
use super::link::{self, Shared};
use super::rules::LinkId;
use crate::config::is_address;
use crate::driver::Driver;

/// More than any cluster has; a longer list is invalid.
const CONTROLLERS_MAX: usize = 32;
/// After this long without a leader, the configured controllers are tried too. Far above an
/// election's duration, so that a healthy cluster gets no duplicate sessions.
const LAST_RESORT_MS: u64 = 30_000;

/// After this long without a leader, the followers' lists are tried too: a host that was offline
/// may not know the current leader. Longer than an election.
const STRAY_MS: u64 = 5_000;

/// Does no I/O, apart from the channel to [`run`].
pub struct Roster {
    seeds: Vec<String>,
    wanted: watch::Sender<Vec<String>>,
    led_at_ms: u64,
}

impl Roster {
    /// `seeds` are configured and `known` were stored. Pass the receiver to [`run`].
    pub fn new(seeds: Vec<String>, known: Vec<String>) -> (Self, watch::Receiver<Vec<String>>) {
        let first = match checked(&known) {
            Some(known) => known,
            None => seeds.clone(),
        };
        let (wanted, receiver) = watch::channel(first);
        let roster = Self {
            seeds,
            wanted,
            led_at_ms: 0,
        };
        (roster, receiver)
    }

    /// `leaders_list` is `None` without a leader. `others` are the lists of the
    /// connected controllers. Returns the list if it changed and should be stored.
    pub fn follow(
        &mut self,
        leaders_list: Option<&[String]>,
        others: &[&[String]],
        now_ms: u64,
    ) -> Option<Vec<String>> {
        let Some(leaders_list) = leaders_list else {
            let leaderless_ms = now_ms.saturating_sub(self.led_at_ms);
            if leaderless_ms >= STRAY_MS {
                let lists = others.iter().filter_map(|list| checked(list));
                self.try_also(lists.flatten());
            }
            if leaderless_ms >= LAST_RESORT_MS {
                self.try_also(self.seeds.iter().cloned());
            }
            return None;
        };
        self.led_at_ms = now_ms;
        if *self.wanted.borrow() == leaders_list {
            return None;
        }
        let list = checked(leaders_list)?;
        self.wanted.send_replace(list.clone());
        Some(list)
    }

    /// Only adds controllers; the next leader's list removes them.
    fn try_also(&self, more: impl Iterator<Item = String>) {
        self.wanted.send_if_modified(|wanted| {
            let count_before = wanted.len();
            for controller in more {
                if wanted.len() < CONTROLLERS_MAX && !wanted.contains(&controller) {
                    wanted.push(controller);
                }
            }
            wanted.len() > count_before
        });
    }
}

/// Validates a list, so that an empty or malformed one cannot cut this host off.
fn checked(list: &[String]) -> Option<Vec<String>> {
    let is_valid =
        (1..=CONTROLLERS_MAX).contains(&list.len()) && list.iter().all(|a| is_address(a));
    if !is_valid && !list.is_empty() {
        tracing::error!(count = list.len(), "ignored an invalid list of controllers");
    }
    is_valid.then(|| list.to_vec())
}

/// Keeps one link running for each wanted controller.
pub async fn run<D: Driver>(shared: Arc<Shared<D>>, mut wanted: watch::Receiver<Vec<String>>) {
    let mut tasks = JoinSet::new();
    let mut links: BTreeMap<String, (LinkId, AbortHandle)> = BTreeMap::new();
    let mut next: LinkId = 0;
    loop {
        let list = wanted.borrow_and_update().clone();
        let gone: Vec<String> = links
            .keys()
            .filter(|a| !list.contains(a))
            .cloned()
            .collect();
        for controller in gone {
            if let Some((link, task)) = links.remove(&controller) {
                tracing::info!(%controller, "controller is no longer listed");
                task.abort();
                shared.controllers.remove(link);
                if shared.events.send((link, LinkEvent::Down)).await.is_err() {
                    return;
                }
            }
        }
        for controller in list {
            links.entry(controller).or_insert_with_key(|controller| {
                let link = next;
                next += 1;
                let task = tasks.spawn(link::run(shared.clone(), link, controller.clone()));
                (link, task)
            });
        }
        tokio::select! {
            changed = wanted.changed() => if changed.is_err() { return },
            // Links end when the hub is gone, or when they were aborted.
            Some(ended) = tasks.join_next() => if ended.is_ok() { return },
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    fn list(words: &str) -> Vec<String> {
        words.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn the_leaders_list_is_followed_and_stored_once() {
        let (mut roster, wanted) = Roster::new(list("a:1 b:1"), Vec::new());
        assert_eq!(*wanted.borrow(), list("a:1 b:1"));
        assert_eq!(roster.follow(None, &[], 1_000), None);
        let said = list("b:1 c:1");
        assert_eq!(roster.follow(Some(&said), &[], 2_000), Some(said.clone()));
        assert_eq!(*wanted.borrow(), said);
        assert_eq!(roster.follow(Some(&said), &[], 3_000), None);
    }

    #[test]
    fn what_is_no_list_changes_nothing() {
        let (mut roster, wanted) = Roster::new(list("a:1"), list("b:1"));
        assert_eq!(*wanted.borrow(), list("b:1"), "remembered");
        for said in ["", "nonsense", "a:0", "a:1 b/c:2"] {
            assert_eq!(roster.follow(Some(&list(said)), &[], 1), None, "{said}");
        }
        let many = vec!["a:1".to_owned(); CONTROLLERS_MAX + 1];
        assert_eq!(roster.follow(Some(&many), &[], 1), None);
        assert_eq!(*wanted.borrow(), list("b:1"));
    }

    #[test]
    fn the_config_is_the_last_resort() {
        let (mut roster, wanted) = Roster::new(list("a:1"), list("b:1"));
        let said = list("b:1");
        roster.follow(Some(&said), &[], 5_000);
        roster.follow(None, &[], 5_000 + LAST_RESORT_MS - 1);
        assert_eq!(*wanted.borrow(), list("b:1"));
        roster.follow(None, &[], 5_000 + LAST_RESORT_MS);
        assert_eq!(*wanted.borrow(), list("b:1 a:1"));
        // A leader is back, with the same list as before.
        assert_eq!(roster.follow(Some(&said), &[], 90_000), Some(said.clone()));
        assert_eq!(*wanted.borrow(), said);
    }

    #[test]
    fn a_host_that_was_away_finds_a_leader_that_only_followers_know() {
        let (mut roster, wanted) = Roster::new(list("a:1 b:1"), Vec::new());
        let said = list("a:1 b:1");
        roster.follow(Some(&said), &[], 1_000);
        let stale = list("a:1 b:1");
        let fresh = list("b:1 c:1");
        let others = [stale.as_slice(), fresh.as_slice()];
        roster.follow(None, &others, 1_000 + STRAY_MS - 1);
        assert_eq!(*wanted.borrow(), said, "an election is no reason");
        assert_eq!(roster.follow(None, &others, 1_000 + STRAY_MS), None);
        assert_eq!(*wanted.borrow(), list("a:1 b:1 c:1"), "more, nobody less");
        let nonsense = list("nonsense");
        roster.follow(None, &[&nonsense], 20_000);
        assert_eq!(*wanted.borrow(), list("a:1 b:1 c:1"));
        assert_eq!(
            roster.follow(Some(&fresh), &[], 21_000),
            Some(fresh.clone())
        );
        assert_eq!(*wanted.borrow(), fresh);
    }
}
