//! From a prepared guest to a running one.

use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;

use nube_types::InstanceId;

use super::command_line::{self, Descriptors};
use super::guest_agent::rest;
use super::inherited::Inherited;
use super::jail::View;
use super::moment::{self, Beginning, Moment};
use super::record::{Directory, Record};
use super::serial::kept::Kept;
use super::spawn::{Launch, Launched, launch};
use super::watch::{self, Live};
use super::{QemuConfig, QemuDriver, Slot, Turn, clock, complaints, copy, socket};
use crate::container::freeze;
use crate::driver::{DriverError, GuestSpec, Run};
use crate::fencer::Fencer;
use crate::host::accelerator::Accelerator;
use crate::host::cgroup::Cgroups;
use crate::host::process::{self, Watched};
use crate::host::tap;

impl QemuDriver {
    pub(super) async fn start_guest(&self, instance: InstanceId) -> Result<Run, DriverError> {
        let mut slot = self.slot(instance).await;
        let record = self.record(instance)?;
        if self.directory(instance).is_removing() {
            return Err(DriverError::host("start", "the guest is being removed"));
        }
        if let Some(live) = &slot.live
            && live.is_running()
        {
            return Ok(live.run.clone());
        }
        slot.live = None;
        // Started by an agent that died before it could tell anyone.
        if let Some(run) = self.adopt(&mut slot, &record, &[]).await? {
            return Ok(run);
        }
        self.stand(&mut slot, &record).await?;
        if record.spec.is_container() {
            // It begins in a tenth of a second: there is nothing to continue from.
            return self.run_machine(slot, &record, None).await?.1;
        }
        let directory = self.directory(instance);
        if let Some((key, moment)) = self.moments.of(&self.config, &record, &directory).await {
            // It takes a second of a processor to say who it is. On a host whose guests all have
            // work, that is not to take a minute. An agent that dies here sets the share anew.
            let place = instance.hex();
            let told = self.cgroups.hurry(&place, true);
            told.map_err(fault("set its share"))?;
            let started = self.run_machine(slot, &record, Some(&moment)).await;
            let told = self.cgroups.hurry(&place, false);
            told.map_err(fault("set its share"))?;
            let started = started?;
            match started {
                (_, Ok(run)) => return Ok(run),
                (turn, Err(error)) => {
                    tracing::warn!(%instance, %error, "it boots instead");
                    slot = turn;
                }
            }
            self.moments.refuse(&key, &moment, &record, &directory)?;
        }
        let run = self.run_machine(slot, &record, None).await?.1?;
        let limits = self.limits(&record.spec);
        self.workshop.order(&self.moments, &record, limits);
        Ok(run)
    }

    /// Starts the process; the guest boots, or continues from a kept moment. Its turn
    /// goes along: should the caller stop waiting, nobody else begins before the process
    /// is where `adopt` finds it.
    async fn run_machine(
        &self,
        turn: Turn,
        record: &Record,
        moment: Option<&Moment>,
    ) -> Result<(Turn, Result<Run, DriverError>), DriverError> {
        if let Some(moment) = moment {
            let laid = moment
                .lay_disk(&self.directory(record.spec.instance), record.spec.epoch)
                .await;
            if let Err(error) = laid {
                return Ok((turn, Err(error)));
            }
        }
        let assembled = match record.spec.is_container() {
            true => {
                let assembled = self.assemble_container(record).await;
                assembled.map(|(parts, kept, container)| (parts, kept, Some(container)))
            }
            false => {
                let assembled = self.assemble(record, moment).await;
                assembled.map(|(parts, kept)| (parts, kept, None))
            }
        };
        let (parts, kept, container) = match assembled {
            Ok(parts) => parts,
            Err(error) => return Ok((turn, Err(error))),
        };
        let launching = tokio::task::spawn_blocking(move || (turn, launch(parts)));
        let connecting = async {
            match container {
                Some(container) => self.connect_container(&record.spec, container).await,
                None => Ok(()),
            }
        };
        let (launching, connected) = tokio::join!(launching, connecting);
        let (mut turn, launched) =
            launching.map_err(|error| DriverError::host("start process", error))?;
        let live = match launched.map_err(fault("start process")) {
            Ok(launched) => {
                // A container without a port ends by itself: this says why.
                let live = self.watch_fresh(record, launched, kept, moment).await;
                connected.and(live)
            }
            Err(error) => Err(error),
        };
        let run = live.map(|live| {
            self.guests.started(record.spec.instance, &live.run);
            if live.run.continued && self.config.accelerator() == Accelerator::Kvm {
                tokio::spawn(clock::set(live.channel(), live.guest_agent()));
            }
            turn.live.insert(live).run.clone()
        });
        Ok((turn, run))
    }

