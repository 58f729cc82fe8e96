//! Makes QEMU's arguments for a guest. It does no I/O, and golden files show every
//! change of the result.
//!
//! QEMU opens nothing by its path. The agent opens every disk, socket, tap and seed
//! file, and the arguments refer to them by number, so QEMU needs no access to any
//! directory but that of its Ceph volumes' sockets. No text from a user gets into the arguments,
//! only numbers and ids. The one exception is the kernel command line, which the publisher of the
//! image sets and which is a single argument.

mod devices;
mod line;
mod passthrough;
mod peripherals;

use std::ffi::OsString;
use std::os::fd::RawFd;

use nube_proto::host::is_older_qemu;
use nube_proto::machine;
use nube_types::VolumeId;
use nube_types::hardware::{Clock, MachineType, Os, VERSION_DEVICES, VERSION_SEED_CD};
use nube_types::limits::CMDLINE_BYTES_MAX;
use nube_types::net::METADATA;
use serde_json::{Value, json};

pub(super) use self::devices::{
    card_slots, is_seed_writable, network_queues, volume as volume_device,
};
use self::line::Line;
pub(super) use self::passthrough::HostDevices;
use super::volume;
use crate::guest::{DiskFormat, GuestSpec};
use crate::host::accelerator::Accelerator;
use crate::volume::Disk;

/// The machine type is fixed, so that a guest sees the same hardware after an upgrade
/// of QEMU, and can move between hosts with different versions.
pub const MACHINE_TYPE: &str = "pc-q35-7.2";
const MACHINE_TYPE_I440FX: &str = "pc-i440fx-7.2";
const MACHINE_OPTIONS: &str = "usb=off,vmport=off,dump-guest-core=off";
/// x86-64-v2, which RHEL 9 and its relatives need. AVX would make emulation slower.
const EMULATED_CPU: &str = "qemu64,+cx16,+lahf-lm,+popcnt,+ssse3,+sse4.1,+sse4.2";
/// The enlightenments that do not depend on the host's processor or clock rate, so the VM can move.
const HYPER_V: &str = ",hv-relaxed=on,hv-vapic=on,hv-spinlocks=0x1fff,hv-vpindex=on,hv-runtime=on,\
    hv-time=on,hv-synic=on,hv-stimer=on,hv-tlbflush=on,hv-ipi=on";
/// QEMU's seccomp filter. It forbids system calls that QEMU never needs.
const SANDBOX: &str = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny";
/// Smallest buffer for translated code of an emulated guest. QEMU's own default of up
/// to 1 GiB costs more memory than a small guest has. With less than this, QEMU
/// translates the same kernel code over and over.
const TRANSLATION_MIB_MIN: u64 = 32;
/// A larger buffer does not make a guest faster.
const TRANSLATION_MIB_MAX: u64 = 256;
/// The descriptor sets of the files that are passed with `-add-fd`. Sets 8 and 9 are the CDs'.
const BASE_SET: u32 = 1;
const OVERLAY_SET: u32 = 2;
const SEED_SET: u32 = 3;
const SERIAL_LOG_SET: u32 = 4;
const UEFI_PROGRAM_SET: u32 = 5;
const UEFI_VARIABLES_SET: u32 = 6;
const LAYER_SET: u32 = 7;
const RESCUE_BASE_SET: u32 = 10;
const RESCUE_OVERLAY_SET: u32 = 11;

/// What QEMU calls the connection to the guest agent.
pub const GUEST_AGENT: &str = "guest-agent";

