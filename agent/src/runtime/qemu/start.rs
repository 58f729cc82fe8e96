//! Starts a VM: from its image's boot snapshot if the host has one, or else with a full boot.

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nube_types::InstanceId;
use nube_types::hardware::{Clock, NetworkCard};

use super::boot_snapshot::{BootSnapshot, StartMode};
use super::command_line::{self, Descriptors};
use super::migrate::Machine;
use super::passthrough;
use super::{Qemu, cd, tpm};
use crate::error::{DriverError, fault};
use crate::guest::{GuestSpec, seed};
use crate::host::accelerator::Accelerator;
use crate::host::cgroup::Cgroups;
use crate::host::tap;
use crate::runtime::Runtime;
use crate::sandbox::console::buffer::Buffer;
use crate::sandbox::inherited::Inherited;
use crate::sandbox::jail::View;
use crate::sandbox::process::{Lock, Spawned};
use crate::sandbox::record::{Directory, Record};
use crate::sandbox::spawn::{self, Launch};
use crate::sandbox::watch::{Context, Live};
use crate::sandbox::{Settings, socket};
use crate::volume::Disk;

/// A resume normally ends within this time. A slower one is reported, so that it is billed.
const RESUME_QUIET: Duration = Duration::from_secs(2);
/// After this much more time a resume loses its boost, because the guest may never finish.
const RESUME_BOOSTED: Duration = Duration::from_secs(13);

/// Undoes what a resume has set, also if it is cancelled. After a crash, the next agent does.
pub(super) struct Resuming<'a>(&'a Context);

impl<'a> Resuming<'a> {
    /// Taking its identity costs the guest a second of CPU time, which must not take a minute on a
    /// busy host.
    pub(super) fn begin(context: &'a Context) -> Result<Self, DriverError> {
        let boosted = context.cgroups.boost(&context.instance.hex(), true);
        boosted.map_err(fault("set CPU weight"))?;
        Ok(Self(context))
    }

    fn end_boost(&self) {
        let instance = self.0.instance;
        if let Err(error) = self.0.cgroups.boost(&instance.hex(), false) {
            tracing::warn!(%instance, %error, "cannot reset the CPU weight");
        }
    }

    /// Reports a resume that takes long, and later ends its boost. Never returns.
    pub(super) async fn watch_duration(&self) -> std::convert::Infallible {
        tokio::time::sleep(RESUME_QUIET).await;
        self.0
            .resuming
            .send_if_modified(|instances| instances.insert(self.0.instance));
        tokio::time::sleep(RESUME_BOOSTED).await;
        self.end_boost();
        std::future::pending().await
    }
}

impl Drop for Resuming<'_> {
    fn drop(&mut self) {
        self.0
            .resuming
            .send_if_modified(|instances| instances.remove(&self.0.instance));
        self.end_boost();
    }
}

impl Qemu {
    pub(super) async fn resume_or_boot(
        &self,
        record: &Record,
        context: Context,
        lock: Lock,
    ) -> Result<Live, DriverError> {
        let host = &self.host;
        let instance = record.spec.instance;
        let directory = host.directory(instance);
        let disks = host.volumes.disks_of(instance)?;
        // A boot snapshot has no volumes.
        if disks.is_empty()
            && let Some((key, snapshot)) = self
                .snapshots
                .find_for(&host.config, record, &directory)
                .await
        {
            let resumed = self
                .resume(record, &snapshot, &context, Arc::clone(&lock))
                .await;
            match resumed {
                Ok(spawned) => return Ok(spawned.watch(context)),
                Err(error) => tracing::warn!(%instance, %error, "cannot resume; booting instead"),
            }
            self.snapshots.refuse(&key, &snapshot, record, &directory)?;
        }
        let spawned = self
            .spawn(record, &disks, StartMode::Boot, &context, lock)
            .await?;
        if let Some(drive) = record.spec.boot_drive()
            && let Err(error) = cd::end_boot(&spawned.connection.0, drive).await
        {
            tracing::warn!(%instance, %error, "this run keeps booting from its CD");
        }
        let live = spawned.watch(context);
        if disks.is_empty() {
            // On a small host, a build at full weight would double this guest's boot time.
            let need = self
                .builder
                .order(&self.snapshots, record, self.limits(&record.spec), true);
            // The build continues for as long as this run does.
            live.spawn(async move {
                let _need = need;
                std::future::pending().await
            });
        }
        Ok(live)
    }

