//! Measures the time from launching a Debian VM to its first SSH command. Compares a full boot with
//! plain QEMU, and a resume with a full boot.
//!
//! The baseline has the same QEMU arguments, kernel, seed volume and keys, but user-mode
//! networking.

use std::fs::{self, File};
use std::io::Read;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;
use nube_harness::{Cloud, Size, eventually, guest_of, run as finish};
use serde_json::Value;

use crate::measurement::{Aim, Measurement};

/// Allows for an emulated Debian VM on a loaded host.
const LIMIT: Duration = Duration::from_secs(900);
/// Larger than the other seed files, and smaller than the seed volume.
const VOLUME_BYTES_MIN: u64 = 64 << 10;

pub fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let rounds = if quick { 3 } else { 10 };
    let cloud = Cloud::empty(Size {
        controllers: 1,
        nodes: 1,
    })?;
    cloud.start_with(&["--memory-mib-per-node", "3072"])?;
    cloud.ctl(&["ssh-key", "generate", "me"])?;
    let image = nube_harness::image("debian-12")?;
    cloud.ctl(&["image", "import", image.to_str().context("a UTF-8 path")?])?;
    login(&cloud, "warm", &[])?;
    let twin = Twin::of(&cloud, &cloud.json(&["show", "warm"])?, &image)?;
    cloud.ctl(&["delete", "warm", "--wait"])?;
    eventually("the host has a boot snapshot", LIMIT, || {
        login(&cloud, "probe", &[])?;
        let stage = cloud.json(&["show", "probe"])?["stage"].clone();
        cloud.ctl(&["delete", "probe", "--wait"])?;
        anyhow::ensure!(stage == "INSTANCE_STAGE_CONTINUED", "{stage}");
        Ok(())
    })?;
    let mut instant = Vec::new();
    let mut cold = Vec::new();
    let mut hand = Vec::new();
    for _ in 0..rounds {
        for (more, times) in [(&[][..], &mut instant), (&["--cold"], &mut cold)] {
            times.push(login(&cloud, "timed", more)?);
            cloud.ctl(&["delete", "timed", "--wait"])?;
        }
        hand.push(twin.login()?);
    }
    Ok(vec![
        Measurement::beside("debian-12 to a login, booted", "s", &cold, "by hand", &hand)?
            .aim(Aim::AtMost(1.10)),
        Measurement::alone("debian-12 to a login, instant", "s", &instant)?.aim(Aim::AtMost(2.0)),
        Measurement::beside("the same over a boot", "s", &instant, "booted", &cold)?
            .aim(Aim::AtMost(0.10)),
    ])
}

/// Seconds from `cloudctl launch` until a command in the guest completes.
fn login(cloud: &Cloud, name: &str, more: &[&str]) -> anyhow::Result<f64> {
    let begun = Instant::now();
    let launch = ["launch", "debian-12", "--name", name, "--type", "n1.small"];
    cloud.ctl(&[&launch[..], &["--wait-timeout", "900"], more].concat())?;
    cloud.ssh(name, &["true"])?;
    Ok(begun.elapsed().as_secs_f64())
}

/// A copy of a VM's QEMU invocation that runs without Nube.
struct Twin {
    program: PathBuf,
    arguments: Vec<String>,
    image: PathBuf,
    /// Holds the seed volume, the login key and each run's files.
    home: PathBuf,
    address: String,
    gateway: String,
}

impl Twin {
    fn of(cloud: &Cloud, record: &Value, image: &Path) -> anyhow::Result<Self> {
        let text = |field: &str| {
            let text = record[field].as_str();
            anyhow::Ok(text.with_context(|| field.to_owned())?.to_owned())
        };
        let process = PathBuf::from(format!("/proc/{}", guest_of(&text("id")?)?.pid));
        let home = cloud.scratch().join("hand");
        fs::create_dir(&home)?;
        for entry in fs::read_dir(process.join("fd"))?.flatten() {
            let target = fs::read_link(entry.path()).unwrap_or_default();
            let is_seed = target.to_string_lossy().contains("memfd:nube-seed");
            if is_seed && fs::metadata(entry.path())?.len() > VOLUME_BYTES_MIN {
                let mut bytes = Vec::new();
                File::open(entry.path())?.read_to_end(&mut bytes)?;
                fs::write(home.join("seed"), bytes)?;
            }
        }
        let keys = fs::read_dir(cloud.dir().join("keys"))?.flatten();
        let key = keys
            .map(|entry| entry.path())
            .find(|path| path.extension().is_none());
        fs::copy(key.context("a key")?, home.join("key"))?;
        let line = String::from_utf8(fs::read(process.join("cmdline"))?)?;
        let address = text("private_ip")?;
        let network = address.rsplit_once('.').context("an address")?.0.to_owned();
        Ok(Self {
            program: fs::read_link(process.join("exe"))?,
            arguments: line
                .trim_end_matches('\0')
                .split('\0')
                .skip(1)
                .map(str::to_owned)
                .collect(),
            image: image.to_owned(),
            gateway: format!("{network}.1"),
            address,
            home,
        })
    }