/// Numbers of the file descriptors that QEMU inherits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Descriptors {
    /// The queues of the tap device of the guest's network port.
    pub tap: Vec<RawFd>,
    /// `/dev/vhost-net` for each queue, for KVM guests on hosts that have it.
    pub vhost: Vec<RawFd>,
    /// The tap of each further interface, and its `/dev/vhost-net` if the port has that too.
    pub segment_taps: Vec<(RawFd, Option<RawFd>)>,
    /// `None` if the root disk is a volume.
    pub own_disk: Option<Chain>,
    /// Each with its open file, unless QEMU reaches it through a socket.
    pub volumes: Vec<(Disk, Option<DiskFile>)>,
    /// The volumes that get no device, because a VM that moves here has none for them yet.
    pub unplugged: Vec<VolumeId>,
    /// Kernel and initial RAM disk.
    pub boot: Option<(RawFd, RawFd)>,
    /// The NoCloud volume with the guest's name, keys and user-data.
    pub cidata: Option<RawFd>,
    /// The UEFI firmware, open for reading only, and the guest's UEFI variables.
    pub uefi: Option<(RawFd, RawFd)>,
    /// Listening socket of the serial port.
    pub serial: RawFd,
    /// The memory file that QEMU logs the guest's output to, open for writing only.
    pub serial_log: RawFd,
    /// Listening socket for QEMU's control protocol (QMP).
    pub qmp: RawFd,
    /// Listening socket of the guest agent's port.
    pub guest_agent: RawFd,
    /// Firmware files for the guest, with their names below `opt/nube/`.
    pub seed: Vec<(&'static str, RawFd)>,
    /// The firmware file that Ignition reads.
    pub ignition: Option<RawFd>,
    /// The time in the host's zone, for a VM with a local clock.
    pub local_time: Option<jiff::civil::DateTime>,
    /// The value of `-cpu`, unless it is [`default_cpu`].
    pub cpu: Option<String>,
    pub qemu_version: String,
    /// The VM's memory is, or once was, mapped from a boot snapshot.
    pub has_snapshot_memory: bool,
    /// The disc of each CD drive.
    pub discs: Vec<Option<RawFd>>,
    /// The disk of a rescue system.
    pub rescue: Option<Chain>,
    /// The control channel of `swtpm`.
    pub tpm: Option<RawFd>,
    pub host_devices: HostDevices,
}

/// A file that the guest writes to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskFile {
    pub number: RawFd,
    /// It is open with `O_DIRECT`.
    pub is_direct: bool,
}

/// The files of an instance's own disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Chain {
    /// The disk of the image, and its layer. Both are open for reading only.
    pub base: RawFd,
    pub base_format: DiskFormat,
    pub layer: Option<RawFd>,
    /// The differences to the image.
    pub overlay: DiskFile,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The kernel would cut a longer command line, and other characters could hide
    /// things in a list of processes.
    #[error(
        "the image's kernel command line is not printable ASCII of at most {CMDLINE_BYTES_MAX} bytes"
    )]
    CmdlineNotPrintable,
}

/// Size of the buffer for translated code of an emulated guest: a quarter of its
/// memory, within limits.
pub fn translation_mib(memory_mib: u64) -> u64 {
    (memory_mib / 4).clamp(TRANSLATION_MIB_MIN, TRANSLATION_MIB_MAX)
}

pub fn default_cpu(accelerator: Accelerator) -> &'static str {
    match accelerator {
        Accelerator::Kvm => "host",
        Accelerator::Tcg => EMULATED_CPU,
    }
}

pub fn arguments(
    spec: &GuestSpec,
    accelerator: Accelerator,
    descriptors: &Descriptors,
) -> Result<Vec<OsString>, Error> {
    let mut line = Line::default();
    machine(&mut line, spec, accelerator, descriptors);
    forbid_sleep_states(&mut line, spec);
    clock(&mut line, spec, descriptors);
    firmware(&mut line, descriptors.uefi);
    nodes(&mut line, descriptors.own_disk, &descriptors.volumes);
    seed_node(&mut line, spec, descriptors.cidata);
    tap(&mut line, descriptors);
    control(&mut line, descriptors);
    if let Some(chain) = descriptors.rescue {
        rescue_disk(&mut line, chain);
    }
    devices::add(&mut line, spec, descriptors);
    peripherals::add(&mut line, spec, descriptors);
    passthrough::add(&mut line, &descriptors.host_devices, accelerator);
    if let Some(number) = descriptors.ignition {
        let file = inherited(number);
        line.pair("-fw_cfg", format!("name=opt/com.coreos/config,file={file}"));
    }
    for (name, number) in &descriptors.seed {
        line.pair(
            "-fw_cfg",
            format!("name=opt/nube/{name},file={}", inherited(*number)),
        );
    }
    boot(&mut line, spec, descriptors)?;
    Ok(line.0)
}

fn uuid_of(spec: &GuestSpec) -> String {
    machine::uuid(&spec.instance.to_string(), spec.metadata_only)
}

/// In older versions of QEMU, an emulated vCPU can write to the wrong device while another changes
/// the memory map, as in every boot. That crashes QEMU (fixed by its commit 0d58c660).
fn emulation_threads(vcpus: u32, qemu_version: &str) -> &'static str {
    match vcpus > 1 && is_older_qemu(qemu_version, "8.2") {
        true => "single",
        false => "multi",
    }
}

