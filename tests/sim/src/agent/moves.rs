//! Both hosts' parts in a move. Mirrors the agent's `driver::local::moves`. A transfer goes on
//! while a host is cut off from the controllers, which is the worst case for the decision.

use nube_agent::driver::storage::MoveSpec;
use nube_agent::sleep::Journal;
use nube_agent::storage::core::Key;
use nube_agent::volume::DiskId;
use nube_proto::agent::v1::MoveStep;
use nube_state::storage::backup::Origin;

use super::contents::DiskFile;
use super::host::Guest;
use super::storage::Turn;
use crate::world::{Event, World};

/// The connection between the hosts of a move.
#[derive(Default)]
pub struct Transfer {
    stage: Stage,
    /// The source's files, as they were when it sent their last bytes.
    files: Vec<(Origin, DiskFile)>,
    /// The journal of a VM that moves asleep, as it was at the offer.
    journal: Option<Journal>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    #[default]
    Listening,
    Offered,
    Prepared,
    /// The source's VM is frozen, and resumes if the connection breaks.
    Frozen,
    Broken,
    /// From here on, only the leader's decision resumes the source's VM.
    Sent,
    Received,
}

type Outcome = Result<Turn, &'static str>;

const BROKEN: &str = "the connection between the hosts broke";

fn moved_disks(move_spec: &MoveSpec) -> Vec<Origin> {
    let volumes = move_spec
        .volumes
        .iter()
        .map(|volume| Origin::Volume(volume.id));
    volumes
        .chain(move_spec.instance.map(Origin::Instance))
        .collect()
}

impl World {
    /// Breaks the transfer of a job, if it has one that is not complete.
    pub(super) fn hang_up(&mut self, key: Key) {
        if let Key::Move(id) = key
            && let Some(transfer) = self.transfers.get_mut(&id)
        {
            transfer.stage = transfer.stage.max(Stage::Broken);
        }
    }

    /// Performs one turn of this host's step of a move. `fails` injects a failure.
    pub(super) fn move_turn(
        &mut self,
        agent: usize,
        move_spec: &MoveSpec,
        is_first: bool,
        fails: bool,
    ) -> Result<Turn, String> {
        let outcome = match move_spec.step {
            _ if fails => Err("the host said no"),
            MoveStep::Send if is_first => self.offer(agent, move_spec),
            MoveStep::Send => self.send_move(agent, move_spec),
            MoveStep::Receive if is_first => self.listen(agent, move_spec),
            MoveStep::Receive => self.receive_move(agent, move_spec),
            MoveStep::Finish => Ok(self.finish_move(agent, move_spec)),
            MoveStep::Resume => {
                let turn = self.resume_source(agent, move_spec);
                // The guest may sleep again.
                if let Some(guest) = self.mover(agent, move_spec) {
                    guest.moving.take_if(|id| *id == move_spec.id);
                }
                Ok(turn)
            }
            MoveStep::Discard => Ok(self.discard(agent, move_spec)),
            MoveStep::Unspecified => Err("the step is unknown"),
        };
        if outcome.is_err() {
            self.hang_up(Key::Move(move_spec.id));
        }
        Ok(outcome?)
    }

    /// Returns the move's guest on this host, if it has a process.
    fn mover(&mut self, agent: usize, move_spec: &MoveSpec) -> Option<&mut Guest> {
        let guest = self.agents[agent].host.guests.get_mut(&move_spec.instance?);
        guest.filter(|guest| guest.run.is_some())
    }

    fn advance_transfer(&mut self, move_spec: &MoveSpec, stage: Stage) -> Turn {
        self.transfers.entry(move_spec.id).or_default().stage = stage;
        Turn::Waits
    }

    fn offer(&mut self, agent: usize, move_spec: &MoveSpec) -> Outcome {
        let sleepers = &mut self.agents[agent].host.sleepers;
        let to_wake = move_spec.instance.filter(|_| !move_spec.is_asleep);
        if to_wake.is_some_and(|id| !sleepers.wake_for_work(id)) {
            return Ok(Turn::AwaitsWake);
        }
        let holders = &self.agents[agent].host.disks.holders;
        let mut holders = move_spec
            .volumes
            .iter()
            .filter_map(|volume| holders.get(&volume.id));
        let is_held = holders.any(|holder| Some(holder.instance) != move_spec.instance);
        // A sleeping VM has no process. The next turn finds out whether it has woken.
        let process = self
            .mover(agent, move_spec)
            .filter(|_| !move_spec.is_asleep);
        match (process, move_spec.is_live) {
            (Some(guest), true) => match guest.moving.replace(move_spec.id) == Some(move_spec.id) {
                true => Err("the old host's agent was restarted"),
                false => Ok(Turn::Waits),
            },
            (None, false) if is_held => Err("another guest has not released the volume yet"),
            (None, false) => Ok(Turn::Waits),
            _ => Err("the instance was started or stopped meanwhile"),
        }
    }

