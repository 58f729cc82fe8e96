//! The scenarios: from the package to running guests, on stock Debian hosts.

use anyhow::Result;
use nube_release_tests::programs::Programs;
use nube_stock_tests::checks::{
    apt, catalog, containers, data_disk, device, firewall, guests, hardening, init, join, moves,
    neighbor, power, proof, sleep, upkeep, uplink,
};
use nube_stock_tests::{Hardware, Host, Lan, Release, Scenario, VM, guide, outside};

const ONLINE: Hardware = Hardware {
    online: true,
    lan: None,
    clock_days_ahead: 0,
    has_spare_device: false,
};

#[test]
#[ignore = "CI"]
fn debian_12_follows_the_install_guide() -> Result<()> {
    let mut test = Scenario::start()?;
    let host = &mut debian_12(&mut test)?;
    first_instances(&mut test, host)?;
    test.check("NTP status", host, init::controller_only_reads_the_clock);
    test.finish()
}

#[test]
#[ignore = "suite stock"]
fn debian_12_publishes_a_name_on_port_443() -> Result<()> {
    let mut test = Scenario::start()?;
    let host = &mut debian_12(&mut test)?;
    test.require("guide: the first instances", host, guide::first_instances)?;
    test.require("an outside", host, outside::start)?;
    test.check(
        "name and console",
        host,
        uplink::name_and_console_share_port_443,
    );
    test.finish()
}

#[test]
#[ignore = "suite stock"]
fn debian_12_loses_its_data_disk_and_then_its_machine() -> Result<()> {
    let mut test = Scenario::start()?;
    let host = &mut debian_12(&mut test)?;
    test.require("guide: the first instances", host, guide::first_instances)?;
    test.require("backups", host, data_disk::back_up)?;
    test.require("no data disk", host, data_disk::disk_is_missing_at_one_boot)?;
    let new = &mut test.host("h2", Release::Debian12, Hardware::default())?;
    test.require("install", new, guide::install_package)?;
    test.require("another machine", new, |new| {
        data_disk::machine_is_replaced(host, new)
    })?;
    test.check("bill", new, guests::bill_is_exact);
    test.finish()
}

#[test]
#[ignore = "suite stock"]
fn two_projects_take_turns_at_a_device_under_kvm() -> Result<()> {
    let mut test = Scenario::start()?;
    let hardware = Hardware {
        has_spare_device: true,
        ..Hardware::default()
    };
    let host = &mut test.host("h1", Release::Debian12, hardware)?;
    test.require("copy the images", host, guide::seed_images)?;
    test.require("guide: the first host", host, guide::first_host)?;
    test.require("offer a device", host, device::is_offered)?;
    test.require("take turns", host, device::two_projects_take_turns)?;
    test.finish()
}

#[test]
#[ignore = "suite stock"]
fn a_running_vm_is_copied_under_kvm() -> Result<()> {
    let mut test = Scenario::start()?;
    let host = &mut debian_12(&mut test)?;
    test.require("guide: the first instances", host, guide::first_instances)?;
    test.check(
        "running copy",
        host,
        sleep::running_copy_has_its_own_identity,
    );
    test.finish()
}

#[test]
#[ignore = "suite stock"]
fn debian_12_is_a_good_neighbor() -> Result<()> {
    let mut test = Scenario::start()?;
    let host = &mut test.host("h1", Release::Debian12, ONLINE)?;
    test.require("copy the images", host, guide::seed_images)?;
    test.require("LXD", host, neighbor::start_lxd)?;
    test.require("a guest's life", host, |host| {
        neighbor::lxd_survives(host, neighbor::install_and_use)
    })?;
    test.check(
        "late address",
        host,
        neighbor::controller_waits_for_its_address,
    );
    test.require(
        "wrong clock",
        host,
        neighbor::cluster_starts_with_a_wrong_clock,
    )?;
    test.require("uninstall", host, |host| {
        neighbor::lxd_survives(host, neighbor::uninstall_leaves_only_other_programs)
    })?;
    test.finish()
}

/// One host serves all these checks, because its boot, the installation and the first guests cost
/// more than most of them.
#[test]
#[ignore = "suite stock"]
fn debian_12_survives_changes_and_serves_its_guests() -> Result<()> {
    let mut test = Scenario::start()?;
    let host = &mut debian_12(&mut test)?;
    first_instances(&mut test, host)?;
    slow_checks(&mut test, host);
    test.check("fast devices", host, guests::new_vm_has_fast_devices);
    test.check("second init", host, init::second_run_changes_nothing);
    test.check("nft flush", host, firewall::flush_keeps_the_host_closed);
    test.check("FORWARD DROP", host, firewall::forward_drop_is_diagnosed);
    test.require("public ports", host, uplink::add_suggested_ports)?;
    test.check("sleep and wake", host, sleep::vm_wakes_on_a_request);
    test.require("a VLAN", host, uplink::client_reaches_guest_in_vlan)?;
    test.check("port and IPv6", host, uplink::client_reaches_port_and_ipv6);
    test.require("start a mirror", host, catalog::start_mirror)?;
    test.require("image pull", host, catalog::pull_debian)?;
    test.check("cloud image", host, catalog::debian_boots_under_kvm);
    test.require("poweroff", host, |host| {
        power::shutdown_stops_guests_first(host, "poweroff")
    })?;
    test.finish()
}

