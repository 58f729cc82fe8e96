//! VMs under KVM, `doctor` and the bill.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::{self, VM};
use crate::host::Host;
use crate::outside;
use crate::process::eventually;

const CLOCK_TOLERANCE_S: i64 = 2;
const CORRECTION_LIMIT: Duration = Duration::from_secs(150);
/// mmdebstrap and a full Debian boot, both under emulation.
const DEBIAN_LIMIT: Duration = Duration::from_secs(3 * 3600);

pub fn vm_runs_under_kvm(host: &Host) -> Result<()> {
    cluster::wait_for_nodes(host, 1, "kvm")?;
    let table = host.run("cloudctl node list")?;
    ensure!(table.contains("kvm"), "{table}");
    cluster::expect_kvm_guest(host, VM)
}

pub fn vm_uses_vhost_net(host: &Host) -> Result<()> {
    let cgroup = cluster::cgroup(host, VM)?;
    let files = cluster::open_files(host, &cgroup)?;
    ensure!(files.contains("/dev/vhost-net"), "QEMU's files:\n{files}");
    // QEMU falls back to its own virtio-net if vhost does not start. The worker is a
    // kernel thread up to Linux 6.3 and a thread of QEMU after that.
    let threads = host.run(&format!(
        "for id in $(cat {cgroup}/cgroup.threads); do cat /proc/$id/comm || true; done"
    ))?;
    ensure!(threads.contains("vhost-"), "threads:\n{threads}");
    Ok(())
}

/// No device's timer runs in QEMU. One at the guest's tick rate would wake it 250 times a second.
pub fn idle_vm_leaves_qemu_asleep(host: &Host) -> Result<()> {
    let pattern = cluster::field(host, VM, "id")?.replacen('i', "[i]", 1);
    let rate = host.run(&format!(
        "pid=$(pgrep -f guest={pattern})
         wakeups() {{ awk '/^voluntary/ {{ print $2 }}' /proc/$pid/status; }}
         SECONDS=0; before=$(wakeups); sleep 5; echo $((($(wakeups) - before) / SECONDS))"
    ))?;
    ensure!(rate.parse::<u32>()? < 50, "{rate} wakeups a second");
    Ok(())
}

pub fn new_vm_has_fast_devices(host: &Host) -> Result<()> {
    let script = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("fast-guest.sh");
    host.upload(&script, "fast-guest.sh")?;
    host.run("cloudctl type create m1.two --vcpus 2 --memory 256M --disk 1G --price 0.01")?;
    host.run("cloudctl launch micro --name fast --type m1.two --cold")?;
    let cgroup = cluster::cgroup(host, "fast")?;
    let files = cluster::open_files(host, &cgroup)?;
    ensure!(
        files.matches("/dev/vhost-net").count() == 2,
        "QEMU's files:\n{files}"
    );
    host.run(&format!(
        "bash fast-guest.sh $(pgrep -f guest={}) cloudctl ssh fast --",
        cluster::field(host, "fast", "id")?.replacen('i', "[i]", 1)
    ))?;
    host.run("cloudctl delete fast").map(drop)
}

pub fn clock_is_correct(host: &Host, instance: &str) -> Result<()> {
    // The first exchange absorbs the login, so the second brackets the guest's reading
    // closely. A slow host widens the bracket and cannot fail the check.
    let times = host.run(&format!(
        "coproc cloudctl ssh {instance} -- 'for n in 1 2; do read x; date +%s; done; read x'
         ask() {{ echo >&${{COPROC[1]}}; read guest <&${{COPROC[0]}}; }}
         ask; before=$EPOCHSECONDS; ask; echo $before $guest $EPOCHSECONDS
         echo >&${{COPROC[1]}}; wait"
    ))?;
    let numbers = times.split_whitespace().map(str::parse);
    let numbers: Vec<i64> = numbers.collect::<Result<_, _>>().context(times.clone())?;
    let &[before, guest, after] = numbers.as_slice() else {
        anyhow::bail!("expected three times: {times}");
    };
    ensure!(
        (before - CLOCK_TOLERANCE_S..=after + CLOCK_TOLERANCE_S).contains(&guest),
        "{instance} read {guest} between the host's {before} and {after}"
    );
    Ok(())
}

