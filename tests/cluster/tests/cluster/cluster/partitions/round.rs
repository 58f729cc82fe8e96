//! Runs one round: starts the load, injects and heals a fault, waits for the cluster to converge
//! and checks the invariants.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::Context;
use nube_harness::lab::Lab;
use nube_proto::v1;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::runtime::Runtime;

use super::client::Controllers;
use super::faults::{BUSY, Fault, Kind};
use super::guests::{self, Guest, Life, Trace};
use super::history::{History, Recorder};
use super::load::{self, Load};
use super::watcher::Watcher;
use super::{checker, settle};

/// How long the load runs before the fault, and after healing.
const BEFORE: Duration = Duration::from_millis(400);
/// How long a fault lasts: several elections.
const LASTS_MS: std::ops::Range<u64> = 2_000..4_500;
const WATCHERS: usize = 2;
const GUESTS: usize = 2;
/// The host whose labels serve as registers. It also runs the load's instances.
const REGISTERS_OF: &str = "host-3";
const PATIENCE: Duration = Duration::from_secs(60);

/// State shared by all rounds on one cluster.
pub struct Rounds<'a> {
    runtime: &'a Runtime,
    controllers: &'a Controllers,
    recorder: Recorder,
    watchers: Vec<Watcher>,
    guests: Vec<(Guest, Life)>,
    trace: Trace,
    node: String,
    /// Keys left from earlier rounds.
    standing: BTreeSet<String>,
    /// Everything up to this revision has been checked.
    revision: u64,
    calls: usize,
    resumed: usize,
    crashes: BTreeMap<&'static str, usize>,
}

impl<'a> Rounds<'a> {
    /// Launches the guests and starts the watchers.
    pub fn begin(
        lab: &Lab,
        runtime: &'a Runtime,
        controllers: &'a Controllers,
    ) -> anyhow::Result<Self> {
        let trace = Trace::start(lab);
        let mut guests = Vec::new();
        for number in 1..=GUESTS {
            let guest = guests::launch(lab, &format!("guest-{number}"), &[])?;
            let life = guest.lives(lab)?.pop().context("a beacon")?;
            guests.push((guest, life));
        }
        let _inside = runtime.enter();
        let watchers = (0..WATCHERS).map(|n| Watcher::start(controllers.clone(), n));
        let mut rounds = Self {
            runtime,
            controllers,
            recorder: Recorder::new(),
            watchers: watchers.collect(),
            guests,
            trace,
            node: runtime
                .block_on(settle::node(controllers, REGISTERS_OF))?
                .id,
            standing: BTreeSet::new(),
            revision: 0,
            calls: 0,
            resumed: 0,
            crashes: BTreeMap::new(),
        };
        rounds.revision = runtime.block_on(rounds.rest())?;
        for watcher in &rounds.watchers {
            watcher.take();
        }
        Ok(rounds)
    }

    /// Runs and checks one round.
    pub fn play(&mut self, lab: &mut Lab, seed: u64) -> anyhow::Result<()> {
        let begun = Instant::now();
        let mut random = StdRng::seed_from_u64(seed);
        let registers = self
            .runtime
            .block_on(settle::node(self.controllers, REGISTERS_OF))?;
        let leader = self.runtime.block_on(settle::leader(self.controllers))?;
        let running = {
            let _inside = self.runtime.enter();
            Load::start(self.controllers, &self.recorder, &self.node, seed)
        };
        std::thread::sleep(BEFORE);
        let fault = self.fault(lab, seed, &mut random, &format!("controller-{leader}"))?;
        lab.heal()?;
        let healed = Instant::now();
        std::thread::sleep(BEFORE);
        self.runtime.block_on(running.stop())?;
        let answered = healed.elapsed();
        let revision = self.runtime.block_on(self.rest())?;
        let settled = healed.elapsed();
        let history = self.recorder.take();
        let calls = history.calls();
        let registers = registers.labels.into_iter().collect();
        self.checker(&history, &registers, revision)
            .with_context(|| fault.told.clone())?;
        self.check_guests(lab).with_context(|| fault.told.clone())?;
        self.calls += calls;
        println!(
            "round {seed}: {:?}, {}: {calls} calls, answered after {} ms, settled after {} ms, \
             {} ms in all",
            fault.kind,
            fault.told,
            answered.as_millis(),
            settled.as_millis(),
            begun.elapsed().as_millis()
        );
        Ok(())
    }

