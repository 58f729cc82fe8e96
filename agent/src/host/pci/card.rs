//! Reads the PCI functions in sysfs, groups them into cards, and finds what keeps a card from a VM.

use std::collections::BTreeSet;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use nube_proto::v1::PciDevice;

pub const VFIO: &str = "vfio-pci";

const CLASS_DISPLAY: u32 = 0x03;
/// The classes of the chipset's and the processor's own parts: memory controllers, bridges, system
/// peripherals, signal processing and instrumentation.
const CLASSES_OF_BOARD: [u32; 5] = [0x05, 0x06, 0x08, 0x11, 0x13];
/// VFIO lets a PCI bridge stay with the host.
const SUBCLASS_PCI_BRIDGE: u32 = 0x0604;

/// The list of extended capabilities begins at this offset of the configuration space.
const EXTENDED_CAPABILITIES: u64 = 0x100;
/// No more fit into that space. The limit ends the search in a list that has a loop.
const EXTENDED_CAPABILITIES_MAX: usize = 480;
const CAPABILITY_SERIAL_NUMBER: u32 = 3;

#[derive(Debug, Clone)]
pub struct Function {
    pub address: String,
    pub group: Option<u32>,
    pub(super) path: PathBuf,
    pub(super) driver: Option<String>,
    model: String,
    /// The class, the subclass and the programming interface, one byte each.
    class: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    NoIommu,
    /// The address is that of the other device.
    SharedGroup(String),
    Driver {
        address: String,
        driver: String,
    },
    Console,
    NoReset,
    ResetFailed(String),
}

#[derive(Debug, Clone)]
pub struct Card {
    /// There is at least one, and they are in the order of their addresses.
    pub functions: Vec<Function>,
    pub(super) serial: String,
    pub(super) obstacle: Option<Obstacle>,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoIommu => write!(f, "the host has no IOMMU, or it is off"),
            Self::SharedGroup(other) => write!(f, "it shares its IOMMU group with {other}"),
            Self::Driver { address, driver } => {
                write!(f, "the host's driver `{driver}` has {address}")
            }
            Self::Console => write!(f, "it shows the host's console"),
            Self::NoReset => write!(f, "the kernel cannot reset it between two users"),
            Self::ResetFailed(cause) => write!(f, "its reset has failed: {cause}"),
        }
    }
}

impl Obstacle {
    fn advice(&self, card: &Card) -> String {
        let release = |address: &str| {
            format!(
                "if the host does not need it, install driverctl there, and run `driverctl set-override {address} {VFIO}`"
            )
        };
        match self {
            Self::NoIommu => "turn VT-d or AMD-Vi on in the firmware, add `intel_iommu=on` to the kernel's command line on Intel, and reboot".to_owned(),
            Self::SharedGroup(_) => "turn ACS on in the firmware, or move the card to a slot that is wired to the processor".to_owned(),
            Self::Driver { address, .. } => release(address),
            Self::Console => release(card.address()),
            Self::NoReset => "try a newer kernel or firmware, or another card".to_owned(),
            Self::ResetFailed(_) => "the agent keeps trying; if it stays, see `dmesg`, and power the host off and on".to_owned(),
        }
    }
}

impl Function {
    fn read(path: PathBuf) -> io::Result<Self> {
        let hex = |name| {
            Ok(fs::read_to_string(path.join(name))?
                .trim()
                .trim_start_matches("0x")
                .to_owned())
        };
        let last_part = |path: &Path| Some(path.file_name()?.to_string_lossy().into_owned());
        let link = |name| last_part(&path.join(name).read_link().ok()?);
        let ids = ["vendor", "device", "subsystem_vendor", "subsystem_device"]
            .into_iter()
            .map(hex);
        Ok(Self {
            address: last_part(&path).unwrap_or_default(),
            group: link("iommu_group").and_then(|number| number.parse().ok()),
            driver: link("driver"),
            model: ids.collect::<io::Result<Vec<_>>>()?.join(":"),
            class: u32::from_str_radix(&hex("class")?, 16).map_err(io::Error::other)?,
            path,
        })
    }

    fn slot(&self) -> &str {
        self.address.split('.').next().unwrap_or_default()
    }

    /// Returns the sum of the sizes of its memory windows.
    fn window_bytes(&self) -> u64 {
        let size = |line: &str| {
            let mut numbers = line
                .split(' ')
                .map(|number| u64::from_str_radix(number.trim_start_matches("0x"), 16).ok());
            let (start, end) = (numbers.next()??, numbers.next()??);
            end.checked_sub(start).filter(|_| end > 0)?.checked_add(1)
        };
        // The first six lines are its own windows. Without the file, the firmware keeps its default.
        let text = fs::read_to_string(self.path.join("resource")).unwrap_or_default();
        text.lines().take(6).filter_map(size).sum()
    }
}

