//! When a VM does not come up, `launch` and `why` say how far it got.

use std::fs;
use std::thread;

use nube_e2e::foreign::{self, SATA, refused};
use nube_harness::foreign::{Loader, small_disk};
use nube_harness::{Cloud, Cloudctl, eventually};

/// Each boot state, without its prefix, and how it is explained.
const EXPLANATIONS: [(&str, &str); 4] = [
    ("NO_BOOTABLE_DISK", "no bootable disk"),
    ("FIRMWARE", "runs the firmware"),
    ("NO_DHCP", "no DHCP request"),
    ("NO_CLOUD_INIT", "no sign of cloud-init"),
];

/// Checks that `why` reports `state` and gives no other explanation.
fn check_why(cloud: &Cloud, name: &str, state: &str) -> anyhow::Result<()> {
    cloud.until(&format!("{name} is in the boot state {state}"), || {
        let found = &cloud.json(&["why", name])?["instance"]["boot_state"];
        anyhow::ensure!(*found == format!("BOOT_STATE_{state}"), "{found}");
        Ok(())
    })?;
    let said = cloud.ctl(&["why", name])?;
    for (other, text) in EXPLANATIONS {
        assert_eq!(said.contains(text), other == state, "{name}: {said}");
    }
    Ok(())
}

/// Launches two VMs side by side, with these arguments, and lets `launch` give up on both.
fn wait_in_vain(cloud: &Cloud, cases: [(&str, (&str, &str)); 2]) -> anyhow::Result<()> {
    let check = |(arguments, (state, text)): (&str, (&str, &str))| {
        let name = state.to_lowercase().replace('_', "-");
        let mut launch = vec!["launch", "--name", &name, "--wait-timeout=40"];
        launch.extend(arguments.split(' '));
        refused(&cloud.try_ctl(&launch)?, text)?;
        check_why(cloud, &name, state)?;
        foreign::delete(cloud, &name)
    };
    thread::scope(|scope| {
        let other = scope.spawn(|| check(cases[0]));
        let own = check(cases[1]);
        other.join().expect("its checks hold").and(own)
    })
}

#[test]
#[ignore = "suite compute"]
fn launch_and_why_report_how_far_a_boot_got() -> anyhow::Result<()> {
    let cloud = &foreign::cloud(1)?;
    // `int 18h` returns to the BIOS, as an MBR does that finds no active partition.
    let mut sectors = vec![0; 1 << 20];
    sectors[..2].copy_from_slice(&[0xcd, 0x18]);
    sectors[510..512].copy_from_slice(&[0x55, 0xaa]);
    let empty = cloud.scratch().join("empty.raw");
    fs::write(&empty, sectors)?;
    let mut import = cloud.command(&["image", "import", "--name=empty", "--user=root"])?;
    nube_harness::run(import.arg(empty))?.ok()?;
    foreign::import(cloud, &small_disk(Loader::Menu, SATA)?, "menu")?;
    foreign::import(cloud, &small_disk(Loader::Bios, SATA)?, "system")?;

    let [no_disk, firmware, no_dhcp, no_cloud_init] = EXPLANATIONS;
    wait_in_vain(cloud, [("empty", no_disk), ("menu", firmware)])?;
    // These VMs boot for longer than a launch should wait here. The system has no driver for
    // VMXNET3.
    for (card, last_line, (state, _)) in [
        ("vmxnet3", "foreign: disk on", no_dhcp),
        ("e1000e", "foreign: lease of", no_cloud_init),
    ] {
        foreign::launch(
            cloud,
            card,
            &format!("system --disk-bus sata --network-card {card}"),
        )?;
        eventually(last_line, foreign::BOOT_LIMIT, || {
            let log = cloud.ctl(&["logs", card])?;
            anyhow::ensure!(log.contains(last_line), "{log}");
            Ok(())
        })?;
        check_why(cloud, card, state)?;
        foreign::delete(cloud, card)?;
    }

    cloud.import("micro")?;
    cloud.ctl(&["launch", "micro", "--name", "control", "--cold"])?;
    check_why(cloud, "control", "UP")
}
