//! Starts, kills and restarts simulated controllers.

use nube_consensus::{Config, Core, Error, SnapshotMeta};
use nube_controller::replica::clock::cluster::ClusterClock;
use nube_controller::replica::state_machine::restored;
use nube_controller::sessions::lease::Leases;
use nube_state::State;
use rand::Rng;

use super::{Controller, TICK_MS};
use crate::checker::{fail, hold};
use crate::numbers::Owner;
use crate::scenario::Scenario;
use crate::world::{Event, World};

/// Time between two rounds of the membership loop.
pub const CHECK_MEMBERS_MS: u64 = 200;

fn config(controller: &Controller, scenario: &Scenario) -> Config {
    let mut config = Config::new(controller.id, [1; 16], "/member");
    config.initial_voters.clone_from(&controller.voters);
    config.max_entry_bytes = 16 << 10;
    config.segment_bytes = scenario.segment_bytes;
    config.tick_ms = TICK_MS;
    config.keep_entries = scenario.keep_entries;
    config.snapshot_timeout_ticks = 40;
    config
}

impl World {
    pub(crate) fn form(&mut self) {
        let ids: Vec<u64> = (1..=self.scenario.controllers as u64).collect();
        for id in &ids {
            self.controllers.push(Controller::new(*id, &ids));
        }
        for at in 0..self.controllers.len() {
            self.drawing_as(Owner::Controller(at), |world| {
                world.draw_clock(at);
                world.start(at);
            });
        }
    }

    pub(crate) fn draw_clock(&mut self, at: usize) {
        let drift = self.random.random_range(-4_000..=4_000);
        let offset = self.random.random_range(-40..=40);
        let clock = &mut self.controllers[at].clock;
        clock.wall_offset_ms = offset;
        if self.scenario.faults.clock_drift {
            clock.drift_ppm = drift;
        }
    }

    /// Starts a controller's process from what is on its disk.
    pub(crate) fn start(&mut self, at: usize) {
        if self.controllers[at].over {
            return;
        }
        let seed = self.random.random();
        let from_store = self.random.random_bool(0.6);
        let controller = &mut self.controllers[at];
        let config = config(controller, &self.scenario);
        controller.disk.set_now(self.now_ms);
        let Some(recovered) = controller.disk.start(controller.id, &config) else {
            return self.stays_down(at);
        };
        controller.life += 1;
        let snapshot = recovered.snapshot.clone();
        // The stored copy is of no use if it is older than the snapshot.
        let from_store = from_store && controller.stored.index >= snapshot.index;
        controller.state = match from_store {
            true => controller.stored.clone(),
            false => from_snapshot(controller, &snapshot),
        };
        controller.snapshot_index = snapshot.index;
        controller.snapshot_not_before = 0;
        let (recorder, history) = nube_controller::replica::watch::channel(&controller.state);
        (controller.recorder, controller.history) = (recorder, history);
        let mono_ms = controller.clock.monotonic_ms(self.now_ms);
        let time = self.scenario.calendar.clock_time(controller.state.time);
        controller.cluster_clock = ClusterClock::new(mono_ms, time);
        let id = controller.id;
        let life = controller.life;
        // The snapshot may be at one of raft's own entries, above the last entry that the state
        // knows.
        let index = controller.state.index.max(snapshot.index);
        match Core::new(&config, recovered, index, seed) {
            Ok(core) => self.controllers[at].core = Some(core),
            // The log lost its tail undetected, but the store shows what was applied.
            Err(error) if error.identity_is_lost() => {
                self.quarantine_member(at, index);
                return self.controllers[at].disk.end(None);
            }
            Err(error) => fail("B4", format!("member {id} does not start: {error}")),
        }
        self.check
            .reference
            .restored(id, &self.controllers[at].state);
        if life > 1 {
            let how = match from_store {
                true => "a restart came back from the store",
                false => "a restart replayed the log from a snapshot",
            };
            self.mark(how, id);
        }
        self.note("start", id, index);
        let first = self.random.random_range(1..=TICK_MS);
        self.after(first, Event::Tick { at, life });
        self.after(first * 3, Event::LeaderView { at, life });
        self.after(first * 2, Event::CheckMembers { at, life });
        self.settle(at);
    }

