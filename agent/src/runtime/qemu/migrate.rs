//! Live migration of a VM. QEMU has no network, so the agents relay its sockets (`transfer`).
//!
//! ```text
//!  source                                     target
//!  offer ───────────────────────────────────► check it, start a QEMU that waits, export its disks
//!  mirror each local disk ══════ NBD ═══════►
//!  send memory ═════════════════════════════►
//!  pause, end the mirrors, send the rest ═══► paused, with the same memory and disks
//!  conntrack entries, history ──────────────► restore them, and report to the leader
//! ```
//!
//! Both VMs then stay paused until the cluster decides for one: [`Qemu::finish_arrival`] resumes
//! the target's, and [`Qemu::undo_departure`] the source's.

mod mirror;
pub(crate) mod save;
mod sealed;
mod send;
pub(crate) mod snapshot;

use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::time::Duration;

use nube_proto::host::is_older_qemu;
use nube_types::{OperationId, VolumeId};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::net::UnixStream;

use super::boot_snapshot::StartMode;
use super::cpu::{Cpu, Prober};
use super::{Qemu, tpm, uefi, volume};
use crate::error::DriverError;
use crate::guest::{GuestSpec, PortSpec};
use crate::host::accelerator::Accelerator;
use crate::host::conntrack::{self, Flow};
use crate::host::fingerprint;
use crate::host::process::Run;
use crate::runtime::Runtime;
use crate::sandbox::history::{Acceptance, History};
use crate::sandbox::process::Lock;
use crate::sandbox::qmp::{self, Qmp};
use crate::sandbox::record::{Directory, Record};
use crate::sandbox::watch::{Context, Live};
use crate::sandbox::{Settings, socket};
use crate::transfer::{self, Source, Stream};
use crate::volume::{Disk, read_json};

const MEMORY: &str = "move-memory";
const NBD_SOCKET: &str = "move.sock";
/// How often the state is read if no event comes.
const POLL: Duration = Duration::from_millis(200);
/// From the source's last byte until the target has loaded it.
const LOAD_MAX: Duration = Duration::from_secs(60);
/// A source that fails closes the link. Its report has the cause, and should arrive first.
const SOURCE_REPORT_WAIT: Duration = Duration::from_secs(5);

/// What one run of QEMU was started with. It need not survive the host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Machine {
    run_id: String,
    /// The hardware version.
    #[serde(rename = "layout")]
    version: u32,
    has_kvm: bool,
    /// It has the additional seed file of a VM that resumed from a boot snapshot.
    was_resumed: bool,
    /// It has another CPU than the default of its host.
    #[serde(default)]
    has_chosen_cpu: bool,
    /// The value of `-cpu` in that case.
    #[serde(default)]
    cpu: Option<String>,
    /// False if an agent of 0.2.0 has started it.
    #[serde(default)]
    knows_sleep: bool,
    /// The last move that has touched it.
    moving: Option<OperationId>,
    /// A snapshot of its memory is under way, and may have paused it.
    #[serde(default)]
    is_being_saved: bool,
}

impl Machine {
    pub(super) fn new(run: &Run, spec: &GuestSpec, config: &Settings, mode: StartMode<'_>) -> Self {
        Self {
            run_id: run.id(),
            version: spec.hardware.version,
            has_kvm: config.accelerator() == Accelerator::Kvm,
            has_chosen_cpu: mode.cpu(config).is_some(),
            knows_sleep: true,
            cpu: mode.cpu(config),
            was_resumed: mode.has_snapshot_memory(),
            moving: None,
            is_being_saved: false,
        }
    }

    pub(super) fn write(&self, directory: &Directory) -> io::Result<()> {
        let path = directory.path().join("machine.json");
        let part = directory.path().join("machine.part");
        std::fs::write(&part, serde_json::to_vec(self)?)?;
        std::fs::rename(part, path)
    }