    fn send_move(&mut self, agent: usize, move_spec: &MoveSpec) -> Outcome {
        let Some(transfer) = self.transfers.get_mut(&move_spec.id) else {
            return Ok(Turn::Waits);
        };
        let next = match transfer.stage {
            Stage::Listening => {
                if let Some(id) = move_spec.instance.filter(|_| move_spec.is_asleep) {
                    let journal = self.agents[agent].host.sleepers.pack(id);
                    transfer.journal = Some(journal.ok_or("it has woken meanwhile")?);
                }
                self.check_moved_disks(agent, move_spec)?;
                return Ok(self.advance_transfer(move_spec, Stage::Offered));
            }
            Stage::Offered | Stage::Sent => return Ok(Turn::Waits),
            Stage::Prepared => Stage::Frozen,
            Stage::Frozen => {
                let moved = moved_disks(move_spec);
                let files = self.agents[agent].host.files();
                let files = files.filter(|(disk, _)| moved.contains(disk));
                transfer.files = files.map(|(disk, file)| (disk, file.clone())).collect();
                // A real source has had the files open since its offer.
                self.check_moved_disks(agent, move_spec)?;
                Stage::Sent
            }
            Stage::Broken => {
                self.resume_source(agent, move_spec);
                return Err(BROKEN);
            }
            Stage::Received => return Ok(Turn::Done),
        };
        if move_spec.is_live {
            let guest = self.mover(agent, move_spec);
            let guest = guest.filter(|guest| guest.moving == Some(move_spec.id));
            guest.ok_or("the guest has ended")?.is_frozen = true;
        }
        Ok(self.advance_transfer(move_spec, next))
    }

