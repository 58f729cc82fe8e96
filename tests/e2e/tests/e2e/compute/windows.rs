//! The hardware of `--os windows`, tested with Debian's signed boot chain.

mod config_drive;
mod tpm;

use anyhow::Result;
use nube_e2e::ctl;
use nube_e2e::foreign::{self, Guest, SATA};
use nube_e2e::screen::Screen;
use nube_harness::Cloud;
use nube_harness::foreign::{Loader, signed_media, small_disk};

const CERTIFICATES: [(&str, &str); 6] = [
    ("KEK", "Microsoft Corporation KEK CA 2011"),
    ("KEK", "Microsoft Corporation KEK 2K CA 2023"),
    ("db", "Microsoft Windows Production PCA 2011"),
    ("db", "Microsoft Corporation UEFI CA 2011"),
    ("db", "Windows UEFI CA 2023"),
    ("db", "Microsoft UEFI CA 2023"),
];

/// A cluster with the image `signed`.
fn cloud(nodes: u32) -> Result<Cloud> {
    let disk = signed_media()?.join("disk.raw");
    let cloud = foreign::cloud(nodes)?;
    foreign::import(&cloud, &disk, "signed")?;
    Ok(cloud)
}

fn has_secure_boot(guest: &Guest<'_>) -> Result<bool> {
    Ok(guest.run("dmesg")?.contains("Secure boot enabled"))
}

#[test]
#[ignore = "suite compute"]
fn a_signed_disc_and_a_signed_disk_boot_with_secure_boot_and_a_tpm() -> Result<()> {
    let cloud = &cloud(1)?;
    foreign::import_disc(cloud, &signed_media()?.join("disc.iso"), "disc")?;
    foreign::launch(cloud, "vm", "signed --os windows")?;
    let guest = Guest::booted(cloud, "vm")?;
    assert_eq!(guest.drivers()?, "ahci e1000e");
    assert!(has_secure_boot(&guest)?);
    assert_eq!(guest.run("cat /sys/class/tpm/tpm0/tpm_version_major")?, "2");
    guest.run("grep -i VM_GEN_COUNTER /sys/bus/acpi/devices/*/modalias")?;
    guest.run("mkdir /vars; mount -t efivarfs vars /vars")?;
    for (variable, name) in CERTIFICATES {
        guest.run(&format!("strings /vars/{variable}-* | grep '{name}'"))?;
    }

    ctl(cloud, "cd insert vm disc")?;
    ctl(cloud, "cd boot vm")?;
    foreign::prints(cloud, "vm", "booted-from-disc")?;
    Screen::open(cloud, &["vm"])?.vncdo(&["key", "esc"])?;
    assert!(has_secure_boot(&guest.next_boot()?)?);
    Ok(())
}

#[test]
#[ignore = "suite compute"]
fn an_unsigned_loader_starts_only_without_secure_boot() -> Result<()> {
    let cloud = &foreign::cloud(1)?;
    foreign::import(cloud, &small_disk(Loader::Uefi, SATA)?, "unsigned")?;
    foreign::launch(cloud, "vm", "unsigned --os windows")?;
    foreign::prints(cloud, "vm", "Access Denied")?;
    ctl(cloud, "stop vm --force --wait")?;
    ctl(cloud, "update vm --secure-boot off")?;
    ctl(cloud, "start vm --wait")?;
    let guest = Guest::booted(cloud, "vm")?;
    guest.run("test -d /sys/firmware/efi")?;
    assert!(!has_secure_boot(&guest)?);
    Ok(())
}