    /// Returns `None` if an older agent has started this run.
    fn read(directory: &Directory, run: &Run) -> io::Result<Option<Self>> {
        let stored: Option<Self> = read_json(&directory.path().join("machine.json"))?;
        Ok(stored.filter(|machine| machine.run_id == run.id()))
    }
}

/// The source's first message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Offer {
    machine: Machine,
    /// What an agent of 0.2.0 sends and checks in place of `cpu`.
    processor: String,
    #[serde(default)]
    cpu: Option<Cpu>,
    qemu: String,
    /// The size of the VM's own disk, which may not have grown yet.
    pub disk_mib: u64,
    /// The space that its local disks take.
    pub used_bytes: u64,
    /// The lineage of each of its local disks.
    #[serde(default)]
    pub lineages: Vec<Option<nube_types::lineage::Lineage>>,
    /// The volumes that await its next start.
    #[serde(default)]
    unplugged: Vec<VolumeId>,
    /// QEMU sends these two only if the VM has their devices now, which one in rescue does not.
    #[serde(default)]
    uefi_variables: Vec<u8>,
    #[serde(default)]
    tpm_state: Vec<u8>,
    #[serde(default)]
    is_in_rescue: bool,
    /// The source can send the VM's [`History`]. An agent before 0.4.0 cannot.
    #[serde(default)]
    pub has_history: bool,
}

fn fault(error: impl std::fmt::Display) -> DriverError {
    DriverError::host("move", error)
}

fn failed(text: impl Into<String>) -> qmp::Error {
    io::Error::other(text.into()).into()
}

/// Returns the nodes that are copied, in the order of their connections. Each has its sync mode:
/// `top` copies only an overlay, and `full` the whole disk.
fn mirrored(record: &Record, disks: &[Disk]) -> Vec<(String, &'static str)> {
    let root_disk = record
        .spec
        .root_volume
        .is_none()
        .then(|| ("root".to_owned(), "top"));
    let local = disks.iter().filter(|disk| !disk.spec.is_ceph);
    let local = local.map(|disk| (volume::node_name(disk.spec.id, &disk.user), "full"));
    let rescue = record.spec.rescue().map(|_| ("rescue".to_owned(), "top"));
    root_disk.into_iter().chain(local).chain(rescue).collect()
}

/// Gives QEMU one end of a socket pair under this name, and returns the other.
pub(super) async fn socket_for(control: &Qmp, name: &str) -> Result<UnixStream, qmp::Error> {
    let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
    control
        .execute("getfd", json!({ "fdname": name }), Some(theirs.as_fd()))
        .await?;
    ours.set_nonblocking(true)?;
    Ok(UnixStream::from_std(ours)?)
}

async fn set_capabilities(control: &Qmp, states: &[(&str, bool)]) -> Result<(), qmp::Error> {
    let capability = |(name, state): &(&str, bool)| json!({ "capability": name, "state": state });
    let capabilities: Vec<Value> = states.iter().map(capability).collect();
    let request = control.execute(
        "migrate-set-capabilities",
        json!({ "capabilities": capabilities }),
        None,
    );
    request.await.map(drop)
}

fn addresses(port: &PortSpec) -> Vec<IpAddr> {
    let v6 = port.address_v6.map(IpAddr::from);
    [IpAddr::from(port.address)].into_iter().chain(v6).collect()
}

impl Qemu {
    /// This file exists once the VM has mapped the memory of a snapshot. Touching a hole of that file
    /// allocates a page in it, which stays charged to the VM's cgroup, even after this run.
    pub(super) fn read_mark(&self, spec: &GuestSpec) -> PathBuf {
        let directory = self.host.directory(spec.instance);
        directory.path().join("snapshot-read")
    }

    /// Raises the memory limit of a VM from a boot snapshot before all of its memory is read. An
    /// agent before 0.5.0 resumed such a VM without [`Self::allow_mapping`].
    fn allow_reading(&self, spec: &GuestSpec, live: &Live) -> io::Result<()> {
        match live.run.resumed {
            true => self.allow_mapping(spec),
            false => Ok(()),
        }
    }

