//! Simulated watchers. Each follows the changes of the cluster or of one project, moves between
//! controllers, and resumes after its last complete revision. The controllers use the real watch
//! history.

use rand::Rng;

use crate::checker::reference::decode_change;
use crate::world::{Event, World};

impl World {
    /// Polls for changes, usually on the same controller as before.
    pub(crate) fn watch(&mut self, watcher: usize) {
        let pause = self.random.random_range(50..400);
        self.after(pause, Event::Watch { watcher });
        let count = self.controllers.len();
        let turn = self.now_ms / 5_000 + watcher as u64;
        let home = usize::try_from(turn).unwrap_or(0) % count;
        let controller = &mut self.controllers[home];
        if controller.core.is_none() || controller.paused_until_ms > self.now_ms {
            return;
        }
        let past = controller.history.now();
        let position = self.check.watch.position(watcher);
        if past.head < position {
            // This controller is behind and has nothing new.
            return;
        }
        let of = self.check.watch.project(watcher);
        let Ok(changes) = past.after(position, of) else {
            self.check.marks.hit("a watcher hit a compacted revision");
            let state = &controller.state;
            let reference = &self.check.reference;
            let index = state.index;
            return self.check.watch.begin(watcher, reference, index);
        };
        let mut moved = false;
        for revision in changes {
            let shown = revision.shown(&controller.state).iter();
            let shown = shown.filter(|change| of.is_none() || change.project == of);
            let seen = shown.filter_map(decode_change).collect();
            self.check
                .watch
                .record_changes(watcher, revision.index, seen);
            moved = true;
        }
        self.check.watch.reached(watcher, past.head);
        let before = self.watched_at.insert(watcher, home);
        if moved {
            if before.is_some_and(|before| before != home) {
                let mark = "a watcher resumed on another controller";
                self.check.marks.hit(mark);
            }
            self.note("watched", watcher as u64, past.head);
        }
    }
}
