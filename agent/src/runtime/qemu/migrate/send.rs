//! The source's side of a live migration, and its undoing.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use nube_proto::host::is_older_qemu;
use nube_types::OperationId;
use nube_types::lineage::Lineage;
use serde_json::json;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::mirror::{self, Mirrors};
use super::{
    MEMORY, Machine, Offer, POLL, addresses, failed, fault, mirrored, set_capabilities, socket_for,
};
use crate::error::DriverError;
use crate::guest::PortSpec;
use crate::host::conntrack::Flow;
use crate::host::fingerprint;
use crate::network::flows;
use crate::runtime::qemu::copy::STAT_BLOCK_BYTES;
use crate::runtime::qemu::cpu::Cpu;
use crate::runtime::qemu::{Qemu, volume};
use crate::runtime::qemu::{tpm, uefi};
use crate::sandbox::history::{Acceptance, History};
use crate::sandbox::qmp::{self, Qmp};
use crate::sandbox::record::Record;
use crate::sandbox::watch::Live;
use crate::transfer::{self, Progress, Target};
use crate::volume::Disk;

/// Passes over the memory in a row that leave no less than an earlier one. QEMU slows the guest
/// down more with each, so few are needed.
const FUTILE_PASSES_MAX: u64 = 100;
/// QEMU's default of 128 MiB/s would leave most links idle.
pub(super) const BYTES_PER_S_MAX: u64 = 10 << 30;
pub(super) const UNDO_MAX: Duration = Duration::from_secs(60);

/// The pause that QEMU aims for. Before 9.0, an emulated guest loses writes to its memory from the
/// second pass on, so it gets at most one pass before the pause.
pub(super) fn downtime_ms(machine: &Machine, qemu: &str) -> u64 {
    if machine.has_kvm || !is_older_qemu(qemu, "QEMU 9.0") {
        300
    } else if is_older_qemu(qemu, "QEMU 8.0") {
        0
    } else {
        // With 0, these versions never finish. This is their maximum, which pauses at once.
        2_000_000
    }
}

/// Detects a migration that does not converge. It goes by what remains after each pass. The number
/// of passes alone says nothing: a newer QEMU also counts one every five seconds.
#[derive(Default)]
struct Convergence {
    pass: u64,
    /// The smallest remainder in bytes, and its pass.
    best: Option<(u64, u64)>,
}

impl Convergence {
    /// Records a sample, and returns whether too many passes have gone by without a new best.
    fn is_hopeless(&mut self, pass: u64, remaining_bytes: u64) -> bool {
        // Only the first sample of a pass counts, because the remainder shrinks during each.
        let is_new_pass = std::mem::replace(&mut self.pass, pass) != pass;
        if is_new_pass && self.best.is_none_or(|(least, _)| remaining_bytes < least) {
            self.best = Some((remaining_bytes, pass));
        }
        self.best
            .is_some_and(|(_, best_pass)| pass.saturating_sub(best_pass) > FUTILE_PASSES_MAX)
    }
}

/// Returns the version of the process, which does not change when the package is upgraded.
pub(super) async fn version(control: &Qmp) -> Result<String, qmp::Error> {
    let version = &control.ask("query-version").await?["qemu"];
    let [major, minor, micro] =
        ["major", "minor", "micro"].map(|part| version[part].as_u64().unwrap_or(0));
    Ok(format!("QEMU {major}.{minor}.{micro}"))
}

/// QEMU's errors as they are, and this module's without the prefix of a control channel.
fn explain(error: qmp::Error) -> DriverError {
    match error {
        qmp::Error::Io(error) => fault(error),
        error => fault(error),
    }
}

impl Qemu {
    /// Returns when the target has the whole VM. This one is then paused.
    pub(crate) async fn send(
        &self,
        (record, disks, lineages): (&Record, &[Disk], Vec<Option<Lineage>>),
        live: &Live,
        (id, target): (OperationId, &Target),
        progress: &Progress,
        history: &History,
    ) -> Result<(), DriverError> {
        let _transfer = live.transfers.read().await;
        let mut offer = self.offer((record, disks), live, id).await?;
        offer.lineages = lineages;
        self.allow_reading(&record.spec, live).map_err(fault)?;
        let control = live.control().await.map_err(fault)?;
        let mut link = target.meet().await.map_err(fault)?;
        transfer::send(&mut link, &offer).await.map_err(fault)?;
        nube_failpoint::reach("move-offered");
        let acceptance: Acceptance = transfer::receive(&mut link).await.map_err(fault)?;
        let mut sender = Sender {
            control: &control,
            mirrors: Mirrors::new(&control),
            progress,
            memory_bytes: record.spec.memory_mib << 20,
            downtime_ms: downtime_ms(&offer.machine, &offer.qemu),
            relays: Vec::new(),
        };
        let sending = async {
            sender
                .send_until_paused(target, mirrored(record, disks))
                .await?;
            // A paused guest opens no connection, so its flows are listed while the rest is sent.
            let (sent, flows) = tokio::join!(sender.send_rest(), self.flows_of(&record.spec.port));
            sent.map(|()| flows)
        };
        let sent = tokio::select! {
            sent = sending => sent,
            // The target sends nothing now, so this means that it has left.
            left = transfer::receive::<()>(&mut link) => {
                Err(left.err().map_or_else(|| failed("the new host is out of step"), Into::into))
            }
        };
        let flows = match sent {
            Ok(flows) => flows,
            Err(error) => {
                // The target never got the last message, so the guest need not wait for the leader.
                drop((sender, link));
                self.undo_departure(record, live, id).await?;
                return Err(explain(error));
            }
        };
        nube_failpoint::reach("move-sent");
        transfer::send(&mut link, &flows).await.map_err(fault)?;
        if acceptance == Acceptance::WithHistory {
            history.send(&mut link).await.map_err(fault)?;
        }
        transfer::receive(&mut link).await.map_err(fault)
    }

