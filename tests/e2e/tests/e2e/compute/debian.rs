//! The `debian-12` image: all three ways to start it, plain OpenSSH and key changes, the whole
//! system, twenty clones of a running web server, and a kernel update.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context;
use nube_e2e::boot_snapshot::{facts, kept, nothing_is_shared, stage};
use nube_e2e::openssh::OpenSsh;
use nube_e2e::{ask, keys, mirror, user_data};
use nube_harness::storage::text;
use nube_harness::{Cloud, Cloudctl, Internet, Size, eventually, run};

const SMALL: Size = Size {
    controllers: 1,
    nodes: 1,
};

/// Starts a cluster with an SSH key, the Debian image and a host of this capacity.
pub fn cloud(memory_mib: u32, disk_mib: u32) -> anyhow::Result<Cloud> {
    let cloud = Cloud::empty(SMALL)?;
    let memory = memory_mib.to_string();
    let disk = disk_mib.to_string();
    let sizes = [
        "--memory-mib-per-node",
        &memory,
        "--disk-mib-per-node",
        &disk,
    ];
    cloud.start_with(&[&sizes[..], &["--vcpus-per-node", "8"]].concat())?;
    let cloud = cloud.without_prepared_snapshots()?;
    cloud.ctl(&["ssh-key", "generate", "me"])?;
    cloud.import("debian-12")?;
    Ok(cloud)
}

/// Prints values that must differ between Debian guests, even before cloud-init has run.
const WHO: &str = "echo machine-id=$(cat /etc/machine-id); \
    echo smbios-uuid=$(sudo cat /sys/class/dmi/id/product_uuid); \
    echo command-line=$(cat /proc/cmdline); \
    echo hostname=$(hostname); \
    echo host-key=$(sudo ssh-keygen -yf /etc/ssh/ssh_host_ed25519_key); \
    echo boot=$(cat /proc/sys/kernel/random/boot_id); \
    echo uuid=$(cat /proc/sys/kernel/random/uuid); \
    echo random=$(head -c 32 /dev/urandom | sha256sum)";
/// The snapshot builder gives up after this long.
pub const KEPT_WITHIN: Duration = Duration::from_secs(900);

#[test]
#[ignore = "suite compute"]
fn debian_starts_as_a_vm_from_a_boot_snapshot_and_as_a_container() -> anyhow::Result<()> {
    let cloud = cloud(3072, 30 * 1024)?;
    let openssh = OpenSsh::configure(&cloud)?;
    // Each is deleted after its checks, so that its services take no processor time from the next.
    let start = |name: &str, options: &[&str], user: &str| {
        let started = Instant::now();
        let launch = ["launch", "debian-12", "--wait-timeout", "900", "--name"];
        let label = format!("role={name}");
        cloud.ctl(&[&launch[..], &[name, "--label", &label], options].concat())?;
        let who = "echo $(id -un) $(hostname) $(cat /proc/1/comm) \
            $(. /etc/os-release; echo $ID $VERSION_ID)";
        let expected = format!("{user} {name} systemd debian 12");
        assert_eq!(cloud.ssh(name, &[who])?, expected);
        println!("{name}: login after {:?}", started.elapsed());
        let record = cloud.json(&["show", name])?;
        if record["has_user_data"] == true {
            user_data::ends(&cloud, name, "SUCCEEDED", "cloud-init finished")?;
            cloud.ssh(name, &["test -e /var/tmp/mark"])?;
        }
        // One VM is enough, because these are slow under emulation.
        if name != "resumes" {
            openssh.reaches(name, user)?;
            keys::a_running_guest_follows(&cloud, name)?;
        }
        kept(&cloud, KEPT_WITHIN)?;
        cloud.ctl(&["delete", name, "--wait"])?;
        anyhow::Ok(record)
    };
    let vm = ["--type", "n1.small"];
    let booted = start("boots", &vm, "debian")?;
    assert_eq!(booted["kind"], "INSTANCE_KIND_MACHINE");
    assert_eq!(booted["stage"], "INSTANCE_STAGE_RUNNING");
    let with_bom = "\u{feff}#cloud-config\nruncmd:\n  - touch /var/tmp/mark\n";
    let file = user_data::file(&cloud, "bom.yaml", with_bom)?;
    let container = start(
        "box",
        &["--kind", "container", "--user-data", &file],
        "root",
    )?;
    assert_eq!(container["has_user_data"], true);
    assert_eq!(container["kind"], "INSTANCE_KIND_CONTAINER");
    let resumed = start("resumes", &vm, "debian")?;
    assert_eq!(resumed["stage"], "INSTANCE_STAGE_CONTINUED");
    cloud.verify_bill()
}

