//! Shrinks a failing simulation run to a short one that violates the same invariant, ideally a few
//! seconds with one or two faults.

use std::fmt;

use crate::run::{Broken, run};
use crate::scenario::{Faults, Mode, Scenario};

/// Runs spent on shrinking one failure. More: shorter results, found later.
const RUNS_MAX: u32 = 300;
/// Attempts per change. A smaller cluster uses different random numbers from the first difference
/// on, so an unlikely failure may need another try.
const ROLLS: u64 = 3;

/// Overrides for the scenario of a seed. As command line options they replay a shrunk run.
#[derive(Clone, Debug, Default, PartialEq, Eq, clap::Args)]
pub struct Cut {
    /// Whether faults stop and the cluster must converge [default: chosen by the seed]
    #[arg(long)]
    pub mode: Option<Mode>,
    /// Use a harsher scenario: longer, with more hosts and concurrent calls, and frequent snapshots
    /// and membership changes
    #[arg(long)]
    pub harsh: bool,
    /// Use restores and long outages of hosts, even if the seed has none
    #[arg(long)]
    pub restores: bool,
    /// Use wrong data directories or a restore of the cluster, even if the seed has neither
    #[arg(long)]
    pub data: bool,
    /// Use labs and segments, even if the seed has none
    #[arg(long)]
    pub labs: bool,
    /// Use types that release their memory or have devices, even if the seed has none
    #[arg(long)]
    pub room: bool,
    /// Kinds of faults to disable, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = Faults::names())]
    pub without: Vec<String>,
    /// Inject only the faults with these numbers, separated by commas; 0 alone means none. To
    /// disable continuous faults, such as message loss and slow disks, use --without
    #[arg(long, value_name = "N", value_delimiter = ',')]
    pub only_faults: Option<Vec<u64>>,
    /// Duration of the fault phase in simulated milliseconds
    #[arg(long, value_name = "MS")]
    pub trouble_ms: Option<u64>,
    /// Number of initial controllers
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..=9))]
    pub controllers: Option<u64>,
    /// Number of compute hosts
    #[arg(long, value_name = "N")]
    pub hosts: Option<u64>,
    /// Number of API clients
    #[arg(long, value_name = "N")]
    pub clients: Option<u64>,
    /// Number of watchers
    #[arg(long, value_name = "N")]
    pub watchers: Option<u64>,
    /// Run the same scenario with different random numbers
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub roll: u64,
}

impl Cut {
    /// The command line options that reproduce these overrides.
    pub fn options(&self) -> Vec<String> {
        let mut options = Vec::new();
        if let Some(mode) = self.mode {
            options.push(format!("--mode={mode}"));
        }
        if self.harsh {
            options.push("--harsh".to_owned());
        }
        if self.restores {
            options.push("--restores".to_owned());
        }
        if self.data {
            options.push("--data".to_owned());
        }
        if self.labs {
            options.push("--labs".to_owned());
        }
        if self.room {
            options.push("--room".to_owned());
        }
        if !self.without.is_empty() {
            options.push(format!("--without={}", self.without.join(",")));
        }
        if let Some(only) = &self.only_faults {
            let only: Vec<String> = only.iter().map(u64::to_string).collect();
            options.push(format!("--only-faults={}", only.join(",")));
        }
        let roll = Some(self.roll).filter(|roll| *roll > 0);
        let numbers = [
            ("trouble-ms", self.trouble_ms),
            ("controllers", self.controllers),
            ("hosts", self.hosts),
            ("clients", self.clients),
            ("watchers", self.watchers),
            ("roll", roll),
        ];
        for (name, number) in numbers {
            options.extend(number.map(|number| format!("--{name}={number}")));
        }
        options
    }
}

impl fmt::Display for Cut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for option in self.options() {
            write!(f, " {option}")?;
        }
        Ok(())
    }
}

/// Searches for the shortest run that violates the same invariant. Returns the original failure if
/// nothing can be removed.
pub fn cut_down(seed: u64, cut: &Cut, broken: Broken) -> (Cut, Broken) {
    let simulate = |scenario| run(scenario, false).err();
    let mut search = Search {
        seed,
        cut: cut.clone(),
        broken,
        runs: 0,
        simulate,
    };
    search.search();
    (search.cut, search.broken)
}

struct Search<F> {
    seed: u64,
    cut: Cut,
    broken: Broken,
    runs: u32,
    /// Runs a scenario and returns its violation, if any.
    simulate: F,
}

impl<F: Fn(Scenario) -> Option<Broken>> Search<F> {
    fn search(&mut self) {
        self.shorten();
        self.fewer(|scenario| scenario.agents, |cut, n| cut.hosts = Some(n));
        self.fewer(|scenario| scenario.clients, |cut, n| cut.clients = Some(n));
        self.fewer(
            |scenario| scenario.watchers,
            |cut, n| cut.watchers = Some(n),
        );
        if self.scenario().controllers > 3 {
            self.attempt(|cut| cut.controllers = Some(3));
        }
        self.leave_out_faults();
        self.shorten();
    }

    fn scenario(&self) -> Scenario {
        Scenario::draw(self.seed, &self.cut)
    }

