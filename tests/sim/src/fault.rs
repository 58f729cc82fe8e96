//! Injects faults at random intervals, of the kinds that the seed's scenario enables.

use nube_agent::sandbox::watch::GuestExit;
use nube_consensus::Input;
use rand::Rng;
use rand::seq::IteratorRandom;

use crate::network::HOST;
use crate::numbers::Owner;
use crate::pause::Machine;
use crate::scenario::Faults;
use crate::world::{Event, World};

/// The faults of controllers come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Partition,
    OneWay,
    Crash,
    CrashLeader,
    CrashAll,
    Pause,
    ClockJump,
    Transfer,
    Members,
    DiskFails,
    DiskFull,
    Rot,
    AgentCrash,
    AgentAmnesia,
    HostCrash,
    HostPause,
    HostCut,
    HostRemoved,
    GuestEnds,
    Lie,
    HostDiskFull,
    HostOutage,
    WrongDirectory,
    FileDeleted,
}

impl Kind {
    fn is_on_host(self) -> bool {
        self > Self::Rot
    }
}

fn kinds(faults: &Faults) -> Vec<Kind> {
    let kinds = [
        (faults.partitions, Kind::Partition),
        (faults.one_way, Kind::OneWay),
        (faults.crashes, Kind::Crash),
        (faults.crashes, Kind::CrashLeader),
        (faults.crashes, Kind::CrashAll),
        (faults.pauses, Kind::Pause),
        (faults.clock_jumps, Kind::ClockJump),
        (faults.transfers, Kind::Transfer),
        (faults.membership, Kind::Members),
        (faults.failing_disks, Kind::DiskFails),
        (faults.full_disks, Kind::DiskFull),
        (faults.rot, Kind::Rot),
        (faults.agent_crashes, Kind::AgentCrash),
        (faults.agent_amnesia, Kind::AgentAmnesia),
        (faults.host_crashes, Kind::HostCrash),
        (faults.host_pauses, Kind::HostPause),
        (faults.host_cuts, Kind::HostCut),
        (faults.host_removals, Kind::HostRemoved),
        (faults.guest_ends, Kind::GuestEnds),
        (faults.lying_agents, Kind::Lie),
        (faults.full_host_disks, Kind::HostDiskFull),
        (faults.host_outages, Kind::HostOutage),
        (faults.wrong_directories, Kind::WrongDirectory),
        (faults.deleted_files, Kind::FileDeleted),
    ];
    kinds
        .into_iter()
        .filter(|(on, _)| *on)
        .map(|(_, kind)| kind)
        .collect()
}

impl World {
    /// Returns whether a host has no disk, and the cluster has not confirmed its directory yet.
    fn is_blank_without_mark(&self, agent: usize) -> bool {
        let agent = &self.agents[agent];
        let node = self.check.reference.state().nodes.get(&agent.node);
        let has_mark = node.is_some_and(|node| node.confirmed_mark().is_some());
        !has_mark && agent.host.files().next().is_none()
    }

    /// Injects the next fault, unless the scenario excludes it.
    pub(crate) fn trouble(&mut self) {
        self.troubles += 1;
        self.drawing_as(Owner::Trouble(self.troubles), Self::draw_trouble);
    }

    fn draw_trouble(&mut self) {
        let pause = self.random.random_range(100..1_500);
        self.after(pause, Event::Trouble);
        let drawn = kinds(&self.scenario.drawn);
        if self.calm || drawn.is_empty() {
            return;
        }
        let kind = drawn[self.random.random_range(0..drawn.len())];
        let at = self.random.random_range(0..self.controllers.len());
        // Random numbers are consumed even for faults that are left out of a shortened run, so that
        // the others stay the same.
        let only = self.scenario.only.as_ref();
        let left_out = only.is_some_and(|only| !only.contains(&self.troubles));
        let is_spared = self.scenario.spares_controllers && self.has_outage() && !kind.is_on_host();
        if left_out || is_spared || !kinds(&self.scenario.faults).contains(&kind) {
            return;
        }
        self.happened.push(self.troubles);
        match kind {
            Kind::Partition => self.partition(),
            Kind::OneWay => self.one_way(),
            Kind::Crash => self.crash(at),
            Kind::CrashLeader => self.crash(self.leader().unwrap_or(at)),
            Kind::CrashAll => self.crash_all(),
            Kind::Pause => self.pause_controller(at),
            Kind::ClockJump => self.clock_jump(at),
            Kind::Transfer => self.transfer(at),
            Kind::Members => self.change_members(),
            Kind::DiskFails => {
                self.mark("fault: a sync fails", at as u64);
                self.controllers[at].disk.bytes.fail_next_sync();
            }
            Kind::DiskFull => self.fill(at),
            Kind::Rot => self.rot(),
            on_host => self.trouble_on_host(on_host),
        }
    }

