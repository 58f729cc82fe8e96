//! Takes the host's devices for a VM that is about to start.

use std::io;
use std::sync::Arc;

use nube_types::hardware::MachineType;

use super::command_line::HostDevices;
use crate::host::pci::Card;
use crate::sandbox::Host;
use crate::sandbox::record::Record;
use crate::sandbox::spawn::Passthrough;

/// Beside the guest's memory, the kernel locks its firmware and video memory.
const LOCKED_EXTRA_MIB: u64 = 1024;

/// Resets the VM's cards, and makes them its own.
pub(super) async fn take(host: &Host, record: &Record) -> io::Result<Vec<Card>> {
    let wanted = record.spec.pci_devices.clone();
    if wanted.is_empty() {
        return Ok(Vec::new());
    } else if record.spec.hardware.devices.machine != MachineType::Q35 {
        return Err(io::Error::other(
            "a VM with devices needs the machine q35; change that with `cloudctl update`",
        ));
    }
    let pci = Arc::clone(&host.pci);
    let uid = record.uid;
    crate::host::blocking(move || {
        wanted
            .iter()
            .map(|device| pci.hand_over(device, uid))
            .collect()
    })
    .await
}

pub(super) fn for_command_line(cards: &[Card]) -> HostDevices {
    let addresses = |card: &Card| {
        card.functions
            .iter()
            .map(|function| function.address.clone())
            .collect()
    };
    HostDevices {
        cards: cards.iter().map(addresses).collect(),
        window_bytes: cards.iter().map(Card::window_bytes).sum(),
    }
}

pub(super) fn for_sandbox(cards: &[Card], memory_mib: u64) -> Option<Passthrough> {
    let functions = cards.iter().flat_map(|card| &card.functions);
    let functions =
        functions.filter_map(|function| Some((function.address.clone(), function.group?)));
    (!cards.is_empty()).then(|| Passthrough {
        functions: functions.collect(),
        locked_bytes: (memory_mib + LOCKED_EXTRA_MIB) << 20,
    })
}
