//! A live move under KVM, between the two nodes of a trial cluster on one host.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nube_harness::storage::{host_of, other_host, text};
use nube_harness::{Cloudctl, Workload};

use crate::cluster;
use crate::host::{Host, LIMIT};
use crate::process::eventually;

/// A launch or a move includes fetching the image, and all processes share one emulated core.
const LONG_LIMIT: Duration = Duration::from_secs(1800);
const MOVE_POLL: Duration = Duration::from_secs(10);
/// A nested guest that writes more often leaves no CPU time for the move.
const PAUSE_S: f32 = 1.0;

/// A trial cluster runs without systemd units, so its logs are not in the journal.
const DIAGNOSIS: &str = "set +e; exec 2>&1; set -x
    timeout 60 cloudctl operation list -o json
    timeout 60 cloudctl node list
    timeout 60 cloudctl events writer
    timeout 60 cloudctl logs writer | tail -n 30
    ps -e -o pid,stat,time,rss,comm --sort=-time | head -n 12
    tail -n 80 /var/lib/nube/*/log";

impl Cloudctl for Host {
    fn ctl(&self, args: &[&str]) -> Result<String> {
        let quote = |arg: &&str| format!("'{}'", arg.replace('\'', r"'\''"));
        let words: Vec<String> = args.iter().map(quote).collect();
        let command = format!("cloudctl {}", words.join(" "));
        self.try_run_for(&command, LONG_LIMIT)?.success()
    }

    fn until<T>(&self, what: &str, look: impl FnMut() -> Result<T>) -> Result<T> {
        eventually(what, LIMIT, look)
    }
}

/// Prints the cluster's state and logs if the step fails.
pub fn diagnosed<T>(host: &Host, step: impl FnOnce(&Host) -> Result<T>) -> Result<T> {
    step(host).inspect_err(|_| match host.try_run(DIAGNOSIS) {
        Ok(output) => println!("{}", output.text()),
        Err(error) => println!("{error:#}"),
    })
}

/// Needs the images of [`crate::guide::seed_images`].
pub fn start_two_nodes(host: &Host) -> Result<()> {
    let up = "cloudctl up --controllers 1 --nodes 2 --vcpus-per-node 2 --ready-timeout 900";
    println!("{}", host.try_run_for(up, LONG_LIMIT)?.success()?);
    cluster::wait_for_nodes(host, 2, "kvm")?;
    host.run("cloudctl ssh-key generate me")?;
    for image in ["micro", "micro-container"] {
        host.run(&format!(
            "cloudctl image import /var/cache/nube/images/{image}"
        ))?;
    }
    Ok(())
}

pub fn start_workload(host: &Host) -> Result<Workload> {
    let workload = Workload::start(host, PAUSE_S)?;
    cluster::expect_kvm_guest(host, "writer")?;
    Ok(workload)
}

pub fn vm_moves_live(host: &Host) -> Result<()> {
    let source = host_of(host, "writer")?;
    let before = kvm_cgroup(host)?;
    let id = Workload::begin_move(host)?;
    let started = Instant::now();
    let operation = eventually("the move ends", LONG_LIMIT, || {
        thread::sleep(MOVE_POLL);
        let now = Cloudctl::json(host, &["operation", "show", &id])?;
        let step = &now["step"];
        let done = &now["done_bytes"];
        let total = &now["total_bytes"];
        let seconds = started.elapsed().as_secs();
        println!("{seconds:>5} s  {step}: {done} of {total} bytes");
        ensure!(text(&now, "state")? != "OPERATION_STATE_RUNNING", "{now:#}");
        Ok(now)
    })?;
    ensure!(
        operation["state"] == "OPERATION_STATE_SUCCEEDED" && operation["live"] == true,
        "{operation:#}"
    );
    let target = host_of(host, "writer")?;
    ensure!(target == other_host(&source), "the VM is on {target}");
    let after = eventually("only one node has the VM", LIMIT, || kvm_cgroup(host))?;
    ensure!(after != before, "the VM is still in {before}");
    Workload::goes_on(host)
}

/// The Hyper-V enlightenments exist only under KVM.
pub fn windows_hardware_moves_live(host: &Host) -> Result<()> {
    let launch = "launch micro --name hyperv --cold --os windows --firmware bios --disk-bus virtio \
                  --network-card virtio --wait-timeout 900";
    host.ctl(&Vec::from_iter(launch.split(' ')))?;
    let script = "cat /sys/class/tpm/tpm0/pcr-sha256/0 /proc/sys/kernel/random/boot_id";
    let look = || {
        host.until("the guest answers", || {
            host.ctl(&["ssh", "-l", "root", "hyperv", "--", script])
        })
    };
    let before = look()?;
    let cpu = host.run("pgrep -af 'qemu.*[v]mgenid'")?;
    ensure!(
        cpu.contains("-accel kvm") && cpu.contains("hv-stimer=on"),
        "{cpu}"
    );
    host.ctl(&["move", "hyperv"])?;
    let after = look()?;
    ensure!(after == before, "{before}\nhas become\n{after}");
    host.ctl(&["screenshot", "hyperv", "/tmp/hyperv.png"])?;
    host.ctl(&["delete", "hyperv", "--wait"]).map(drop)
}

/// The only cgroup of `writer`. Its QEMU must have a virtual CPU of KVM.
fn kvm_cgroup(host: &Host) -> Result<String> {
    let cgroup = cluster::cgroup(host, "writer")?;
    ensure!(cgroup.lines().count() == 1, "its cgroups:\n{cgroup}");
    let files = cluster::open_files(host, &cgroup)?;
    ensure!(files.contains("kvm-vcpu"), "QEMU's files:\n{files}");
    Ok(cgroup)
}