    /// Raises the VM's memory limit, because each of its pages may be charged to it twice.
    pub(super) fn allow_mapping(&self, spec: &GuestSpec) -> io::Result<()> {
        std::fs::write(self.read_mark(spec), "")?;
        self.host
            .cgroups
            .ensure(&spec.instance.hex(), &self.limits(spec))
    }

    /// Refuses a VM that could not continue on this host. Returns its `-cpu` option.
    pub(crate) async fn check_offer(
        &self,
        offer: &Offer,
        spec: &GuestSpec,
    ) -> Result<Option<String>, DriverError> {
        let config = &self.host.config;
        let machine = &offer.machine;
        let qemu = config.qemu.as_path();
        let accelerator = config.accelerator();
        let refuse = |why: &str| {
            fault(format!(
                "it cannot move live, because {why}; move it with --cold"
            ))
        };
        let why = if machine.version != spec.hardware.version {
            "an older agent has started it with another hardware version"
        } else if offer.is_in_rescue != spec.rescue().is_some() {
            "its rescue began or ended after the backup from which the cluster was restored"
        } else if machine.has_kvm != (accelerator == Accelerator::Kvm) {
            "it would change between KVM and emulation"
        } else if is_older_qemu(&fingerprint::hypervisor_version(qemu).await, &offer.qemu) {
            "the target's QEMU is older"
        } else if let Some(cpu) = &offer.cpu {
            let option = Prober { qemu, accelerator }.option_for(cpu).await;
            return option.map_err(|why| refuse(&why));
        } else if machine.has_kvm && offer.processor != fingerprint::processor_digest() {
            "the processors differ"
        } else {
            return Ok(None);
        };
        Err(refuse(why))
    }

    /// Starts a QEMU that waits for the VM.
    pub(crate) async fn await_arrival(
        &self,
        (record, disks): (&Record, &[Disk]),
        (offer, cpu): (&Offer, Option<&str>),
        context: Context,
        lock: Lock,
    ) -> Result<Live, DriverError> {
        let directory = self.host.directory(record.spec.instance);
        if !offer.uefi_variables.is_empty() {
            uefi::variables(&directory.uefi_variables(), &offer.uefi_variables, None)?;
        }
        if !offer.tpm_state.is_empty() {
            tpm::write(&directory, &offer.tpm_state).map_err(fault)?;
        }
        let was_resumed = offer.machine.was_resumed;
        let unplugged = &offer.unplugged[..];
        let spawned = self.spawn(
            record,
            disks,
            StartMode::Incoming {
                was_resumed,
                unplugged,
                cpu,
                memory: None,
            },
            &context,
            lock,
        );
        let live = spawned.await?.watch(context);
        tpm::bind(&self.host, record, &live);
        self.attach_guest_agent(record.spec.instance, &live);
        Ok(live)
    }

    /// Returns when the waiting QEMU has the whole VM, paused.
    pub(crate) async fn receive(
        &self,
        (record, disks): (&Record, &[Disk]),
        live: &Live,
        source: &mut Source,
        mut link: Stream,
        history: Option<&History>,
    ) -> Result<(), DriverError> {
        let control = live.control().await.map_err(fault)?;
        let directory = self.host.directory(record.spec.instance);
        let nodes = mirrored(record, disks);
        let memory = listen(&control, &directory, &nodes).await.map_err(fault)?;
        nube_failpoint::reach("move-listening");
        transfer::send(&mut link, &Acceptance::expecting(history))
            .await
            .map_err(fault)?;
        // The source opens one connection for each disk, and then one for the memory.
        let mut relays = Vec::new();
        for _ in &nodes {
            let stream = source.take().await.map_err(fault)?;
            let socket = socket::connect(directory.path(), NBD_SOCKET)
                .await
                .map_err(fault)?;
            relays.push(transfer::relay(stream, socket));
        }
        relays.push(transfer::relay(source.take().await.map_err(fault)?, memory));
        // Only this message proves that the source will not resume its VM by itself.
        let flows = transfer::receive::<Vec<Flow>>(&mut link).await;
        if flows.is_err() {
            tokio::time::sleep(SOURCE_REPORT_WAIT).await;
        }
        let flows = flows.map_err(fault)?;
        if let Some(history) = history {
            history.receive(&mut link).await.map_err(fault)?;
        }
        let restoring = self.restore_flows(&record.spec.port, flows);
        let (loaded, ()) = tokio::join!(tokio::time::timeout(LOAD_MAX, load(&control)), restoring);
        loaded
            .map_err(fault)?
            .map_err(|error| fault(format!("the new host's QEMU did not take the VM: {error}")))?;
        nube_failpoint::reach("move-received");
        // The source only waits for this before it closes, so a lost message does no harm.
        drop(transfer::send(&mut link, &()).await);
        Ok(())
    }

