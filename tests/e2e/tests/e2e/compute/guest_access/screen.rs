//! A VM's screen, its CD drives and the rescue system.

mod bad_input;
mod installer;
mod rescue;

use anyhow::Result;
use nube_e2e::foreign::{self, Guest, WITH_TABLETS};
use nube_e2e::screen::{BLUE, Picture, Screen};
use nube_e2e::{ctl, refuses};
use nube_harness::foreign::{Loader, greeter_disc, small_disk};
use nube_harness::storage::as_root;
use nube_harness::{Cloud, Cloudctl, Size, shell};

const BOOT_ID: &str = "cat /proc/sys/kernel/random/boot_id";

fn cloud(nodes: u32) -> Result<Cloud> {
    Cloud::up(Size {
        controllers: 1,
        nodes,
    })
}

/// Imports an ISO that cannot boot, like a disc with drivers. Its file `name` holds its name.
fn data_disc(cloud: &Cloud, name: &str) -> Result<()> {
    let tree = cloud.scratch().join(name);
    std::fs::create_dir(&tree)?;
    std::fs::write(tree.join("name"), format!("{name}\n"))?;
    let iso = tree.with_extension("iso");
    shell(&format!(
        "xorriso -as mkisofs -quiet -R -o {iso:?} {tree:?}"
    ))?;
    foreign::import_disc(cloud, &iso, name)
}

/// Waits until `vm` can read exactly these data discs, in alphabetical order.
fn has_discs(cloud: &Cloud, names: &str) -> Result<()> {
    let read = "modprobe -a virtio_scsi sr_mod isofs; test -b /dev/sr1; mkdir -p /tmp/cd
        for drive in /dev/sr?; do
            mount -r -t iso9660 $drive /tmp/cd 2>/dev/null || continue
            cat /tmp/cd/name; umount /tmp/cd
        done | sort | xargs";
    cloud.until(&format!("the guest has the discs `{names}`"), || {
        let found = as_root(cloud, "vm", read)?;
        anyhow::ensure!(found == names, "it has `{found}`");
        Ok(())
    })
}

/// Types a command into the shell on the screen of `vm`, and checks that it ran as root. The first
/// line after a boot only opens that shell.
fn types(cloud: &Cloud, file: &str, mut enter: impl FnMut(&str) -> Result<()>) -> Result<()> {
    let owner = cloud.until(&format!("the typed command creates {file}"), || {
        enter(&format!("touch /tmp/{file}"))?;
        as_root(cloud, "vm", &format!("stat -c %u /tmp/{file}"))
    })?;
    assert_eq!(owner, "0");
    Ok(())
}

#[test]
#[ignore = "suite compute"]
fn a_small_vm_has_a_screen_a_cd_drive_a_tpm_and_a_rescue_system() -> Result<()> {
    let cloud = &cloud(1)?;
    ctl(cloud, "launch micro --name vm --cold --tpm on")?;
    as_root(cloud, "vm", "test -c /dev/tpm0")?;

    let mut screen = Screen::open(cloud, &["vm"])?;
    types(cloud, "typed", |line| screen.enter(line))?;
    assert!(!Picture::of(cloud, "vm")?.is_mostly(BLUE));
    as_root(cloud, "vm", r"printf '\033[44m\033[2J' >/dev/tty0")?;
    screen.wait_for(BLUE)?;
    assert!(Picture::of(cloud, "vm")?.is_mostly(BLUE));

    let file = cloud.scratch().join("vm.png");
    assert_eq!(
        cloud.json(&["screenshot", "vm", &file.to_string_lossy()])?["width"],
        720
    );

    data_disc(cloud, "drivers")?;
    ctl(cloud, "cd insert vm drivers")?;
    has_discs(cloud, "drivers")?;
    refuses(cloud, "image delete drivers", "vm")?;
    ctl(cloud, "cd eject vm")?;
    has_discs(cloud, "")?;
    ctl(cloud, "image delete drivers")?;

    as_root(cloud, "vm", "echo broken >/note; sync")?;
    ctl(cloud, "rescue vm")?;
    let repair = "set -e; test ! -e /note; mkdir /tmp/disk; mount /dev/vdb /tmp/disk
        sed -i s/broken/repaired/ /tmp/disk/note; umount /tmp/disk";
    cloud.ssh("vm", &[repair])?;
    ctl(cloud, "unrescue vm")?;
    assert_eq!(cloud.ssh("vm", &["cat /note"])?, "repaired");
    Ok(())
}

