//! Finds out how far a running VM has booted, for `cloudctl why` and a launch that waits in vain.

use std::io;
use std::time::Duration;

use nube_proto::agent::v1::BootReport;
use nube_proto::v1::BootState;
use nube_types::InstanceId;
use nube_types::limits::SERIAL_RING_BYTES;
use tokio::time::timeout;

use super::LocalDriver;
use crate::error::{DriverError, fault};
use crate::host::{process, tcp_probe::probe};
use crate::network::guests::Asked;
use crate::runtime::qemu::{boot_loader, cd, tpm};

const STEP: &str = "inspect boot";
const SSH_PORT: u16 = 22;
const PROBE_MAX: Duration = Duration::from_millis(1500);
/// What SeaBIOS, boot sectors and UEFI print when they find nothing to start, in lower case.
const NOT_BOOTABLE: [&str; 6] = [
    "no bootable",
    "not a bootable disk",
    "missing operating system",
    "operating system not found",
    "uefi interactive shell",
    "startup.nsh",
];
/// UEFI prints to the serial port, and its last attempt to boot is within this much of the end.
const UEFI_TAIL_BYTES: usize = 4096;

/// What the host sees of a VM.
#[derive(Default)]
struct BootEvidence {
    /// The last line on the VM's screen, if no kernel is running.
    screen: Option<String>,
    /// This is `None` if the VM does not answer at its address.
    is_ssh_open: Option<bool>,
    has_asked_dhcp: bool,
    has_asked_metadata: bool,
    console: Vec<u8>,
}

impl BootEvidence {
    /// Names the first step of the boot that is missing.
    fn report(self) -> BootReport {
        let lower = |bytes: &[u8]| String::from_utf8_lossy(bytes).to_ascii_lowercase();
        let contains_any =
            |text: String, phrases: &[&str]| phrases.iter().any(|phrase| text.contains(phrase));
        let tail = &self.console[self.console.len().saturating_sub(UEFI_TAIL_BYTES)..];
        let is_configured = self.has_asked_metadata
            || contains_any(
                lower(&self.console),
                &["cloud-init", "nube: ", "ignition", "nuageinit"],
            );
        let state = match (&self.screen, self.is_ssh_open) {
            (_, Some(true)) => BootState::Up,
            // The VM does not answer at its address, and no kernel is running.
            (Some(screen), None)
                if contains_any(lower(screen.as_bytes()) + &lower(tail), &NOT_BOOTABLE) =>
            {
                BootState::NoBootableDisk
            }
            (Some(_), None) => BootState::Firmware,
            (None, None) if !self.has_asked_dhcp => BootState::NoDhcp,
            // The VM has reached its network, but SSH is not open.
            _ if is_configured => BootState::NoSsh,
            _ => BootState::NoCloudInit,
        };
        BootReport {
            state: state.into(),
            detail: self.screen.unwrap_or_default(),
            ..BootReport::default()
        }
    }
}

impl LocalDriver {
    pub(super) async fn observe_boot(
        &self,
        instance: InstanceId,
    ) -> Result<BootReport, DriverError> {
        let slot = self.slot(instance).await;
        let live = slot
            .running()
            .ok_or_else(|| DriverError::host(STEP, "it does not run"))?;
        // Without the lock, this could take the next run's only control socket after a restart.
        let unanswered = |error| DriverError::host(STEP, error);
        let control = live.control().await.map_err(unanswered)?;
        let started_ms = process::started_ms(&live.run);
        let cd_problem = slot.cd_problem.clone();
        let tpm_failed =
            tpm::has_failed(&self.host, &self.record(instance)?).map_err(fault(STEP))?;
        drop(slot);
        // A refused connection shows that the guest's network is up, unlike a timeout.
        let probe_ssh = |socket, target| async move {
            Ok(match timeout(PROBE_MAX, probe(socket, target)).await {
                Ok(Ok(())) => Some(true),
                Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => Some(false),
                _ => None,
            })
        };
        let requests = self.host.guests.asked(instance);
        let evidence = BootEvidence {
            screen: boot_loader::screen(&control).await.map_err(unanswered)?,
            is_ssh_open: self.dial(instance, SSH_PORT, probe_ssh).await?,
            has_asked_dhcp: Asked::since(&requests.dhcp_ms, started_ms),
            has_asked_metadata: Asked::since(&requests.metadata_ms, started_ms),
            console: self
                .port(instance)
                .tail(SERIAL_RING_BYTES)
                .map_err(fault(STEP))?,
        };
        Ok(BootReport {
            discs: cd::digests(&control).await.map_err(unanswered)?,
            cd_problem,
            tpm_failed,
            ..evidence.report()
        })
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_first_missing_step_is_named() {
        let state = |change: fn(&mut BootEvidence)| {
            let mut evidence = BootEvidence::default();
            change(&mut evidence);
            evidence.report().state()
        };
        let bios =
            |evidence: &mut BootEvidence| evidence.screen = Some("No bootable device.".into());
        assert_eq!(state(bios), BootState::NoBootableDisk);
        let uefi = |evidence: &mut BootEvidence| {
            evidence.screen = Some(String::new());
            evidence.console = b"UEFI Interactive Shell v2.2".into();
        };
        assert_eq!(state(uefi), BootState::NoBootableDisk);
        assert_eq!(
            state(|evidence| evidence.screen = Some("grub>".into())),
            BootState::Firmware
        );
        assert_eq!(state(|_| {}), BootState::NoDhcp);
        assert_eq!(
            state(|evidence| evidence.has_asked_dhcp = true),
            BootState::NoCloudInit
        );
        assert_eq!(
            state(|evidence| evidence.is_ssh_open = Some(false)),
            BootState::NoCloudInit
        );
        let configured = |evidence: &mut BootEvidence| {
            evidence.is_ssh_open = Some(false);
            evidence.console = b"Cloud-init v. 22.4.2 running 'init'".into();
        };
        assert_eq!(state(configured), BootState::NoSsh);
        assert_eq!(
            state(|evidence| evidence.is_ssh_open = Some(true)),
            BootState::Up
        );
    }
}