    fn fault(
        &mut self,
        lab: &mut Lab,
        seed: u64,
        random: &mut StdRng,
        leader: &str,
    ) -> anyhow::Result<Fault> {
        let lasts = Duration::from_millis(random.random_range(LASTS_MS));
        let kind = Kind::of(seed);
        let fault = kind.begin(lab, random, leader)?;
        std::thread::sleep(lasts);
        if let Some(point) = fault.crashed_at {
            *self.crashes.entry(point).or_default() += 1;
        }
        if kind == Kind::CrashHost {
            lab.heal()?;
            for name in BUSY {
                lab.ctl(&["delete", name, "--wait"])?;
            }
        }
        Ok(fault)
    }

    /// Waits until the cluster converges and all watchers catch up. Returns the last revision.
    async fn rest(&self) -> anyhow::Result<u64> {
        let begun = Instant::now();
        // A marker write that the watchers receive after all earlier changes.
        let message = v1::SetNodeLabelsRequest {
            request_id: uuid::Uuid::new_v4().to_string(),
            node: self.node.clone(),
            labels: [("rest".to_owned(), uuid::Uuid::new_v4().to_string())].into(),
            remove: Vec::new(),
        };
        let revision = load::label(self.controllers, message).await?.revision;
        settle::settle(self.controllers).await?;
        loop {
            let behind = self.watchers.iter().find(|w| w.revision() < revision);
            let Some(behind) = behind else {
                return Ok(revision);
            };
            anyhow::ensure!(
                begun.elapsed() < PATIENCE,
                "A9: a watcher is at {} of {revision}",
                behind.revision()
            );
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    fn checker(
        &mut self,
        history: &History,
        registers: &BTreeMap<String, String>,
        revision: u64,
    ) -> anyhow::Result<()> {
        let said = |verdict: Result<(), String>| verdict.map_err(anyhow::Error::msg);
        said(checker::answers(history))?;
        said(checker::registers(history, registers))?;
        said(checker::keys(history, &self.standing))?;
        self.standing =
            checker::standing(history, &self.standing).context("a call has no result")?;
        // Watchers may be ahead of `revision`, so read the audit log after their streams.
        let mut streams = Vec::new();
        for watcher in &self.watchers {
            let (seen, resumed) = watcher.take();
            streams.extend(seen);
            self.resumed += resumed;
        }
        let oldest = streams.iter().map(|stream| stream.after).min();
        let from = oldest.unwrap_or(self.revision).min(self.revision);
        let audit = self
            .runtime
            .block_on(settle::audit(self.controllers, from))?;
        said(checker::effects(history, &audit))?;
        said(checker::watch(&streams, &audit))?;
        self.runtime.block_on(self.keys_are(&self.standing))?;
        self.runtime
            .block_on(settle::verify_bill(self.controllers))?;
        self.revision = revision;
        Ok(())
    }

    /// A1: repeated lists through random controllers return exactly the expected keys.
    async fn keys_are(&self, wanted: &BTreeSet<String>) -> anyhow::Result<()> {
        let recorder = Recorder::new();
        for _ in 0..self.controllers.count() {
            load::list_keys(self.controllers, &recorder, 0).await;
        }
        let found = recorder.take();
        checker::answers(&found).map_err(anyhow::Error::msg)?;
        for list in found.lists {
            anyhow::ensure!(
                list.names == *wanted,
                "A1: {:?} are not {wanted:?}",
                list.names
            );
        }
        Ok(())
    }

    fn check_guests(&mut self, lab: &Lab) -> anyhow::Result<()> {
        for (guest, life) in &mut self.guests {
            *life = guest.runs_on(lab, life)?;
            let processes = self.trace.processes_of(&guest.id);
            anyhow::ensure!(
                processes == 1,
                "C12: {} had {processes} processes",
                guest.name
            );
        }
        self.trace.verdict()?;
        Ok(())
    }

    /// Prints a summary of all rounds and deletes the guests (C8).
    pub fn end(self, lab: &Lab) -> anyhow::Result<()> {
        println!(
            "{} calls checked; watchers reconnected {} times; QEMU processes sampled {} times",
            self.calls,
            self.resumed,
            self.trace.verdict()?
        );
        for (guest, life) in &self.guests {
            println!("{}: {} beacons in one boot", guest.name, life.count + 1);
            lab.ctl(&["delete", &guest.name, "--wait"])?;
        }
        println!("crashes at failpoints: {:?}", self.crashes);
        Ok(())
    }
}