    fn partition(&mut self) {
        self.mark("fault: partition", 0);
        for at in 0..self.controllers.len() {
            let side = self.random.random_range(0..2);
            self.network.side(self.controllers[at].id, side);
        }
        let ms = self.random.random_range(300..8_000);
        self.after(ms, Event::Repair);
    }

    fn one_way(&mut self) {
        let count = self.controllers.len();
        let from = self.random.random_range(0..count);
        let to = (from + self.random.random_range(1..count)) % count;
        let from = self.controllers[from].id;
        let to = self.controllers[to].id;
        self.mark("fault: one-way cut", from);
        self.network.cut(from, to);
        let ms = self.random.random_range(300..8_000);
        self.after(ms, Event::Repair);
    }

    pub(crate) fn repair(&mut self) {
        self.network.repair();
        self.note("mend", 0, 0);
    }

    fn crash(&mut self, at: usize) {
        if self.leader() == Some(at) {
            self.check.marks.hit("the leader crashed");
        }
        self.mark("fault: controller crash", self.controllers[at].id);
        self.kill(at);
        let ms = self.random.random_range(10..4_000);
        self.after(ms, Event::Restart { at });
    }

    fn crash_all(&mut self) {
        if !self.chance(200) {
            return;
        }
        self.mark("fault: all controllers crash", 0);
        for at in 0..self.controllers.len() {
            self.kill(at);
            let ms = self.random.random_range(10..4_000);
            self.after(ms, Event::Restart { at });
        }
    }

    fn pause_controller(&mut self, at: usize) {
        self.mark("fault: controller pause", self.controllers[at].id);
        let ms = self.random.random_range(100..6_000);
        self.stand_still(Machine::Controller(at), ms);
    }

    fn fill(&mut self, at: usize) {
        self.mark("fault: disk full", self.controllers[at].id);
        let disk = &self.controllers[at].disk.bytes;
        let room = self.random.random_range(0..2 * self.scenario.segment_bytes);
        disk.set_budget_bytes(Some(disk.used_bytes() + room));
        let ms = self.random.random_range(200..6_000);
        self.after(ms, Event::Space { at });
    }

    pub(crate) fn space(&mut self, at: usize) {
        self.controllers[at].disk.bytes.set_budget_bytes(None);
    }

    /// Flips bits on the disk of one member. It is always the same member, so that a majority keeps
    /// intact disks.
    fn rot(&mut self) {
        let at = usize::try_from(self.scenario.seed).unwrap_or(0) % self.scenario.controllers;
        let disk = self.controllers[at].disk.bytes.clone();
        match self.random.random_range(0..3) {
            0 => {
                self.mark("fault: disk rots", at as u64);
                drop(disk.rot(&mut || self.random.random()));
            }
            1 => {
                self.mark("fault: disk loses a write", at as u64);
                disk.lose_write(self.random.random());
            }
            _ => {
                self.mark("fault: disk misdirects a write", at as u64);
                disk.misdirect_write(self.random.random());
            }
        }
    }

    fn clock_jump(&mut self, at: usize) {
        const JUMPS_MS: [i64; 6] = [
            -3_600_000,
            3_600_000,
            -31_536_000_000,
            31_536_000_000,
            1_000,
            -1_000,
        ];
        let by = JUMPS_MS[self.random.random_range(0..JUMPS_MS.len())];
        let id = self.controllers[at].id;
        let right_again = self.controllers[at].clock.is_wrong();
        if !right_again && !self.clocks_stay_right(Some(id), None) {
            return;
        }
        self.mark("fault: clock jump", id);
        self.controllers[at].clock.wall_offset_ms = if right_again { 0 } else { by };
    }

    fn transfer(&mut self, at: usize) {
        let Some(leader) = self.leader() else { return };
        self.mark("leadership was handed over", self.controllers[at].id);
        let life = self.controllers[leader].life;
        let to = self.controllers[at].id;
        self.input(leader, life, Input::TransferLeader(to));
    }

