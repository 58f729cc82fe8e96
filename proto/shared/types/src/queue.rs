//! The fair queue for whatever a host or the cluster has few of. The next slot goes to the caller
//! that holds the fewest, and among those to the one that was served longest ago. [`Rotation`] is
//! that order, for loops that choose their work from the state. [`Queue`] lets tasks wait in it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};

/// Callers beyond this number count as never served, which is where they would sort anyway.
const REMEMBERED_MAX: usize = 1_024;

/// Remembers when each caller was last served.
#[derive(Debug)]
pub struct Rotation<K> {
    /// The value of `count` when each caller was last served.
    served: BTreeMap<K, u64>,
    count: u64,
}

impl<K> Default for Rotation<K> {
    fn default() -> Self {
        Self {
            served: BTreeMap::new(),
            count: 0,
        }
    }
}

impl<K: Ord + Clone> Rotation<K> {
    /// Returns the caller's rank, of which the lowest is served next. The caller has `held` slots.
    pub fn rank(&self, caller: &K, held: usize) -> (usize, u64) {
        (held, self.served.get(caller).copied().unwrap_or_default())
    }

    /// Records that the caller was served, which puts it behind the others.
    pub fn serve(&mut self, caller: K) {
        self.count += 1;
        self.served.insert(caller, self.count);
        if self.served.len() > REMEMBERED_MAX {
            let oldest = self.served.values().min().copied();
            self.served.retain(|_, served| Some(*served) != oldest);
        }
    }
}

/// A limited number of slots, for which tasks wait in the order of a [`Rotation`].
#[derive(Debug, Clone)]
pub struct Queue<K>(Arc<Mutex<State<K>>>);

#[derive(Debug)]
struct State<K> {
    slots: usize,
    spare: usize,
    rotation: Rotation<K>,
    /// Each caller's tickets, in the order of their arrival. No entry is empty.
    waiting: BTreeMap<K, VecDeque<u64>>,
    held: BTreeMap<K, BTreeSet<u64>>,
    wakers: BTreeMap<u64, Waker>,
    /// The number of tickets issued so far, which is also the newest ticket.
    tickets: u64,
}

/// A place in the queue or a slot, which is given up on drop.
#[derive(Debug)]
pub struct Turn<K: Ord + Clone> {
    queue: Queue<K>,
    caller: K,
    ticket: u64,
}

impl<K: Ord + Clone> Queue<K> {
    /// The `spare` slots are only for callers without any, so that these need not wait for work
    /// that takes long.
    pub fn new(slots: usize, spare: usize) -> Self {
        Self(Arc::new(Mutex::new(State {
            slots,
            spare,
            rotation: Rotation::default(),
            waiting: BTreeMap::new(),
            held: BTreeMap::new(),
            wakers: BTreeMap::new(),
            tickets: 0,
        })))
    }

    fn lock(&self) -> MutexGuard<'_, State<K>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for a slot. Dropping the future leaves the queue.
    pub async fn take(&self, caller: K) -> Turn<K> {
        let ticket = self.lock().join(caller.clone());
        let turn = Turn {
            queue: self.clone(),
            caller,
            ticket,
        };
        std::future::poll_fn(|context| {
            let mut state = self.lock();
            if state
                .held
                .get(&turn.caller)
                .is_some_and(|tickets| tickets.contains(&ticket))
            {
                return Poll::Ready(());
            }
            state.wakers.insert(ticket, context.waker().clone());
            Poll::Pending
        })
        .await;
        turn
    }
}

impl<K: Ord + Clone> State<K> {
    /// Puts the caller in the queue, and returns its ticket.
    fn join(&mut self, caller: K) -> u64 {
        self.tickets += 1;
        self.waiting
            .entry(caller)
            .or_default()
            .push_back(self.tickets);
        self.grant();
        self.tickets
    }

