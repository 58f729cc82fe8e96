//! Drives the small systems of [`nube_harness::foreign`], which have no SSH server and no guest
//! agent.

pub mod export;

use std::io::Write;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use nube_harness::storage::{host_of, other_host, text};
use nube_harness::{Cloud, Finished, PATIENCE, Size, eventually};
use serde_json::Value;

/// A boot takes about 20 s under emulation on an idle host.
pub const BOOT_LIMIT: Duration = Duration::from_secs(300);

/// The modules for each kind of hardware.
pub const VIRTIO: &str = "virtio_pci virtio_blk virtio_net";
pub const SATA: &str = "ahci sd_mod e1000e";
pub const WITH_TABLETS: &str = "virtio_pci virtio_blk virtio_net virtio_input \
    ahci sd_mod e1000e xhci_pci usbhid hid_generic";
pub const EVERY_DRIVER: &str = "virtio_pci virtio_blk virtio_net \
    ahci ata_piix vmw_pvscsi mptsas sd_mod e1000 e1000e vmxnet3";

/// A cluster with an SSH key and no image, whose hosts each fit several n1.small VMs.
pub fn cloud(nodes: u32) -> anyhow::Result<Cloud> {
    let cloud = Cloud::empty(Size {
        controllers: 1,
        nodes,
    })?;
    cloud.start_with(&[
        "--memory-mib-per-node=4096",
        "--disk-mib-per-node=102400",
        "--vcpus-per-node=8",
    ])?;
    cloud.ctl(&["ssh-key", "generate", "me"])?;
    Ok(cloud)
}

/// Imports `source` as the image `name`. Returns the line that names the chosen hardware.
pub fn import(cloud: &Cloud, source: &Path, name: &str) -> anyhow::Result<String> {
    let mut import = cloud.command(&["image", "import", "--name", name])?;
    let done = nube_harness::run(import.arg(source))?;
    let said = format!("{}{}", done.out, done.err);
    done.ok()?;
    let line = said.lines().find(|line| line.contains("hardware:"));
    Ok(line.with_context(|| said.clone())?.to_owned())
}

/// Imports an ISO as the image `name`.
pub fn import_disc(cloud: &Cloud, iso: &Path, name: &str) -> anyhow::Result<()> {
    let mut import = cloud.command(&["image", "import", "--name", name])?;
    nube_harness::run(import.arg(iso))?.ok().map(drop)
}

/// Waits until a VM has printed `wanted` on its serial port.
pub fn prints(cloud: &Cloud, name: &str, wanted: &str) -> anyhow::Result<()> {
    eventually(&format!("{name} prints `{wanted}`"), BOOT_LIMIT, || {
        let log = cloud.ctl(&["logs", name])?;
        ensure!(log.contains(wanted), "{log}");
        Ok(())
    })
}

/// Moves a VM to the other one of two hosts.
pub fn move_away(cloud: &Cloud, name: &str, options: &[&str]) -> anyhow::Result<()> {
    let target = other_host(&host_of(cloud, name)?);
    cloud.ctl(&[&["move", name, "--to", &target], options].concat())?;
    ensure!(host_of(cloud, name)? == target, "{name} has not moved");
    Ok(())
}

/// Launches a VM without waiting for its boot. Spaces separate the `arguments`.
pub fn launch(cloud: &Cloud, name: &str, arguments: &str) -> anyhow::Result<()> {
    try_launch(cloud, name, arguments)?.ok().map(drop)
}

pub fn try_launch(cloud: &Cloud, name: &str, arguments: &str) -> anyhow::Result<Finished> {
    let mut launch = vec!["launch", "--name", name, "--wait", "running"];
    launch.extend(arguments.split(' '));
    cloud.try_ctl(&launch)
}

/// Stops and deletes a VM, so that it takes no processor time from the next.
pub fn delete(cloud: &Cloud, name: &str) -> anyhow::Result<()> {
    cloud.ctl(&["delete", name, "--wait"]).map(drop)
}

/// The disk bus, network card and machine of an instance or an image, as `SATA E1000E Q35`.
pub fn hardware(record: &Value) -> anyhow::Result<String> {
    let mut words = Vec::new();
    for (field, prefix) in [
        ("disk_bus", "DISK_BUS_"),
        ("network_card", "NETWORK_CARD_"),
        ("machine", "MACHINE_TYPE_"),
    ] {
        words.push(text(&record["hardware"], field)?.replace(prefix, ""));
    }
    Ok(words.join(" "))
}