    /// Finds this guest's process and watches it. `pids` are further candidates
    /// besides those in its cgroup.
    pub(super) async fn adopt(
        &self,
        slot: &mut Slot,
        record: &Record,
        pids: &[u32],
    ) -> Result<Option<Run>, DriverError> {
        let fault = |error| DriverError::host("adopt", error);
        let instance = record.spec.instance;
        let mut candidates = self.cgroups.processes(&instance.hex()).map_err(fault)?;
        if candidates.is_empty() && !self.cgroups.is_available() {
            let only = record.uid..record.uid + 1;
            let found = process::by_uid(&only).map_err(fault)?;
            candidates.extend(found.into_values().flatten());
        }
        candidates.extend(pids);
        // A machine is alone. With a container's keeper are the processes of the container.
        let is_alone = !record.spec.is_container();
        for pid in candidates
            .into_iter()
            .filter(|pid| is_alone || process::is_outermost(*pid))
        {
            let Some(run) = process::run_of(pid, &self.boot_id) else {
                continue;
            };
            let Some(watched) = Watched::open(&run, &self.boot_id).map_err(fault)? else {
                continue;
            };
            if !is_alone {
                // An earlier agent may have died while it copied the disk, and with it
                // whoever was to let the container go on.
                if let Err(error) = freeze::thaw_left(&run, &self.boot_id) {
                    tracing::error!(%instance, %error, "cannot thaw the container's disk");
                }
            }
            let context = self.context(instance);
            let greeted = watch::greet(&context.directory).await;
            if let Ok((qmp, _)) = &greeted {
                // A copy that an earlier agent began, and that nobody waits for.
                copy::clear(qmp).await;
                if moment::is_unfinished(qmp).await {
                    // An earlier agent died before it had all that it was to continue with.
                    watched.kill().map_err(fault)?;
                    watched.gone().await.map_err(fault)?;
                    continue;
                }
            }
            let kept = adopt_log(instance, pid, &watched);
            if let Err(error) = &greeted {
                // It runs all the same: it is watched, and the power button
                // tries the channel again.
                tracing::warn!(%instance, %error, "adopted without its control channel");
            }
            let mark = rest::mark_of(&context.directory);
            let live = Live::begin(context, run, watched, greeted.ok(), None, kept);
            // An earlier agent may have died while it held the guest's disk still.
            tokio::spawn(rest::let_write(live.guest_agent(), mark));
            return Ok(Some(slot.live.insert(live).run.clone()));
        }
        Ok(None)
    }

    async fn assemble(
        &self,
        record: &Record,
        moment: Option<&Moment>,
    ) -> Result<(Launch, Kept), DriverError> {
        let spec = &record.spec;
        let tap = self
            .networks
            .open_tap(spec.instance, &spec.port)
            .await
            .map_err(fault("open tap"))?;
        let directory = self.directory(spec.instance);
        let place = (&directory, spec.instance.hex());
        let beginning = moment.map_or(Beginning::Boots, Beginning::Continues);
        machine(&self.config, &self.cgroups, record, place, tap, beginning)
    }

