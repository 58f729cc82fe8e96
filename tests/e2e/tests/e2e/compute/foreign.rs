//! Systems from other clouds and hypervisors import and launch without options, find their disk and
//! get a lease. Each has drivers only for the hardware that it came from.

mod buses;
pub mod catalog;
mod explained;
mod settings;
mod uefi;

use std::path::{Path, PathBuf};

use nube_e2e::foreign::{self, Guest, SATA, VIRTIO, export, hardware};
use nube_harness::foreign::{Loader, small_disk};

/// Packs a BIOS disk that has these `modules`, imports it and boots it. `chosen` is the start of
/// [`hardware`], and `drivers` are those that the guest then uses.
fn boots(
    modules: &str,
    pack: impl FnOnce(&Path, &Path) -> anyhow::Result<PathBuf>,
    chosen: &str,
    drivers: &str,
) -> anyhow::Result<()> {
    let disk = small_disk(Loader::Bios, modules)?;
    let cloud = foreign::cloud(1)?;
    let source = pack(&disk, &cloud.scratch().join("export"))?;
    let printed = foreign::import(&cloud, &source, "system")?.to_uppercase();
    for word in chosen.split([' ', '_']).take(2) {
        assert!(printed.contains(word), "{printed}");
    }
    let of_image = hardware(&cloud.json(&["image", "show", "system"])?)?;
    assert!(of_image.starts_with(chosen), "{of_image}");

    foreign::launch(&cloud, "vm", "system")?;
    assert_eq!(hardware(&cloud.json(&["show", "vm"])?)?, of_image);
    let guest = Guest::booted(&cloud, "vm")?;
    assert_eq!(guest.drivers()?, drivers);
    assert_eq!(disks(&guest)?.len(), 1, "the seed is not a disk");
    Ok(())
}

fn disks(guest: &Guest<'_>) -> anyhow::Result<Vec<String>> {
    let devices = guest.run("ls /sys/block")?;
    let disks = devices
        .split_whitespace()
        .filter(|name| name.starts_with("sd") || name.starts_with("vd"));
    Ok(disks.map(str::to_owned).collect())
}

#[test]
#[ignore = "suite compute"]
fn a_sata_disk_is_sda_in_ten_boots_and_no_sleep_state_is_offered() -> anyhow::Result<()> {
    let disk = small_disk(Loader::Bios, SATA)?;
    let cloud = foreign::cloud(1)?;
    let folder = export::vmware(&disk, &cloud.scratch().join("export"), export::VMX_SATA)?;
    foreign::import(&cloud, &folder, "system")?;
    foreign::launch(&cloud, "vm", "system")?;
    let mut guest = Guest::booted(&cloud, "vm")?;
    assert_eq!(
        guest.run("dmesg | grep -o 'supports S.*)'")?,
        "supports S0 S5)"
    );
    for _ in 1..10 {
        assert_eq!(disks(&guest)?, ["sda"]);
        cloud.ctl(&["reboot", "vm", "--force", "--wait"])?;
        guest = guest.next_boot()?;
    }
    assert_eq!(disks(&guest)?, ["sda"]);
    Ok(())
}

/// The guest's GRUB also needs a display adapter.
#[test]
#[ignore = "suite compute"]
fn a_vmware_folder_with_sata_and_e1000e_boots() -> anyhow::Result<()> {
    let pack = |disk: &Path, to: &Path| export::vmware(disk, to, export::VMX_SATA);
    boots(SATA, pack, "SATA E1000E", "ahci e1000e")
}

#[test]
#[ignore = "suite compute"]
fn a_bare_disk_with_a_graphical_grub_boots() -> anyhow::Result<()> {
    let bare = |disk: &Path, _: &Path| Ok(disk.to_owned());
    boots(VIRTIO, bare, "VIRTIO VIRTIO Q35", "virtio-pci virtio-pci")
}

#[test]
#[ignore = "suite compute"]
fn a_vmware_folder_with_pvscsi_and_vmxnet3_boots() -> anyhow::Result<()> {
    let pack = |disk: &Path, to: &Path| export::vmware(disk, to, export::VMX_PVSCSI);
    let modules = "vmw_pvscsi sd_mod vmxnet3";
    boots(modules, pack, "PVSCSI VMXNET3", "vmw_pvscsi vmxnet3")
}

#[test]
#[ignore = "suite compute"]
fn a_vmware_folder_with_lsi_sas_boots() -> anyhow::Result<()> {
    let pack = |disk: &Path, to: &Path| export::vmware(disk, to, export::VMX_LSI_SAS);
    let modules = "mptsas sd_mod e1000";
    boots(modules, pack, "LSI_SAS E1000", "mptsas e1000")
}

#[test]
#[ignore = "suite compute"]
fn a_virtualbox_ova_boots() -> anyhow::Result<()> {
    let modules = "ahci sd_mod e1000";
    boots(modules, export::virtualbox, "SATA E1000", "ahci e1000")
}

#[test]
#[ignore = "suite compute"]
fn an_xva_with_ide_drivers_boots() -> anyhow::Result<()> {
    let modules = "ata_piix sd_mod e1000";
    boots(modules, export::xen, "IDE E1000 I440FX", "ata_piix e1000")
}
