//! Adds and removes controllers as an operator does. The leader's loop then changes the raft
//! membership (A7).

use nube_consensus::Status;
use nube_controller::replica::peer::directory;
use nube_state::cluster::join_token::{CreateJoinToken, Joined, RedeemJoinToken};
use nube_state::cluster::member;
use nube_state::cluster::member::RemoveMember;
use nube_state::{Command, JoinRole, Outcome};
use nube_types::{Name, NodeId};
use rand::Rng;

use crate::controller::{Controller, Waiter};
use crate::world::World;

/// Most controllers in one run, removed ones included.
const CONTROLLERS_MAX: usize = 9;
/// A voter without contact for this long counts as silent, as in the real controller.
const SILENT_MS: u64 = 1_500;

impl World {
    pub(crate) fn change_members(&mut self) {
        let Some(leader) = self.leader() else { return };
        let state = &self.controllers[leader].state;
        let present: Vec<u64> = member::present(state).map(|m| m.id).collect();
        if present.is_empty() {
            return;
        }
        let room = present.len() < 6 && self.controllers.len() < CONTROLLERS_MAX;
        if room && (present.len() <= 3 || self.random.random_bool(0.5)) {
            return self.invite(leader);
        }
        let id = present[self.random.random_range(0..present.len())];
        let first = self.scenario.controllers as u64;
        let founders = present.iter().filter(|id| **id <= first).count();
        if id <= first && founders <= 1 {
            // Keep one initial member. A controller that was down while all members it knows were
            // replaced cannot find the cluster until an operator configures the new addresses.
            return;
        }
        self.dismiss(leader, id);
    }

    fn invite(&mut self, leader: usize) {
        self.newcomers += 1;
        let name = format!("newcomer-{}", self.newcomers);
        let address = format!("{name}:7400");
        let hash: [u8; 32] = self.random.random();
        self.mark("fault: member joins", self.newcomers);
        let token = CreateJoinToken {
            hash,
            role: JoinRole::Controller,
            name: Name::new(&name).expect("simulated names are valid"),
            ceiling: nube_state::cluster::trust::Ceiling::default(),
        };
        self.propose_own(leader, Command::CreateJoinToken(token));
        let redeem = RedeemJoinToken {
            hash,
            public_key_hash: hash,
            address: Some(address.clone()),
            node: NodeId(0),
        };
        let waiter = Waiter::Joined(address);
        self.propose_as(leader, waiter, Command::RedeemJoinToken(redeem));
        // Some newcomers are removed before any leader has reached them.
        if self.random.random_bool(0.2) {
            let newest = self
                .controllers
                .iter()
                .map(|controller| controller.id)
                .max();
            self.dismiss(leader, newest.unwrap_or(0) + 1);
        }
    }

    /// Starts a new controller with its assigned member id and an empty disk.
    pub(crate) fn joined(&mut self, at: usize, address: String, outcome: &Outcome) {
        let Outcome::Joined(Joined::Controller { member, .. }) = outcome else {
            return;
        };
        if self.place_of(*member).is_some() {
            return;
        }
        let mut newcomer = Controller::new(*member, &[]);
        newcomer.address = address;
        let members = member::present(&self.controllers[at].state).map(|m| m.id);
        newcomer.told_of = members.filter(|id| id != member).collect();
        self.controllers.push(newcomer);
        let at = self.controllers.len() - 1;
        self.draw_clock(at);
        self.start(at);
    }

    /// Whether most voters still have a correct clock if one more clock goes wrong or one more
    /// voter leaves. Replicated time follows the majority of clocks, and without such a majority
    /// nothing is guaranteed about it (D4).
    pub(crate) fn clocks_stay_right(&self, wrong: Option<u64>, gone: Option<u64>) -> bool {
        // Clocks also jump while controllers are down, even all of them.
        let last_status = |c: &Controller| c.status().or_else(|| c.ended_as.clone());
        let newest = self.controllers.iter().filter_map(last_status);
        let newest = newest.max_by_key(|status| (status.applied, status.id));
        let members = newest.map(|status| status.members).unwrap_or_default();
        let voters = members.iter().filter(|m| m.voter).map(|m| m.id);
        let is_wrong = |id: &u64| {
            let controller = self.place_of(*id).map(|at| &self.controllers[at]);
            Some(*id) == wrong || controller.is_some_and(|c| c.clock.is_wrong())
        };
        let leaves = |id: &u64| {
            let controller = self.place_of(*id).map(|at| &self.controllers[at]);
            Some(*id) == gone || controller.is_some_and(|c| c.leaving)
        };
        let (wrong, right): (Vec<u64>, Vec<u64>) = voters.partition(is_wrong);
        // A member that is being removed may be gone before the others, or stay.
        let right = right.into_iter().filter(|id| !leaves(id));
        wrong.is_empty() || wrong.len() < right.count()
    }

