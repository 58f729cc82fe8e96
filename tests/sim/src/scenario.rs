//! The scenario of a seed: the size of the cluster, how long faults happen, and which kinds of
//! faults. A run gets only some kinds (swarm testing), because it then exercises more of each of
//! them.

use std::fmt;

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use crate::clock::Calendar;
use crate::cut::Cut;
use crate::seeds;

/// What must be true at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Mode {
    /// Faults end, and everything must recover. Checks safety and liveness.
    Repairable,
    /// Faults continue until the end. Checks only safety.
    Unlimited,
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Repairable => "repairable",
            Self::Unlimited => "unlimited",
        })
    }
}

/// The faults that may happen, and how often.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Faults {
    /// Lost messages between controllers, per thousand.
    pub loss_permille: u32,
    /// Duplicated messages between controllers, per thousand.
    pub twice_permille: u32,
    /// Delayed messages between controllers, per thousand. Later ones may overtake them.
    pub late_permille: u32,
    /// The network is split into groups that do not reach each other.
    pub partitions: bool,
    /// The network loses messages in one direction only.
    pub one_way: bool,
    /// Controllers crash and start again.
    pub crashes: bool,
    /// Controllers are paused, and resume as if no time had passed.
    pub pauses: bool,
    /// Wall clocks jump.
    pub clock_jumps: bool,
    /// Clocks run at different speeds.
    pub clock_drift: bool,
    pub transfers: bool,
    /// Members are removed, and new ones join.
    pub membership: bool,
    pub slow_disks: bool,
    /// A sync fails, and the process aborts.
    pub failing_disks: bool,
    /// Disks are full for a while.
    pub full_disks: bool,
    /// Bits flip on the disks of a minority.
    pub rot: bool,
    /// Agents crash and start again.
    pub agent_crashes: bool,
    pub agent_amnesia: bool,
    /// Hosts lose power, and their guests are gone.
    pub host_crashes: bool,
    /// Hosts are paused, with their guests.
    pub host_pauses: bool,
    /// Hosts are cut off from the network.
    pub host_cuts: bool,
    /// Hosts are lost permanently and removed.
    pub host_removals: bool,
    /// Steps on hosts fail.
    pub failing_verbs: bool,
    pub guest_ends: bool,
    /// Agents send false reports about their own instances and about others.
    pub lying_agents: bool,
    /// The disks of hosts are full, which pauses their VMs.
    pub full_host_disks: bool,
    /// Changes for hosts, and their reports, are lost, repeated and reordered.
    pub stray_messages: bool,
    /// One host at a time is away for about as long as the leases of restorable instances.
    pub host_outages: bool,
    /// Hosts return with an empty or an older data directory.
    pub wrong_directories: bool,
    /// Files of disks are deleted by hand.
    pub deleted_files: bool,
    /// All controllers are lost, and are restored from an older backup.
    pub cluster_restore: bool,
}