    fn check_moved_disks(&self, agent: usize, move_spec: &MoveSpec) -> Result<(), &'static str> {
        let guest = move_spec.guest.as_deref().filter(|_| move_spec.has_disk);
        let own_disk = guest.map(|spec| DiskId::Own(spec.instance, spec.epoch));
        let filled = move_spec
            .volumes
            .iter()
            .filter(|volume| volume.is_filled && !volume.is_ceph);
        let mut disks = filled
            .map(|volume| DiskId::Volume(volume.id))
            .chain(own_disk);
        match disks.all(|disk| self.agents[agent].host.has_disk(disk)) {
            true => Ok(()),
            false => Err("one of its disks is missing on its host"),
        }
    }

    fn listen(&mut self, agent: usize, move_spec: &MoveSpec) -> Outcome {
        let host = &self.agents[agent].host;
        let mut ids = move_spec.volumes.iter().map(|volume| volume.id);
        if move_spec
            .instance
            .is_some_and(|id| host.guests.contains_key(&id))
            || ids.any(|id| host.disks.files.contains_key(&id))
        {
            return Err("the new host's agent was restarted");
        }
        self.transfers.entry(move_spec.id).or_default();
        Ok(Turn::Waits)
    }

    fn receive_move(&mut self, agent: usize, move_spec: &MoveSpec) -> Outcome {
        let has_process = self.mover(agent, move_spec).is_some();
        let transfer = self.transfers.entry(move_spec.id).or_default();
        match transfer.stage {
            Stage::Listening => Ok(Turn::Waits),
            Stage::Offered => {
                self.prepare_arrival(agent, move_spec)?;
                Ok(self.advance_transfer(move_spec, Stage::Prepared))
            }
            Stage::Broken | Stage::Received => Err(BROKEN),
            _ if move_spec.is_live && !has_process => Err("the new host's guest has ended"),
            Stage::Prepared | Stage::Frozen => Ok(Turn::Waits),
            Stage::Sent => {
                transfer.stage = Stage::Received;
                let host = &mut self.agents[agent].host;
                for (disk, mut file) in std::mem::take(&mut transfer.files) {
                    file.is_arriving = true;
                    match disk {
                        Origin::Volume(id) => {
                            host.disks.refills.insert(id, file.made_for);
                            host.disks.files.insert(id, file);
                        }
                        Origin::Instance(id) => {
                            host.guests.get_mut(&id).ok_or("its guest is gone")?.disk = Some(file);
                        }
                    }
                }
                if let Some((id, journal)) = move_spec.instance.zip(transfer.journal.take()) {
                    host.sleepers.unpack(id, journal);
                }
                Ok(Turn::Done)
            }
        }
    }

    fn prepare_arrival(&mut self, agent: usize, move_spec: &MoveSpec) -> Result<(), &'static str> {
        let Some(instance) = move_spec.instance else {
            return Ok(());
        };
        let spec = move_spec
            .guest
            .as_deref()
            .ok_or("it has no specification")?;
        let mut guest = Guest::new(spec.clone());
        guest.is_incoming = true;
        self.agents[agent].host.guests.insert(instance, guest);
        if !move_spec.is_live {
            return Ok(());
        }
        let mut volumes = Vec::new();
        for spec in &move_spec.volumes {
            let Some(user) = &spec.user else { continue };
            let disks = &mut self.agents[agent].host.disks;
            disks.holders.insert(spec.id, user.clone());
            if spec.is_ceph {
                self.share_image(agent, spec)?;
            } else {
                disks.files.insert(spec.id, DiskFile::default());
            }
            volumes.push(spec.id);
        }
        if self.agents[agent].comes_too_late(instance, self.now_ms) {
            return Err("the host has no lease");
        }
        self.agents[agent].host.start(instance);
        self.mover(agent, move_spec)
            .ok_or("it has no process")?
            .is_frozen = true;
        self.plug(agent, instance, &volumes);
        self.after(1, Event::Fencer { agent });
        Ok(())
    }

    fn finish_move(&mut self, agent: usize, move_spec: &MoveSpec) -> Turn {
        self.extend_lineages(agent, &moved_disks(move_spec));
        self.continue_sleep(agent, move_spec);
        let guests = &mut self.agents[agent].host.guests;
        let Some(guest) = move_spec.instance.and_then(|id| guests.get_mut(&id)) else {
            return Turn::Done;
        };
        if std::mem::take(&mut guest.is_incoming) {
            guest.is_frozen = false;
        }
        let instance = guest.spec.instance;
        let recovered = guest.recovered();
        self.check_guest("C16", agent, instance);
        self.check_writers(agent, instance);
        Turn::Arrived(recovered)
    }

    /// Gives a VM that has arrived asleep its run, and the volumes with which it wakes.
    fn continue_sleep(&mut self, agent: usize, move_spec: &MoveSpec) {
        let host = &mut self.agents[agent].host;
        let has_arrived_asleep = |id: &_| {
            host.sleepers.is_asleep(*id)
                && host.guests.get(id).is_some_and(|guest| guest.is_incoming)
        };
        let Some(id) = move_spec
            .instance
            .filter(|_| move_spec.is_asleep)
            .filter(has_arrived_asleep)
        else {
            return;
        };
        host.sleepers.finish_arrival(id);
        host.give_run(id);
        let volumes = Vec::from_iter(move_spec.volumes.iter().map(|volume| volume.id));
        self.plug(agent, id, &volumes);
        self.after(1, Event::Fencer { agent });
    }

    fn resume_source(&mut self, agent: usize, move_spec: &MoveSpec) -> Turn {
        let guest = self.mover(agent, move_spec);
        if let Some(guest) = guest.filter(|guest| guest.moving == Some(move_spec.id))
            && std::mem::take(&mut guest.is_frozen)
        {
            let instance = guest.spec.instance;
            self.mark("a frozen VM resumed at its source", agent as u64);
            self.extend_lineages(agent, &moved_disks(move_spec));
            self.check_guest("C16", agent, instance);
            self.check_writers(agent, instance);
        }
        Turn::Done
    }

    fn discard(&mut self, agent: usize, move_spec: &MoveSpec) -> Turn {
        let host = &mut self.agents[agent].host;
        let is_incoming = |id: &_| host.guests.get(id).is_some_and(|guest| guest.is_incoming);
        let incoming = move_spec.instance.filter(is_incoming);
        if let Some(ended) = incoming.and_then(|id| host.remove(id)) {
            self.report_ended(agent, ended);
        }
        for id in move_spec.volumes.iter().map(|volume| volume.id) {
            let file = self.agents[agent].host.disks.files.get(&id);
            let is_complete = file.is_some_and(|file| file.complete_lineage().is_some());
            let storage = self.storage_of(agent);
            if storage.is_some_and(|storage| !storage.table.has(id)) && !is_complete {
                self.close_image(agent, id);
                let host = &mut self.agents[agent].host;
                host.remove_volume(id);
                host.disks.holders.remove(&id);
            }
        }
        Turn::Done
    }
}