#[test]
#[ignore = "suite stock"]
fn debian_13_follows_the_install_guide_and_builds_the_debian_image() -> Result<()> {
    let mut test = Scenario::start()?;
    let host = &mut test.host("h1", Release::Debian13, ONLINE)?;
    test.require("guide: the first host", host, guide::first_host)?;
    first_instances(&mut test, host)?;
    slow_checks(&mut test, host);
    test.check("Docker", host, firewall::works_beside_docker);
    test.check("ufw", host, firewall::works_beside_ufw);
    test.check("debian-12", host, guests::debian_builds_and_boots);
    test.finish()
}

#[test]
#[ignore = "suite stock"]
fn debian_12_moves_a_vm_live_under_kvm() -> Result<()> {
    live_move(Release::Debian12, Hardware::default())
}

#[test]
#[ignore = "suite stock"]
fn debian_13_moves_a_vm_live_under_kvm() -> Result<()> {
    live_move(Release::Debian13, ONLINE)
}

#[test]
#[ignore = "suite stock"]
fn the_proof_passes_under_kvm_and_names_three_faults() -> Result<()> {
    let mut test = Scenario::start()?;
    let host = &mut test.host("h1", Release::Debian12, Hardware::default())?;
    test.require("copy the images", host, guide::seed_images)?;
    test.require("install", host, guide::install_package)?;
    test.require("an outside", host, outside::start)?;
    test.require("two nodes with KVM", host, |host| {
        moves::diagnosed(host, moves::start_two_nodes)
    })?;
    test.check("the proof passes", host, proof::passes);
    test.check("three faults", host, proof::names_three_faults);
    test.finish()
}

#[test]
#[ignore = "suite stock"]
fn debian_12_runs_on_luks_and_beside_apparmor() -> Result<()> {
    let mut test = Scenario::start()?;
    let hardware = Hardware {
        has_spare_device: true,
        ..ONLINE
    };
    let host = &mut test.host("h1", Release::Debian12, hardware)?;
    test.require("encrypt the disk", host, hardening::encrypt_disk)?;
    test.require("copy the images", host, guide::seed_images)?;
    test.require("guide: the first host", host, guide::first_host)?;
    test.require("guide: the first instances", host, guide::first_instances)?;
    test.check(
        "AppArmor",
        host,
        hardening::tpm_works_with_the_manuals_rules,
    );
    test.check_boot(
        "reboot",
        host,
        hardening::data_is_encrypted_and_returns_after_a_reboot,
    );
    test.finish()
}

#[test]
#[ignore = "suite stock"]
fn apt_installs_the_last_release_and_upgrades_it() -> Result<()> {
    let release = Programs::release(apt::LAST_RELEASE)?;
    let mut test = Scenario::start()?;
    let host = &mut test.host("h1", Release::Debian12, ONLINE)?;
    test.require("guide: apt", host, |host| apt::install(host, &release))?;
    test.require("guide: the first instances", host, guide::first_instances)?;
    test.check("changed package", host, apt::a_changed_package_is_refused);
    test.check("upgrade", host, apt::the_upgrade_keeps_guests_running);
    test.check("bill", host, guests::bill_is_exact);
    test.finish()
}

fn live_move(release: Release, hardware: Hardware) -> Result<()> {
    let mut test = Scenario::start()?;
    let host = &mut test.host("h1", release, hardware)?;
    test.require("copy the images", host, guide::seed_images)?;
    test.require("install", host, guide::install_package)?;
    test.require("two nodes with KVM", host, |host| {
        moves::diagnosed(host, moves::start_two_nodes)
    })?;
    test.require("the hardware of Windows", host, |host| {
        moves::diagnosed(host, moves::windows_hardware_moves_live)
    })?;
    let workload = test.require("start the workload", host, |host| {
        moves::diagnosed(host, moves::start_workload)
    })?;
    test.require("live move", host, |host| {
        moves::diagnosed(host, moves::vm_moves_live)
    })?;
    test.require("nothing is lost", host, |host| {
        moves::diagnosed(host, |host| workload.finish(host))
    })?;
    test.finish()
}

