//! A simulated host: its actual state, independent of what controllers and agent have recorded.
//! Steps take time, can fail, and can be half done when the agent crashes.

use std::collections::{BTreeMap, BTreeSet};

use nube_agent::driver::Recovered;
use nube_agent::guest::GuestSpec;
use nube_agent::host::process::Run;
use nube_agent::reconciler::instance::record::Record;
use nube_agent::reconciler::instance::{Desire, DesiredInstance, Done, Verb};
use nube_agent::reconciler::journal::Marks;
use nube_agent::sandbox::watch::{GuestEnded, GuestExit};
use nube_agent::volume::DiskId;
use nube_state::storage::backup::Origin;
use nube_types::{InstanceId, OperationId, VolumeId};

use super::contents::DiskFile;
use super::sleep::Sleepers;
use super::volumes::Disks;

/// Everything that survives the agent's process.
#[derive(Default)]
pub struct Host {
    /// Grows with each boot of the host.
    pub boot: u64,
    pub guests: BTreeMap<InstanceId, Guest>,
    pub disks: Disks,
    pub sleepers: Sleepers,
    /// The running VMs that the full disk has paused.
    pub paused: BTreeSet<InstanceId>,
    /// Whether a VM was paused before the cluster version could record that.
    pub paused_early: bool,
    pub journal: BTreeMap<InstanceId, Record>,
    /// From the journal: the highest term that the agent has accepted.
    pub leader_term: u64,
    /// From the journal: addresses of the controllers.
    pub controllers: Vec<String>,
    /// From the journal: how often the agent has started.
    pub agent_epoch: u64,
    /// When the fencer kills leased guests, on the host's clock.
    pub deadline_ms: u64,
    /// How many steps have changed something.
    pub effects: u64,
    /// The newest step that changed something.
    pub last: Option<(InstanceId, Verb)>,
    /// From the journal: the marks of the data directory.
    pub marks: Option<Marks>,
    /// The files that were deleted or replaced, until the checker has seen them.
    pub destroyed: Vec<(Origin, DiskFile)>,
    /// When its guests next write to their disks.
    pub writes_at_ms: u64,
    pids: u32,
}

/// Disk and port of an instance, and its process if there is one.
#[derive(Clone)]
pub struct Guest {
    pub spec: GuestSpec,
    /// It is `None` for a guest that boots from a volume, and after the file was deleted.
    pub disk: Option<DiskFile>,
    pub run: Option<Run>,
    /// The volumes that its process has open.
    pub volumes: BTreeSet<VolumeId>,
    /// The last live move that has touched its process.
    pub moving: Option<OperationId>,
    /// Its process is paused until a move is decided.
    pub is_frozen: bool,
    /// It has not finished its move here, so the reconciler does not see it.
    pub is_incoming: bool,
}

fn blank_disk(spec: &GuestSpec) -> Option<DiskFile> {
    let has_own_disk = spec.root_volume.is_none();
    has_own_disk.then(|| DiskFile::new(spec.epoch.0.into()))
}

impl Guest {
    pub fn new(spec: GuestSpec) -> Self {
        Self {
            disk: blank_disk(&spec),
            spec,
            run: None,
            volumes: BTreeSet::new(),
            moving: None,
            is_frozen: false,
            is_incoming: false,
        }
    }

    pub fn executes(&self) -> bool {
        self.run.is_some() && !self.is_frozen
    }

    pub(super) fn recovered(&self) -> Recovered {
        let spec = Box::new(self.spec.clone());
        match &self.run {
            Some(run) => Recovered::Running(spec, run.clone()),
            None => Recovered::Prepared(spec),
        }
    }

    fn end(&mut self) -> Option<Run> {
        self.volumes.clear();
        (self.moving, self.is_frozen) = (None, false);
        self.run.take()
    }
}

pub struct Effect {
    pub done: Done,
    /// The run that the step ended.
    pub ended: Option<GuestEnded>,
}

impl Effect {
    fn ok() -> Self {
        Self {
            done: Done::Ok,
            ended: None,
        }
    }

    fn failed(reason: &str) -> Self {
        Self {
            done: Done::Failed(reason.to_owned()),
            ended: None,
        }
    }
}

impl Host {
    /// What the driver finds after a start of the agent.
    pub fn found(&self) -> Vec<Recovered> {
        let own = self.guests.values().filter(|guest| !guest.is_incoming);
        own.map(Guest::recovered).collect()
    }

    /// Returns when a guest's fencer kills it, on the host's clock, or `None` if it has no lease.
    pub fn lease_end_ms(&self, guest: &Guest) -> Option<u64> {
        let end_ms = self.deadline_ms + guest.spec.lease_extension_ms;
        guest.spec.leased.then_some(end_ms)
    }