/// Checks that a command failed with `reason` in its message.
pub fn refused(done: &Finished, reason: &str) -> anyhow::Result<()> {
    let has_failed = done.code.is_some_and(|code| code != 0);
    ensure!(
        has_failed && done.err.contains(reason),
        "expected a refusal with `{reason}`: {done:#?}"
    );
    Ok(())
}

/// One boot of a VM.
pub struct Guest<'a> {
    cloud: &'a Cloud,
    name: &'a str,
    boot_id: String,
}

impl<'a> Guest<'a> {
    /// Waits until the VM has mounted its disk and answers at the address of its lease.
    pub fn booted(cloud: &'a Cloud, name: &'a str) -> anyhow::Result<Self> {
        let unknown = Self {
            cloud,
            name,
            boot_id: String::new(),
        };
        unknown.next_boot()
    }

    /// Waits like [`Self::booted`], but for a boot after this one.
    pub fn next_boot(self) -> anyhow::Result<Self> {
        let name = self.name;
        let log = || self.cloud.ctl(&["logs", name]);
        // The inner error is final.
        let answered = eventually(&format!("{name} boots"), BOOT_LIMIT, || {
            if log()?.contains("foreign: no ") {
                return Ok(Err(anyhow::anyhow!("{name} lacks its disk or a lease")));
            }
            let boot_id = self.current_boot()?;
            ensure!(boot_id != self.boot_id, "it has not booted again");
            Ok(Ok(boot_id))
        });
        let boot_id = answered.and_then(|inner| inner).with_context(|| {
            let log = log().unwrap_or_else(|error| format!("{error:#}"));
            format!("the console of {name}:\n{log}")
        })?;
        let next = Self { boot_id, ..self };
        next.run("grep 'disk on' /report")?;
        Ok(next)
    }

    fn current_boot(&self) -> anyhow::Result<String> {
        self.run("cat /proc/sys/kernel/random/boot_id")
    }

    /// Checks that the VM still answers, and has not booted again.
    pub fn still_runs(&self) -> anyhow::Result<()> {
        let now = eventually("the guest answers", BOOT_LIMIT, || self.current_boot())?;
        ensure!(now == self.boot_id, "{} has booted again", self.name);
        Ok(())
    }

    /// Runs a script as root until its first failure, and returns its trimmed output. The VM's
    /// disk is mounted at `/disk`.
    pub fn run(&self, script: &str) -> anyhow::Result<String> {
        let tunnel = ["tunnel", self.name, "--port=23", "--wait-ms=5000"];
        let mut tunnel = self.cloud.command(&tunnel)?;
        tunnel.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut tunnel = tunnel.stdin(Stdio::piped()).spawn()?;
        let mut input = tunnel.stdin.take().context("the tunnel's input")?;
        let lines = format!("(\nset -e\n{script}\n) 2>&1 </dev/null\necho status $?; exit\n");
        let sent = input.write_all(lines.as_bytes());
        drop(input);
        let output = tunnel.wait_with_output()?;
        let said = String::from_utf8_lossy(&output.stdout);
        match (sent, said.strip_suffix("status 0\n")) {
            (Ok(()), Some(said)) => Ok(said.trim().to_owned()),
            _ => bail!(
                "`{script}` failed in {}: {said}{}",
                self.name,
                String::from_utf8_lossy(&output.stderr)
            ),
        }
    }

    /// Repeats a script until it prints `wanted`.
    pub fn wait_for(&self, script: &str, wanted: &str) -> anyhow::Result<()> {
        eventually(&format!("`{script}` prints `{wanted}`"), PATIENCE, || {
            let printed = self.run(script)?;
            ensure!(printed == wanted, "it prints `{printed}`");
            Ok(())
        })
    }

    /// The drivers of the disk's controller and of the network card, as `ahci e1000e`.
    pub fn drivers(&self) -> anyhow::Result<String> {
        self.run("awk '{ print $NF }' /report | xargs")
    }

    /// The block device whose serial number is the volume's id, if the guest has one now.
    pub fn device(&self, volume: &str) -> anyhow::Result<Option<String>> {
        let id = text(&self.cloud.json(&["volume", "show", volume])?, "id")?;
        let device = self.run(&format!("device-of {id}"))?;
        Ok(Some(device).filter(|device| !device.is_empty()))
    }
}