#[test]
#[ignore = "suite compute"]
fn debian_is_a_whole_system() -> anyhow::Result<()> {
    let cloud = cloud(3072, 30 * 1024)?;
    let script = cloud.scratch().join("user-data");
    std::fs::write(&script, "#!/bin/sh\necho told >/var/told\n")?;
    let more = [
        "--type",
        "n1.small",
        "--user-data",
        script.to_str().context("a UTF-8 path")?,
    ];
    let mut guests = Vec::new();
    // The first VM boots, and the others resume from the boot snapshot. Each is deleted before the
    // next, because a disk takes 10 GiB.
    for name in ["boots", "continues", "too"] {
        let launch = ["launch", "debian-12", "--name", name];
        cloud.ctl(&[&launch[..], &["--wait-timeout", "3600"], &more].concat())?;
        let who = facts(&cloud, name, WHO)?;
        let told = cloud.json(&["identity", name])?;
        assert_eq!(told["machine_uuid"], who["smbios-uuid"].as_str());
        assert_eq!(who["machine-id"], who["smbios-uuid"].replace('-', ""));
        let mac = cloud.ssh(name, &["cat /sys/class/net/e*/address"])?;
        assert_eq!(told["mac_address"], mac.as_str());
        assert_eq!(who["hostname"], name);
        guests.push(who);
        let began = match name {
            "boots" => "INSTANCE_STAGE_RUNNING",
            _ => "INSTANCE_STAGE_CONTINUED",
        };
        assert_eq!(stage(&cloud, name)?, began, "{name}");
        is_whole(&cloud, name)?;
        kept(&cloud, KEPT_WITHIN)?;
        cloud.ctl(&["delete", name, "--wait"])?;
    }
    nothing_is_shared(&guests)
}

fn is_whole(cloud: &Cloud, name: &str) -> anyhow::Result<()> {
    let inside = |line: &str| cloud.ssh(name, &[line]);
    assert_eq!(inside("id -un")?, "debian");
    let status = inside("cloud-init status --wait | tail -n 1")?;
    assert_eq!(status, "status: done");
    let id = cloud.json(&["show", name])?["id"].clone();
    assert_eq!(id, inside("cat /var/lib/cloud/data/instance-id")?.as_str());
    assert_eq!(inside("sudo cat /var/told")?, "told");
    user_data::ends(cloud, name, "SUCCEEDED", "cloud-init finished")?;
    assert_eq!(inside("systemctl --failed --no-legend")?, "");
    // Services that were set to idle priority until the first login have normal priority again.
    assert_eq!(inside("systemctl is-system-running --wait")?, "running");
    // The cgroups of units that have ended may stay, without processes.
    let yielding = "for file in $(grep -rl 1 /sys/fs/cgroup --include cpu.idle); do \
        grep -l 'populated 1' ${file%/*}/cgroup.events; done; true";
    assert_eq!(inside(yielding)?, "");
    // systemd enables the CPU controller only while a unit needs it.
    inside("sudo systemd-run --property CPUWeight=50 sleep 600")?;
    let weight = "cat /sys/fs/cgroup/system.slice/ssh.service/cpu.weight";
    assert_eq!(inside(weight)?, "100");
    assert!(inside("ip -o link show up")?.contains("MULTICAST"));
    let gib = inside("df --output=size -BG / | tail -n 1")?;
    let gib: u64 = gib.trim().trim_end_matches('G').parse()?;
    assert!(gib >= 9, "the root file system has {gib} GiB of 10");
    assert!(inside("dpkg -l apt openssh-server | tail -n 2")?.contains("ii  apt"));
    Ok(())
}

