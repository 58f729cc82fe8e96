//! Checks that written data still exists, or that a person asked to destroy it, or that its loss was
//! reported (C26). It knows each write, and does not use the product's marks.

use std::collections::{BTreeMap, BTreeSet};

use nube_state::cluster::operation::{self, Operation};
use nube_state::command::PowerAction;
use nube_state::compute::lab::change::{ChangeLab, LabEdit};
use nube_state::identity::class;
use nube_state::storage::backup::Origin;
use nube_state::storage::{loss, restore, volume};
use nube_state::{Command, DesiredState, Outcome, State};
use nube_types::{InstanceId, NodeId, VolumeId};

use super::hold;
use crate::agent::Agent;
use crate::agent::contents::DiskFile;
use crate::world::World;

#[derive(Default)]
pub struct Data {
    /// The last number that was given to a write or a lineage mark.
    number: u64,
    /// Each disk as it was after its last write.
    newest: BTreeMap<Origin, DiskFile>,
    /// A person has asked to replace each copy whose [`DiskFile::made_for`] is below this number.
    replaced_below: BTreeMap<Origin, u64>,
    /// The loss of the writes up to this number has been reported.
    reported_until: BTreeMap<Origin, u64>,
    /// A host was given up with these disks, so its copy and the new one may both be written.
    displaced: BTreeSet<Origin>,
    /// The volume that each displaced disk becomes. Deleting it gives up that disk.
    kept_as: BTreeMap<(NodeId, Origin), VolumeId>,
    /// The disks that the state has as missing.
    missing: BTreeSet<Origin>,
    /// The copies that were destroyed on request.
    given_up: Vec<DiskFile>,
    pub deleted_by_hand: Vec<DiskFile>,
    /// The disks that are newer than the cluster's backup. The restored state lacks them, although
    /// nobody has deleted them.
    pub unknown: BTreeSet<Origin>,
}

/// Returns whether a disk was deleted, or is one that its instance may lose at any time.
pub fn is_dispensable(state: &State, disk: Origin) -> bool {
    match disk {
        Origin::Instance(id) => state.instances.get(&id).is_none_or(|instance| {
            instance.desired == DesiredState::Deleted
                || !instance.keeps_disks()
                || instance.scaling_group.is_some()
        }),
        Origin::Volume(id) => state.volumes.get(&id).is_none(),
    }
}

/// Returns the server whose disk this operation saves before a reset.
fn server_to_reset(operation: &Operation) -> Option<InstanceId> {
    match operation.as_backup()?.purpose {
        Some(class::Purpose::Reset(server, _)) => Some(server),
        _ => None,
    }
}

/// Returns whether a reset has just kept a backup of the operation's disk, which a failed one does not.
fn is_kept_for_undo(state: &State, operation: &Operation) -> bool {
    let coursework = state.coursework.get(&operation.project);
    let last = coursework.and_then(|coursework| coursework.replaced_disks.last());
    let just_replaced = last.filter(|disk| disk.replaced_at == state.time);
    let backup = just_replaced.and_then(|disk| state.backups.get(&disk.backup));
    backup.is_some_and(|backup| backup.origin == operation.disk)
}