    /// Returns the VM's conntrack entries. A failure costs some connections, which is better than a
    /// failed move.
    async fn flows_of(&self, port: &PortSpec) -> Vec<Flow> {
        let guest_addresses = addresses(port);
        let namespace = self.host.networks.namespace(port.network_number);
        let listing = namespace.run(move || flows::following(&guest_addresses));
        listing.await.unwrap_or_else(|error| {
            tracing::warn!(%error, "a VM moves without its conntrack entries");
            Vec::new()
        })
    }

    /// Describes the VM, and notes the move before anything is changed.
    async fn offer(
        &self,
        (record, disks): (&Record, &[Disk]),
        live: &Live,
        id: OperationId,
    ) -> Result<Offer, DriverError> {
        let directory = self.host.directory(record.spec.instance);
        let machine = Machine::read(&directory, &live.run).map_err(fault)?;
        let older = "an older agent has started it; reboot it first, or move it with --cold";
        let mut machine = machine.ok_or_else(|| fault(older))?;
        if tpm::has_failed(&self.host, record).map_err(fault)? {
            return Err(fault(
                "its TPM has failed; reboot it first, or move it with --cold",
            ));
        }
        if record.spec.omits_kernel() {
            return Err(fault(
                "it has booted from a CD; reboot it first, or move it with --cold",
            ));
        }
        // If this move is already noted, an earlier agent has begun it.
        if machine.moving.replace(id) == Some(id) {
            return Err(fault("the old host's agent was restarted"));
        }
        machine.is_being_saved = false;
        machine.write(&directory).map_err(fault)?;
        let root_disk = record
            .spec
            .root_volume
            .is_none()
            .then(|| directory.overlay(record.spec.epoch));
        let local = disks
            .iter()
            .filter(|disk| !disk.spec.is_ceph)
            .map(|disk| disk.file.clone());
        let sizes = root_disk
            .into_iter()
            .chain(local)
            .map(|path| Ok(path.metadata()?.blocks() * STAT_BLOCK_BYTES));
        let control = live.control().await.map_err(fault)?;
        let unplugged = volume::unplugged(&control, disks).await.map_err(fault)?;
        Ok(Offer {
            processor: match machine.has_chosen_cpu {
                true => String::new(),
                false => fingerprint::processor_digest(),
            },
            cpu: Some(Cpu::query(&control).await.map_err(fault)?),
            machine,
            unplugged,
            has_history: true,
            lineages: Vec::new(),
            is_in_rescue: record.spec.rescue().is_some(),
            uefi_variables: uefi::pack(&directory.uefi_variables()).map_err(fault)?,
            tpm_state: tpm::read(&directory).map_err(fault)?,
            disk_mib: record.spec.disk_mib,
            used_bytes: sizes.sum::<io::Result<u64>>().map_err(fault)?,
            qemu: version(&control).await.map_err(fault)?,
        })
    }

    /// Cancels what this move has begun in QEMU and resumes the VM. Its connections must be closed.
    pub(crate) async fn undo_departure(
        &self,
        record: &Record,
        live: &Live,
        id: OperationId,
    ) -> Result<(), DriverError> {
        let machine = Machine::read(&self.host.directory(record.spec.instance), &live.run);
        if machine
            .map_err(fault)?
            .is_none_or(|machine| machine.moving != Some(id))
        {
            return Ok(());
        }
        let control = live.control().await.map_err(fault)?;
        timeout(UNDO_MAX, undo(&control))
            .await
            .map_err(fault)?
            .map_err(explain)?;
        live.resumed.notify_one();
        Ok(())
    }
}

/// Starts to send the memory to the socket [`MEMORY`]. QEMU waits when it has paused the VM.
pub(super) async fn begin_migration(control: &Qmp, downtime_ms: u64) -> Result<(), qmp::Error> {
    let capabilities = [
        ("events", true),
        ("auto-converge", true),
        ("pause-before-switchover", true),
        // It is on in a VM that resumed from a boot snapshot.
        ("x-ignore-shared", false),
    ];
    set_capabilities(control, &capabilities).await?;
    let parameters = json!({ "max-bandwidth": BYTES_PER_S_MAX, "downtime-limit": downtime_ms });
    control
        .execute("migrate-set-parameters", parameters, None)
        .await?;
    let target = json!({ "uri": format!("fd:{MEMORY}") });
    control.execute("migrate", target, None).await.map(drop)
}