/// Returns the cards of the host. A host without PCI has none.
pub fn list(directory: &Path) -> io::Result<Vec<Card>> {
    let mut functions = Vec::new();
    if directory.exists() {
        for entry in fs::read_dir(directory)? {
            match Function::read(entry?.path()) {
                // It has just been removed.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                function => functions.push(function?),
            }
        }
    }
    functions.retain(|function| function.class >> 8 != SUBCLASS_PCI_BRIDGE);
    functions.sort_by(|one, other| one.address.cmp(&other.address));

    let mut cards = Vec::<Card>::new();
    for function in &functions {
        let belongs = |card: &&mut Card| {
            let first = card.first();
            first.slot() == function.slot()
                && (first.group == function.group || first.class >> 16 == CLASS_DISPLAY)
        };
        match cards.iter_mut().find(belongs) {
            Some(card) => card.functions.push(function.clone()),
            None => cards.push(Card {
                functions: vec![function.clone()],
                serial: String::new(),
                obstacle: None,
            }),
        }
    }
    cards.retain(|card| !CLASSES_OF_BOARD.contains(&(card.first().class >> 16)));
    for card in &mut cards {
        card.obstacle = card.find_obstacle(&functions);
    }
    Ok(cards)
}

impl Card {
    fn first(&self) -> &Function {
        &self.functions[0]
    }

    pub fn address(&self) -> &str {
        &self.first().address
    }

    pub(super) fn model(&self) -> &str {
        &self.first().model
    }

    pub fn groups(&self) -> BTreeSet<u32> {
        self.functions
            .iter()
            .filter_map(|function| function.group)
            .collect()
    }

    pub fn window_bytes(&self) -> u64 {
        self.functions.iter().map(Function::window_bytes).sum()
    }

    fn find_obstacle(&self, all: &[Function]) -> Option<Obstacle> {
        let first = self.first();
        if self
            .functions
            .iter()
            .any(|function| function.group.is_none())
        {
            return Some(Obstacle::NoIommu);
        }
        let groups = self.groups();
        let is_own = |other: &Function| {
            self.functions
                .iter()
                .any(|own| own.address == other.address)
        };
        let is_in_group =
            |other: &&Function| other.group.is_some_and(|group| groups.contains(&group));
        if let Some(other) = all.iter().filter(is_in_group).find(|other| !is_own(other)) {
            return Some(Obstacle::SharedGroup(other.address.clone()));
        }
        for function in &self.functions {
            if let Some(driver) = function.driver.clone().filter(|driver| driver != VFIO) {
                return Some(Obstacle::Driver {
                    address: function.address.clone(),
                    driver,
                });
            }
        }
        // The firmware's frame buffer uses a card without being its driver.
        let is_boot_display =
            fs::read_to_string(first.path.join("boot_vga")).is_ok_and(|flag| flag.trim() == "1");
        if is_boot_display && first.driver.is_none() {
            return Some(Obstacle::Console);
        }
        (!first.path.join("reset").exists()).then_some(Obstacle::NoReset)
    }

    /// Returns its serial number, or nothing if it has none or does not answer.
    pub(super) fn read_serial(&self) -> String {
        let find = || {
            let config = fs::File::open(self.first().path.join("config")).ok()?;
            let word = |offset: u64| {
                let mut bytes = [0; 4];
                config
                    .read_exact_at(&mut bytes, offset)
                    .ok()
                    .map(|()| u32::from_le_bytes(bytes))
            };
            // A header has the capability's id in its low 16 bits, and the offset of the next
            // capability in its top 12.
            let mut offset = EXTENDED_CAPABILITIES;
            for _ in 0..EXTENDED_CAPABILITIES_MAX {
                let header = word(offset)?;
                if header & 0xffff == CAPABILITY_SERIAL_NUMBER {
                    return Some(u64::from(word(offset + 8)?) << 32 | u64::from(word(offset + 4)?));
                }
                offset =
                    Some(u64::from(header >> 20)).filter(|next| *next >= EXTENDED_CAPABILITIES)?;
            }
            None
        };
        let number = find().filter(|number| ![0, u64::MAX].contains(number));
        number.map_or(String::new(), |number| format!("{number:016x}"))
    }

    fn description(&self) -> String {
        let vendor = match self.model().split(':').next() {
            Some("10de") => "NVIDIA ",
            Some("1002" | "1022") => "AMD ",
            Some("8086") => "Intel ",
            _ => "",
        };
        let class = match self.first().class >> 16 {
            0x01 => "disk controller",
            0x02 => "network card",
            CLASS_DISPLAY => "GPU",
            0x04 => "sound or video card",
            0x0c => "USB or bus controller",
            0x12 => "accelerator",
            _ => "device",
        };
        match self.functions.len() {
            1 => format!("{vendor}{class}"),
            count => format!("{vendor}{class} with {count} functions"),
        }
    }

    pub(super) fn message(&self) -> PciDevice {
        PciDevice {
            address: self.address().to_owned(),
            model: self.model().to_owned(),
            serial: self.serial.clone(),
            description: self.description(),
            obstacle: self
                .obstacle
                .as_ref()
                .map(Obstacle::to_string)
                .unwrap_or_default(),
            advice: self
                .obstacle
                .as_ref()
                .map(|obstacle| obstacle.advice(self))
                .unwrap_or_default(),
            ..PciDevice::default()
        }
    }
}
