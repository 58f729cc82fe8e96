//! An agent's process in virtual time. Replaces the I/O code around the real hub and reconciler
//! core.

use nube_agent::reconciler::core::{Core, Input, Output};
use nube_agent::reconciler::instance::{DesiredInstance, Done, Verb};
use nube_agent::sandbox::watch::{GuestEnded, GuestExit};
use nube_agent::session::data::Data;
use nube_agent::session::hub::{Hub, HubInput, HubOutput, TICK_MS};
use nube_agent::session::roster::Roster;
use nube_proto::agent::v1::ControllerMessage;
use nube_types::InstanceId;
use rand::Rng;

use super::Process;
use super::removal::Fate;
use super::storage::Storage;
use crate::checker::views::HostView;
use crate::network::HOST;
use crate::numbers::Owner;
use crate::world::{Event, World};

pub struct Step {
    instance: InstanceId,
    token: u64,
    verb: Verb,
    desired: Box<DesiredInstance>,
}

impl World {
    pub(crate) fn form_hosts(&mut self) {
        for number in 0..self.scenario.agents {
            self.agents.push(super::Agent::new(number as u64 + 1));
            self.drawing_as(Owner::Host(number), |world| {
                let drift_ppm = world.random.random_range(-4_000..=4_000);
                let ms = world.random.random_range(100..1_500);
                if world.scenario.faults.clock_drift {
                    world.agents[number].clock.drift_ppm = drift_ppm;
                }
                world.after(ms, Event::AgentStart { agent: number });
            });
        }
    }

    /// Starts an agent's process from what its host has on disk.
    pub(crate) fn agent_start(&mut self, agent: usize) {
        let first = (1..=self.scenario.controllers).map(|id| format!("controller-{id}:7400"));
        let seeds: Vec<String> = first.collect();
        let sim_agent = &mut self.agents[agent];
        if sim_agent.process.is_some() || sim_agent.fate == Fate::Destroyed {
            return;
        }
        let host = &mut sim_agent.host;
        host.sleepers.recover(sim_agent.clock.wall(self.now_ms).0);
        host.agent_epoch += 1;
        let agent_epoch = host.agent_epoch;
        let core = Core::recover(host.journal.clone(), host.found(), Vec::new());
        let core = core.with_deadline(host.deadline_ms);
        let view = core.view().clone();
        self.check
            .reference
            .reports
            .recovered(sim_agent.node, &view);
        let (roster, wanted) = Roster::new(seeds, host.controllers.clone());
        let mut hub = Hub::recover(agent_epoch, host.leader_term, roster, view.clone());
        let is_blank = view.instances.is_empty() && host.disks.files.is_empty();
        let data = Data::new(host.marks.clone(), is_blank);
        if !sim_agent.is_old() {
            hub = hub.with_data(data);
        }
        sim_agent.life += 1;
        let life = sim_agent.life;
        sim_agent.process = Some(Process {
            core,
            hub,
            storage: Storage::default(),
            data_requests: Vec::new(),
            view,
            received: HostView::default(),
            agent_epoch,
            wanted,
            links: std::collections::BTreeMap::new(),
            next_link: 0,
            wake_at_ms: None,
            fetches: std::collections::BTreeMap::new(),
        });
        self.note("agent starts", agent as u64, agent_epoch);
        self.core(agent, Input::Started);
        self.report_paused(agent);
        self.after(1, Event::AgentTick { agent, life });
    }

    /// Kills an agent's process. Steps in progress end up done, half done or not done.
    pub(crate) fn agent_kill(&mut self, agent: usize) {
        let sim_agent = &mut self.agents[agent];
        let Some(process) = sim_agent.process.take() else {
            return;
        };
        sim_agent.life += 1;
        self.storage_dies(process.storage);
        for at in 0..self.controllers.len() {
            let open = self
                .network
                .is_open(HOST + agent as u64, self.controllers[at].id);
            let of = |(number, session): (&u64, &super::links::Session)| {
                (session.agent == agent).then_some(*number)
            };
            let sessions = &self.controllers[at].sessions;
            let numbers: Vec<u64> = sessions.iter().filter_map(of).collect();
            for number in numbers {
                let ms = self.random.random_range(1..if open { 50 } else { 8_000 });
                self.after(ms, Event::SessionLost { at, number });
            }
        }
        self.note("agent dies", agent as u64, 0);
    }