    pub fn perform(
        &mut self,
        instance: InstanceId,
        verb: Verb,
        desired: &DesiredInstance,
    ) -> Effect {
        self.effects += 1;
        self.last = Some((instance, verb));
        match verb {
            Verb::Fetch => Effect::ok(),
            Verb::Prepare => self.prepare(desired),
            Verb::Start => self.start(instance),
            Verb::PowerButton | Verb::PowerCut => {
                let exit = match verb {
                    Verb::PowerButton => GuestExit::PoweredOff,
                    _ => GuestExit::Crashed("its power was cut".to_owned()),
                };
                Effect {
                    done: Done::Ok,
                    ended: self.end(instance, exit),
                }
            }
            Verb::Remove => Effect {
                done: Done::Ok,
                ended: self.remove(instance),
            },
        }
    }

    pub(super) fn remove(&mut self, instance: InstanceId) -> Option<GuestEnded> {
        let ended = self.end(instance, GuestExit::Crashed("it was removed".to_owned()));
        let disk = self.guests.remove(&instance).and_then(|guest| guest.disk);
        self.destroyed
            .extend(disk.map(|file| (Origin::Instance(instance), file)));
        self.sleepers.forget(instance);
        ended
    }

    /// Deletes a volume's files, if the host has any.
    pub(super) fn remove_volume(&mut self, id: VolumeId) {
        let file = self.disks.files.remove(&id);
        self.destroyed
            .extend(file.map(|file| (Origin::Volume(id), file)));
        self.disks.refills.remove(&id);
    }

    fn prepare(&mut self, desired: &DesiredInstance) -> Effect {
        let Desire::Running(spec) = &desired.desire else {
            return Effect::failed("the spec changed before its step began");
        };
        let exists = self.has_disk(DiskId::Own(spec.instance, spec.epoch));
        if let Err(reason) = desired.check_disk(exists) {
            return Effect::failed(&reason);
        }
        let entry = self.guests.entry(spec.instance);
        let guest = entry.or_insert_with(|| Guest::new(GuestSpec::clone(spec)));
        if !exists {
            let earlier = std::mem::replace(&mut guest.disk, blank_disk(spec));
            self.destroyed
                .extend(earlier.map(|file| (Origin::Instance(spec.instance), file)));
        }
        (guest.spec, guest.is_incoming) = (GuestSpec::clone(spec), false);
        Effect::ok()
    }

    pub(super) fn start(&mut self, instance: InstanceId) -> Effect {
        let Some(guest) = self.guests.get(&instance) else {
            return Effect::failed("it is not on this host");
        };
        if guest.disk.is_none() && guest.spec.root_volume.is_none() {
            return Effect::failed("its disk cannot be opened");
        }
        self.sleepers.end(instance);
        let run = self.give_run(instance);
        let done = run.map_or(Done::Failed("no process".to_owned()), Done::Started);
        Effect { done, ended: None }
    }

    /// Returns a guest's run, which is new if it had none. A sleeping VM has one too.
    pub(super) fn give_run(&mut self, instance: InstanceId) -> Option<Run> {
        let guest = self.guests.get_mut(&instance)?;
        if guest.run.is_none() {
            self.pids += 1;
            guest.run = Some(Run {
                host_boot_id: format!("boot-{}", self.boot),
                pid: self.pids,
                start_ticks: 1,
                resumed: false,
            });
        }
        guest.run.clone()
    }

    /// Returns whether a guest executes, or could wake without the leader.
    pub fn is_active(&self, guest: &Guest) -> bool {
        guest.executes() && !self.sleepers.sleeps_without_room(guest.spec.instance)
    }

    pub fn end(&mut self, instance: InstanceId, exit: GuestExit) -> Option<GuestEnded> {
        let run = self.guests.get_mut(&instance)?.end()?;
        self.paused.remove(&instance);
        self.sleepers.end(instance);
        Some(GuestEnded {
            instance,
            run,
            exit,
        })
    }

    /// The power fails: all processes are gone, and the disks stay. So does the saved memory of a VM
    /// that releases its room.
    pub fn lose_power(&mut self) {
        for guest in self.guests.values_mut() {
            if !self.sleepers.rests(guest.spec.instance) {
                self.sleepers.end(guest.spec.instance);
                guest.end();
            }
        }
        self.disks.daemons.clear();
        self.paused.clear();
        self.boot += 1;
    }

    pub fn running(&self) -> impl Iterator<Item = InstanceId> + '_ {
        let runs = |(id, guest): (&InstanceId, &Guest)| guest.run.as_ref().map(|_| *id);
        self.guests.iter().filter_map(runs)
    }
}
