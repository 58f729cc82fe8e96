//! Agent sessions on a simulated controller, driving the real `AgentSession`.

use nube_controller::agents::protocol::{ControllerView, Input, Output, Proposed};
use nube_proto::agent::v1::{AgentMessage, ControllerMessage};
use nube_state::{Envelope, Outcome, codec};

use super::Waiter;
use crate::world::{Event, World};

impl World {
    /// Informs all sessions when the view, the term or the leader has changed.
    pub(crate) fn look_at_sessions(&mut self, at: usize) {
        let controller = &mut self.controllers[at];
        let Some(core) = &controller.core else {
            return;
        };
        let now = (controller.state.index, core.term(), core.leader_ready());
        if controller.told == now {
            return;
        }
        controller.told = now;
        let numbers: Vec<u64> = controller.sessions.keys().copied().collect();
        for number in numbers {
            self.agent_session(at, number, Input::LeaderView);
        }
    }

    pub(crate) fn up_arrived(&mut self, at: usize, number: u64, message: Box<AgentMessage>) {
        self.agent_session(at, number, Input::Up(message));
    }

    pub(crate) fn session_committed(&mut self, at: usize, number: u64, outcome: Outcome) {
        self.agent_session(at, number, Input::Proposed(Proposed::Applied(outcome)));
    }

    /// Handles the result of the leadership confirmation that a lease grant needs.
    pub(crate) fn confirm(&mut self, at: usize, number: u64, confirmed: bool) {
        let now_ms = self.controllers[at].clock.monotonic_ms(self.now_ms);
        let mut leases = std::mem::take(&mut self.controllers[at].leases);
        let input = Input::Confirmed {
            confirmed,
            leases: &mut leases,
            now_ms,
        };
        let outputs = self.handle_session_input(at, number, input);
        self.controllers[at].leases = leases;
        self.perform_outputs(at, number, outputs);
    }

    /// Passes an input to a session and performs its outputs.
    pub(crate) fn agent_session(&mut self, at: usize, number: u64, input: Input<'_>) {
        let controller = &self.controllers[at];
        let session = controller.sessions.get(&number);
        let agent = session.map(|session| session.agent);
        if let Some(agent) = agent.filter(|agent| !self.listens(&controller.state, *agent)) {
            self.check.marks.hit("a removed host was rejected");
            return self.end_session(at, number, agent);
        }
        let outputs = self.handle_session_input(at, number, input);
        self.perform_outputs(at, number, outputs);
    }

    fn handle_session_input(&mut self, at: usize, number: u64, input: Input<'_>) -> Vec<Output> {
        let controller = &mut self.controllers[at];
        let Some(core) = &controller.core else {
            return Vec::new();
        };
        let Some(session) = controller.sessions.get_mut(&number) else {
            return Vec::new();
        };
        let controller_view = ControllerView {
            state: &controller.state,
            cache: &controller.cache,
            leader_ready: core.leader_ready(),
            term: core.term(),
        };
        session.agent_session.handle(controller_view, input)
    }

    fn perform_outputs(&mut self, at: usize, number: u64, outputs: Vec<Output>) {
        for output in outputs {
            let Some(session) = self.controllers[at].sessions.get(&number) else {
                return;
            };
            let agent = session.agent;
            let node = self.agents[agent].node;
            match output {
                Output::Down(message) => {
                    let message = Some(message);
                    self.down(at, number, ControllerMessage { message });
                }
                Output::Heard { is_known } => {
                    let now_ms = self.now_ms;
                    let controller = &mut self.controllers[at];
                    if controller.by_node.get(&node) == Some(&number) {
                        controller.heard_ms.insert(node, (now_ms, is_known));
                    }
                }
                Output::Propose(command) => {
                    let envelope = Envelope {
                        request: None,
                        at: self.stamp(at),
                        actor: format!("agent/{node}"),
                        command: *command,
                        source: None,
                    };
                    let data = codec::encode_envelope(&envelope);
                    self.propose(at, Waiter::Session(number), data);
                }
                Output::Confirm => self.read(at, Waiter::Confirm(number)),
                Output::End(status) => {
                    self.trace
                        .print_detail(|| format!("session of {node} ends: {status}"));
                    self.end_session(at, number, agent);
                }
            }
        }
    }

    fn end_session(&mut self, at: usize, number: u64, agent: usize) {
        self.session_lost(at, number);
        self.after(3, Event::LinkLost { agent, number });
    }
}