/// Cancels the migration and its mirrors, removes what they have added, and resumes the VM.
pub(super) async fn undo(control: &Qmp) -> Result<(), qmp::Error> {
    control.ask("migrate_cancel").await?;
    loop {
        let status = control.ask("query-migrate").await?;
        let has_ended = matches!(
            status["status"].as_str(),
            None | Some("completed" | "cancelled" | "failed")
        );
        // The migration's thread sets the run state last, and could resume the guest under the
        // jobs.
        if has_ended
            && control.ask("query-status").await?["status"] != "finish-migrate"
            && mirror::cancel(control).await?
        {
            break;
        }
        sleep(Duration::from_millis(10)).await;
    }
    mirror::remove(control).await?;
    volume::remove(control, "closefd", json!({ "fdname": MEMORY })).await?;
    control.ask("cont").await.map(drop)
}

struct Sender<'a> {
    control: &'a Qmp,
    mirrors: Mirrors<'a>,
    progress: &'a Progress,
    memory_bytes: u64,
    downtime_ms: u64,
    relays: Vec<AbortOnDropHandle<()>>,
}

impl Sender<'_> {
    /// Copies the disks and then the memory, until QEMU pauses the VM for the switchover.
    async fn send_until_paused(
        &mut self,
        target: &Target,
        nodes: Vec<(String, &str)>,
    ) -> Result<(), qmp::Error> {
        let control = self.control;
        for (number, (node, _)) in nodes.iter().enumerate() {
            let name = mirror::name(number);
            self.connect(target, &name).await?;
            let nbd = json!({
                "driver": "nbd", "node-name": name, "export": node, "discard": "unmap",
                "server": { "type": "fd", "str": name },
            });
            control.execute("blockdev-add", nbd, None).await?;
        }
        self.connect(target, MEMORY).await?;
        self.mirrors.start(&nodes).await?;
        self.await_mirrors().await?;
        nube_failpoint::reach("move-mirrored");
        begin_migration(control, self.downtime_ms).await?;
        self.await_migration("pre-switchover").await?;
        nube_failpoint::reach("move-paused");
        Ok(())
    }

    /// Ends the mirrors, and sends the rest of the memory and the state of the devices.
    async fn send_rest(&mut self) -> Result<(), qmp::Error> {
        self.mirrors.finish().await?;
        self.control
            .execute(
                "migrate-continue",
                json!({ "state": "pre-switchover" }),
                None,
            )
            .await?;
        self.await_migration("completed").await
    }

    /// Opens a connection to the target, and gives QEMU a socket with this name that leads to it.
    async fn connect(&mut self, target: &Target, name: &str) -> Result<(), qmp::Error> {
        let stream = target.connect().await.map_err(transfer::broken)?;
        self.relays.push(transfer::relay(
            stream,
            socket_for(self.control, name).await?,
        ));
        Ok(())
    }

    async fn await_mirrors(&mut self) -> Result<(), qmp::Error> {
        while let (false, [done, total]) = self.mirrors.poll().await? {
            self.progress
                .set(done, total.saturating_add(self.memory_bytes));
            self.control.await_event(POLL).await;
        }
        Ok(())
    }

    /// Waits until the migration has the `wanted` status, and reports its progress meanwhile.
    async fn await_migration(&mut self, wanted: &str) -> Result<(), qmp::Error> {
        let mut convergence = Convergence::default();
        loop {
            let state = self.control.ask("query-migrate").await?;
            let number = |key: &str| state["ram"][key].as_u64().unwrap_or(0);
            match state["status"].as_str() {
                Some(status) if status == wanted => return Ok(()),
                Some("failed" | "cancelled") => {
                    let cause = state["error-desc"].as_str().unwrap_or("it was cancelled");
                    return Err(failed(format!("sending its memory failed: {cause}")));
                }
                _ if convergence.is_hopeless(number("dirty-sync-count"), number("remaining")) => {
                    return Err(failed(
                        "it changes its memory faster than the link carries; move it with --cold",
                    ));
                }
                Some("active") => {
                    let (_, [done, total]) = self.mirrors.poll().await?;
                    let sent = self.memory_bytes.saturating_sub(number("remaining"));
                    self.progress.set(
                        done.saturating_add(sent),
                        total.saturating_add(self.memory_bytes),
                    );
                }
                _ => {}
            }
            self.control.await_event(POLL).await;
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_move_goes_on_while_less_remains_after_each_pass() {
        let mut convergence = Convergence::default();
        let left = |pass: u64| (256 << 30) - pass * (60 << 20);
        assert!((1..4000).all(|pass| !convergence.is_hopeless(pass, left(pass))));
    }

    #[test]
    fn a_move_ends_when_the_passes_gain_nothing() {
        let mut convergence = Convergence::default();
        // What remains falls within each pass, and is back at the next.
        let is_hopeless = |pass: &u64| {
            convergence.is_hopeless(*pass, 1 << 30) || convergence.is_hopeless(*pass, 1000 - pass)
        };
        assert_eq!((1..1000).find(is_hopeless), Some(FUTILE_PASSES_MAX + 2));
    }
}
