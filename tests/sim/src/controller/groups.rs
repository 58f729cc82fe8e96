//! The leader's loops for scaling groups, using the real steps. Guests have no CPU use here, so
//! automatic sizes are random.

use nube_controller::reconcile::scaling::next_step;
use nube_state::Command;
use nube_state::command::AutoscaleGroup;
use nube_types::InstanceId;
use rand::Rng;

use crate::world::World;

impl World {
    /// Replaces the loops in `nube_controller::reconcile::scaling`.
    pub(crate) fn scale(&mut self, at: usize) {
        let controller = &self.controllers[at];
        let random = &mut self.random;
        let state = &controller.state;
        let hosts = &controller.hosts;
        let mut commands = Vec::new();
        for group in state.scaling_groups.iter() {
            if self.busy && random.random_bool(0.05) {
                commands.push(Command::AutoscaleGroup(AutoscaleGroup {
                    id: group.id,
                    scaled_at: group.scaled_at,
                    desired: random.random_range(1..=group.policy.max + 1),
                    cpu_percent: 90,
                }));
            }
            let silent = nube_state::compute::scaling_group::members(state, group.id)
                .filter(|member| member.awaited_port(group).is_some());
            commands.extend(silent.map(|member| Command::ConfirmMember(group.id, member.instance)));
            // As after a proposal that timed out and then commits.
            let is_repeated = self.busy && random.random_bool(0.2);
            let mut identify = || {
                let id = InstanceId(random.random());
                (id, format!("ssh-ed25519 {id}"))
            };
            for _ in 0..=u8::from(is_repeated) {
                commands.extend(next_step(
                    state,
                    group,
                    hosts,
                    &|_| Vec::new(),
                    &mut identify,
                ));
            }
        }
        for command in commands {
            self.propose_own(at, command);
        }
    }
}