/// One test, because each new cluster costs several minutes.
#[test]
#[ignore = "suite stock"]
fn a_cluster_survives_faults_and_grows() -> Result<()> {
    let mut test = Scenario::start()?;
    let [a, b] = Lan::pair()?;
    let on_lan = |lan, hardware| Hardware {
        lan: Some(lan),
        ..hardware
    };
    let h1 = &mut test.host("h1", Release::Debian13, on_lan(a, ONLINE))?;
    let command = &format!("cloudctl init --address {}", a.address());
    test.require("install on h1", h1, guide::install_package)?;
    test.check("taken port", h1, |h1| {
        init::taken_port_is_reported(h1, command)
    });
    test.check("interrupted init", h1, |h1| {
        init::interrupt_three_times(h1, command)
    });
    test.require("init finishes", h1, |h1| h1.run(command))?;
    first_instances(&mut test, h1)?;
    slow_checks(&mut test, h1);
    test.check("doctor --launch", h1, guests::doctor_launches_and_cleans_up);
    test.check(
        "snapshot, clone",
        h1,
        guests::snapshot_and_clone_keep_the_session,
    );
    test.check("container escapes", h1, containers::escapes_are_refused);
    test.check("container limits", h1, containers::limits_are_enforced);
    test.check_boot("reboot", h1, power::guests_survive_a_reboot);
    test.check_boot("power cut", h1, power::guests_survive_a_power_cut);
    test.check_boot("no KVM", h1, power::hardware_isolation_waits_for_kvm);
    let h2 = &mut test.host("h2", Release::Debian12, on_lan(b, Hardware::default()))?;
    second_host(&mut test, h1, h2)?;
    test.check("final bill", h1, guests::bill_is_exact);
    test.finish()
}

#[test]
#[ignore = "suite stock"]
fn a_roll_reboots_a_host_and_a_restore_brings_the_cluster_back() -> Result<()> {
    let mut test = Scenario::start()?;
    let [a, b] = Lan::pair()?;
    let on_lan = |lan| Hardware {
        lan: Some(lan),
        ..Hardware::default()
    };
    let h1 = &mut test.host("h1", Release::Debian12, on_lan(a))?;
    let h2 = &mut test.host("h2", Release::Debian12, on_lan(b))?;
    test.require("copy the images", h1, guide::seed_images)?;
    test.require("install on h1", h1, guide::install_package)?;
    test.require("install on h2", h2, guide::install_package)?;
    test.require("init", h1, |h1| {
        h1.run(&format!("cloudctl init --address {}", a.address()))
    })?;
    let line = test.require("node add", h1, |h1| join::line(h1, join::MORE_HOSTS))?;
    test.require("node joins", h2, |h2| join::host_joins(h1, h2, &line))?;
    test.require("a container on h2", h1, |h1| {
        upkeep::launch_on_second_host(h1)
    })?;
    test.check_boot("roll with a reboot", h2, |h2| upkeep::roll_reboots(h1, h2));
    test.check("restore", h2, |h2| {
        upkeep::cluster_is_restored(h1, h2, &a.address())
    });
    test.finish()
}

fn second_host(test: &mut Scenario, h1: &mut Host, h2: &mut Host) -> Result<()> {
    test.require("install on h2", h2, guide::install_package)?;
    let spent = test.require("node add", h1, |h1| join::line(h1, join::MORE_HOSTS))?;
    test.check("node joins", h2, |h2| join::host_joins(h1, h2, &spent));
    test.check("spent token", h2, |h2| {
        join::spent_token_is_refused(h2, &spent)
    });
    test.check("WireGuard", h2, |h2| {
        join::guests_ping_over_kernel_wireguard(h1, h2)
    });
    let old = test.require("cluster add", h1, |h1| {
        join::line(h1, join::MORE_CONTROLLERS)
    })?;
    test.check_boot("35 days off", h1, |h1| {
        power::cluster_returns_after_a_month(h1, h2)
    });
    test.check("expired token", h2, |h2| {
        join::expired_token_is_refused(h2, &old)
    });
    test.check("controller joins", h2, |h2| join::controller_joins(h1, h2));
    Ok(())
}

fn debian_12(test: &mut Scenario) -> Result<Host> {
    let mut host = test.host("h1", Release::Debian12, Hardware::default())?;
    test.require("copy the images", &mut host, guide::seed_images)?;
    test.require("guide: the first host", &mut host, guide::first_host)?;
    Ok(host)
}

/// The guide's first instances, and what must be true of them on every release.
fn first_instances(test: &mut Scenario, host: &mut Host) -> Result<()> {
    test.require("guide: the first instances", host, guide::first_instances)?;
    test.check("KVM", host, guests::vm_runs_under_kvm);
    test.check("vhost-net", host, guests::vm_uses_vhost_net);
    test.check("clock", host, |host| guests::clock_is_correct(host, VM));
    test.check("container memory", host, containers::memory_is_limited);
    test.require("start an outside server", host, outside::start)?;
    test.check("DNS and NAT", host, firewall::guests_reach_the_outside);
    test.check("bill", host, guests::bill_is_exact);
    Ok(())
}

fn slow_checks(test: &mut Scenario, host: &mut Host) {
    test.check("boot snapshot", host, guests::resumed_vm_has_correct_clock);
    test.check("idle VM", host, guests::idle_vm_leaves_qemu_asleep);
    test.check("doctor", host, guests::doctor_passes);
}