    fn dismiss(&mut self, leader: usize, id: u64) {
        if !self.clocks_stay_right(None, Some(id)) {
            return;
        }
        if let Some(at) = self.place_of(id) {
            self.controllers[at].leaving = true;
        }
        let Some(status) = self.controllers[leader].status() else {
            return;
        };
        self.mark("fault: member removed", id);
        let voters = status.members.iter().filter(|m| m.voter);
        let silent = voters
            .clone()
            .filter(|m| m.last_contact_ms.is_none_or(|ms| ms >= SILENT_MS));
        let command = RemoveMember {
            id,
            silent: silent.map(|m| m.id).collect(),
            voters: voters.map(|m| m.id).collect(),
        };
        self.propose_own(leader, Command::RemoveMember(command));
    }

    /// A member that learns of its removal exits permanently.
    pub(crate) fn retire_if_removed(&mut self, at: usize) {
        let controller = &self.controllers[at];
        let state = &controller.state;
        if state.members.is_empty() || !member::is_removed(state, controller.id) {
            return;
        }
        let ends = |status: Status| directory::may_end(state, &status);
        if controller.status().is_some_and(ends) {
            self.retire(at);
        }
    }

    /// Rejects a removed member, which then exits. Returns whether `from` was rejected.
    pub(crate) fn refused_as_removed(&mut self, at: usize, from: u64) -> bool {
        let state = &self.controllers[at].state;
        if state.members.is_empty() || !member::is_removed(state, from) {
            return false;
        }
        let me = self.controllers[at].id;
        // A member that is still in the raft membership is not rejected, and a controller that is
        // down rejects nothing.
        let status = self.controllers[at].status();
        if status.is_none_or(|status| status.is_member(from)) {
            return false;
        }
        if let Some(sender) = self
            .place_of(from)
            .filter(|_| self.network.is_open(me, from))
        {
            self.retire(sender);
        }
        true
    }

    fn retire(&mut self, at: usize) {
        if !self.controllers[at].over {
            self.mark("a removed member ended", self.controllers[at].id);
            self.controllers[at].over = true;
            self.kill(at);
        }
    }
}

#[cfg(test)]
mod test {
    use nube_state::Member;
    use nube_types::TimestampMs;

    use super::*;
    use crate::cut::Cut;
    use crate::scenario::Scenario;

    #[test]
    fn d4_most_clocks_stay_right_while_all_controllers_are_down() {
        let mut world = World::new(Scenario::draw(1, &Cut::default()), false);
        let wrong = world.controllers.len() / 2;
        for controller in &mut world.controllers[..wrong] {
            controller.clock.wall_offset_ms = 3_600_000;
        }
        let next = world.controllers[wrong].id;
        assert!(world.clocks_stay_right(None, None));
        assert!(!world.clocks_stay_right(Some(next), None));
        for at in 0..world.controllers.len() {
            world.kill(at);
        }
        assert!(world.clocks_stay_right(None, None));
        assert!(!world.clocks_stay_right(Some(next), None));
    }

    #[test]
    fn a_controller_that_is_down_refuses_no_member() {
        let mut world = World::new(Scenario::draw(1, &Cut::default()), false);
        world.controllers[0].state.members.put(Member {
            id: 9,
            address: "newcomer-1:7400".to_owned(),
            agent_address: None,
            name: None,
            removed_at: Some(TimestampMs(1)),
            revision: 1,
        });
        assert!(world.refused_as_removed(0, 9));
        world.kill(0);
        assert!(!world.refused_as_removed(0, 9));
    }
}