    pub(crate) fn agent_tick(&mut self, agent: usize, life: u64) {
        if self.agents[agent].life != life || self.agents[agent].process.is_none() {
            return;
        }
        self.after(TICK_MS, Event::AgentTick { agent, life });
        self.follow_roster(agent);
        self.hub(agent, HubInput::Tick);
        self.storage_tick(agent);
        self.sleep_tick(agent);
        self.answer_data_requests(agent);
        self.write_regularly(agent);
        self.check_runs(agent);
        self.check_room(agent);
        self.mount_again(agent);
    }

    pub(crate) fn agent_wake(&mut self, agent: usize, life: u64, at_ms: u64) {
        let sim_agent = &self.agents[agent];
        let due = sim_agent.process.as_ref().and_then(|p| p.wake_at_ms) == Some(at_ms);
        if sim_agent.life != life || !due {
            return;
        }
        self.core(agent, Input::Wake);
    }

    pub(crate) fn down_arrived(
        &mut self,
        (agent, life, link, number): (usize, u64, usize, u64),
        message: ControllerMessage,
    ) {
        let sim_agent = &self.agents[agent];
        let open = sim_agent
            .process
            .as_ref()
            .and_then(|p| p.links.get(&link)?.session);
        if sim_agent.life != life || open != Some(number) {
            return;
        }
        if let Some(message) = message.message {
            self.hub(agent, HubInput::Received(link, message));
        }
    }

    /// Passes an input to the hub and performs its outputs.
    pub(crate) fn hub(&mut self, agent: usize, input: HubInput<'_>) {
        let now_ms = self.agents[agent].boottime_ms(self.now_ms);
        let Some(process) = &mut self.agents[agent].process else {
            return;
        };
        for output in process.hub.handle(now_ms, input) {
            self.check_view(agent, &output);
            match output {
                HubOutput::Send(link, message) => {
                    let message = self.maybe_lie(agent, *message);
                    self.up(agent, link, self.with_journals(agent, message));
                }
                HubOutput::Obey {
                    desired_list,
                    unlisted,
                    fence_epoch,
                } => {
                    let report = self.key_report(agent);
                    let input = Input::Desired {
                        desired_list,
                        unlisted,
                        fence_epoch,
                    };
                    self.core(agent, input);
                    if let Some(report) = report {
                        self.hub(agent, HubInput::Tell(Box::new(report)));
                    }
                }
                // Simulated hosts have no networks or boot snapshots.
                HubOutput::Networks(_)
                | HubOutput::Proxy(_)
                | HubOutput::Warm(_)
                | HubOutput::Mismatch(_) => {}
                HubOutput::Data(request) => {
                    if let Some(process) = &mut self.agents[agent].process {
                        process.data_requests.push(request);
                    }
                }
                HubOutput::Storage(desired) => self.desire_storage(agent, desired),
                HubOutput::Sleep(orders) => self.agents[agent].host.sleepers.apply_settings(orders),
                HubOutput::Lease(held) => self.core(agent, Input::Lease(held)),
                HubOutput::Told(ids) => self.core(agent, Input::Told(ids)),
                HubOutput::NoteTerm(term) => self.agents[agent].host.leader_term = term,
                HubOutput::NoteControllers(list) => self.agents[agent].host.controllers = list,
            }
        }
    }

    /// Passes an input to the reconciler and performs its outputs.
    pub(crate) fn core(&mut self, agent: usize, input: Input) {
        let mut inputs = std::collections::VecDeque::from([input]);
        let mut shown = false;
        while let Some(input) = inputs.pop_front() {
            let now_ms = self.agents[agent].boottime_ms(self.now_ms);
            let Some(process) = &mut self.agents[agent].process else {
                return;
            };
            process.wake_at_ms = None;
            for output in process.core.handle(now_ms, input) {
                shown |= matches!(output, Output::Show(_));
                inputs.extend(self.carry_out(agent, output));
            }
        }
        if shown && let Some(process) = &self.agents[agent].process {
            let view = process.view.clone();
            self.hub(agent, HubInput::View(&view));
        }
    }