/// The model, without the features that this guest must not see.
fn cpu_option(spec: &GuestSpec, model: &str) -> String {
    let mut option = model.to_owned();
    if spec.without_nesting {
        option += ",vmx=off,svm=off";
    }
    // Solaris can hang at boot on KVM's x2APIC.
    if spec.hardware.devices.os == Os::Solaris && spec.hardware.version >= VERSION_SEED_CD {
        option += ",x2apic=off";
    }
    option
}

/// A suspended guest would be billed and answer nothing. A hibernated one would keep its volumes
/// mounted while they are attached elsewhere.
fn forbid_sleep_states(line: &mut Line, spec: &GuestSpec) {
    if spec.hardware.version < VERSION_SEED_CD {
        return;
    }
    let power_controller = match spec.hardware.devices.machine {
        MachineType::Q35 => "ICH9-LPC",
        MachineType::I440fx => "PIIX4_PM",
    };
    for state in ["s3", "s4"] {
        line.pair("-global", format!("{power_controller}.disable_{state}=1"));
    }
}

fn machine(line: &mut Line, spec: &GuestSpec, accelerator: Accelerator, descriptors: &Descriptors) {
    let cpu = descriptors.cpu.as_deref();
    let cpu = cpu_option(spec, cpu.unwrap_or(default_cpu(accelerator)));
    let uuid = uuid_of(spec);
    line.pair("-name", format!("guest={},debug-threads=on", spec.instance));
    line.pair("-uuid", uuid.as_str());
    let machine = match spec.hardware.devices.machine {
        MachineType::Q35 => MACHINE_TYPE,
        MachineType::I440fx => MACHINE_TYPE_I440FX,
    };
    // QEMU 10 keeps an HPET timer running after Linux has disabled it, and so wakes 250 times a
    // second in an idle VM. Emulated guests have no kvmclock to use instead.
    let has_hpet = accelerator == Accelerator::Tcg || spec.hardware.version < VERSION_DEVICES;
    let timer = if has_hpet { "" } else { ",hpet=off" };
    line.pair("-machine", format!("{machine},{MACHINE_OPTIONS}{timer}"));
    match accelerator {
        Accelerator::Kvm => {
            line.pair("-accel", "kvm");
            let more = if spec.windows.is_some() { HYPER_V } else { "" };
            line.pair("-cpu", format!("{cpu}{more}"));
            // Missed timer ticks are dropped, not replayed: guests keep time by kvmclock.
            line.pair("-global", "kvm-pit.lost_tick_policy=discard");
        }
        Accelerator::Tcg => {
            let mib = translation_mib(spec.memory_mib);
            let threads = emulation_threads(spec.vcpus, &descriptors.qemu_version);
            line.pair("-accel", format!("tcg,thread={threads},tb-size={mib}"));
            line.pair("-cpu", cpu);
        }
    }
    let cores = spec.vcpus;
    line.pair(
        "-smp",
        format!("cpus={cores},sockets=1,cores={cores},threads=1"),
    );
    line.pair("-m", format!("size={}M", spec.memory_mib));
    line.one("-no-user-config");
    line.one("-nodefaults");
    line.pair("-display", "none");
    line.pair("-sandbox", SANDBOX);
    // By this serial number cloud-init decides where to look: for its seed volume or,
    // if the number equals the UUID, for EC2's metadata service.
    let serial = match (spec.metadata_only, spec.without_token) {
        (true, _) => uuid.clone(),
        // Before 23.3, cloud-init derives the mode from the name instead of the URL.
        (_, true) => format!("ds=nocloud;s=http://{METADATA}/nocloud/;dsmode=net"),
        _ if spec.config_drive => spec.instance.to_string(),
        _ => "ds=nocloud".to_owned(),
    };
    line.pair(
        "-smbios",
        format!("type=1,manufacturer=Nube,product=Instance,uuid={uuid},serial={serial}"),
    );
}

/// QEMU's own `localtime` would be UTC, because it sees no time zone.
fn clock(line: &mut Line, spec: &GuestSpec, descriptors: &Descriptors) {
    let base = match (spec.hardware.devices.clock, descriptors.local_time) {
        (Clock::Local, Some(now)) => format!("{now:.0}"),
        _ => "utc".to_owned(),
    };
    // Guests that count RTC ticks get the missed ones back.
    line.pair("-rtc", format!("base={base},driftfix=slew"));
}

