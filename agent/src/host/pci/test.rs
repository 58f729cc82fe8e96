//! Tests on a folder that has the layout of sysfs.

use std::fs;
use std::os::unix::fs::symlink;

use super::*;

const GPU: &str = "0000:01:00.0";
const SOUND: &str = "0000:01:00.1";

struct Board {
    root: tempfile::TempDir,
    pci: Pci,
}

impl Board {
    /// Returns a board with a GPU and its sound function in two groups, behind a bridge.
    fn new() -> Self {
        let root = tempfile::tempdir().expect("the test set it up");
        for folder in ["sys/bus/pci/drivers/vfio-pci", "dev/vfio"] {
            fs::create_dir_all(root.path().join(folder)).expect("the test set it up");
        }
        let board = Self {
            pci: Pci::new(root.path()),
            root,
        };
        board.add("0000:00:01.0", 0x06_0400, 7);
        board.link("0000:00:01.0", "driver", "pcieport");
        board.add(GPU, 0x03_0000, 7);
        board.add(SOUND, 0x04_0300, 8);
        board
    }

    fn file(&self, address: &str, name: &str) -> PathBuf {
        self.root
            .path()
            .join("sys/bus/pci/devices")
            .join(address)
            .join(name)
    }

    fn link(&self, address: &str, name: &str, target: &str) {
        symlink(format!("../{target}"), self.file(address, name)).expect("the test set it up");
    }

    fn add(&self, address: &str, class: u32, group: u32) {
        fs::create_dir_all(self.file(address, "")).expect("the test set it up");
        for name in ["vendor", "device", "subsystem_vendor", "subsystem_device"] {
            fs::write(self.file(address, name), "0x10de\n").expect("the test set it up");
        }
        fs::write(self.file(address, "class"), format!("{class:#08x}\n"))
            .expect("the test set it up");
        fs::write(self.file(address, "reset"), "").expect("the test set it up");
        self.link(address, "iommu_group", &group.to_string());
        fs::write(self.pci.group_file(group), "").expect("the test set it up");
    }

    fn gpu(&self) -> PciDevice {
        self.pci
            .list()
            .expect("the test set it up")
            .into_iter()
            .find(|device| device.address == GPU)
            .expect("the test set it up")
    }

    fn hand_over(&self) -> io::Result<Card> {
        let PciDevice {
            address,
            model,
            serial,
            ..
        } = self.gpu();
        self.pci.hand_over(
            &PciSpec {
                address,
                model,
                serial,
            },
            rustix::process::getuid().as_raw(),
        )
    }

    fn was_reset(&self, address: &str) -> bool {
        fs::read_to_string(self.file(address, "reset")).is_ok_and(|text| text == "1")
    }
}

#[test]
fn a_gpu_is_handed_over_with_its_sound_function_after_a_reset() {
    let board = Board::new();
    // The first extended capability leads to the serial number at 0x140.
    let mut config = vec![0; 0x150];
    config[0x100..0x104].copy_from_slice(&0x1401_0001_u32.to_le_bytes());
    config[0x140..0x14c].copy_from_slice(&[3, 0, 1, 0, 1, 2, 3, 4, 5, 6, 7, 8]);
    fs::write(board.file(GPU, "config"), config).expect("the test set it up");
    fs::write(
        board.file(GPU, "resource"),
        "0x4000000000 0x47ffffffff 0x14220c\n0x0 0x0 0x0\n",
    )
    .expect("the test set it up");

    assert_eq!(board.pci.list().expect("the test set it up").len(), 1);
    assert_eq!(board.gpu().description, "NVIDIA GPU with 2 functions");
    assert_eq!(board.gpu().serial, "0807060504030201");
    let card = board.hand_over().expect("the test set it up");
    assert_eq!(Vec::from_iter(card.groups()), [7, 8]);
    assert_eq!(card.window_bytes(), 32 << 30);
    for address in [GPU, SOUND] {
        assert!(board.was_reset(address));
        assert_eq!(
            fs::read_to_string(board.file(address, "driver_override")).expect("the test set it up"),
            VFIO
        );
    }
}

#[test]
fn a_card_that_the_host_uses_or_cannot_isolate_is_explained_and_left_alone() {
    type Fault = fn(&Board);
    let faults: [(Fault, &str); 5] = [
        (
            |board| fs::remove_file(board.file(GPU, "iommu_group")).expect("the test set it up"),
            "no IOMMU",
        ),
        (
            |board| board.add("0000:02:00.0", 0x02_0000, 7),
            "group with 0000:02:00.0",
        ),
        (
            |board| board.link(SOUND, "driver", "snd_hda_intel"),
            "`snd_hda_intel` has 0000:01:00.1",
        ),
        (
            |board| fs::write(board.file(GPU, "boot_vga"), "1\n").expect("the test set it up"),
            "host's console",
        ),
        (
            |board| fs::remove_file(board.file(GPU, "reset")).expect("the test set it up"),
            "cannot reset",
        ),
    ];
    for (fault, words) in faults {
        let board = Board::new();
        fault(&board);
        assert!(board.gpu().obstacle.contains(words), "{:?}", board.gpu());
        assert!(
            board
                .hand_over()
                .expect_err("it is refused")
                .to_string()
                .contains(words)
        );
        assert!(!board.was_reset(SOUND) && !board.file(GPU, "driver_override").exists());
    }
}

#[test]
fn a_card_whose_reset_fails_gets_no_user_until_a_reset_succeeds() {
    let board = Board::new();
    fs::remove_file(board.file(GPU, "reset")).expect("the test set it up");
    fs::create_dir(board.file(GPU, "reset")).expect("the test set it up");
    assert!(
        board
            .hand_over()
            .expect_err("it is refused")
            .to_string()
            .contains("reset has failed")
    );
    assert!(board.gpu().obstacle.contains("reset has failed"));

    fs::remove_dir(board.file(GPU, "reset")).expect("the test set it up");
    fs::write(board.file(GPU, "reset"), "").expect("the test set it up");
    assert_eq!(board.gpu().obstacle, "");
    assert!(board.was_reset(GPU));
}
