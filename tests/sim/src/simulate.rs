//! Runs many seeds in parallel and aggregates their results.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use crate::cut::{Cut, cut_down};
use crate::marks::Marks;
use crate::run::{Broken, Summary, run};
use crate::scenario::Scenario;

#[derive(Clone, Debug)]
pub struct Manner {
    pub threads: usize,
    pub keep_going: bool,
    /// Search for the shortest run that violates the same invariant.
    pub shorten: bool,
    /// One seed in this many is run again in another process; 0 for none.
    pub again_every: u64,
    /// Print every event.
    pub tell: bool,
    pub cut: Cut,
    /// No seed is started after this time.
    pub until: Option<Instant>,
}

pub struct Failure {
    pub seed: u64,
    /// The failure of the whole run.
    pub broken: Broken,
    /// The shortest run that violates the same invariant, and its failure.
    pub shortest: (Cut, Broken),
}

#[derive(Default)]
pub struct Total {
    pub seeds: u64,
    /// The lowest and the highest seed.
    pub range: Option<(u64, u64)>,
    /// Number of seeds that were run again in another process, with the same
    /// fingerprint.
    pub again: u64,
    pub simulated_ms: u64,
    pub events: u64,
    pub entries: u64,
    pub writes: u64,
    pub reads: u64,
    /// Number of mutations without an answer.
    pub unknown: u64,
    /// For each repairable run, the time from the end of the faults to convergence.
    pub converged_ms: Vec<u64>,
    pub marks: Marks,
    pub failures: Vec<Failure>,
}

/// Runs seeds until there are no more, the time is over, or one fails.
pub fn simulate(seeds: impl Iterator<Item = u64> + Send, manner: &Manner) -> Total {
    let seeds = Mutex::new(seeds);
    let stop = AtomicBool::new(false);
    let total = Mutex::new(Total::default());
    std::thread::scope(|scope| {
        for _ in 0..manner.threads.max(1) {
            scope.spawn(|| {
                loop {
                    let late = manner.until.is_some_and(|until| Instant::now() >= until);
                    if late || stop.load(Ordering::Relaxed) {
                        return;
                    }
                    let Some(seed) = locked(&seeds).next() else {
                        return;
                    };
                    let failed = one(seed, manner, &total);
                    if failed && !manner.keep_going {
                        stop.store(true, Ordering::Relaxed);
                    }
                }
            });
        }
    });
    total.into_inner().unwrap_or_else(PoisonError::into_inner)
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs one seed. Returns whether it failed.
fn one(seed: u64, manner: &Manner, total: &Mutex<Total>) -> bool {
    let again = manner.again_every > 0 && seed.is_multiple_of(manner.again_every);
    let mut simulated = run(Scenario::draw(seed, &manner.cut), manner.tell);
    if let Ok(summary) = &simulated
        && again
        && elsewhere(seed, &manner.cut).as_ref() != Some(&summary.trace)
    {
        simulated = Err(Broken {
            invariant: "A4".to_owned(),
            text: "the same seed gave another run in another process".to_owned(),
            at_ms: summary.simulated_ms,
            happened: Vec::new(),
            before: Vec::new(),
        });
    }
    let broken = match simulated {
        Ok(summary) => {
            locked(total).add(&summary, again);
            return false;
        }
        Err(broken) => broken,
    };
    println!("seed {seed}: {} broken: {}", broken.invariant, broken.text);
    let shortest = match manner.shorten && broken.invariant != "A4" {
        true => cut_down(seed, &manner.cut, broken.clone()),
        false => (manner.cut.clone(), broken.clone()),
    };
    let mut total = locked(total);
    total.count(seed);
    total.failures.push(Failure {
        seed,
        broken,
        shortest,
    });
    true
}

/// The fingerprint of a seed in another process.
fn elsewhere(seed: u64, cut: &Cut) -> Option<String> {
    let mut again = Command::new(std::env::current_exe().ok()?);
    again.args(["--fingerprint", "--seed", &seed.to_string()]);
    let stdout = again.args(cut.options()).output().ok()?.stdout;
    Some(String::from_utf8(stdout).ok()?.trim().to_owned())
}

impl Total {
    fn count(&mut self, seed: u64) {
        self.seeds += 1;
        let (first, last) = self.range.unwrap_or((seed, seed));
        self.range = Some((first.min(seed), last.max(seed)));
    }

    fn add(&mut self, summary: &Summary, again: bool) {
        self.count(summary.seed);
        self.again += u64::from(again);
        self.simulated_ms += summary.simulated_ms;
        self.events += summary.events;
        self.entries += summary.entries;
        self.writes += summary.writes;
        self.reads += summary.reads;
        self.unknown += summary.unknown;
        self.converged_ms.extend(summary.converged_ms);
        self.marks.add(&summary.marks);
        if again {
            println!("seed {}: fingerprint {}", summary.seed, summary.trace);
        }
        if self.seeds.is_multiple_of(100) {
            println!("{} seeds", self.seeds);
        }
    }
}
