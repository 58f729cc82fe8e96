//! The state of the lease model and its transitions.

use std::fmt::{self, Debug, Write};
use std::hash::{Hash, Hasher};

use nube_agent::reconciler::lease::Lease;
use nube_controller::sessions::lease::Leases;
use nube_types::NodeId;
use nube_types::limits::{LEASE_MS, LEASE_STOP_MARGIN_MS, LEASE_WAIT_MS};

use super::Model;
use super::steps::Step;

/// All clocks start at this value, so that a leader can have waited before.
const BEGIN_MS: u64 = 100_000;
/// The host that has the instance at first.
const HOST: NodeId = NodeId(1);

/// A product type, hashed by its `Debug` output.
#[derive(Clone, Debug, Default)]
pub struct Piece<T>(pub T);

impl<T: Debug> Hash for Piece<T> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let _ = write!(Words(hasher), "{:?}", self.0);
    }
}

/// Hashes text while it is written.
struct Words<'a, H>(&'a mut H);

impl<H: Hasher> fmt::Write for Words<'_, H> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.0.write(text.as_bytes());
        Ok(())
    }
}

/// The state of the cluster according to the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Committed {
    /// Number of committed entries.
    pub revision: u8,
    /// Whether the agent of the host answers.
    pub reachable: bool,
    /// How often the host was fenced.
    pub fence_epoch: u64,
    /// Whether the host was fenced and its agent has not answered since.
    pub fenced: bool,
    /// Whether the instance is on the other host.
    pub moved: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Command {
    /// The host is silent.
    Silent,
    /// The agent of the host answers again.
    Answers,
    /// The host is fenced. The number is its new fence epoch.
    Fence(u64),
    /// The instance moves to the other host.
    Replace,
}

impl Committed {
    fn apply(&mut self, command: Command) {
        match command {
            Command::Silent => self.reachable = false,
            Command::Answers => (self.reachable, self.fenced) = (true, false),
            Command::Fence(epoch) if !self.reachable && epoch == self.fence_epoch + 1 => {
                (self.fence_epoch, self.fenced) = (epoch, true);
            }
            Command::Replace if self.fenced && !self.moved => self.moved = true,
            Command::Fence(_) | Command::Replace => {}
        }
        self.revision += 1;
    }
}

/// A message to the agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Down {
    /// A leader's term and its list of instances.
    List {
        term: u8,
        /// The revision of the view that the list was made from.
        revision: u8,
        /// The fence epoch of the host in that view.
        fence_epoch: u64,
        /// Whether the host should run the instance.
        run: bool,
    },
    /// A lease, as the answer to a heartbeat.
    Grant {
        beat: u8,
        /// The fence epoch of the host, as far as the leader knew.
        fence_epoch: u64,
    },
}

#[derive(Clone, Debug, Default, Hash)]
pub struct Controller {
    /// The term in which it acts as leader, even if it was deposed.
    pub leads: Option<u8>,
    /// The view that it knows, if that is not the newest one.
    pub stale: Option<Committed>,
    pub leases: Piece<Leases>,
    /// The heartbeat that is on its way to this controller.
    pub up: Option<u8>,
    /// The heartbeat for which this controller is confirming its leadership, and the
    /// view that it had when the confirmation came.
    pub confirming: Option<(u8, Option<Committed>)>,
    /// Messages to the agent, in the order in which they will arrive.
    pub down: Vec<Down>,
    /// Term and revision of the list that it sent last in this session.
    pub told: Option<(u8, u8)>,
}

/// The agent of the first host.
#[derive(Clone, Debug, Default, Hash)]
pub struct Agent {
    /// The controller that it follows.
    pub obeys: Option<usize>,
    /// The newest list: its revision, its fence epoch, and whether the instance should
    /// run.
    pub list: Option<(u8, u64, bool)>,
    pub lease: Piece<Lease>,
}

/// The instance's guest on the first host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Guest {
    /// The lease deadline that the fencer received last.
    pub stop_at_ms: u64,
}

#[derive(Clone, Debug, Hash)]
pub struct Point {
    pub tick: u8,
    /// Term of the newest leader.
    pub term: u8,
    pub leader: usize,
    pub committed: Committed,
    /// Entries of the newest leader that are not committed yet.
    pub flight: Vec<Command>,
    pub controllers: [Controller; 2],
    /// `None` while it is dead.
    pub agent: Option<Agent>,
    /// The highest term that the agent has accepted. Stored on the host's disk.
    pub obeyed_term: u8,
    /// Number of heartbeats so far.
    pub beats: u8,
    /// How often the agent has died.
    pub deaths: u8,
    /// How many streams have broken.
    pub broken: u8,
    pub guest: Option<Guest>,
    /// Whether the first host ever ran the instance.
    pub ran: bool,
}