/// `web::screen` does the same with the virtio tablet.
#[test]
#[ignore = "suite compute"]
fn vncdotool_chooses_a_boot_entry_types_and_clicks() -> Result<()> {
    let cloud = &foreign::cloud(1)?;
    foreign::import(cloud, &small_disk(Loader::Menu, WITH_TABLETS)?, "menu")?;
    foreign::launch(cloud, "vm", "menu --disk-bus sata --network-card e1000e")?;
    let mut screen = Screen::open(cloud, &["vm"])?;
    screen.wait_for(BLUE)?;
    screen.vncdo(&["key", "down", "key", "enter"])?;
    let guest = Guest::booted(cloud, "vm")?;
    guest.run("grep entry=second /proc/cmdline")?;

    guest.wait_for("desktop", "QEMU QEMU USB Tablet")?;
    screen.enter("echo Answer $((6*7)) >/tmp/typed")?;
    guest.wait_for("cat /tmp/typed", "Answer 42")?;
    let picture = screen.capture()?;
    screen.click(picture.width / 4, picture.height * 3 / 4)?;
    guest.wait_for("last-click", "25 75")
}

#[test]
#[ignore = "suite compute"]
fn a_viewer_and_two_discs_stay_through_a_move_and_a_reboot() -> Result<()> {
    let cloud = &cloud(2)?;
    ctl(cloud, "launch micro --name vm --cold")?;
    data_disc(cloud, "one")?;
    data_disc(cloud, "two")?;
    refuses(cloud, "cd insert vm micro", "ISO")?;
    ctl(cloud, "cd insert vm one")?;
    ctl(cloud, "cd insert vm two")?;
    let mut screen = Screen::open(cloud, &["vm"])?;
    let mut viewer = screen.viewer()?;
    let mut check = |file: &str| {
        types(cloud, file, |line| viewer.enter(line))?;
        viewer.gets_picture()?;
        has_discs(cloud, "one two")
    };
    check("launched")?;
    foreign::move_away(cloud, "vm", &[])?;
    check("moved")?;
    ctl(cloud, "reboot vm --wait")?;
    check("rebooted")?;

    ctl(cloud, "cd eject vm --drive 1")?;
    has_discs(cloud, "two")?;
    ctl(cloud, "delete vm --wait")?;
    screen.failure()?;
    viewer.is_disconnected()?;
    ctl(cloud, "image delete two").map(drop)
}

#[test]
#[ignore = "suite compute"]
fn a_stopped_vm_takes_a_disc_and_boots_from_it_once() -> Result<()> {
    let cloud = &cloud(1)?;
    foreign::import_disc(cloud, &greeter_disc()?, "greeter")?;
    ctl(cloud, "launch micro --name vm --cold")?;
    ctl(cloud, "stop vm --wait")?;
    let error = Picture::of(cloud, "vm").expect_err("a stopped VM has no screen");
    assert!(error.to_string().contains("does not run"), "{error}");
    ctl(cloud, "cd insert vm greeter --drive 2")?;
    ctl(cloud, "cd boot vm --drive 2")?;
    foreign::prints(cloud, "vm", "booted-from-disc")?;
    Picture::of(cloud, "vm")?;

    // Only a new QEMU can load the kernel of `micro`.
    Screen::open(cloud, &["vm"])?.press_and_await("esc", || {
        cloud.until("the VM stops", || {
            anyhow::ensure!(cloud.json(&["show", "vm"])?["state"] == "INSTANCE_STATE_STOPPED");
            Ok(())
        })
    })?;
    ctl(cloud, "start vm --wait")?;
    cloud.ssh("vm", &[BOOT_ID])?;
    let drives = cloud.json(&["show", "vm"])?["cd_drives"].to_string();
    assert!(drives.contains("greeter"), "{drives}");
    Ok(())
}

#[test]
#[ignore = "suite compute"]
fn each_cd_controller_of_i440fx_boots_a_disc_and_then_the_disk() -> Result<()> {
    let cloud = &foreign::cloud(1)?;
    foreign::import(
        cloud,
        &small_disk(Loader::Bios, foreign::EVERY_DRIVER)?,
        "disk",
    )?;
    foreign::import_disc(cloud, &greeter_disc()?, "greeter")?;
    for (options, drivers) in [
        ("--os solaris", "ahci e1000"),
        (
            "--os windows --firmware bios --disk-bus ide",
            "ata_piix e1000e",
        ),
    ] {
        foreign::launch(cloud, "vm", &format!("disk {options}"))?;
        ctl(cloud, "cd insert vm greeter --drive 2")?;
        ctl(cloud, "cd boot vm --force")?;
        foreign::prints(cloud, "vm", "booted-from-disc")?;
        Screen::open(cloud, &["vm"])?.vncdo(&["key", "esc"])?;
        assert_eq!(Guest::booted(cloud, "vm")?.drivers()?, drivers);
        foreign::delete(cloud, "vm")?;
    }
    Ok(())
}