    /// Waits for the machine's first word. One that says none is ended: a start
    /// that failed leaves no process and tells no end.
    async fn watch_fresh(
        &self,
        record: &Record,
        launched: Launched,
        kept: Kept,
        moment: Option<&Moment>,
    ) -> Result<Live, DriverError> {
        let instance = record.spec.instance;
        let Launched { pid, stderr } = launched;
        let Some(mut run) = process::run_of(pid, &self.boot_id) else {
            return Err(died(stderr, None).await);
        };
        // Its arguments do not tell yet: the kernel shows none until the exec is complete.
        run.continued = moment.is_some();
        let watched = Watched::open(&run, &self.boot_id).map_err(fault("watch process"))?;
        let Some(watched) = watched else {
            return Err(died(stderr, None).await);
        };
        let context = self.context(instance);
        let greeting = async {
            let greeted = watch::greet(&context.directory).await;
            let greeted = greeted.map_err(|error| DriverError::host("greet machine", error))?;
            // Who answers has opened its log.
            if let Err(error) = kept.seal() {
                tracing::warn!(%instance, %error, "serial log");
            }
            if let Some(moment) = moment {
                moment.enter(&greeted.0, &kept, pid, &record.spec).await?;
            }
            Ok::<_, DriverError>(greeted)
        };
        match greeting.await {
            Ok(greeted) => {
                let (greeted, stderr) = (Some(greeted), Some(stderr));
                Ok(Live::begin(
                    context,
                    run,
                    watched,
                    greeted,
                    stderr,
                    Some(kept),
                ))
            }
            Err(error) => {
                tracing::warn!(%instance, %error, "the machine did not start");
                watched.kill().map_err(fault("end process"))?;
                watched.gone().await.map_err(fault("end process"))?;
                match moment {
                    Some(_) => Err(error),
                    None => Err(died(stderr, Some(error)).await),
                }
            }
        }
    }
}

/// Opens all that the machine process gets. `place` is its directory and its cgroup.
pub(super) fn machine(
    config: &QemuConfig,
    cgroups: &Cgroups,
    record: &Record,
    place: (&Directory, String),
    tap: OwnedFd,
    beginning: Beginning<'_>,
) -> Result<(Launch, Kept), DriverError> {
    let spec = &record.spec;
    let (directory, cgroup) = place;
    let accelerator = config.accelerator();
    check_isolation(spec, accelerator)?;
    let mut inherited = Inherited::default();
    let tap = inherited.add(tap);
    let vhost = vhost(accelerator).map(|device| inherited.add(device));
    let (base, overlay) = inherited.disks(record, &directory.overlay(spec.epoch))?;
    let boot = inherited.boot(record)?;
    let cidata = match boot {
        Some(_) if !spec.image.seed_volume => None,
        _ if spec.metadata_only || spec.without_token => None,
        _ => Some(inherited.volume(spec).map_err(fault("make seed volume"))?),
    };
    let uefi = match spec.image.uefi && boot.is_none() {
        true => Some(inherited.uefi(&directory.uefi_variables())?),
        false => None,
    };
    let seed = inherited
        .seed(spec, beginning)
        .map_err(fault("make seed"))?;
    let (kept, serial_log) = Kept::create().map_err(fault("make serial log"))?;
    let serial_log = inherited.add(serial_log);
    let mut listen = |name| {
        let socket = socket::listen(directory.path(), name);
        let socket = socket.map_err(fault("listen for the machine"))?;
        Ok::<_, DriverError>(inherited.add(socket))
    };
    let descriptors = Descriptors {
        tap,
        vhost,
        base,
        overlay,
        boot,
        cidata,
        uefi,
        serial: listen(socket::SERIAL)?,
        serial_log,
        qmp: listen(socket::QMP)?,
        guest_agent: listen(socket::GUEST_AGENT)?,
        seed,
    };
    let mut arguments = command_line::arguments(spec, accelerator, &descriptors)
        .map_err(|error| DriverError::host("make command line", error))?;
    if let Some(memory) = beginning.memory().map_err(fault("open memory"))? {
        let memory = inherited.add(memory);
        arguments.extend(beginning.arguments(memory, spec.memory_mib));
    }
    let (group, view) = access(accelerator).map_err(fault("open /dev/kvm"))?;
    let launch = Launch {
        program: config.qemu.clone(),
        arguments,
        inherited: inherited.0,
        cgroups: cgroups.open_doors(&cgroup).map_err(fault("open cgroup"))?,
        uid: record.uid,
        group,
        view,
        fencer: fencer(config, spec)?,
    };
    Ok((launch, kept))
}