    /// Returns the caller and the ticket that are served next, if a slot is free for them.
    fn next(&self) -> Option<(K, u64)> {
        let held = |caller| self.held.get(caller).map_or(0, BTreeSet::len);
        let oldest_tickets = self
            .waiting
            .iter()
            .filter_map(|(caller, tickets)| Some((caller, *tickets.front()?)));
        let (caller, ticket) = oldest_tickets
            .min_by_key(|(caller, ticket)| (self.rotation.rank(caller, held(*caller)), *ticket))?;
        let usable_slots = self.slots + if held(caller) == 0 { self.spare } else { 0 };
        let taken_slots: usize = self.held.values().map(BTreeSet::len).sum();
        (taken_slots < usable_slots).then(|| (caller.clone(), ticket))
    }

    /// Gives free slots to waiting tickets, and wakes their tasks.
    fn grant(&mut self) {
        while let Some((caller, ticket)) = self.next() {
            let waker = self.leave(&caller, ticket);
            self.held.entry(caller.clone()).or_default().insert(ticket);
            self.rotation.serve(caller);
            waker.into_iter().for_each(Waker::wake);
        }
    }

    /// Removes a ticket, whether it waits or holds a slot, and returns its waker.
    fn leave(&mut self, caller: &K, ticket: u64) -> Option<Waker> {
        if let Some(waiting) = self.waiting.get_mut(caller) {
            waiting.retain(|queued| *queued != ticket);
            if waiting.is_empty() {
                self.waiting.remove(caller);
            }
        }
        if let Some(held) = self.held.get_mut(caller) {
            held.remove(&ticket);
            if held.is_empty() {
                self.held.remove(caller);
            }
        }
        self.wakers.remove(&ticket)
    }
}

impl<K: Ord + Clone> Drop for Turn<K> {
    fn drop(&mut self) {
        let mut state = self.queue.lock();
        let waker = state.leave(&self.caller, self.ticket);
        state.grant();
        // Dropping a waker may drop a task, and with it another turn.
        drop((state, waker));
    }
}

#[cfg(test)]
mod test {
    use std::pin::Pin;
    use std::task::Context;

    use super::*;

    type Waiting<'a> = Pin<Box<dyn Future<Output = Turn<char>> + 'a>>;

    fn poll(waiting: &mut Waiting<'_>) -> Option<Turn<char>> {
        match waiting
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Ready(turn) => Some(turn),
            Poll::Pending => None,
        }
    }

    /// Callers arrive in this order, and each gives up its slot once nobody else can get one.
    fn served(queue: &Queue<char>, callers: &str) -> String {
        let take = |caller| Box::pin(queue.take(caller)) as Waiting<'_>;
        let mut waiting: Vec<_> = callers.chars().map(take).collect();
        let (mut order, mut turns) = (String::new(), VecDeque::new());
        while !waiting.is_empty() {
            waiting.retain_mut(|future| {
                let turn = poll(future);
                order.extend(turn.as_ref().map(|turn| turn.caller));
                turn.map(|turn| turns.push_back(turn)).is_none()
            });
            order.push(' ');
            turns.pop_front().expect("a slot is in use");
        }
        order
    }

    #[test]
    fn callers_take_turns_however_much_one_has_queued() {
        assert_eq!(served(&Queue::new(1, 0), "aaaabbc"), "a b c a b a a ");
        assert_eq!(served(&Queue::new(2, 0), "aaaaabb"), "aa b a b a a ");
    }

    #[test]
    fn spare_slots_are_only_for_callers_without_one() {
        assert!(served(&Queue::new(2, 1), "aaabbc").starts_with("aab c "));
    }

    #[test]
    fn a_caller_that_leaves_takes_no_slot_along() {
        let queue = Queue::new(1, 0);
        let mut futures = ['a', 'b', 'c'].map(|caller| Box::pin(queue.take(caller)) as Waiting<'_>);
        let turns = futures.each_mut().map(poll);
        let [_, granted, mut last] = futures;
        drop(turns);
        assert!(poll(&mut last).is_none());
        drop(granted);
        drop(poll(&mut last).expect("its turn"));
        let state = queue.lock();
        assert!(state.held.is_empty() && state.waiting.is_empty() && state.wakers.is_empty());
    }
}