/// A kind of fault: its name, whether it is on, and how to turn it off.
type Switch = (&'static str, fn(&Faults) -> bool, fn(&mut Faults));

macro_rules! switches {
    ($($field:ident)*) => {
        &[$((
            stringify!($field),
            |faults| is_on(&faults.$field),
            |faults| faults.$field = Default::default(),
        )),*]
    };
}

const SWITCHES: &[Switch] = switches! {
    loss_permille twice_permille late_permille partitions one_way crashes pauses clock_jumps
    clock_drift transfers membership slow_disks failing_disks full_disks rot agent_crashes
    agent_amnesia host_crashes host_pauses host_cuts host_removals failing_verbs guest_ends lying_agents
    full_host_disks stray_messages host_outages wrong_directories deleted_files cluster_restore
};

fn is_on<T: Default + PartialEq>(value: &T) -> bool {
    *value != T::default()
}

#[derive(Clone, Debug)]
pub struct Scenario {
    pub seed: u64,
    /// Selects the random streams of the seed. Non-zero only in a shrunk run.
    pub roll: u64,
    pub mode: Mode,
    /// Initial number of controllers.
    pub controllers: usize,
    /// Number of hosts.
    pub agents: usize,
    pub clients: usize,
    pub watchers: usize,
    /// Duration of the fault phase.
    pub trouble_ms: u64,
    /// Applied entries between two snapshots.
    pub snapshot_every: u64,
    /// Log entries that are kept below a snapshot.
    pub keep_entries: u64,
    pub segment_bytes: u64,
    /// When the leader learns that every controller supports the newest cluster version.
    pub upgraded_at_ms: u64,
    /// Clients also change prices, budgets, invoices and webhooks.
    pub bills: bool,
    /// Clients also change labels, instance settings and SSH keys.
    pub edits: bool,
    /// Clients also create, change and delete scaling groups.
    pub groups: bool,
    /// Clients also use volumes, moves and backups.
    pub storage: bool,
    /// Clients also use networks, gateways, route tables and public addresses.
    pub networks: bool,
    /// Clients also restore instances, and launch some that are restored when their host is lost.
    pub restores: bool,
    /// Clients also use labs, segments and cables.
    pub labs: bool,
    /// Clients also use types that release their memory or have devices.
    pub room: bool,
    /// An operator recovers hosts that have lost data, and settles differences.
    pub data: bool,
    /// Controllers get no new faults during a host's outage. Each new leader waits for a long lease
    /// from its start, so the lease would otherwise seldom expire.
    pub spares_controllers: bool,
    pub calendar: Calendar,
    pub faults: Faults,
    /// Numbers of the only faults that happen. `None` for all.
    pub only: Option<Vec<u64>>,
    /// The faults that the seed would have, with nothing left out.
    pub drawn: Faults,
}

impl Scenario {
    /// Generates the scenario of a seed and applies the overrides in `cut`.
    pub fn draw(seed: u64, cut: &Cut) -> Self {
        // The scenario has random numbers of its own, so that a new kind of fault changes only the
        // runs in which it happens.
        let mut random = StdRng::seed_from_u64(seed ^ 0x5ce9_a210);
        let drawn = match random.random_range(0..3) {
            0 => Mode::Unlimited,
            _ => Mode::Repairable,
        };
        let agents = match random.random_range(0..20) {
            0 => random.random_range(50..=200),
            1..=4 => random.random_range(10..=30),
            _ => random.random_range(2..=8),
        };
        let mut scenario = Self {
            seed,
            roll: 0,
            mode: drawn,
            controllers: if random.random_bool(0.7) { 3 } else { 5 },
            agents,
            clients: random.random_range(1..=6),
            watchers: random.random_range(1..=3),
            trouble_ms: random.random_range(20_000..=60_000),
            snapshot_every: random.random_range(40..=400),
            keep_entries: random.random_range(5..=60),
            segment_bytes: 0,
            upgraded_at_ms: 0,
            bills: false,
            edits: false,
            groups: false,
            storage: false,
            networks: false,
            restores: false,
            labs: false,
            room: false,
            data: false,
            spares_controllers: false,
            calendar: Calendar::default(),
            faults: Faults::default(),
            only: None,
            drawn: Faults::draw(&mut random),
        };
        // Small segments are changed often, and a full disk is noticed when one is changed.
        scenario.segment_bytes = [64 << 10, 256 << 10][random.random_range(0..2)];
        if cut.harsh {
            scenario.harden(&mut random);
        }
        scenario.drawn.full_host_disks = random.random_bool(0.35);
        if random.random_bool(0.3) {
            scenario.upgraded_at_ms = random.random_range(0..scenario.trouble_ms);
        }
        scenario.bills = random.random_bool(0.4);
        if scenario.bills && random.random_bool(0.6) {
            let trouble_ms = scenario.trouble_ms;
            let skips_at_ms = random.random_range(trouble_ms / 2..trouble_ms * 3 / 4);
            scenario.calendar = Calendar {
                month_ends_at_ms: skips_at_ms + 2_000 - random.random_range(0..5_000),
                skips_at_ms: Some(skips_at_ms),
            };
        }
        scenario.add_features(&mut random, cut);
        scenario.cut(cut);
        scenario
    }

    /// A new feature is drawn last, so that the others stay as they are for each seed.
    fn add_features(&mut self, random: &mut StdRng, cut: &Cut) {
        self.edits = random.random_bool(0.4);
        self.groups = random.random_bool(0.25);
        self.storage = random.random_bool(0.35);
        self.networks = random.random_bool(0.25);
        self.drawn.stray_messages = random.random_bool(0.35);
        if random.random_bool(0.15) || cut.restores {
            self.add_restores(random);
        }
        if random.random_bool(0.15) || cut.data {
            self.add_data_faults(random);
        }
        self.labs = (random.random_bool(0.25) && !seeds::predates_labs(self.seed)) || cut.labs;
        if (random.random_bool(0.25) && !seeds::predates_room(self.seed)) || cut.room {
            self.add_room();
        }
    }

    fn add_room(&mut self) {
        self.room = true;
        // Hosts fill up only if there are few, and several turns at a device need a longer run.
        self.agents = self.agents.min(4);
        self.clients = self.clients.max(3);
        self.trouble_ms += 20_000;
    }

    fn add_restores(&mut self, random: &mut StdRng) {
        self.restores = true;
        self.spares_controllers = random.random_bool(0.8);
        self.drawn.host_outages = true;
        // The shortest long lease must have time to expire, and its host to return.
        self.trouble_ms += 50_000;
    }

    fn add_data_faults(&mut self, random: &mut StdRng) {
        if !self.restores {
            self.add_restores(random);
        }
        self.data = true;
        self.storage = true;
        // With few hosts, a disk often returns to one that has a copy of it.
        self.agents = self.agents.clamp(3, 4);
        self.upgraded_at_ms = 0;
        let faults = &mut self.drawn;
        // An agent that lies may say that a disk is there.
        faults.lying_agents = false;
        faults.cluster_restore = random.random_bool(0.5);
        faults.wrong_directories = !faults.cluster_restore;
        faults.deleted_files = !faults.cluster_restore && random.random_bool(0.5);
        if faults.cluster_restore {
            // The restore keeps the members and their disks, and removes a host by itself.
            faults.membership = false;
            faults.rot = false;
            faults.host_removals = false;
            self.mode = Mode::Unlimited;
        }
    }

    fn harden(&mut self, random: &mut StdRng) {
        self.trouble_ms *= 2;
        self.agents = self.agents.max(random.random_range(8..=30));
        self.clients = random.random_range(6..=12);
        self.snapshot_every = random.random_range(15..=60);
        self.keep_entries = random.random_range(2..=20);
        self.drawn.crashes = true;
        // `Faults::draw` explains why.
        self.drawn.membership = !self.drawn.rot;
    }

    fn cut(&mut self, cut: &Cut) {
        let fewer = |drawn: usize, cut: Option<u64>| {
            cut.map_or(drawn, |number| usize::try_from(number).unwrap_or(drawn))
        };
        self.roll = cut.roll;
        self.mode = cut.mode.unwrap_or(self.mode);
        self.controllers = fewer(self.controllers, cut.controllers);
        self.agents = fewer(self.agents, cut.hosts);
        self.clients = fewer(self.clients, cut.clients);
        self.watchers = fewer(self.watchers, cut.watchers);
        self.trouble_ms = cut.trouble_ms.unwrap_or(self.trouble_ms);
        self.only.clone_from(&cut.only_faults);
        self.faults = self.drawn.clone();
        for name in &cut.without {
            self.faults.turn_off(name);
        }
    }
}

impl Faults {
    pub fn names() -> Vec<&'static str> {
        SWITCHES.iter().map(|(name, ..)| *name).collect()
    }

    /// The names of the kinds that may happen.
    pub fn on(&self) -> impl Iterator<Item = &'static str> + '_ {
        let on = SWITCHES.iter().filter(|(_, is_on, _)| is_on(self));
        on.map(|(name, ..)| *name)
    }

    fn turn_off(&mut self, name: &str) {
        for (_, _, off) in SWITCHES.iter().filter(|(known, ..)| *known == name) {
            off(self);
        }
    }

    fn draw(random: &mut StdRng) -> Self {
        // Some seeds get few kinds of faults, others many.
        let share = [0.15, 0.35, 0.6][random.random_range(0..3)];
        let mut kind = || random.random_bool(share);
        let mut faults = Self {
            partitions: kind(),
            one_way: kind(),
            crashes: kind(),
            pauses: kind(),
            clock_jumps: kind(),
            clock_drift: kind(),
            transfers: kind(),
            membership: kind(),
            slow_disks: kind(),
            failing_disks: kind(),
            full_disks: kind(),
            rot: kind(),
            agent_crashes: kind(),
            agent_amnesia: kind(),
            host_crashes: kind(),
            host_pauses: kind(),
            host_cuts: kind(),
            host_removals: kind(),
            failing_verbs: kind(),
            guest_ends: kind(),
            lying_agents: kind(),
            ..Self::default()
        };
        let loss = kind();
        let twice = kind();
        let late = kind();
        // A member with a damaged disk may be lost. If members with intact disks were removed too,
        // no majority would be left.
        faults.membership &= !faults.rot;
        let mut up_to = |on: bool, most: u32| if on { random.random_range(1..=most) } else { 0 };
        faults.loss_permille = up_to(loss, 200);
        faults.twice_permille = up_to(twice, 100);
        faults.late_permille = up_to(late, 200);
        faults
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn every_kind_of_fault_has_a_name_that_turns_it_off() {
        let without = Faults::names().into_iter().map(str::to_owned);
        let gentle = Cut {
            without: without.collect(),
            ..Cut::default()
        };
        for seed in 0..200 {
            let faults = Scenario::draw(seed, &gentle).faults;
            assert_eq!(faults, Faults::default(), "seed {seed}");
        }
    }
}