/// The extra group that QEMU needs, and what it may see of the host.
fn access(accelerator: Accelerator) -> io::Result<(Option<u32>, View)> {
    Ok(match accelerator {
        Accelerator::Kvm => (kvm_group()?, View::ProgramAndKvm),
        Accelerator::Tcg => (None, View::Program),
    })
}

/// Placement has checked this too, but a host can come back from a reboot without KVM.
pub(super) fn check_isolation(
    spec: &GuestSpec,
    accelerator: Accelerator,
) -> Result<(), DriverError> {
    if spec.requires_kvm && accelerator != Accelerator::Kvm {
        let cause = "this VM requires hardware isolation, and KVM does not work on its host";
        return Err(DriverError::host("start", cause));
    }
    Ok(())
}

/// The device with which the kernel moves a KVM guest's packets. Without it QEMU does that,
/// more slowly, and the host's checks report why.
pub(super) fn vhost(accelerator: Accelerator) -> Option<OwnedFd> {
    (accelerator == Accelerator::Kvm).then(|| tap::open_vhost().ok())?
}

/// What ends a leased guest with the lease of its host.
pub(super) fn fencer(config: &QemuConfig, spec: &GuestSpec) -> Result<Option<Fencer>, DriverError> {
    if !spec.leased {
        return Ok(None);
    }
    let unable = || DriverError::host("start fencer", "this agent was not told how");
    let fence = config.fence.as_ref().ok_or_else(unable)?;
    let deadline = File::open(&fence.deadline).map_err(fault("open deadline"))?;
    Ok(Some(Fencer {
        arguments: fence.arguments.clone(),
        deadline: deadline.into(),
    }))
}

/// What a machine of an earlier agent kept of its serial output, if it does.
fn adopt_log(instance: InstanceId, pid: u32, watched: &Watched) -> Option<Kept> {
    let adopted = Kept::adopt(pid, watched).and_then(|kept| {
        kept.as_ref().map_or(Ok(()), Kept::seal)?;
        Ok(kept)
    });
    adopted.unwrap_or_else(|error| {
        // The console works all the same; the log has a gap, and says so.
        tracing::warn!(%instance, %error, "adopted without what it printed meanwhile");
        None
    })
}

pub(super) fn fault(step: &'static str) -> impl Fn(io::Error) -> DriverError {
    move |error| DriverError::host(step, error)
}

/// The one group that a guest on KVM must be in: this QEMU opens /dev/kvm by
/// itself, as the guest's user. `None` when everybody may.
fn kvm_group() -> io::Result<Option<u32>> {
    use std::os::unix::fs::MetadataExt;
    let device = std::fs::metadata("/dev/kvm")?;
    match device.mode() {
        mode if mode & 0o006 == 0o006 => Ok(None),
        mode if mode & 0o060 == 0o060 => Ok(Some(device.gid())),
        _ => Err(io::Error::other(
            "its group may not use it: guests run as users of their own",
        )),
    }
}

/// QEMU's last messages explain most. `seen` is what the agent saw go wrong.
async fn died(stderr: OwnedFd, seen: Option<DriverError>) -> DriverError {
    let cause = match (complaints::last(stderr).await, seen) {
        (text, Some(seen)) if text.is_empty() => return seen,
        (text, None) if text.is_empty() => "the process exited without a message".to_owned(),
        (text, _) => text,
    };
    DriverError::host("start machine", cause)
}

#[cfg(test)]
mod test {
    use super::super::qmp;
    use super::*;

    #[tokio::test]
    async fn a_silent_qemu_is_explained_by_what_the_agent_saw() {
        let silence = || OwnedFd::from(io::pipe().expect("a pipe").0);
        let slow = || DriverError::host("greet machine", qmp::Error::Deadline("greeting".into()));
        let reason = died(silence(), Some(slow())).await;
        assert_eq!(reason.to_string(), slow().to_string());
        let reason = died(silence(), None).await.to_string();
        assert!(reason.ends_with("exited without a message"), "{reason}");
    }
}