/// Adds two flash chips with the UEFI firmware and its variables. Without them the VM has a BIOS.
fn firmware(line: &mut Line, uefi: Option<(RawFd, RawFd)>) {
    let Some((program, variables)) = uefi else {
        return;
    };
    line.fdset(UEFI_PROGRAM_SET, program);
    line.fdset(UEFI_VARIABLES_SET, variables);
    for (set, name, read_only) in [
        (UEFI_PROGRAM_SET, "uefi-program", true),
        (UEFI_VARIABLES_SET, "uefi-variables", false),
    ] {
        let file = format!("{name}-file");
        line.blockdev(&json!({
            "driver": "file", "node-name": file, "filename": format!("/dev/fdset/{set}"),
            "read-only": read_only,
        }));
        line.blockdev(&json!({
            "driver": "raw", "node-name": name, "file": file, "read-only": read_only,
        }));
    }
    line.pair("-machine", "pflash0=uefi-program,pflash1=uefi-variables");
}

/// Arguments for a QEMU without a processor. It opens the disk of a stopped guest, so
/// that the disk can be copied. `qmp` is a connected socket.
pub fn copier(
    own_disk: Option<Chain>,
    volumes: &[(Disk, Option<DiskFile>)],
    qmp: RawFd,
) -> Vec<OsString> {
    let mut line = Line::default();
    line.pair("-machine", "none");
    line.one("-no-user-config");
    line.one("-nodefaults");
    line.pair("-display", "none");
    line.pair("-sandbox", SANDBOX);
    nodes(&mut line, own_disk, volumes);
    line.pair("-chardev", format!("socket,id=qmp,fd={qmp}"));
    line.pair("-mon", "chardev=qmp,mode=control");
    line.0
}

fn nodes(line: &mut Line, own_disk: Option<Chain>, volumes: &[(Disk, Option<DiskFile>)]) {
    if let Some(chain) = own_disk {
        root_disk(line, chain);
    }
    for (disk, file) in volumes {
        if let Some(file) = file {
            line.fdset(volume::fd_set(&disk.user), file.number);
        }
        line.blockdev(&volume::node(disk, file.is_some_and(|file| file.is_direct)));
    }
}

/// The node `root`: the guest's own disk on top of the image's, or beside a disc.
fn root_disk(line: &mut Line, chain: Chain) {
    let base_format = match chain.base_format {
        // An archive never gets here; as a raw disk it would boot nothing.
        DiskFormat::Raw | DiskFormat::Rootfs | DiskFormat::Cd => "raw",
        DiskFormat::Qcow2 => "qcow2",
    };
    // QEMU finds a set member by access mode: the base is only ever readable.
    line.fdset(BASE_SET, chain.base);
    line.fdset(OVERLAY_SET, chain.overlay.number);
    line.blockdev(&json!({
        "driver": "file", "node-name": "base-file", "filename": set_path(BASE_SET),
        "read-only": true,
    }));
    // `backing: null`: whatever the image's header claims, nothing else opens.
    let mut node = json!({
        "driver": base_format, "node-name": "base", "file": "base-file", "read-only": true,
    });
    if chain.base_format == DiskFormat::Qcow2 {
        node["backing"] = Value::Null;
    }
    line.blockdev(&node);
    let mut file = volume::file_node(OVERLAY_SET, chain.overlay.is_direct);
    file["node-name"] = json!("root-file");
    line.blockdev(&file);
    if let Some(number) = chain.layer {
        line.fdset(LAYER_SET, number);
        line.blockdev(&json!({
            "driver": "qcow2", "node-name": "layer", "read-only": true, "backing": "base",
            "file": { "driver": "file", "filename": set_path(LAYER_SET), "read-only": true },
        }));
    }
    let below = match chain.base_format {
        DiskFormat::Cd => Value::Null,
        _ if chain.layer.is_some() => json!("layer"),
        _ => json!("base"),
    };
    line.blockdev(&json!({
        "driver": "qcow2", "node-name": "root", "file": "root-file", "backing": below,
        "discard": "unmap",
    }));
}