impl Point {
    /// The initial state: a ready leader, and an agent whose list contains the instance.
    pub(super) fn start(model: &Model) -> Self {
        let mut point = Self {
            tick: 0,
            term: 1,
            leader: 0,
            committed: Committed {
                reachable: true,
                ..Committed::default()
            },
            flight: Vec::new(),
            controllers: Default::default(),
            agent: Some(Agent {
                obeys: Some(0),
                list: Some((0, 0, true)),
                ..Agent::default()
            }),
            obeyed_term: 1,
            beats: 0,
            deaths: 0,
            broken: 0,
            guest: None,
            ran: false,
        };
        point.ready(model);
        point.controllers[0].told = Some((1, 0));
        point
    }

    pub fn host_ms(&self, model: &Model) -> u64 {
        BEGIN_MS + u64::from(self.tick) * model.bounds.host_tick_ms
    }

    pub fn leader_ms(&self, model: &Model) -> u64 {
        BEGIN_MS + u64::from(self.tick) * model.bounds.leader_tick_ms
    }

    pub(super) fn view(&self, at: usize) -> Committed {
        self.controllers[at].stale.unwrap_or(self.committed)
    }

    pub(super) fn may_run(&self, model: &Model) -> bool {
        let Some(agent) = &self.agent else {
            return false;
        };
        let (Some((_, fence_epoch, _)), Some(held)) = (agent.list, agent.lease.0.held()) else {
            return false;
        };
        let fence_epoch = match model.rules.same_fence {
            true => fence_epoch,
            false => held.fence_epoch,
        };
        agent.lease.0.may_run(fence_epoch, self.host_ms(model))
    }

    pub(super) fn take(&mut self, model: &Model, step: &Step) {
        match *step {
            Step::Tick => self.tick(model),
            Step::Beat => self.beat(model),
            Step::Dies => {
                self.deaths += 1;
                self.agent = None;
                (0..2).for_each(|at| self.breaks(at));
            }
            Step::Lives => self.agent = Some(Agent::default()),
            Step::Breaks(at) => {
                self.broken += 1;
                self.breaks(at);
            }
            Step::Hears(at) => self.deliver_to_agent(model, at),
            Step::Arrives(at) => self.arrives(at),
            Step::Confirms(at) => self.confirms(at),
            Step::Grants(at, fresh) => self.grants(model, at, fresh),
            Step::Lists(at) => self.lists(at),
            Step::Proposes(command) => self.proposes(model, command),
            Step::Commits => self.commits(model),
            Step::Elects(at, survive) => self.elects(model, at, survive),
        }
    }

    fn tick(&mut self, model: &Model) {
        self.tick += 1;
        let now_ms = self.host_ms(model);
        let cut = |guest: &Guest| now_ms >= guest.stop_at_ms + LEASE_STOP_MARGIN_MS;
        let fencer = model.rules.fencer || self.agent.is_some();
        if fencer && self.guest.as_ref().is_some_and(cut) {
            self.guest = None;
        }
    }

    fn beat(&mut self, model: &Model) {
        let now_ms = self.host_ms(model);
        self.beats += 1;
        let agent = self.agent.as_mut().expect("it beats");
        let leader = agent.obeys.expect("it obeys");
        agent.lease.0.sent(self.beats.into(), now_ms);
        self.controllers[leader].up = Some(self.beats);
    }

    /// The stream between the agent and a controller breaks, and all messages in it are
    /// lost.
    fn breaks(&mut self, at: usize) {
        let controller = &mut self.controllers[at];
        controller.up = None;
        controller.confirming = None;
        controller.down.clear();
        controller.told = None;
        if let Some(agent) = self.agent.as_mut().filter(|agent| agent.obeys == Some(at)) {
            agent.obeys = None;
            agent.lease.0.obey_another();
        }
    }

    fn deliver_to_agent(&mut self, model: &Model, at: usize) {
        let now_ms = self.host_ms(model);
        let message = self.controllers[at].down.remove(0);
        let agent = self.agent.as_mut().expect("the agent runs");
        match message {
            Down::List { term, .. } if term < self.obeyed_term => {}
            Down::List {
                term,
                revision,
                fence_epoch,
                run,
            } => {
                if agent.obeys != Some(at) || term != self.obeyed_term {
                    agent.lease.0.obey_another();
                }
                agent.obeys = Some(at);
                self.obeyed_term = term;
                if agent.list.is_none_or(|(newest, ..)| revision >= newest) {
                    agent.list = Some((revision, fence_epoch, run));
                }
            }
            Down::Grant { beat, fence_epoch } if agent.obeys == Some(at) => {
                if !model.rules.counts_from_sending {
                    agent.lease.0.sent(beat.into(), now_ms);
                }
                let length_ms = u32::try_from(LEASE_MS).expect("seconds");
                agent.lease.0.granted(beat.into(), fence_epoch, length_ms);
            }
            Down::Grant { .. } => {}
        }
        self.act(model);
    }