    fn trouble_on_host(&mut self, kind: Kind) {
        let agent = self.random.random_range(0..self.agents.len());
        let number = agent as u64;
        match kind {
            Kind::AgentCrash => self.agent_crash(agent),
            // Such a host cannot be told from one that has lost its disks, and waits for an operator.
            Kind::AgentAmnesia if self.is_blank_without_mark(agent) => self.agent_crash(agent),
            Kind::AgentAmnesia => {
                self.mark("fault: agent loses its journal", number);
                self.agent_crash(agent);
                let host = &mut self.agents[agent].host;
                // The agent epoch is stored in another file. If it were lost too, the cluster would
                // refuse the host.
                (host.leader_term, host.journal) = (0, std::collections::BTreeMap::new());
            }
            Kind::HostCrash => {
                self.mark("fault: host loses power", number);
                self.agent_crash(agent);
                self.agents[agent].host.lose_power();
            }
            Kind::HostPause => {
                self.mark("fault: host stands still", number);
                let ms = self.random.random_range(100..40_000);
                self.stand_still(Machine::Host(agent), ms);
            }
            Kind::HostCut => {
                self.mark("fault: host is cut off", number);
                self.network.isolate(HOST + number, true);
                let ms = self.random.random_range(1_000..60_000);
                self.after(ms, Event::HostBack { agent });
            }
            Kind::HostOutage => self.begin_outage(),
            // The host is rebooted, which must leave it time to run guests.
            Kind::WrongDirectory if self.chance(400) => self.mount_wrong_directory(agent),
            Kind::FileDeleted if self.chance(300) => self.delete_file(agent),
            Kind::HostRemoved => self.lose_host(agent),
            Kind::GuestEnds => self.end_a_guest(agent),
            Kind::HostDiskFull => self.fill_host_disk(agent),
            Kind::Lie => {
                let lies = !self.agents[agent].lies;
                self.agents[agent].lies = lies;
                if !lies {
                    self.agent_crash(agent);
                }
            }
            _ => {}
        }
    }

    /// Takes away a host that runs a guest with a long lease. Other cuts overlap and end each
    /// other, so they seldom outlast such a lease.
    fn begin_outage(&mut self) {
        let has_long_lease = |agent: &usize| {
            let mut guests = self.agents[*agent].host.guests.values();
            guests.any(|guest| guest.executes() && guest.spec.lease_extension_ms > 0)
        };
        let present = (0..self.agents.len()).filter(|agent| !self.agents[*agent].is_removed());
        let chosen = present.filter(has_long_lease).choose(&mut self.random);
        let Some(agent) = chosen.filter(|_| !self.has_outage()) else {
            return;
        };
        self.mark("fault: host is away for long", agent as u64);
        let ms = self.random.random_range(30_000..48_000);
        self.agents[agent].away_until_ms = self.now_ms + ms;
        if self.random.random_bool(0.25) {
            return self.stand_still(Machine::Host(agent), ms);
        }
        self.network.isolate(HOST + agent as u64, true);
        self.after(ms, Event::HostBack { agent });
    }

    fn has_outage(&self) -> bool {
        let mut agents = self.agents.iter();
        agents.any(|agent| agent.away_until_ms > self.now_ms)
    }

    pub(crate) fn agent_crash(&mut self, agent: usize) {
        self.mark("fault: agent crash", agent as u64);
        self.agent_kill(agent);
        let ms = self.random.random_range(10..12_000);
        self.after(ms, Event::AgentStart { agent });
    }

    fn end_a_guest(&mut self, agent: usize) {
        let running: Vec<_> = self.agents[agent].host.running().collect();
        if running.is_empty() {
            return;
        }
        let instance = running[self.random.random_range(0..running.len())];
        let exit = match self.random.random_bool(0.5) {
            true => GuestExit::PoweredOff,
            false => GuestExit::Crashed("it died".to_owned()),
        };
        self.mark("fault: guest ends by itself", agent as u64);
        if let Some(ended) = self.agents[agent].host.end(instance, exit) {
            self.report_ended(agent, ended);
        }
    }

    pub(crate) fn host_back(&mut self, agent: usize) {
        if self.calm || self.agents[agent].away_until_ms <= self.now_ms {
            self.network.isolate(HOST + agent as u64, false);
        }
    }

    /// Ends all faults: every host and controller runs and reaches every other.
    pub fn heal(&mut self) {
        self.calm = true;
        self.repair();
        for at in 0..self.controllers.len() {
            self.controllers[at].clock.wall_offset_ms = 0;
            self.space(at);
            self.restart(at);
        }
        for agent in 0..self.agents.len() {
            self.host_back(agent);
            if let Some(unmounted) = &mut self.agents[agent].unmounted {
                unmounted.due_ms = self.now_ms;
            }
            self.end_early_pauses(agent);
            if std::mem::take(&mut self.agents[agent].lies) {
                // An agent that has lied restarts and reports everything again.
                self.agent_kill(agent);
            }
            self.agent_start(agent);
        }
    }
}