fn rescue_disk(line: &mut Line, chain: Chain) {
    line.fdset(RESCUE_BASE_SET, chain.base);
    line.fdset(RESCUE_OVERLAY_SET, chain.overlay.number);
    let file =
        json!({ "driver": "file", "filename": set_path(RESCUE_BASE_SET), "read-only": true });
    let mut base = json!({ "driver": "raw", "file": file, "read-only": true });
    if chain.base_format == DiskFormat::Qcow2 {
        base["driver"] = json!("qcow2");
        base["backing"] = Value::Null;
    }
    let file = volume::file_node(RESCUE_OVERLAY_SET, chain.overlay.is_direct);
    line.blockdev(
        &json!({ "driver": "qcow2", "node-name": "rescue", "file": file, "backing": base }),
    );
}

fn seed_node(line: &mut Line, spec: &GuestSpec, file: Option<RawFd>) {
    let Some(number) = file else {
        return;
    };
    let read_only = !is_seed_writable(spec);
    line.fdset(SEED_SET, number);
    line.blockdev(&json!({
        "driver": "file", "node-name": "seed-file", "filename": set_path(SEED_SET),
        "read-only": read_only,
    }));
    line.blockdev(&json!({
        "driver": "raw", "node-name": "seed", "file": "seed-file", "read-only": read_only,
    }));
}

fn tap(line: &mut Line, descriptors: &Descriptors) {
    let option = |name: &str, numbers: &[RawFd]| {
        let plural = if numbers.len() > 1 { "s" } else { "" };
        let numbers: Vec<_> = numbers.iter().map(RawFd::to_string).collect();
        format!("{name}{plural}={}", numbers.join(":"))
    };
    let mut tap = format!("tap,id=port0,{}", option("fd", &descriptors.tap));
    if !descriptors.vhost.is_empty() {
        tap = format!("{tap},vhost=on,{}", option("vhostfd", &descriptors.vhost));
    }
    line.pair("-netdev", tap);
    for (position, (tap, vhost)) in descriptors.segment_taps.iter().enumerate() {
        let vhost = vhost
            .map(|number| format!(",vhost=on,vhostfd={number}"))
            .unwrap_or_default();
        line.pair(
            "-netdev",
            format!("tap,id=port{},fd={tap}{vhost}", position + 1),
        );
    }
}

/// Adds the serial port, the control channel and the guest agent's. QEMU keeps listening on their
/// sockets when a connection ends, so the next agent can connect again.
fn control(line: &mut Line, descriptors: &Descriptors) {
    let socket = |id, number| format!("socket,id={id},fd={number},server=on,wait=off");
    line.fdset(SERIAL_LOG_SET, descriptors.serial_log);
    let serial = socket("serial", descriptors.serial);
    let log = format!("logfile={},logappend=off", set_path(SERIAL_LOG_SET));
    line.pair("-chardev", format!("{serial},{log}"));
    line.pair("-chardev", socket("qmp", descriptors.qmp));
    line.pair("-chardev", socket(GUEST_AGENT, descriptors.guest_agent));
    line.pair("-serial", "chardev:serial");
    line.pair("-mon", "chardev=qmp,mode=control");
}

fn boot(line: &mut Line, spec: &GuestSpec, descriptors: &Descriptors) -> Result<(), Error> {
    line.pair("-boot", "strict=on");
    if spec.omits_kernel() {
        line.one("-no-reboot");
    }
    let (Some(boot), Some((kernel, initrd))) = (&spec.image.boot, descriptors.boot) else {
        return Ok(());
    };
    let printable = |byte: u8| (b' '..=b'~').contains(&byte);
    if boot.cmdline.len() > CMDLINE_BYTES_MAX || !boot.cmdline.bytes().all(printable) {
        return Err(Error::CmdlineNotPrintable);
    }
    line.pair("-kernel", inherited(kernel));
    line.pair("-initrd", inherited(initrd));
    // systemd uses this id instead of the one on the disk, which may be a copy of
    // another guest's disk.
    let machine_id = uuid_of(spec).replace('-', "");
    let cmdline = format!("{} systemd.machine_id={machine_id}", boot.cmdline);
    line.pair("-append", cmdline);
    Ok(())
}

/// The path of an inherited file, for options that accept only a path.
fn inherited(number: RawFd) -> String {
    format!("/proc/self/fd/{number}")
}

/// The path by which QEMU opens the file in a descriptor set.
fn set_path(set: u32) -> String {
    format!("/dev/fdset/{set}")
}

#[cfg(test)]
mod test;