    /// Keeps a change if the same invariant still fails with it.
    fn attempt(&mut self, change: impl Fn(&mut Cut)) -> bool {
        for roll in 0..ROLLS {
            if self.runs >= RUNS_MAX {
                return false;
            }
            self.runs += 1;
            let mut cut = self.cut.clone();
            change(&mut cut);
            if roll > 0 && cut.only_faults.is_some() {
                // Fault numbers are valid for one roll only.
                return false;
            }
            cut.roll += roll;
            let broken = (self.simulate)(Scenario::draw(self.seed, &cut));
            if let Some(broken) = broken.filter(|broken| broken.invariant == self.broken.invariant)
            {
                (self.cut, self.broken) = (cut, broken);
                return true;
            }
        }
        false
    }

    /// Ends the fault phase at the violation, then halves it while the run still fails.
    fn shorten(&mut self) {
        let trouble_ms = self.scenario().trouble_ms;
        let at_ms = self.broken.at_ms + 1;
        if at_ms < trouble_ms {
            self.attempt(|cut| cut.trouble_ms = Some(at_ms));
        }
        loop {
            let half_ms = self.scenario().trouble_ms / 2;
            if half_ms < 1_000 || !self.attempt(|cut| cut.trouble_ms = Some(half_ms)) {
                return;
            }
        }
    }

    /// Leaves out every fault that does not matter, then every kind of which none is left.
    fn leave_out_faults(&mut self) {
        let happened = self.broken.happened.clone();
        let all = [&[0], &happened[..]].concat();
        if self.attempt(|cut| cut.only_faults = Some(all.clone())) {
            self.leave_out(&happened, &|cut, some| {
                if let Some(only) = &mut cut.only_faults {
                    only.retain(|number| !some.contains(number));
                }
            });
        }
        let drawn = self.scenario().faults;
        self.leave_out(&drawn.on().collect::<Vec<_>>(), &|cut, some| {
            let names = some.iter().map(|name| (*name).to_owned());
            cut.without.extend(names);
        });
    }

    /// Removes the irrelevant faults among `some`: all at once, else by bisection.
    fn leave_out<T>(&mut self, some: &[T], change: &impl Fn(&mut Cut, &[T])) {
        if some.is_empty() || self.attempt(|cut| change(cut, some)) {
            return;
        }
        if some.len() > 1 {
            let (one, other) = some.split_at(some.len() / 2);
            self.leave_out(one, change);
            self.leave_out(other, change);
        }
    }

    /// Reduces a count to one, or else by repeated halving.
    fn fewer(&mut self, count: impl Fn(&Scenario) -> usize, set: impl Fn(&mut Cut, u64)) {
        let now = |search: &Self| count(&search.scenario()) as u64;
        if now(self) > 1 && self.attempt(|cut| set(cut, 1)) {
            return;
        }
        loop {
            let half = now(self) / 2;
            if half < 2 || !self.attempt(|cut| set(cut, half)) {
                return;
            }
        }
    }
}

#[cfg(test)]
mod test {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        cut: Cut,
    }

    /// A run that fails when its 7th and its 12th fault happen, and disks are slow.
    fn fails(scenario: Scenario) -> Option<Broken> {
        let happens = |number: &u64| scenario.only.as_ref().is_none_or(|o| o.contains(number));
        let fails = happens(&7) && happens(&12) && scenario.faults.slow_disks;
        fails.then(|| Broken {
            invariant: "A1".to_owned(),
            text: String::new(),
            at_ms: 12_000,
            happened: (1..=15).filter(happens).collect(),
            before: Vec::new(),
        })
    }

    #[test]
    fn only_the_faults_that_matter_are_left() {
        let slow = |seed: &u64| Scenario::draw(*seed, &Cut::default()).faults.slow_disks;
        for seed in (0..100).filter(slow) {
            let whole = Scenario::draw(seed, &Cut::default());
            let mut search = Search {
                seed,
                cut: Cut::default(),
                broken: fails(whole).expect("it fails"),
                runs: 0,
                simulate: fails,
            };
            search.search();
            let left = Scenario::draw(seed, &search.cut);
            assert_eq!(search.cut.only_faults, Some(vec![0, 7, 12]), "seed {seed}");
            assert_eq!(left.faults.on().collect::<Vec<_>>(), ["slow_disks"]);
            assert_eq!((left.agents, left.clients, left.watchers), (1, 1, 1));
            assert!(left.trouble_ms < 12_001 && search.runs < RUNS_MAX);
        }
    }

    #[test]
    fn the_options_of_a_shrunk_run_reproduce_it() {
        let cut = Cut {
            mode: Some(Mode::Unlimited),
            harsh: true,
            data: true,
            labs: true,
            room: true,
            restores: true,
            without: vec!["rot".to_owned(), "pauses".to_owned()],
            only_faults: Some(vec![0, 7, 12]),
            trouble_ms: Some(1_500),
            controllers: Some(3),
            hosts: Some(1),
            clients: Some(2),
            watchers: Some(1),
            roll: 2,
        };
        for cut in [cut, Cut::default()] {
            let line = std::iter::once("sim".to_owned()).chain(cut.options());
            let read = Line::try_parse_from(line).expect("its own options");
            assert_eq!(read.cut, cut);
        }
    }
}