    /// Retries later if the disk is full or has failed. A member that lost data never starts again
    /// (B4).
    fn stays_down(&mut self, at: usize) {
        let id = self.controllers[at].id;
        if self.controllers[at].disk.lost {
            self.mark("a member that lost its memory stayed out", id);
            self.controllers[at].over = true;
        } else {
            self.note("stays down", id, 0);
            self.after(300, Event::Restart { at });
        }
    }

    /// The leader or the store knows of entries that this member had and lost. The member never
    /// takes part again (B4).
    pub(crate) fn quarantine_member(&mut self, at: usize, index: u64) {
        let controller = &mut self.controllers[at];
        let id = controller.id;
        hold("B4", !controller.disk.bytes.atlas().is_empty(), || {
            format!("member {id} lost entries up to {index} on a sound disk")
        });
        let noted = controller
            .disk
            .log()
            .map(|log| log.quarantine_member(index));
        if matches!(noted, Some(Ok(()))) {
            self.mark("a member that lost its memory stayed out", id);
            self.controllers[at].over = true;
        }
        self.kill(at);
        self.after(300, Event::Restart { at });
    }

    /// Aborts a controller whose disk failed (B2).
    pub(crate) fn disk_failed(&mut self, at: usize, error: &Error) {
        let disk = &self.controllers[at].disk.bytes;
        hold("B2", !disk.atlas().is_empty(), || {
            format!("a sound disk failed: {error}")
        });
        self.mark(
            "a process ended because its disk failed",
            self.controllers[at].id,
        );
        self.kill(at);
        let ms = self.random.random_range(10..3_000);
        self.after(ms, Event::Restart { at });
    }

    pub(crate) fn restart(&mut self, at: usize) {
        if self.controllers[at].core.is_none() {
            self.start(at);
        }
    }

    /// Kills a controller's process. Unsynced data may be lost, and callers get no answer.
    pub(crate) fn kill(&mut self, at: usize) {
        let controller = &mut self.controllers[at];
        let Some(core) = controller.core.take() else {
            return;
        };
        controller.ended_as = Some(core.status());
        controller.life += 1;
        controller.queued.clear();
        controller.disk_busy_until_ms = 0;
        controller.waiting.clear();
        controller.confirmed.clear();
        controller.tasks.clear();
        controller.answers.clear();
        controller.leases = Leases::default();
        controller.cache = Default::default();
        controller.heard_ms.clear();
        controller.told = (0, 0, false);
        let power = self.random.random_bool(0.5);
        let random = &mut || self.random.random();
        let controller = &mut self.controllers[at];
        controller.disk.end(if power { Some(random) } else { None });
        let id = controller.id;
        self.note("dies", id, 0);
        self.sessions_end(at);
    }
}

/// The state in the newest snapshot of this controller.
fn from_snapshot(controller: &Controller, meta: &SnapshotMeta) -> State {
    if meta.index == 0 {
        // This member has joined and waits for the leader's snapshot.
        return State::default();
    }
    let body = controller.disk.load(meta);
    let body = body.unwrap_or_else(|error| fail("B1", format!("{meta:?}: {error}")));
    restored(&body).unwrap_or_else(|error| fail("A5", format!("{meta:?}: {error}")))
}

#[cfg(test)]
mod test {
    use std::path::Path;

    use super::*;
    use crate::cut::Cut;

    #[test]
    fn b4_a_member_whose_store_is_ahead_of_its_damaged_log_stays_out() {
        let mut world = World::new(Scenario::draw(1, &Cut::default()), false);
        let disk = world.controllers[0].disk.bytes.clone();
        disk.put(Path::new("/damaged"), b"x");
        disk.flip(Path::new("/damaged"), 0).expect("flips");
        // Not every start finds the store.
        for _ in 0..100 {
            world.kill(0);
            world.controllers[0].stored.index = 1_000;
            world.restart(0);
        }
        assert!(world.controllers[0].core.is_none() && world.controllers[0].over);
        let config = config(&world.controllers[0], &world.scenario);
        let disk = &mut world.controllers[0].disk;
        assert!(disk.start(1, &config).is_none() && disk.lost);
    }
}