const CLONES: usize = 20;
/// Further identifiers that the network and system services use.
const ALSO: &str = "echo dbus-id=$(cat /var/lib/dbus/machine-id || cat /etc/machine-id); \
    echo mac=$(cat /sys/class/net/e*/address); \
    echo addresses=$(ip -o address show scope global | grep -o 'inet6* [^ ]*')";

/// Clones of a running web server also serve, and each has its own identity.
#[test]
#[ignore = "suite compute"]
fn twenty_clones_of_a_web_server_are_themselves() -> anyhow::Result<()> {
    let internet = Internet::create()?;
    let cloud = cloud(16 * 1024, 256 * 1024)?;
    cloud.ctl(&["security-group", "create", "web"])?;
    let rule = ["security-group", "add-rule", "web", "--ingress"];
    let http = ["--protocol", "tcp", "--port", "80", "--from", "0.0.0.0/0"];
    cloud.ctl(&[&rule[..], &http].concat())?;
    let launch = ["launch", "debian-12", "--name", "web", "--type", "n1.small"];
    let more = ["--security-group", "web", "--wait-timeout", "1800"];
    // The source is not `--cold`, because its clones would inherit that. Twenty full boots are
    // too slow for systemd on two cores.
    cloud.ctl(&[&launch[..], &more].concat())?;

    mirror::serve(&cloud, &internet, "web", "nginx")?;
    let install = "sudo apt-get update && sudo apt-get install --yes nginx && \
        echo served | sudo tee /var/www/html/index.html && sync";
    cloud.ssh("web", &[install])?;
    let address = cloud.json(&["address", "allocate", "www"])?;
    let address = address["address"].as_str().context("an address")?;
    let is_served_by = |guest: &str| {
        cloud.ctl(&["address", "associate", "www", guest, "--move"])?;
        eventually("the page is there", Duration::from_secs(3600), || {
            let page = ask(&internet, address, 80)?;
            anyhow::ensure!(page == "served", "{page}");
            Ok(())
        })
    };
    is_served_by("web")?;

    let begun = Instant::now();
    let count = CLONES.to_string();
    let clone = ["clone", "web", "copy", "--count", &count];
    cloud.ctl(&[&clone[..], &["--wait-timeout", "3600"]].concat())?;
    println!("{CLONES} clones: SSH answers after {:?}", begun.elapsed());
    let mut names = vec!["web".to_owned()];
    names.extend((1..=CLONES).map(|number| format!("copy-{number}")));
    let all = format!("{WHO}; {ALSO}");
    let mut guests = Vec::new();
    for name in &names {
        let who = facts(&cloud, name, &all)?;
        check_reported_identity(&cloud, name, &who)?;
        guests.push(who);
    }
    println!("all logged in to after {:?}", begun.elapsed());
    nothing_is_shared(&guests)?;
    // User services start after SSH is ready, which takes half an hour for twenty emulated VMs on
    // two cores. Each one that is deleted leaves more time to the others.
    for name in &names {
        is_served_by(name)?;
        cloud.ctl(&["address", "disassociate", "www"])?;
        cloud.ctl(&["delete", name, "--wait"])?;
    }
    Ok(())
}

/// Checks that `cloudctl identity` matches what the guest sees.
fn check_reported_identity(
    cloud: &Cloud,
    name: &str,
    who: &BTreeMap<String, String>,
) -> anyhow::Result<()> {
    let told = cloud.json(&["identity", name])?;
    assert_eq!(told["machine_uuid"], who["smbios-uuid"].as_str());
    assert_eq!(who["machine-id"], who["smbios-uuid"].replace('-', ""));
    assert_eq!(who["dbus-id"], who["machine-id"]);
    assert_eq!(who["hostname"], name);
    assert_eq!(told["mac_address"], who["mac"].as_str());
    let key = told["ssh_host_public_key"].as_str().context("a key")?;
    let key = key.split(' ').nth(1).context("a key's text")?;
    assert!(who["host-key"].contains(key), "{who:?}");
    Ok(())
}