    async fn resume(
        &self,
        record: &Record,
        snapshot: &BootSnapshot,
        context: &Context,
        lock: Lock,
    ) -> Result<Spawned, DriverError> {
        let spec = &record.spec;
        let resuming = Resuming::begin(context)?;
        self.allow_mapping(spec)
            .map_err(fault("raise memory limit"))?;
        snapshot
            .lay_disk(&self.host.directory(spec.instance), spec.epoch)
            .await?;
        let mut spawned = self
            .spawn(record, &[], StartMode::Resume(snapshot), context, lock)
            .await?;
        // Normally read from its arguments, which the kernel may not show yet.
        spawned.process.run.resumed = true;
        let control = &spawned.connection.0;
        let pid = spawned.process.run.pid;
        let entered = tokio::select! {
            entered = snapshot.enter(control, &spawned.buffer, pid, spec) => entered,
            never = resuming.watch_duration() => match never {},
        };
        if let Err(error) = entered {
            spawned.process.kill().await?;
            return Err(error);
        }
        Ok(spawned)
    }

    pub(super) async fn spawn(
        &self,
        record: &Record,
        disks: &[Disk],
        mode: StartMode<'_>,
        context: &Context,
        lock: Lock,
    ) -> Result<Spawned, DriverError> {
        let tap = self.open_tap(&record.spec).await;
        // A sleep may have left it blocked.
        let tap = tap.and_then(|queues| tap::set_blocked(&queues, false).map(|()| queues));
        self.spawn_on(
            tap.map_err(fault("open tap"))?,
            (record, disks),
            mode,
            context,
            lock,
        )
        .await
    }

    pub(super) async fn spawn_on(
        &self,
        tap: Vec<OwnedFd>,
        (record, disks): (&Record, &[Disk]),
        mode: StartMode<'_>,
        context: &Context,
        lock: Lock,
    ) -> Result<Spawned, DriverError> {
        let host = &self.host;
        let spec = &record.spec;
        let directory = host.directory(spec.instance);
        let place = (&directory, spec.instance.hex());
        let mut tpm = None;
        if let Some(wanted) = &spec.tpm {
            let started = tpm::start(host, record, wanted, Arc::clone(&lock)).await;
            tpm = Some(started.map_err(fault("start TPM"))?);
        }
        let segment_taps = host
            .networks
            .open_segment_taps(spec)
            .await
            .map_err(fault("open tap"))?;
        host.guests.interfaces_made(spec);
        let devices = OpenDevices {
            tap,
            segment_taps,
            tpm,
            cards: passthrough::take(host, record)
                .await
                .map_err(fault("take device"))?,
        };
        let mut launch = machine(
            &host.config,
            &host.cgroups,
            (record, disks),
            place,
            devices,
            mode,
        )?;
        launch.0.sockets = self.sockets(spec.instance)?;
        let no_port_to_connect = async { Ok(()) };
        let spawned = Spawned::start(
            launch,
            spawn::exec,
            context,
            &host.boot_id,
            lock,
            no_port_to_connect,
        )
        .await?;
        if let Err(error) = super::volume::limit_own_disk(spec, &spawned.connection.0).await {
            spawned.process.kill().await?;
            return Err(DriverError::host(
                "apply the disk limits of its type",
                error,
            ));
        }
        let machine = Machine::new(&spawned.process.run, spec, &host.config, mode);
        if let Err(error) = machine.write(&directory) {
            tracing::warn!(instance = %spec.instance, %error, "this run cannot move live");
        }
        Ok(spawned)
    }

    pub(crate) async fn open_tap(&self, spec: &GuestSpec) -> io::Result<Vec<OwnedFd>> {
        self.host
            .networks
            .open_tap(
                spec.instance,
                &spec.port,
                command_line::network_queues(spec),
            )
            .await
    }

    /// The directory of a VM's sockets, on a host that has Ceph.
    pub(super) fn sockets(&self, instance: InstanceId) -> Result<Option<PathBuf>, DriverError> {
        let directory = self
            .host
            .config
            .ceph
            .as_ref()
            .map(|_| self.host.volumes.sockets(instance));
        directory
            .transpose()
            .map_err(fault("create socket directory"))
    }
}