    /// Starts the guest as soon as list and lease allow it, and passes the lease deadline to the
    /// fencer. If they forbid it, the agent does nothing, as if it were too slow, and only the
    /// fencer kills the guest.
    fn act(&mut self, model: &Model) {
        let agent = self.agent.as_ref().expect("the agent runs");
        let run = agent.list.is_some_and(|(.., run)| run);
        let held = agent.lease.0.held().filter(|_| self.may_run(model));
        let Some(held) = held.filter(|_| run || self.guest.is_some()) else {
            return;
        };
        let before_ms = self.guest.map_or(0, |guest| guest.stop_at_ms);
        let stop_at_ms = before_ms.max(held.stop_at_ms());
        self.guest = Some(Guest { stop_at_ms });
        self.ran = true;
    }

    fn arrives(&mut self, at: usize) {
        let controller = &mut self.controllers[at];
        let beat = controller.up.take().expect("it was on its way");
        if controller.leads.is_some() && controller.confirming.is_none() {
            controller.confirming = Some((beat, None));
        }
    }

    fn confirms(&mut self, at: usize) {
        let view = self.view(at);
        let controller = &mut self.controllers[at];
        let (beat, _) = controller.confirming.expect("it was asked");
        controller.confirming = Some((beat, Some(view)));
    }

    /// The answer is based on the newest view or on the one that the controller had
    /// when the confirmation came.
    fn grants(&mut self, model: &Model, at: usize, fresh: bool) {
        let now_ms = self.leader_ms(model);
        let newest = self.view(at);
        let controller = &mut self.controllers[at];
        let (beat, then) = controller.confirming.take().expect("it was asked");
        let term = controller.leads.expect("it leads").into();
        let view = then.filter(|_| !fresh).unwrap_or(newest);
        let told = controller
            .told
            .is_some_and(|(_, revision)| revision >= view.revision);
        if (model.rules.list_goes_first && !told)
            || (model.rules.none_while_silent && !view.reachable)
        {
            return;
        }
        let leases = &mut controller.leases.0;
        if let Some(grant) = leases.grant(HOST, term, view.fence_epoch, now_ms) {
            controller.down.push(Down::Grant {
                beat,
                fence_epoch: grant.fence_epoch,
            });
        }
    }

    fn lists(&mut self, at: usize) {
        let view = self.view(at);
        let controller = &mut self.controllers[at];
        let term = controller.leads.expect("it leads");
        controller.told = Some((term, view.revision));
        controller.down.push(Down::List {
            term,
            revision: view.revision,
            fence_epoch: view.fence_epoch,
            run: !view.moved,
        });
    }

    fn proposes(&mut self, model: &Model, command: Command) {
        if matches!(command, Command::Fence(_)) {
            let now_ms = self.leader_ms(model) + model.rules.wait_cut_ms;
            let fence_epoch = self.committed.fence_epoch;
            let leases = &mut self.controllers[self.leader].leases.0;
            let begun = leases.begin_fence(HOST, self.term.into(), fence_epoch, now_ms);
            if begun.is_none() {
                return;
            }
            if !model.rules.pending_blocks {
                leases.fence_settled(HOST, fence_epoch);
            }
        }
        self.flight.push(command);
    }

    fn commits(&mut self, model: &Model) {
        let command = self.flight.remove(0);
        let before = self.committed.fence_epoch;
        self.committed.apply(command);
        if matches!(command, Command::Fence(_)) {
            let known = match model.rules.fence_is_remembered {
                true => self.committed.fence_epoch,
                false => before,
            };
            let leases = &mut self.controllers[self.leader].leases.0;
            leases.fence_settled(HOST, known);
        }
    }

    /// Another controller is elected. Its log has the first `survive` of the entries
    /// under way.
    fn elects(&mut self, model: &Model, at: usize, survive: usize) {
        let known = self.committed;
        self.flight.truncate(survive);
        for command in std::mem::take(&mut self.flight) {
            self.committed.apply(command);
        }
        self.controllers[self.leader].stale = Some(known);
        (self.term, self.leader) = (self.term + 1, at);
        let winner = &mut self.controllers[at];
        winner.stale = None;
        winner.confirming = None;
        self.ready(model);
    }

    /// The leader is ready at once. One that became ready later would only wait longer.
    fn ready(&mut self, model: &Model) {
        let now_ms = self.leader_ms(model);
        let since_ms = match model.rules.new_leader_waits {
            true => now_ms,
            false => now_ms - LEASE_WAIT_MS,
        };
        let term = self.term;
        let winner = &mut self.controllers[self.leader];
        winner.leads = Some(term);
        winner.leases.0.lead(Some(term.into()), since_ms);
    }
}