#[test]
#[ignore = "suite compute"]
fn debian_runs_the_kernel_that_it_installed() -> anyhow::Result<()> {
    let internet = Internet::create()?;
    let cloud = cloud(3072, 40 * 1024)?;
    let patient = ["--wait-timeout", "900"];
    let launch = ["launch", "debian-12", "--name=web", "--type=n1.small"];
    cloud.ctl(&[&launch[..], &["--cold"], &patient].concat())?;
    let other = another_kernel(&cloud.ssh("web", &["uname -r"])?)?;
    let package = format!("linux-image-{other}");
    mirror::serve(&cloud, &internet, "web", &package)?;
    let install = "sudo apt-get update && sudo apt-get install --yes --no-install-recommends";
    cloud.ssh("web", &[install, &package, "&& sync"])?;
    let link = cloud.ssh("web", &["readlink /vmlinuz"])?;
    assert_eq!(link, format!("boot/vmlinuz-{other}"));

    let boot_id = || cloud.ssh("web", &["cat /proc/sys/kernel/random/boot_id"]);
    // The timer lets the SSH command end before the shutdown begins.
    let from_inside = "sudo systemd-run --on-active=1 --timer-property=AccuracySec=1s reboot";
    for reboot in [
        &["ssh", "web", "--", from_inside][..],
        &["reboot", "web", "--wait"],
    ] {
        let before = boot_id()?;
        cloud.ctl(reboot)?;
        eventually("it boots again", Duration::from_secs(900), || {
            anyhow::ensure!(boot_id()? != before, "it is the same boot");
            Ok(())
        })?;
        assert_eq!(cloud.ssh("web", &["uname -r"])?, other, "{reboot:?}");
    }
    cloud.ctl(&[&["clone", "web", "copy"][..], &patient].concat())?;
    let who = cloud.ssh("copy", &["echo $(hostname) $(uname -r)"])?;
    assert_eq!(who, format!("copy {other}"));
    Ok(())
}

/// Another release of the same series of cloud kernels that the test host's apt offers.
fn another_kernel(running: &str) -> anyhow::Result<String> {
    let series = running.split('-').next().context("a version")?;
    let prefix = format!("linux-image-{series}-");
    let names = run(Command::new("apt-cache").args(["pkgnames", &prefix]))?.ok()?;
    let releases = names
        .lines()
        .map(|package| package.replace("linux-image-", ""));
    let others = releases.filter(|release| release.ends_with("-cloud-amd64") && release != running);
    let other = others.max();
    other.with_context(|| format!("apt offers no kernel like {running}: run `apt-get update`"))
}

#[test]
#[ignore = "suite compute"]
fn a_user_gets_a_password_for_the_screen() -> anyhow::Result<()> {
    let cloud = &cloud(3072, 30 * 1024)?;
    cloud.ctl(&[
        "launch",
        "debian-12",
        "--name",
        "web",
        "--wait-timeout",
        "900",
    ])?;
    let login = cloud.until("the guest agent sets a password", || {
        cloud.json(&["password", "web", "--reset"])
    })?;
    let (user, password) = (text(&login, "user")?, text(&login, "password")?);
    let log_in = |password: &str| {
        let command = format!("echo {password} | su {user} -c 'echo welcome'");
        cloud.ssh("web", &[&command])
    };
    assert!(log_in(&password)?.contains("welcome"));
    let refusal = log_in("wrong").expect_err("a wrong password");
    assert!(format!("{refusal:#}").contains("Authentication failure"));
    let cause = "failed to set user password";
    nube_e2e::refuses(cloud, "password web --reset --user absent", cause)
}
