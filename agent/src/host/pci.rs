//! The host's PCI devices, as sysfs shows them, and their handover to a VM through `vfio-pci`.
//!
//! A *card* is what a VM gets as one: the functions of one slot that share an IOMMU group, and all
//! functions of a GPU's slot, such as its sound. No function is ever taken from a driver of the host.

mod card;
#[cfg(test)]
mod test;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Mutex;

use nube_proto::v1::PciDevice;

pub use self::card::Card;
use self::card::{Function, Obstacle, VFIO};
use super::{lock, tool};

/// A device of the host that a VM gets. Its fields are only compared with what the host has.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct PciSpec {
    pub address: String,
    pub model: String,
    /// If it is empty, any device of that model at that address will do.
    pub serial: String,
}

#[derive(Debug)]
pub struct Pci {
    /// This is `/`, except in tests.
    root: PathBuf,
    /// Its lock also keeps a listing from seeing a card during its reset.
    history: Mutex<History>,
}

#[derive(Debug, Default)]
struct History {
    /// The serial number of each address and model. Reading it again would disturb a VM's card.
    serials: BTreeMap<(String, String), String>,
    /// The cause for each card whose last reset has failed.
    failed_resets: BTreeMap<String, String>,
}

impl Pci {
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self {
            root: root.into(),
            history: Mutex::default(),
        }
    }

    fn cards(&self, history: &mut History) -> io::Result<Vec<Card>> {
        let mut cards = card::list(&self.root.join("sys/bus/pci/devices"))?;
        for card in &mut cards {
            let key = (card.address().to_owned(), card.model().to_owned());
            card.serial = history
                .serials
                .entry(key)
                .or_insert_with(|| card.read_serial())
                .clone();
            if let Some(cause) = history.failed_resets.get(card.address()) {
                card.obstacle
                    .get_or_insert(Obstacle::ResetFailed(cause.clone()));
            }
        }
        Ok(cards)
    }

    /// Lists the cards, after another attempt at each reset that has failed. It blocks.
    pub fn list(&self) -> io::Result<Vec<PciDevice>> {
        let mut history = lock(&self.history);
        let mut cards = self.cards(&mut history)?;
        for card in &mut cards {
            if matches!(card.obstacle, Some(Obstacle::ResetFailed(_)))
                && self.reset(card, &mut history).is_ok()
            {
                card.obstacle = None;
            }
        }
        Ok(cards.iter().map(Card::message).collect())
    }

    /// Resets a card, and lets this user open it. It blocks.
    pub fn hand_over(&self, wanted: &PciSpec, uid: u32) -> io::Result<Card> {
        let refuse =
            |why: &str| io::Error::other(format!("its device cannot be used, because {why}"));
        let mut history = lock(&self.history);
        let is_wanted = |card: &Card| {
            card.address() == wanted.address
                && card.model() == wanted.model
                && (wanted.serial.is_empty() || card.serial == wanted.serial)
        };
        let card = self.cards(&mut history)?.into_iter().find(is_wanted);
        let card = card.ok_or_else(|| refuse("it has vanished from its host"))?;
        if let Some(obstacle) = &card.obstacle {
            return Err(refuse(&obstacle.to_string()));
        }
        card.functions
            .iter()
            .try_for_each(|function| self.bind(function))?;
        self.reset(&card, &mut history)
            .map_err(|error| refuse(&error.to_string()))?;
        for group in card.groups() {
            std::os::unix::fs::chown(self.group_file(group), Some(uid), Some(uid))?;
        }
        Ok(card)
    }

    fn group_file(&self, group: u32) -> PathBuf {
        self.root.join(format!("dev/vfio/{group}"))
    }

    fn bind(&self, function: &Function) -> io::Result<()> {
        if function.driver.as_deref() == Some(VFIO) {
            return Ok(());
        }
        let bus = self.root.join("sys/bus/pci");
        if !bus.join("drivers").join(VFIO).exists() {
            tool::run("/usr/sbin/modprobe", &["-a", VFIO, "vfio_iommu_type1"], "")?;
        }
        std::fs::write(function.path.join("driver_override"), VFIO)?;
        std::fs::write(bus.join("drivers_probe"), &function.address)
    }

    /// Resets a card while it holds the card's groups open. The kernel lets only one process open
    /// a group, so no card is reset under a running VM.
    fn reset(&self, card: &Card, history: &mut History) -> io::Result<()> {
        let open = |group| std::fs::File::open(self.group_file(group));
        let _groups = match card
            .groups()
            .into_iter()
            .map(open)
            .collect::<io::Result<Vec<_>>>()
        {
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                return Err(io::Error::other("another process has it"));
            }
            groups => groups?,
        };
        let files = card
            .functions
            .iter()
            .map(|function| function.path.join("reset"));
        let result = files
            .filter(|file| file.exists())
            .try_for_each(|file| std::fs::write(file, "1"));
        match result {
            Ok(()) => drop(history.failed_resets.remove(card.address())),
            Err(error) => {
                history
                    .failed_resets
                    .insert(card.address().to_owned(), error.to_string());
                return Err(io::Error::other(
                    Obstacle::ResetFailed(error.to_string()).to_string(),
                ));
            }
        }
        Ok(())
    }
}
