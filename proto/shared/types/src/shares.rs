//! Fair per-caller limits on a pool of slots: connections, uploads, streams, DNS queries.
//!
//! A caller without a slot gets one while any is free. It gets more only while it holds less than
//! an eighth of the free slots, and never more than `each_max`. So one caller takes at most about a
//! ninth of the pool, and it takes very many to lock another out.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// A pool of slots, counted per holder.
#[derive(Debug, Clone)]
pub struct Shares<K>(Arc<State<K>>);

#[derive(Debug)]
struct State<K> {
    places: usize,
    each_max: usize,
    held: Mutex<BTreeMap<K, usize>>,
}

/// One slot, released on drop.
#[derive(Debug)]
pub struct Share<K: Ord> {
    state: Arc<State<K>>,
    holder: K,
}

impl<K: Ord + Clone> Shares<K> {
    /// `places` is the size of the pool; `usize::MAX` if something else bounds it.
    pub fn new(places: usize, each_max: usize) -> Self {
        Self(Arc::new(State {
            places,
            each_max,
            held: Mutex::default(),
        }))
    }

    /// `None` if the pool is exhausted or the holder is at its limit.
    pub fn take(&self, holder: K) -> Option<Share<K>> {
        let state = Arc::clone(&self.0);
        let mut held = state.held.lock().unwrap_or_else(PoisonError::into_inner);
        let free = state.places.saturating_sub(held.values().sum());
        let holder_slots = held.get(&holder).copied().unwrap_or_default();
        let has_fair_share = holder_slots > 0 && holder_slots >= free / 8;
        if free == 0 || holder_slots >= state.each_max || has_fair_share {
            return None;
        }
        held.insert(holder.clone(), holder_slots + 1);
        drop(held);
        Some(Share { state, holder })
    }
}

impl<K> Shares<K> {
    /// The number of slots in use.
    pub fn taken(&self) -> usize {
        let held = self.0.held.lock().unwrap_or_else(PoisonError::into_inner);
        held.values().sum()
    }
}

impl<K: Ord> Drop for Share<K> {
    fn drop(&mut self) {
        let held = self.state.held.lock();
        let mut held = held.unwrap_or_else(PoisonError::into_inner);
        if let Some(holder_slots) = held.get_mut(&self.holder) {
            *holder_slots -= 1;
            if *holder_slots == 0 {
                held.remove(&self.holder);
            }
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn greedy_callers_leave_slots_for_later_ones() {
        let shares = Shares::new(256, usize::MAX);
        let mut all = Vec::new();
        for greedy in 0..30 {
            let before = all.len();
            while let Some(place) = shares.take(greedy) {
                all.push(place);
            }
            let own = all.len() - before;
            assert!((1..=256 / 9 + 1).contains(&own), "{greedy} got {own}");
        }
        assert!(shares.take(1_000).is_some(), "a newcomer gets in");
        drop(all);
        assert!(shares.0.held.lock().expect("whole").is_empty());
    }

    #[test]
    fn the_per_caller_limit_holds_and_released_slots_are_reused() {
        let shares = Shares::new(usize::MAX, 2);
        let (first, second) = (shares.take("a"), shares.take("a"));
        assert!(first.is_some() && second.is_some());
        assert!(shares.take("a").is_none());
        assert!(shares.take("b").is_some());
        drop(first);
        assert!(shares.take("a").is_some());
    }
}
