//! Replaces the I/O code around the agent's storage core. A job's effect and its result are
//! separate events, so a crash or an abort can come between them.

use std::collections::BTreeMap;
use std::sync::Arc;

use nube_agent::driver::Recovered;
use nube_agent::reconciler::core as reconciler;
use nube_agent::session::hub::HubInput;
use nube_agent::storage::Desired;
use nube_agent::storage::core::{Core, Input, Job, Key, Output};
use nube_proto::agent::v1::agent_message::Message;
use rand::Rng;

use super::volumes::Table;
use crate::world::{Event, World};

/// The storage task of an agent's process.
#[derive(Default)]
pub struct Storage {
    core: Core,
    jobs: BTreeMap<Key, Running>,
    pub(super) table: Table,
}

struct Running {
    token: u64,
    job: Job,
    turns: u64,
    /// The result is set once the job has had its effect.
    result: Option<Result<Turn, String>>,
}

/// What a job has achieved in one event.
pub(super) enum Turn {
    /// The job waits for the other host of its move.
    Waits,
    /// The job begins once its VM has woken.
    AwaitsWake,
    Done,
    /// The reconciler takes this instance over.
    Arrived(Recovered),
}

impl World {
    pub(super) fn storage_of(&mut self, agent: usize) -> Option<&mut Storage> {
        Some(&mut self.agents[agent].process.as_mut()?.storage)
    }

    /// Passes on the desired storage, in the same order as the real reconciler.
    pub(super) fn desire_storage(&mut self, agent: usize, desired: Arc<Desired>) {
        if let Some(storage) = self.storage_of(agent) {
            storage.table.desire(&desired.volumes);
        }
        self.core(agent, reconciler::Input::Incoming(desired.incoming()));
        self.core(agent, reconciler::Input::Departing(desired.departing()));
        self.storage_input(agent, Input::Desired(desired));
    }

    pub(super) fn storage_tick(&mut self, agent: usize) {
        let sim_agent = &self.agents[agent];
        let Some(process) = &sim_agent.process else {
            return;
        };
        let synced = process.storage.core.synced();
        let broken = synced.filter(|volume| sim_agent.host.disks.needs_sync(volume));
        let jobs = process.storage.jobs.iter();
        let input = Input::Tick {
            broken: broken.map(|volume| volume.id).collect(),
            progress: jobs
                .map(|(key, running)| (*key, (running.turns.min(8), 8)))
                .collect(),
        };
        self.storage_input(agent, input);
    }

    fn storage_input(&mut self, agent: usize, input: Input) {
        let now_ms = self.agents[agent].boottime_ms(self.now_ms);
        let storage = self.storage_of(agent);
        let outputs = storage.map(|storage| storage.core.handle(now_ms, input));
        for output in outputs.unwrap_or_default() {
            match output {
                Output::Begin { token, job } => self.begin_job(agent, token, job),
                Output::Abort(key) => {
                    let aborted = self
                        .storage_of(agent)
                        .and_then(|storage| storage.jobs.remove(&key));
                    if aborted.is_some() {
                        self.hang_up(key);
                    }
                }
                Output::Report(report) => {
                    self.hub(agent, HubInput::Tell(Box::new(Message::Storage(report))));
                }
            }
        }
    }

    /// The connections of a dead agent's transfers close.
    pub(super) fn storage_dies(&mut self, storage: Storage) {
        for key in storage.jobs.into_keys() {
            self.hang_up(key);
        }
    }

    fn begin_job(&mut self, agent: usize, token: u64, job: Job) {
        let key = job.key();
        let running = Running {
            token,
            job,
            turns: 0,
            result: None,
        };
        if let Some(storage) = self.storage_of(agent) {
            storage.jobs.insert(key, running);
        }
        self.continue_job(agent, (key, token));
    }

    fn continue_job(&mut self, agent: usize, job: (Key, u64)) {
        let ms = self.random.random_range(1..300);
        let life = self.agents[agent].life;
        self.after(ms, Event::JobDue { agent, life, job });
    }

    pub(crate) fn job_due(&mut self, agent: usize, life: u64, (key, token): (Key, u64)) {
        let is_alive = self.agents[agent].life == life;
        let is_current = |running: &Running| is_alive && running.token == token;
        let Some(storage) = self.storage_of(agent) else {
            return;
        };
        if !storage.jobs.get(&key).is_some_and(is_current) {
            return;
        }
        let Some(mut running) = storage.jobs.remove(&key) else {
            return;
        };
        if let Some(result) = running.result {
            return self.end_job(agent, token, &running.job, result);
        }
        let fails = self.chance(50) && self.scenario.faults.failing_verbs && !self.calm;
        if fails {
            self.mark("fault: storage job fails", agent as u64);
        }
        let result = match &running.job {
            Job::Volume(spec) if self.refill_waits(agent, spec) => Ok(Turn::Waits),
            Job::Volume(spec) => self.sync_volume(agent, spec, fails).map(|()| Turn::Done),
            Job::Move(move_spec) => self.move_turn(agent, move_spec, running.turns == 0, fails),
        };
        self.note("storage job", agent as u64, token);
        self.check_destroyed(agent);
        let step = running.job.step();
        let problem = result.as_ref().err();
        self.trace
            .print_detail(|| format!("{key:?} {step} {problem:?}"));
        running.turns += u64::from(!matches!(result, Ok(Turn::AwaitsWake)));
        running.result = (!matches!(result, Ok(Turn::Waits | Turn::AwaitsWake))).then_some(result);
        if let Some(storage) = self.storage_of(agent) {
            storage.jobs.insert(key, running);
        }
        self.continue_job(agent, (key, token));
    }

    fn end_job(&mut self, agent: usize, token: u64, job: &Job, result: Result<Turn, String>) {
        let result = result.map(|turn| {
            if let (Turn::Arrived(found), Job::Move(move_spec)) = (turn, job) {
                let was_live = move_spec.is_live;
                self.core(agent, reconciler::Input::Arrived { found, was_live });
            }
        });
        let key = job.key();
        self.storage_input(agent, Input::Finished { key, token, result });
    }
}