    /// Restores the VM's conntrack entries. A failure costs some connections, which is better than
    /// a failed move.
    async fn restore_flows(&self, port: &PortSpec, mut flows: Vec<Flow>) {
        let guest_addresses = addresses(port);
        flows.retain(|flow| flow.follows(&guest_addresses));
        let flows = Vec::from_iter(flows.into_iter().map(|flow| flow.past_its_edge(&[])));
        let namespace = self.host.networks.namespace(port.network_number);
        match namespace.run(move || conntrack::restore(&flows)).await {
            Ok(0) => {}
            result => tracing::warn!(?result, "some conntrack entries of a moved VM are missing"),
        }
    }

    /// Resumes a VM that has arrived.
    pub(crate) async fn finish_arrival(&self, live: &Live) -> Result<(), DriverError> {
        live.control()
            .await
            .map_err(fault)?
            .ask("cont")
            .await
            .map_err(fault)?;
        live.resumed.notify_one();
        Ok(())
    }
}

/// Exports the disks, and returns the socket for the memory.
async fn listen(
    control: &Qmp,
    directory: &Directory,
    nodes: &[(String, &str)],
) -> Result<UnixStream, qmp::Error> {
    // The disks are still exported when the VM is loaded, so its devices take them only at `cont`.
    set_capabilities(control, &[("events", true), ("late-block-activate", true)]).await?;
    let listener = socket::listen(directory.path(), NBD_SOCKET)?;
    control
        .execute(
            "getfd",
            json!({ "fdname": "move-nbd" }),
            Some(listener.as_fd()),
        )
        .await?;
    let address = json!({ "addr": { "type": "fd", "data": { "str": "move-nbd" } } });
    control.execute("nbd-server-start", address, None).await?;
    for (name, _) in nodes {
        let export = json!({ "type": "nbd", "id": name, "node-name": name, "writable": true });
        control.execute("block-export-add", export, None).await?;
    }
    let memory = socket_for(control, MEMORY).await?;
    control
        .execute(
            "migrate-incoming",
            json!({ "uri": format!("fd:{MEMORY}") }),
            None,
        )
        .await?;
    Ok(memory)
}

/// Waits until QEMU has loaded the VM. If it cannot, it exits, and the query fails.
async fn await_loaded(control: &Qmp) -> Result<(), qmp::Error> {
    while control.ask("query-migrate").await?["status"] != "completed" {
        control.await_event(POLL).await;
    }
    Ok(())
}

/// Waits until the VM is loaded, checks that it is paused, and stops exporting its disks.
async fn load(control: &Qmp) -> Result<(), qmp::Error> {
    await_loaded(control).await?;
    // The run state migrates too, and an agent resumes a VM in `io-error` without a decision.
    if control.ask("query-status").await?["status"] != "paused" {
        let cause = "it is paused because the old host's disk is full; move it with --cold";
        return Err(io::Error::other(cause).into());
    }
    control.ask("nbd-server-stop").await.map(drop)
}
