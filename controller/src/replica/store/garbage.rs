//! Frees the pages that a batch has replaced.
//!
//! sled 0.34.7 copies a page for each row of a batch, and queues the old copy until no thread can
//! read it. Large batches fill that queue faster than they empty it. sled's housekeeping would free
//! the rest, but the store runs it so rarely that a busy controller would grow by gigabytes.

use std::sync::Arc;

/// Returns when the pages that this thread has replaced are freed.
pub(super) fn collect() {
    // The queue is emptied in order, so the marker is dropped last.
    let marker = Arc::new(());
    let queued = Arc::downgrade(&marker);
    sled::pin().defer(move || drop(marker));
    while queued.strong_count() > 0 {
        // Each call frees a few hundred pages, or none while another thread reads.
        sled::pin().flush();
        std::thread::yield_now();
    }
}

#[cfg(test)]
mod test {
    use std::collections::BTreeMap;

    use nube_state::State;

    use super::*;
    use crate::replica::store::{flush, with_sled};

    #[test]
    fn a_flush_of_the_store_leaves_no_replaced_pages_in_memory() {
        const PAGES: usize = 200_000;
        let dir = tempfile::tempdir().expect("a directory");
        let db = with_sled(dir.path(), Ok).expect("opened");
        let page = Arc::new(());
        // As in a batch, nothing is freed while the guard is held.
        let guard = sled::pin();
        for replaced in std::iter::repeat_n(Arc::clone(&page), PAGES) {
            guard.defer(move || drop(replaced));
        }
        drop(guard);

        flush(&db, BTreeMap::new(), &State::default()).expect("written");

        // Another thread may still be freeing the few that it has taken from the queue.
        let left = Arc::strong_count(&page) - 1;
        assert!(left < PAGES / 100, "{left} pages are left");
    }
}