    fn carry_out(&mut self, agent: usize, output: Output) -> Option<Input> {
        let full = self.chance(10) && self.scenario.faults.failing_verbs && !self.calm;
        let sim_agent = &mut self.agents[agent];
        let process = sim_agent.process.as_mut()?;
        let life = sim_agent.life;
        match output {
            Output::PinImages(_) => {}
            Output::AbortFetch(instance) => {
                process.fetches.remove(&instance);
            }
            Output::Prolong { deadline_ms } => {
                sim_agent.host.deadline_ms = deadline_ms;
                let here = sim_agent.boottime_ms(self.now_ms);
                let ms = deadline_ms.saturating_sub(here);
                self.after(ms + ms / 100 + 1, Event::Fencer { agent });
            }
            Output::WriteRecord(record) => {
                let instance = record.instance;
                if !full {
                    sim_agent.host.journal.insert(instance, *record);
                }
                let durable = !full;
                return Some(Input::Recorded { instance, durable });
            }
            Output::Forget(instance) => {
                sim_agent.host.journal.remove(&instance);
                let durable = true;
                return Some(Input::Recorded { instance, durable });
            }
            Output::Begin {
                instance,
                token,
                verb,
                desired,
            } => {
                if verb == Verb::Fetch {
                    process.fetches.insert(instance, token);
                }
                let step = Box::new(Step {
                    instance,
                    token,
                    verb,
                    desired,
                });
                self.begin_step(agent, life, step);
            }
            Output::Show(change) => {
                self.check
                    .reference
                    .reports
                    .changed(sim_agent.node, &change);
                process.view.apply(change);
            }
            Output::WakeAt(at_ms) => {
                process.wake_at_ms = Some(at_ms);
                let here = sim_agent.boottime_ms(self.now_ms);
                // The clock of the host may be slow, so this adds one percent and one millisecond.
                let ms = at_ms.saturating_sub(here);
                let ms = ms + ms / 100 + 1;
                self.after(ms, Event::AgentWake { agent, life, at_ms });
            }
        }
        None
    }

    fn begin_step(&mut self, agent: usize, life: u64, step: Box<Step>) {
        let most = match step.verb {
            Verb::Fetch => 300,
            Verb::Prepare | Verb::Start => 800,
            Verb::PowerButton => 20,
            Verb::PowerCut | Verb::Remove => 200,
        };
        let ms = self.random.random_range(1..most);
        self.after(ms, Event::StepDone { agent, life, step });
    }

    /// A step has finished, or its agent died in the meantime.
    pub(crate) fn step_done(&mut self, agent: usize, life: u64, step: Step) {
        let alive = self.agents[agent].life == life;
        // The agent may have died during the call to the driver. After a reboot of the host nothing
        // of it remains.
        if !alive && self.random.random_bool(0.5) {
            return;
        }
        let instance = step.instance;
        let token = step.token;
        let verb = step.verb;
        let fails = self.chance(80) && self.scenario.faults.failing_verbs && !self.calm;
        if alive && verb == Verb::Fetch && !self.still_fetches(agent, instance, token) {
            return;
        }
        if alive && verb == Verb::Fetch && self.awaits_volumes(agent, instance) {
            return self.begin_step(agent, life, Box::new(step));
        }
        if fails && alive {
            self.mark("fault: step on a host fails", agent as u64);
            let done = Done::Failed("the host said no".to_owned());
            return self.finished(agent, instance, token, done);
        }
        if verb == Verb::PowerButton {
            self.button(agent, instance);
            if alive {
                self.finished(agent, instance, token, Done::Ok);
            }
            return;
        }
        if !alive && matches!(verb, Verb::Start | Verb::Prepare) {
            // A newer agent process may have another desired state for this instance by now.
            return;
        }
        if verb == Verb::Start && alive && self.agents[agent].comes_too_late(instance, self.now_ms)
        {
            let done =
                Done::Failed("the host's lease ended before the guest could begin".to_owned());
            return self.finished(agent, instance, token, done);
        }
        let volumes = self.boot_volumes(agent, instance);
        if verb == Verb::Start && volumes.is_none() {
            let done = Done::Failed("a volume is not ready".to_owned());
            return self.finished(agent, instance, token, done);
        }
        let effect = self.agents[agent]
            .host
            .perform(instance, verb, &step.desired);
        self.note("step", agent as u64, verb as u64);
        self.trace.print_detail(|| {
            format!(
                "{verb:?} {instance} {:?} alive {alive}",
                step.desired.version
            )
        });
        self.check_guest("C1", agent, instance);
        self.check_destroyed(agent);
        if verb == Verb::Start {
            self.plug(agent, instance, &volumes.unwrap_or_default());
            self.extend_lineages(agent, &self.agents[agent].host.disks_of(instance));
            self.write_disks(agent, instance);
            self.check_room(agent);
            // The fencer starts with its guest, and checks the lease at once.
            self.after(1, Event::Fencer { agent });
        }
        if let Some(ended) = effect.ended {
            self.report_ended(agent, ended);
        }
        if alive {
            self.finished(agent, instance, token, effect.done);
        }
    }

    /// Whether the agent still wants the result of a fetch. A cancelled fetch has no effect and no
    /// result.
    fn still_fetches(&self, agent: usize, instance: InstanceId, token: u64) -> bool {
        let process = self.agents[agent].process.as_ref();
        process.and_then(|process| process.fetches.get(&instance)) == Some(&token)
    }