/// What a VM is connected to on its host.
#[derive(Default)]
pub(super) struct OpenDevices {
    /// The queues of its port's tap.
    pub tap: Vec<OwnedFd>,
    pub segment_taps: Vec<OwnedFd>,
    pub tpm: Option<OwnedFd>,
    pub cards: Vec<crate::host::pci::Card>,
}

/// Opens everything that QEMU inherits, and builds its command line. Also returns the buffer for
/// the guest's console output.
pub(super) fn machine(
    config: &Settings,
    cgroups: &Cgroups,
    (record, disks): (&Record, &[Disk]),
    (directory, cgroup): (&Directory, String),
    devices: OpenDevices,
    mode: StartMode<'_>,
) -> Result<(Launch, Buffer), DriverError> {
    let spec = &record.spec;
    let accelerator = config.accelerator();
    check_host(spec, config, accelerator)?;
    let mut inherited = Inherited::default();
    let (buffer, serial_log) = Buffer::create().map_err(fault("make serial log"))?;
    let passthrough = passthrough::for_sandbox(&devices.cards, spec.memory_mib);
    let opened = (devices, serial_log);
    let descriptors = descriptors(
        config,
        (record, disks, directory),
        opened,
        mode,
        &mut inherited,
    )?;

    let mut arguments = command_line::arguments(spec, accelerator, &descriptors)
        .map_err(|error| DriverError::host("make command line", error))?;
    let memory = mode.memory().map_err(fault("open memory"))?;
    arguments.extend(mode.arguments(memory.map(|file| inherited.add(file)), spec.memory_mib));
    let (group, view) = access(accelerator).map_err(fault("open /dev/kvm"))?;
    let launch = Launch {
        program: config.qemu.clone(),
        arguments,
        inherited: inherited.0,
        open_files: spawn::OPEN_FILES + open_files(spec),
        cgroup: cgroups
            .open_entrance(&cgroup)
            .map_err(fault("open cgroup"))?,
        uid: record.uid,
        group,
        view,
        sockets: None,
        passthrough,
        fencer: config.fencer(spec)?,
    };
    Ok((launch, buffer))
}

fn descriptors(
    config: &Settings,
    (record, disks, directory): (&Record, &[Disk], &Directory),
    (devices, serial_log): (OpenDevices, OwnedFd),
    mode: StartMode<'_>,
    inherited: &mut Inherited,
) -> Result<Descriptors, DriverError> {
    let spec = &record.spec;
    let accelerator = config.accelerator();
    let [tap, vhost]: [Vec<_>; 2] = [devices.tap, vhost(spec, accelerator)]
        .map(|files| files.into_iter().map(|file| inherited.add(file)).collect());
    let segment_taps = devices.segment_taps.into_iter().map(|tap| {
        let vhost = (!vhost.is_empty())
            .then(tap::open_vhost)
            .and_then(Result::ok);
        (inherited.add(tap), vhost.map(|file| inherited.add(file)))
    });
    let segment_taps = segment_taps.collect();
    let own_disk = match spec.root_volume {
        Some(_) => None,
        None => Some(inherited.own_disk(record, &directory.overlay(spec.epoch), Some(spec))?),
    };
    let volumes = inherited.volumes(disks, Some(spec))?;
    let boot = inherited.boot(record)?;
    let cidata = seed::has_volume(spec).then(|| inherited.volume(spec));
    let cidata = cidata.transpose().map_err(fault("make seed volume"))?;
    let has_uefi = spec.hardware.devices.is_uefi(spec.image.uefi) && spec.image.boot.is_none();
    let uefi = has_uefi.then(|| inherited.uefi(&directory.uefi_variables(), spec));
    let ignition = inherited.ignition(spec).map_err(fault("make seed"))?;
    let seed = inherited.seed(spec, mode).map_err(fault("make seed"))?;
    let serial_log = inherited.add(serial_log);
    let mut listen = |name| {
        let socket = socket::listen(directory.path(), name).map_err(fault("listen for QEMU"));
        socket.map(|socket| inherited.add(socket))
    };
    Ok(Descriptors {
        tap,
        vhost,
        segment_taps,
        own_disk,
        volumes,
        boot,
        cidata,
        uefi: uefi.transpose()?,
        serial: listen(socket::SERIAL)?,
        serial_log,
        qmp: listen(socket::QMP)?,
        guest_agent: listen(socket::GUEST_AGENT)?,
        seed,
        ignition,
        unplugged: mode.unplugged().to_vec(),
        local_time: local_time(spec),
        cpu: mode.cpu(config),
        qemu_version: config.qemu_version.clone(),
        has_snapshot_memory: mode.has_snapshot_memory(),
        discs: inherited.discs(record).map_err(fault("open CD"))?,
        rescue: inherited.rescue(record, &directory.rescue_overlay())?,
        tpm: devices.tpm.map(|file| inherited.add(file)),
        host_devices: passthrough::for_command_line(&devices.cards),
    })
}

