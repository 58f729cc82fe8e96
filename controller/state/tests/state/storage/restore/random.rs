//! Random histories of losses and restores. Each step is chosen from the current state, so that
//! most steps take effect. [`Cloud`] checks the invariants and the bill after every entry.

#![expect(
    clippy::disallowed_methods,
    reason = "the number of cases is asked for"
)]

use nube_state::cluster::operation;
use nube_state::command::{MoveInstance, PowerAction};
use nube_state::storage::backup::Origin;
use nube_state::storage::displaced;
use nube_state::storage::volume::Backend;
use nube_state::{Command, HostFailurePolicy, Outcome};
use nube_types::{InstanceId, NodeId, OperationId, VolumeId};
use proptest::prelude::*;

use super::cloud::{Cloud, OLD_HOST};
use super::{HOME, OWN_DISK, VM, server};
use crate::fixture::{self, IMAGE, PROJECT, action, settings};

/// A step's kind, and two numbers that choose its subjects.
type Step = (u8, usize, usize);

fn pick<T>(choices: impl Iterator<Item = T>, number: usize) -> Option<T> {
    let mut choices = Vec::from_iter(choices);
    let position = number.checked_rem(choices.len())?;
    Some(choices.swap_remove(position))
}

/// Three servers on one host, with every kind of disk and a backup each.
fn furnished() -> Cloud {
    let mut cloud = server(HostFailurePolicy::Restore);
    let [on_volume, plain] = [91, 92].map(InstanceId);
    let [root, on_ceph, local] = [91, 92, 93].map(VolumeId);
    cloud.launch_from_volume(
        on_volume,
        (root, Backend::Local),
        HostFailurePolicy::Restore,
    );
    cloud.add_volume(on_ceph, Backend::Ceph, on_volume);
    cloud.launch(plain, HOME, HostFailurePolicy::Keep);
    cloud.add_volume(local, Backend::Local, plain);
    cloud.done(fixture::resize(VM, None, Some(1_500)));
    for disk in [OWN_DISK, Origin::Volume(root), Origin::Instance(plain)] {
        cloud.schedule(disk, 1, None);
        cloud.run_schedule(disk, 0);
    }
    cloud
}

impl Cloud {
    fn any_host(&self, number: usize) -> Option<NodeId> {
        let hosts = self.state().hosts().map(|host| host.facts.id);
        pick(hosts.filter(|id| *id != OLD_HOST), number)
    }

    fn any_instance(&self, number: usize) -> Option<InstanceId> {
        let instances = self.state().instances.iter();
        pick(instances.map(|instance| instance.id), number)
    }

    fn any_volume(&self, number: usize) -> Option<VolumeId> {
        pick(self.state().volumes.iter().map(|volume| volume.id), number)
    }

    fn host_step(&mut self, (kind, first, second): Step) -> Option<()> {
        let host = self.any_host(first)?;
        let busy_host = self.instance(self.any_instance(first)?).node;
        match kind {
            0..=2 if !self.host(busy_host).trust.gone => self.fence(busy_host),
            3..=4 => self.connect(host),
            5 => {
                let recovery = self.recover_command(busy_host, second % 2 == 0);
                self.apply(recovery);
                let newcomer = NodeId(self.new_id());
                self.connect(newcomer);
            }
            6..=8 => {
                let expiry = self.expiry(self.any_instance(second)?);
                self.apply(Command::ExpireLease(expiry));
            }
            9..=10 => {
                let hosts = self.state().hosts();
                let returned = hosts.filter(|host| host.reachable && host.awaits_inspection);
                let node = pick(returned, first)?.facts.id;
                let lost = pick(displaced::expected_on(self.state(), node), second)?.node;
                let records = displaced::left_on(self.state(), lost);
                let disks = Vec::from_iter(records.map(|record| record.disk));
                self.inspect(node, lost, &disks);
            }
            11..=13 => self.settle(),
            _ => self.pass([1_000, 130_000, 400_000][first % 3]),
        }
        Some(())
    }

    /// Lets the leader take the next step of a running operation.
    fn operation_step(&mut self, (_, first, second): Step) -> Option<()> {
        let running = pick(operation::running(self.state()), first)?;
        let id = running.id;
        let other_host = self.any_host(second)?;
        let commands = match running.as_restore() {
            Some(job) if job.is_recovery => vec![self.begin_command(id, other_host)],
            Some(job) => vec![self.begin_command(id, job.from)],
            None if running.as_move().is_some() => vec![Command::BeginMove(id, other_host)],
            None => self.store_commands(id, |files| files.is_from_bitmap = second % 2 == 0),
        };
        for command in commands {
            self.apply(command);
        }
        Some(())
    }

    fn tenant_step(&mut self, (kind, first, second): Step) -> Option<Outcome> {
        let instance = self.any_instance(first)?;
        let volume = self.any_volume(second)?;
        let backup = pick(self.state().backups.iter(), second)?.id;
        let operation = OperationId(self.new_id());
        let disk = [Origin::Instance(instance), Origin::Volume(volume)][first / 8 % 2];
        let command = match kind {
            24..=26 => self.restore_command(instance, (second % 3 == 0).then_some(backup)),
            27 => self.backup_command(disk).1,
            28 => Command::RunBackupSchedule(disk, operation),
            29 => Command::DeleteBackup(PROJECT, backup),
            30 => Command::AcknowledgeBackup(PROJECT, backup),
            31 => self.attach_command(volume, instance),
            32 => Command::DetachVolume(PROJECT, volume),
            33 => Command::DeleteVolume(PROJECT, volume),
            34 => settings::rebuild(instance, IMAGE, None),
            35 => action(instance, PowerAction::Stop, false),
            36 if second % 4 == 0 => action(instance, PowerAction::Delete, false),
            36 => action(instance, PowerAction::Start, false),
            37 => Command::MoveInstance(MoveInstance {
                operation,
                project: PROJECT,
                instance,
                to: None,
                is_cold: second % 2 == 0,
                by_operator: false,
            }),
            _ => {
                match self.backup(backup).is_damaged {
                    true => self.repair(backup),
                    false => self.damage(backup),
                }
                return None;
            }
        };
        Some(self.apply(command))
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        // A step depends on all earlier ones, so shrinking takes long and gains little.
        max_shrink_iters: 64,
        ..ProptestConfig::with_cases(
            std::env::var("PROPTEST_CASES").ok().and_then(|cases| cases.parse().ok()).unwrap_or(48)
        )
    })]

    #[test]
    #[ignore = "CI"]
    fn every_history_of_losses_keeps_the_invariants_and_the_bill(
        steps in prop::collection::vec((0..40_u8, 0..240_usize, 0..240_usize), 30..120)
    ) {
        let mut cloud = furnished();
        for step in steps {
            // A step without a subject is skipped.
            match step.0 {
                0..=15 => drop(cloud.host_step(step)),
                16..=23 => drop(cloud.operation_step(step)),
                _ => drop(cloud.tenant_step(step)),
            }
        }
    }
}