impl Data {
    pub fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    /// Call after every entry.
    pub fn applied(&mut self, state: &State, command: &Command, outcome: &Outcome) {
        if matches!(outcome, Outcome::Refused(_)) {
            return;
        }
        let displaced = state.displaced.iter().map(|record| record.disk);
        self.displaced.extend(displaced);
        match command {
            Command::RebuildInstance(rebuild) => self.note_replacement(state, rebuild.instance),
            // A restored cluster may know an instance by an older policy. Its tenant can still delete it.
            Command::ChangeInstance(change) if change.action == PowerAction::Delete => {
                self.unknown.remove(&Origin::Instance(change.instance));
            }
            // A lost instance gets a new host, and nobody has asked to destroy its disk on the old one.
            Command::ResumeSnapshots(resume) => {
                for (id, _) in resume
                    .snapshots
                    .iter()
                    .filter(|(_, new_host)| new_host.is_none())
                {
                    if let Some(snapshot) = state.snapshots.get(id) {
                        self.note_replacement(state, snapshot.instance);
                    }
                }
            }
            Command::ChangeLab(change) => self.note_lab(state, change),
            Command::ResetSeat(project, _, named) => {
                let servers = class::servers(state, *project);
                let first = servers.first().map(|(_, server)| server.id);
                if let Some(server) = named.or(first) {
                    self.note_reset(state, server);
                }
            }
            Command::FinishBackup(id, _) => {
                let operation = state.operations.get(id);
                let saved = operation.filter(|operation| is_kept_for_undo(state, operation));
                if let Some(server) = saved.and_then(server_to_reset) {
                    self.note_reset(state, server);
                }
            }
            Command::ReplaceInstance(replace) => {
                // The current policy decides, although it may change before the host returns.
                let disk = Origin::Instance(replace.instance);
                if is_dispensable(state, disk) {
                    self.replaced_below
                        .insert(disk, u64::from(replace.epoch.0) + 1);
                }
            }
            Command::BeginRestore(begin) => {
                if let Some(operation) = state.operations.get(&begin.operation) {
                    self.note_restore(state, operation);
                }
            }
            Command::RecoverNode(recover) => {
                // The operator also gives up the disks of which the cluster has not heard yet.
                let instances = state.instances_on(recover.node);
                let own_disks = instances.map(|instance| Origin::Instance(instance.id));
                for disk in own_disks.chain(loss::expected_on(state, recover.node)) {
                    self.reported_until.insert(disk, self.number);
                }
                self.note_missing(state, recover.node);
            }
            Command::InspectNode(inspection) => {
                for (from, id) in &inspection.found {
                    if state.volumes.get(id).is_some() {
                        self.kept_as.insert((inspection.node, from.disk), *id);
                    }
                }
            }
            Command::ReportDisks(node, ..) => self.note_missing(state, *node),
            Command::ReportInstances(report) => self.note_missing(state, report.node),
            _ => {}
        }
    }

    /// Gives up the instance's own disks of earlier placements.
    pub fn replace_below(&mut self, id: InstanceId, epoch: u32) {
        let below = self.replaced_below.entry(Origin::Instance(id)).or_default();
        *below = (*below).max(epoch.into());
    }

    /// Gives up the disk that a restore replaces. A recovery is no request to destroy data, so it
    /// gives up none.
    fn note_restore(&mut self, state: &State, operation: &Operation) {
        let job = operation.as_restore();
        if job.is_none_or(|job| job.is_recovery) {
            return;
        }
        match operation.disk {
            Origin::Instance(id) => self.note_replacement(state, id),
            Origin::Volume(id) => self.note_refills(state.volumes.get(&id)),
        }
    }

    /// A reset replaces the disk at once, or after its backup.
    fn note_reset(&mut self, state: &State, server: InstanceId) {
        let awaits_backup =
            operation::running(state).any(|operation| server_to_reset(operation) == Some(server));
        let restore = restore::of_instance(state, server).and_then(Operation::as_restore);
        let awaits_restore = restore.is_some_and(|job| job.to.is_none());
        if !awaits_backup && !awaits_restore {
            self.note_replacement(state, server);
        }
    }

    fn note_lab(&mut self, state: &State, command: &ChangeLab) {
        match &command.change {
            LabEdit::Up(up) => {
                for reset in &up.resets {
                    self.note_replacement(state, reset.instance);
                }
            }
            LabEdit::Delete => {
                for instance in state.instances_of(command.project, None) {
                    if instance
                        .member()
                        .is_some_and(|member| member.lab == command.id)
                    {
                        self.unknown.remove(&Origin::Instance(instance.id));
                    }
                }
            }
            LabEdit::Wake
            | LabEdit::Sleep
            | LabEdit::SleepIfIdle
            | LabEdit::Stop
            | LabEdit::EndReset { .. } => {}
        }
    }

    fn note_replacement(&mut self, state: &State, id: InstanceId) {
        if let Some(instance) = state.instances.get(&id) {
            self.replace_below(id, instance.epoch.0);
            self.note_refills(volume::of_instance(state, id));
        }
    }

