//! A host's full disk pauses the VMs that write, until there is space again.

use nube_agent::reconciler::core::Input;
use nube_state::cluster::version;
use rand::Rng;

use crate::world::{Event, World};

impl World {
    pub(crate) fn fill_host_disk(&mut self, agent: usize) {
        if self.agents[agent].paused_until_ms > self.now_ms {
            return;
        }
        self.mark("fault: host disk full", agent as u64);
        let host = &mut self.agents[agent].host;
        host.paused_early |= version::current(self.check.reference.state()) < version::PAUSED;
        let awake = host.running().filter(|id| !host.sleepers.is_asleep(*id));
        let writing = awake.filter(|_| self.random.random_bool(0.6));
        let writing: Vec<_> = writing.collect();
        host.paused.extend(writing);
        self.report_paused(agent);
        let ms = self.random.random_range(200..30_000);
        self.after(ms, Event::HostSpace { agent });
    }

    /// A disk that is full when the faults end stays so, and the last checks see paused VMs.
    pub(crate) fn host_space(&mut self, agent: usize) {
        if self.calm || self.agents[agent].host.paused.is_empty() {
            return;
        }
        self.mark("a paused VM resumed", agent as u64);
        self.agents[agent].host.paused.clear();
        self.report_paused(agent);
    }

    /// A pause that was reported before the cluster version rose is not reported again. The VM
    /// counts as running until its next report, so such pauses end with the faults.
    pub(crate) fn end_early_pauses(&mut self, agent: usize) {
        if self.agents[agent].host.paused_early {
            self.agents[agent].host.paused.clear();
            self.report_paused(agent);
        }
    }

    pub(crate) fn report_paused(&mut self, agent: usize) {
        let paused = self.agents[agent].host.paused.clone();
        self.core(agent, Input::Paused(paused));
    }
}
