//! Views: immutable copies of the state after each applied batch, shared by all readers.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nube_state::State;
use tokio::sync::{oneshot, watch};

/// A shared state. Like [`crate::context::SharedContext`], it is a trait object so that the
/// compiler need not prove `Send + Sync` for the whole state in each handler.
pub type View = Arc<dyn Deref<Target = State> + Send + Sync>;

/// Waiters by log index. Each is woken once, when its entry is applied. The view channel would wake
/// all of them at every batch.
#[derive(Default)]
struct Waiting(Mutex<BTreeMap<u64, Vec<oneshot::Sender<()>>>>);

impl Waiting {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Vec<oneshot::Sender<()>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Publishes views; owned by the state machine.
pub struct Publisher {
    views: watch::Sender<View>,
    waiting: Arc<Waiting>,
}

/// Reads views; cheap to clone.
#[derive(Clone)]
pub struct Views {
    views: watch::Receiver<View>,
    waiting: Arc<Waiting>,
}

fn share(state: State) -> View {
    Arc::new(Box::new(state))
}

pub fn channel(first: State) -> (Publisher, Views) {
    let (sender, receiver) = watch::channel(share(first));
    let waiting = Arc::new(Waiting::default());
    let publisher = Publisher {
        views: sender,
        waiting: Arc::clone(&waiting),
    };
    let views = Views {
        views: receiver,
        waiting,
    };
    (publisher, views)
}

impl Publisher {
    /// Publishes a state and wakes the waiters for its entries.
    pub fn publish(&self, state: State) -> View {
        let index = state.index;
        let view = share(state);
        self.views.send_replace(Arc::clone(&view));
        // Lock after publishing: a waiter that checks under this lock either sees the entry or is
        // woken here.
        let mut waiting = self.waiting.lock();
        while let Some(first) = waiting.first_entry()
            && *first.key() <= index
        {
            for waiter in first.remove() {
                // The caller may have given up.
                let _ = waiter.send(());
            }
        }
        view
    }
}

impl Views {
    pub fn now(&self) -> View {
        Arc::clone(&self.views.borrow())
    }

    /// Waits for a view that was not seen by this handle; false when the state
    /// machine has stopped.
    pub async fn changed(&mut self) -> bool {
        self.views.changed().await.is_ok()
    }

    /// The newest view, marked as seen.
    pub fn take(&mut self) -> View {
        Arc::clone(&self.views.borrow_and_update())
    }

    /// Waits until the entry at `index` is applied locally. On a partitioned controller this never
    /// returns, so callers need a deadline.
    pub async fn applied(&self, index: u64) {
        let woken = {
            let mut waiting = self.waiting.lock();
            if self.views.borrow().index >= index {
                return;
            }
            let (sender, receiver) = oneshot::channel();
            waiting.entry(index).or_default().push(sender);
            receiver
        };
        // The sender stays in the list until the entry is there.
        let _ = woken.await;
    }
}

#[cfg(test)]
mod test {
    use super::*;

    fn at(index: u64) -> State {
        let mut state = State::default();
        state.index += index;
        state
    }

    #[tokio::test]
    async fn a_waiter_is_woken_when_the_view_holds_it() {
        let (publisher, views) = channel(at(3));
        views.applied(3).await;
        let mut later = Box::pin(views.applied(7));
        assert!(futures::poll!(&mut later).is_pending());
        publisher.publish(at(6));
        assert!(futures::poll!(&mut later).is_pending());
        // Indexes may be skipped, because Raft's own entries use some.
        publisher.publish(at(9));
        later.await;
        assert!(views.waiting.lock().is_empty());
    }
}