    fn finished(&mut self, agent: usize, instance: InstanceId, token: u64, done: Done) {
        let input = Input::VerbFinished {
            instance,
            token,
            done,
        };
        self.core(agent, input);
    }

    /// The guest shuts down some time after the power button was pressed, or never.
    pub(super) fn button(&mut self, agent: usize, instance: InstanceId) {
        if !self.agents[agent].host.sleepers.begin_shutdown(instance) {
            return;
        }
        if !self.random.random_bool(0.9) || self.agents[agent].host.paused.contains(&instance) {
            return;
        }
        let guest = self.agents[agent].host.guests.get(&instance);
        let guest = guest.filter(|guest| guest.executes());
        let Some(run) = guest.and_then(|guest| guest.run.clone()) else {
            return;
        };
        let ms = self.random.random_range(50..3_000);
        let ended = GuestEnded {
            instance,
            run,
            exit: GuestExit::PoweredOff,
        };
        let ended = Box::new(ended);
        self.ends_due += 1;
        self.after(ms, Event::GuestEnds { agent, ended });
    }

    pub(crate) fn guest_ends(&mut self, agent: usize, ended: GuestEnded) {
        self.ends_due -= 1;
        let host = &mut self.agents[agent].host;
        let guest = host.guests.get(&ended.instance);
        if guest.and_then(|guest| guest.run.as_ref()) == Some(&ended.run) {
            let ended = host.end(ended.instance, ended.exit);
            self.note("guest ends", agent as u64, 0);
            if let Some(ended) = ended {
                self.report_ended(agent, ended);
            }
        }
    }

    /// Kills the guests whose leases have expired, whether or not the agent is alive.
    pub(crate) fn fencer(&mut self, agent: usize) {
        let here = self.agents[agent].boottime_ms(self.now_ms);
        let host = &self.agents[agent].host;
        let running = host.guests.values().filter(|guest| guest.run.is_some());
        let ends =
            running.filter_map(|guest| Some((host.lease_end_ms(guest)?, guest.spec.instance)));
        let (over, valid): (Vec<_>, Vec<_>) = ends.partition(|(end_ms, _)| *end_ms <= here);
        // The lease was renewed, is a long one, or the host's clock is slow.
        let ends_ms = valid.iter().map(|(end_ms, _)| *end_ms);
        let later_ms = ends_ms
            .chain([host.deadline_ms])
            .filter(|end_ms| *end_ms > here);
        if let Some(end_ms) = later_ms.min() {
            let ms = end_ms - here;
            self.after(ms + ms / 100 + 1, Event::Fencer { agent });
        }
        for (_, instance) in over {
            let exit = GuestExit::Crashed("its host's lease ran out".to_owned());
            self.mark("a lease ran out and its guest was ended", agent as u64);
            if let Some(ended) = self.agents[agent].host.end(instance, exit) {
                self.report_ended(agent, ended);
            }
        }
    }

    pub(crate) fn report_ended(&mut self, agent: usize, ended: GuestEnded) {
        self.report_paused(agent);
        self.core(agent, Input::GuestEnded(ended));
    }
}

#[cfg(test)]
mod test {
    use nube_agent::reconciler::instance::{Desire, Version};

    use super::*;
    use crate::cut::Cut;
    use crate::scenario::Scenario;

    /// The number of steps that a host performed after its agent started one fetch.
    fn effects_of_a_fetch(given_up: bool) -> u64 {
        let mut world = World::new(Scenario::draw(1, &Cut::default()), false);
        world.calm = true;
        world.agent_start(0);
        let instance = InstanceId(7);
        let begin = Output::Begin {
            instance,
            token: 1,
            verb: Verb::Fetch,
            desired: Box::new(DesiredInstance {
                instance,
                version: Version::default(),
                desire: Desire::Stopped,
                reboot_count: 0,
                awaits_turn: false,
                force: false,
                has_disk: false,
                stop_grace_ms: nube_types::limits::STOP_GRACE_MS,
            }),
        };
        world.carry_out(0, begin);
        if given_up {
            world.carry_out(0, Output::AbortFetch(instance));
        }
        // No fetch takes longer.
        world.run_for(300);
        world.agents[0].host.effects
    }

    #[test]
    fn a_cancelled_fetch_changes_nothing_on_its_host() {
        assert_eq!(effects_of_a_fetch(false), 1);
        assert_eq!(effects_of_a_fetch(true), 0);
    }
}