    /// Seconds from the start of QEMU until a command in the guest completes.
    fn login(&self) -> anyhow::Result<f64> {
        let disk = self.home.join("disk");
        let mut create = Command::new("qemu-img");
        create.args(["create", "-q", "-f", "qcow2", "-F", "qcow2", "-b"]);
        create.arg(self.image.join("disk.qcow2")).arg(&disk);
        finish(create.arg("10G"))?.ok()?;
        // Assumes that nothing else takes the port before QEMU binds it.
        let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let mut command = Command::new(&self.program);
        command
            .args(self.arguments(&disk, port))
            .stdin(Stdio::null());
        command
            .stdout(Stdio::null())
            .stderr(File::create(self.home.join("stderr"))?);
        let begun = Instant::now();
        let mut machine = command.spawn()?;
        let told = self.answer(&mut machine, port);
        let seconds = begun.elapsed().as_secs_f64();
        machine.kill()?;
        machine.wait()?;
        told.map(|()| seconds)
    }

    fn answer(&self, machine: &mut Child, port: u16) -> anyhow::Result<()> {
        eventually("a login by hand", LIMIT, || {
            if let Some(status) = machine.try_wait()? {
                let said = fs::read_to_string(self.home.join("stderr"))?;
                panic!("QEMU by hand ended: {status}: {said}");
            }
            let mut ssh = Command::new("ssh");
            ssh.arg("-i")
                .arg(self.home.join("key"))
                .args(["-p", &port.to_string()]);
            for option in [
                "StrictHostKeyChecking=no",
                "UserKnownHostsFile=/dev/null",
                "BatchMode=yes",
            ] {
                ssh.args(["-o", option]);
            }
            // A connection made before the guest's network is up hangs, so time out and retry.
            ssh.args(["-o", "ConnectTimeout=5", "debian@127.0.0.1", "true"]);
            finish(&mut ssh)?.ok().map(drop)
        })
    }

    /// The agent's QEMU arguments, with paths in place of passed descriptors.
    fn arguments(&self, disk: &Path, port: u16) -> Vec<String> {
        let path = |path: PathBuf| path.display().to_string();
        let mut arguments = Vec::new();
        let mut rest = self.arguments.iter();
        while let Some(option) = rest.next() {
            if !option.starts_with('-')
                || ["-no-user-config", "-nodefaults"].contains(&option.as_str())
            {
                arguments.push(option.clone());
                continue;
            }
            let Some(value) = rest.next() else { break };
            let value = match option.as_str() {
                "-add-fd" | "-fw_cfg" | "-mon" => continue,
                "-name" => "guest=by-hand".to_owned(),
                "-kernel" => path(self.image.join("vmlinuz")),
                "-initrd" => path(self.image.join("initrd.img")),
                "-blockdev" => value
                    .replace("/dev/fdset/1", &path(self.image.join("disk.qcow2")))
                    .replace("/dev/fdset/2", &path(disk.to_owned()))
                    .replace("/dev/fdset/3", &path(self.home.join("seed"))),
                // Nothing reads the console or the guest agent channel.
                "-chardev" => {
                    let id = value.split(',').find(|part| part.starts_with("id="));
                    format!("null,{}", id.unwrap_or_default())
                }
                "-netdev" => format!(
                    "user,id=port0,net={0}/16,host={0},hostfwd=tcp:127.0.0.1:{port}-{1}:22",
                    self.gateway, self.address
                ),
                _ => value.clone(),
            };
            arguments.extend([option.clone(), value]);
        }
        arguments
    }
}