/// Returns how many more files QEMU may open for this guest. Each vCPU has a descriptor, and on
/// each virtio disk a queue with two more. A network queue has its tap, vhost, and four events in
/// each direction.
fn open_files(spec: &GuestSpec) -> u64 {
    let disks = 3 + u64::from(nube_types::limits::VOLUMES_PER_INSTANCE_MAX);
    let per_vcpu = 1 + 2 * disks;
    let per_network_queue = 10;
    let queues =
        u64::from(command_line::network_queues(spec)) + spec.wiring.interfaces.len() as u64;
    u64::from(spec.vcpus) * per_vcpu + per_network_queue * queues
}

fn local_time(spec: &GuestSpec) -> Option<jiff::civil::DateTime> {
    (spec.hardware.devices.clock == Clock::Local).then(|| jiff::Zoned::now().datetime())
}

/// Checks that this host may run the VM. The host may have changed since the VM was placed.
fn check_host(
    spec: &GuestSpec,
    config: &Settings,
    accelerator: Accelerator,
) -> Result<(), DriverError> {
    check_isolation(spec, accelerator)?;
    if spec.hardware.devices.are_emulated() && !config.emulated_devices {
        let cause = "its host no longer allows emulated devices; switch to virtio with `cloudctl \
                     update`, or ask the operator to move it";
        return Err(DriverError::host("start", cause));
    }
    Ok(())
}

/// The extra group that QEMU needs, and what it may see of the host.
fn access(accelerator: Accelerator) -> io::Result<(Option<u32>, View)> {
    Ok(match accelerator {
        Accelerator::Kvm => (kvm_group()?, View::ProgramAndKvm),
        Accelerator::Tcg => (None, View::Program),
    })
}

/// Placement has checked this too, but a host can come back from a reboot without KVM.
pub fn check_isolation(spec: &GuestSpec, accelerator: Accelerator) -> Result<(), DriverError> {
    if spec.requires_kvm && accelerator != Accelerator::Kvm {
        let cause = "this VM requires hardware isolation, and KVM does not work on its host";
        return Err(DriverError::host("start", cause));
    }
    Ok(())
}

/// The device with which the kernel moves a KVM guest's packets. Without it QEMU does that,
/// more slowly, and the host's checks report why.
pub(super) fn vhost(spec: &GuestSpec, accelerator: Accelerator) -> Vec<OwnedFd> {
    if spec.hardware.devices.network_card != NetworkCard::Virtio || accelerator != Accelerator::Kvm
    {
        return Vec::new();
    }
    let queues = 0..command_line::network_queues(spec);
    queues
        .map(|_| tap::open_vhost().ok())
        .collect::<Option<_>>()
        .unwrap_or_default()
}

/// The group that QEMU needs to open `/dev/kvm` as the instance's user. `None` if all users may.
fn kvm_group() -> io::Result<Option<u32>> {
    use std::os::unix::fs::MetadataExt;
    let device = std::fs::metadata("/dev/kvm")?;
    match device.mode() {
        mode if mode & 0o006 == 0o006 => Ok(None),
        mode if mode & 0o060 == 0o060 => Ok(Some(device.gid())),
        _ => Err(io::Error::other(
            "its group needs read and write access, because each VM runs as its own user",
        )),
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_limit_of_open_files_follows_the_vm() {
        let mut spec = crate::reconciler::plan::test::spec(InstanceId(1), 1);
        assert!(open_files(&spec) < 100);
        spec.vcpus = 96;
        // The vCPUs, and two events for each of their queues on six disks.
        assert!(open_files(&spec) >= 96 + 2 * 96 * 6);
    }
}