pub fn resumed_vm_has_correct_clock(host: &Host) -> Result<()> {
    // The builder gets only idle CPU time, which frequent searches would take.
    host.run("until find /var/lib/nube* -name '*.moment' | grep .; do sleep 10; done")?;
    host.run("cloudctl launch micro --name resumed")?;
    let stage = cluster::field(host, "resumed", "stage")?;
    ensure!(
        stage == "INSTANCE_STAGE_CONTINUED",
        "the second VM did not resume from the boot snapshot: {stage}"
    );
    cluster::expect_kvm_guest(host, "resumed")?;
    // The agent corrects the clock once the guest agent has started.
    let corrected = eventually("the clock is corrected", CORRECTION_LIMIT, || {
        clock_is_correct(host, "resumed")
    });
    // It holds one of the host's four vCPUs until it is gone, and `doctor --launch` needs two.
    host.run("cloudctl delete resumed --wait")?;
    corrected
}

pub fn doctor_passes(host: &Host) -> Result<()> {
    // Its 3 s limit for a controller's answer can pass while an emulated host is busy.
    host.wait_for("cloudctl doctor").map(drop)
}

pub fn doctor_launches_and_cleans_up(host: &Host) -> Result<()> {
    let names = || -> Result<Vec<String>> {
        let list = host.json("list")?;
        let instances = list["instances"].as_array().context("no instances")?;
        let wanted = instances
            .iter()
            .filter(|instance| instance["desired_state"] != "DESIRED_STATE_DELETED");
        Ok(wanted
            .map(|instance| instance["name"].to_string())
            .collect())
    };
    let before = names()?;
    let doctor = format!(
        "cloudctl doctor --launch --probe {}:{}",
        outside::NAME,
        outside::PORT
    );
    println!("{}", host.run(&doctor)?);
    let after = names()?;
    ensure!(after == before, "instances: {before:?}, then {after:?}");
    Ok(())
}

pub fn bill_is_exact(host: &Host) -> Result<()> {
    let report = host.run("cloudctl bill verify")?;
    ensure!(report.lines().last() == Some("exact"), "{report}");
    Ok(())
}

pub fn snapshot_and_clone_keep_the_session(host: &Host) -> Result<()> {
    let sessions = || host.run("journalctl -b -o cat -u cloud-agent | grep 'session is open'");
    let before = sessions()?;
    cluster::ssh(host, VM, "echo original > /srv/copied")?;
    host.run(&format!("cloudctl snapshot create kept --from {VM}"))?;
    host.run(&format!("cloudctl clone {VM} copy"))?;
    cluster::wait_for_login(host, "copy")?;
    cluster::expect_kvm_guest(host, "copy")?;
    let content = cluster::ssh(host, "copy", "cat /srv/copied")?;
    ensure!(content == "original", "the clone's file holds {content:?}");
    host.run("cloudctl delete copy")?;
    let after = sessions()?;
    ensure!(after == before, "the agent reconnected:\n{after}");
    Ok(())
}

pub fn debian_builds_and_boots(host: &Host) -> Result<()> {
    let script = "cloudctl image build debian-12
                  cloudctl launch debian-12 --name deb --wait running --wait-timeout 1800
                  until cloudctl ssh deb -- true; do sleep 20; done";
    host.try_run_for(script, DEBIAN_LIMIT)?.success()?;
    let system = cluster::ssh(host, "deb", "cat /etc/debian_version; systemd-detect-virt")?;
    ensure!(
        system.starts_with("12.") && system.ends_with("kvm"),
        "{system}"
    );
    host.run("cloudctl delete deb").map(drop)
}
