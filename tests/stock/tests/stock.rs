//! The scenarios: from the package to running guests, on stock Debian hosts.

use anyhow::Result;
use nube_stock_tests::checks::{containers, firewall, guests, init, join, power};
use nube_stock_tests::{Hardware, Host, Lan, Release, Scenario, VM, guide, outside};

const ONLINE: Hardware = Hardware {
    online: true,
    lan: None,
    clock_days_ahead: 0,
};

#[test]
fn debian_12_follows_the_install_guide() -> Result<()> {
    let mut test = Scenario::start()?;
    let host = &mut test.host("h1", Release::Debian12, Hardware::default())?;
    test.require("copy the images", host, guide::seed_images)?;
    test.require("guide: the first host", host, guide::first_host)?;
    first_instances(&mut test, host)?;
    test.check("second init", host, init::second_run_changes_nothing);
    test.check("nft flush", host, firewall::flush_keeps_the_host_closed);
    test.check("FORWARD DROP", host, firewall::forward_drop_is_diagnosed);
    test.require("poweroff", host, |host| {
        power::shutdown_stops_guests_first(host, "poweroff")
    })?;
    test.finish()
}

#[test]
#[ignore = "long: builds every image under emulation"]
fn debian_13_builds_images_and_runs_guests() -> Result<()> {
    let mut test = Scenario::start()?;
    let host = &mut test.host("h1", Release::Debian13, ONLINE)?;
    test.require("guide: the first host", host, guide::first_host)?;
    first_instances(&mut test, host)?;
    test.check(
        "doctor --launch",
        host,
        guests::doctor_launches_and_cleans_up,
    );
    test.check(
        "snapshot, clone",
        host,
        guests::snapshot_and_clone_keep_the_session,
    );
    test.check("container escapes", host, containers::escapes_are_refused);
    test.check("container limits", host, containers::limits_are_enforced);
    test.check("Docker", host, firewall::works_beside_docker);
    test.check("ufw", host, firewall::works_beside_ufw);
    test.check("debian-12", host, guests::debian_builds_and_boots);
    test.check("final bill", host, guests::bill_is_exact);
    test.finish()
}

#[test]
#[ignore = "long: boots a host four times"]
fn a_host_survives_reboots_and_the_loss_of_kvm() -> Result<()> {
    let mut test = Scenario::start()?;
    let host = &mut test.host("h1", Release::Debian12, ONLINE)?;
    test.require("guide: the first host", host, guide::first_host)?;
    test.require("guide: the first instances", host, guide::first_instances)?;
    test.require("reboot", host, power::guests_survive_a_reboot)?;
    test.require("power cut", host, power::guests_survive_a_power_cut)?;
    test.require("no KVM", host, power::hardware_isolation_waits_for_kvm)?;
    test.check("bill", host, guests::bill_is_exact);
    test.finish()
}

#[test]
#[ignore = "long: runs two hosts"]
fn two_hosts_form_a_cluster() -> Result<()> {
    let mut test = Scenario::start()?;
    let [a, b] = Lan::pair()?;
    let on_lan = |lan| Hardware {
        lan: Some(lan),
        ..ONLINE
    };
    let h1 = &mut test.host("h1", Release::Debian12, on_lan(a))?;
    let command = &format!("cloudctl init --address {}", a.address());
    test.require("install on h1", h1, guide::install_package)?;
    test.check("taken port", h1, |h1| {
        init::taken_port_is_reported(h1, command)
    });
    test.require("interrupted init", h1, |h1| {
        init::interrupted_runs_are_finished(h1, command)
    })?;
    test.require("guide: the first instances", h1, guide::first_instances)?;

    let h2 = &mut test.host("h2", Release::Debian12, on_lan(b))?;
    test.require("install on h2", h2, guide::install_package)?;
    let spent = test.require("node add", h1, |h1| join::line(h1, join::MORE_HOSTS))?;
    test.require("node joins", h2, |h2| join::host_joins(h1, h2, &spent))?;
    test.check("spent token", h2, |h2| {
        join::spent_token_is_refused(h2, &spent)
    });
    test.check("WireGuard", h2, |h2| {
        join::guests_ping_over_kernel_wireguard(h1, h2)
    });

    let old = test.require("cluster add", h1, |h1| {
        join::line(h1, join::MORE_CONTROLLERS)
    })?;
    test.require("35 days off", h2, |h2| {
        power::cluster_returns_after_a_month(h1, h2)
    })?;
    test.check("expired token", h2, |h2| {
        join::expired_token_is_refused(h2, &old)
    });
    test.check("controller joins", h2, |h2| join::controller_joins(h1, h2));
    test.check("bill", h1, guests::bill_is_exact);
    test.finish()
}

/// The guide's first instances, and what must be true of them on every release.
fn first_instances(test: &mut Scenario, host: &mut Host) -> Result<()> {
    test.require("guide: the first instances", host, guide::first_instances)?;
    test.check("KVM", host, guests::vm_runs_under_kvm);
    test.check("vhost-net", host, guests::vm_uses_vhost_net);
    test.check("clock", host, |host| guests::clock_is_correct(host, VM));
    test.check("boot snapshot", host, guests::resumed_vm_has_correct_clock);
    test.check("container memory", host, containers::memory_is_limited);
    test.require("start an outside server", host, outside::start)?;
    test.check("DNS and NAT", host, firewall::guests_reach_the_outside);
    test.check("doctor", host, guests::doctor_passes);
    test.check("bill", host, guests::bill_is_exact);
    Ok(())
}
