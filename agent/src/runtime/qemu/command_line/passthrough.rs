//! The host's PCI devices that a VM gets. Each card has a root port of its own, and keeps its functions
//! together in one slot, as the drivers of GPUs expect.

use nube_types::hardware::Accelerator;
use serde_json::json;

use super::line::Line;
use crate::sandbox::jail::PCI_FUNCTIONS;

/// The root ports are the functions of this slot.
const PORT_SLOT: usize = 29;
/// The numbers below belong to the ports of the volumes.
const FIRST_CHASSIS: usize = 16;
/// The default size of UEFI's window for devices above 4 GiB. Large GPUs do not fit into it.
const WINDOW_MIB_DEFAULT: u64 = 32 << 10;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HostDevices {
    /// The addresses of each card's functions, as the host's sysfs names them.
    pub cards: Vec<Vec<String>>,
    /// The sum of the sizes of their memory windows.
    pub window_bytes: u64,
}

pub(super) fn add(line: &mut Line, devices: &HostDevices, accelerator: Accelerator) {
    for (number, functions) in devices.cards.iter().enumerate() {
        let port = format!("card{number}");
        line.device(&json!({
            "driver": "pcie-root-port", "id": port, "bus": "pcie.0", "chassis": FIRST_CHASSIS + number,
            "addr": format!("{PORT_SLOT:x}.{number}"), "multifunction": number == 0,
        }));
        for (function, address) in functions.iter().enumerate() {
            line.device(&json!({
                "driver": "vfio-pci", "sysfsdev": format!("{PCI_FUNCTIONS}/{address}"), "bus": port,
                "addr": format!("0.{function}"), "multifunction": function == 0 && functions.len() > 1,
            }));
        }
    }
    // Each window is aligned to its own size, which can double the space that they take.
    let window_mib = (2 * devices.window_bytes.div_ceil(1 << 20)).next_power_of_two();
    if window_mib > WINDOW_MIB_DEFAULT {
        line.pair(
            "-fw_cfg",
            format!("name=opt/ovmf/X-PciMmio64Mb,string={window_mib}"),
        );
        if accelerator == Accelerator::Kvm {
            line.pair("-global", "x86_64-cpu.host-phys-bits=on");
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    fn arguments(window_bytes: u64) -> String {
        let cards = vec![vec!["0000:01:00.0".to_owned(), "0000:01:00.1".to_owned()]];
        let mut line = Line::default();
        add(
            &mut line,
            &HostDevices {
                cards,
                window_bytes,
            },
            Accelerator::Kvm,
        );
        line.0.join(" ".as_ref()).into_string().expect("it is text")
    }

    #[test]
    fn only_a_large_card_gets_a_larger_window() {
        assert_eq!(arguments(256 << 20).matches(r#""bus":"card0""#).count(), 2);
        assert!(!arguments(256 << 20).contains("X-PciMmio64Mb"));
        assert!(arguments((32 << 30) + (48 << 20)).contains("X-PciMmio64Mb,string=131072"));
    }
}