    fn note_refills<'a>(&mut self, volumes: impl IntoIterator<Item = &'a nube_state::Volume>) {
        for volume in volumes {
            let refill = volume
                .refill
                .map(|refill| (Origin::Volume(volume.id), refill));
            self.replaced_below.extend(refill);
        }
    }

    fn note_missing(&mut self, state: &State, node: NodeId) {
        for disk in loss::missing_on(state, node) {
            self.reported_until.insert(disk, self.number);
            if self.missing.insert(disk) {
                let backup = loss::last_backup(state, disk);
                hold("C26", backup.is_none_or(|backup| backup.is_held), || {
                    format!("{disk} is missing, and its schedule may delete its last backup")
                });
            }
        }
    }

    /// Returns whether a person has asked to replace or delete this copy of the disk.
    fn may_be_destroyed(&self, state: &State, disk: Origin, file: &DiskFile) -> bool {
        let replaced_below = self.replaced_below.get(&disk);
        replaced_below.is_some_and(|number| file.made_for < *number)
            || (is_dispensable(state, disk) && !self.unknown.contains(&disk))
    }
}

fn has_writes_of(file: &DiskFile, other: &DiskFile) -> bool {
    file.writes.starts_with(&other.writes)
}

/// Returns the files of a host, with those of a directory that is not mounted.
fn files_of(agent: &Agent) -> impl Iterator<Item = &DiskFile> {
    let unmounted = agent.unmounted.iter().flat_map(|unmounted| {
        let guests = unmounted.directory.guests.values();
        let own_disks = guests.filter_map(|guest| guest.disk.as_ref());
        own_disks.chain(unmounted.directory.disks.files.values())
    });
    agent.host.files().map(|(_, file)| file).chain(unmounted)
}

impl World {
    /// Call after anything that may have deleted or replaced a file on the host.
    pub(crate) fn check_destroyed(&mut self, agent: usize) {
        for (disk, file) in std::mem::take(&mut self.agents[agent].host.destroyed) {
            let reference = &self.check.reference;
            let data = &reference.data;
            let kept_as = data.kept_as.get(&(self.agents[agent].node, disk));
            let is_deleted = kept_as.is_some_and(|id| reference.state().volumes.get(id).is_none());
            if is_deleted || data.may_be_destroyed(reference.state(), disk, &file) {
                self.check.reference.data.given_up.push(file);
                continue;
            }
            let gone = data.given_up.iter().chain(&data.deleted_by_hand);
            let mut others = self.agents.iter().flat_map(files_of).chain(gone);
            let is_spare =
                file.writes.is_empty() || others.any(|other| has_writes_of(other, &file));
            hold("C26", is_spare, || {
                format!("host {agent} has destroyed the only copy of writes to {disk}, unasked")
            });
        }
    }

    /// Checks that a guest has not gone on with a blank or older disk while nobody was told.
    pub(crate) fn check_write(&mut self, agent: usize, disk: Origin, written: DiskFile) {
        let previous = self
            .check
            .reference
            .data
            .newest
            .insert(disk, written.clone());
        let Some(previous) = previous.filter(|previous| !has_writes_of(&written, previous)) else {
            return;
        };
        let reference = &self.check.reference;
        let data = &reference.data;
        let reported_until = data.reported_until.get(&disk);
        let removed = self.agents.iter().filter(|agent| agent.is_removed());
        // A restored cluster starts the copies that it knows, and `cluster differences` lists the others.
        let is_reported = reference.restored_at.is_some()
            || data.displaced.contains(&disk)
            || reported_until.is_some_and(|number| previous.writes.last() <= Some(number))
            || self.agents[agent].is_removed()
            || removed
                .flat_map(files_of)
                .any(|file| has_writes_of(file, &previous));
        let may_be_destroyed = data.may_be_destroyed(reference.state(), disk, &previous)
            || data
                .given_up
                .iter()
                .any(|file| has_writes_of(file, &previous));
        hold("C26", is_reported || may_be_destroyed, || {
            format!("a guest on host {agent} uses a blank or older {disk}, and nobody was told")
        });
    }
}
