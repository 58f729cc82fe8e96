//! A stock host: an emulated VM with a working `/dev/kvm`, controlled over SSH.

use std::fs::{self, File};
use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::VM;
use crate::disk::{self, Release};
use crate::paths;
use crate::process::{self, Background, Output, eventually, run, supervised};
use crate::ticker::Ticker;

/// The address of `eth0`, as `disk.rs` configures it.
pub const ADDRESS: &str = "192.0.2.15";
/// How long a boot, a command or a change of state may take under emulation.
pub const LIMIT: Duration = Duration::from_secs(420);

/// x86-64-v2 with AES. The vendor stays AMD, which `kvm_amd` requires.
const CPU: &str = "qemu64,+svm,+npt,+rdrand,+ssse3,+sse4.1,+sse4.2,+popcnt,+aes,+pclmulqdq";
/// The journal goes to the serial log, which can be read after a shutdown or a hang.
const KERNEL_OPTIONS: &str = "root=/dev/vda rw console=ttyS0 net.ifnames=0 mitigations=off \
    cryptomgr.notests quiet systemd.journald.forward_to_console=1";

/// The IOMMU must be the first device. The root port gives the disk a group of its own.
const SPARE_DEVICE: [&str; 10] = [
    "-machine",
    "kernel-irqchip=split",
    "-device",
    "intel-iommu,intremap=on,caching-mode=on",
    "-device",
    "pcie-root-port,id=card,chassis=1",
    "-drive",
    "file=spare.raw,format=raw,if=none,id=spare",
    "-device",
    "nvme,bus=card,drive=spare,serial=spare",
];
/// The file is sparse, and can hold all of `/var/lib/nube`.
const SPARE_DISK_BYTES: u64 = 32 << 30;

/// One end of an Ethernet link between two hosts, carried by UDP on loopback.
#[derive(Debug, Clone, Copy)]
pub struct Lan {
    number: u8,
    local_port: u16,
    remote_port: u16,
}

impl Lan {
    pub fn pair() -> Result<[Self; 2]> {
        let sockets = [
            UdpSocket::bind("127.0.0.1:0")?,
            UdpSocket::bind("127.0.0.1:0")?,
        ];
        let a = sockets[0].local_addr()?.port();
        let b = sockets[1].local_addr()?.port();
        let end = |number, local_port, remote_port| Self {
            number,
            local_port,
            remote_port,
        };
        Ok([end(1, a, b), end(2, b, a)])
    }

    pub fn address(self) -> String {
        format!("198.51.100.{}", self.number)
    }
}

/// The virtual hardware. Changes apply at the next [`Host::power_on`].
#[derive(Debug, Clone, Copy, Default)]
pub struct Hardware {
    /// Whether `eth0` reaches what the build machine reaches, such as Debian's mirror.
    pub online: bool,
    pub lan: Option<Lan>,
    /// A negative number sets the clock back.
    pub clock_days_ahead: i32,
    /// Whether it has an IOMMU, and an NVMe disk that a VM can be given.
    pub has_spare_device: bool,
}

pub struct Host {
    pub name: &'static str,
    pub hardware: Hardware,
    base: PathBuf,
    directory: PathBuf,
    ssh_port: u16,
    qemu: Option<Background>,
    /// Shared by all commands, because an SSH handshake takes seconds under emulation.
    connection: Option<Background>,
    ticker: Option<Ticker>,
}

impl Host {
    /// Boots a new host, with the package in root's home directory.
    pub fn create(name: &'static str, release: Release, hardware: Hardware) -> Result<Self> {
        let package = paths::package()?;
        let base = disk::build(release)?;
        let directory = paths::cache()?.join(name);
        paths::recreate(&directory)?;
        let mut overlay = Command::new("qemu-img");
        overlay.args(["create", "-q", "-f", "qcow2", "-F", "raw", "-b"]);
        overlay.arg(base.join("disk.raw")).arg("disk.qcow2");
        run(overlay.current_dir(&directory))?;
        File::create(directory.join("spare.raw"))?.set_len(SPARE_DISK_BYTES)?;
        let mut host = Self {
            name,
            hardware,
            base,
            directory,
            ssh_port: 0,
            qemu: None,
            connection: None,
            ticker: None,
        };
        let prepared = host.power_on().and_then(|()| host.configure(&package));
        prepared.inspect_err(|_| host.print_logs())?;
        Ok(host)
    }

    fn configure(&self, package: &Path) -> Result<()> {
        let name = self.name;
        self.run(&format!("echo {name} > /etc/hostname; hostname {name}"))?;
        if let Some(lan) = self.hardware.lan {
            self.run(&format!(
                "printf '[Match]\\nName=eth1\\n[Network]\\nAddress={}/24\\n' \
                 > /etc/systemd/network/eth1.network; networkctl reload",
                lan.address()
            ))?;
        }
        self.upload(package, paths::PACKAGE_FILE)
    }

    pub fn power_on(&mut self) -> Result<()> {
        self.cut_power();
        self.ssh_port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
        let tick_port = UdpSocket::bind("127.0.0.1:0")?.local_addr()?.port();
        self.qemu = Some(Background::start(&mut self.qemu_command(tick_port)?)?);
        self.ticker = Some(Ticker::start(tick_port)?);
        self.connect()
    }

    fn qemu_command(&self, tick_port: u16) -> Result<Command> {
        let mut qemu = supervised("qemu-system-x86_64");
        qemu.current_dir(&self.directory);
        qemu.args(["-accel", "tcg,tb-size=1024", "-cpu", CPU, "-smp", "1"]);
        qemu.args(["-m", "5G", "-machine", "q35", "-nodefaults", "-no-reboot"]);
        qemu.args(["-display", "none", "-serial", "chardev:serial"]);
        qemu.args(["-chardev", "file,id=serial,path=serial.log,append=on"]);
        qemu.arg("-kernel").arg(self.base.join("kernel"));
        qemu.arg("-initrd").arg(self.base.join("initrd"));
        if self.hardware.has_spare_device {
            qemu.args(SPARE_DEVICE)
                .args(["-append", &format!("{KERNEL_OPTIONS} intel_iommu=on")]);
        } else {
            qemu.args(["-append", KERNEL_OPTIONS]);
        }
        qemu.args(["-device", "virtio-rng-pci"]);
        // With `cache=unsafe` a flush still reaches the build machine's page cache, so
        // flushed data survives when QEMU is killed.
        qemu.args(["-drive", "file=disk.qcow2,if=virtio,cache=unsafe"]);
        let restrict = if self.hardware.online { "off" } else { "on" };
        qemu.arg("-netdev").arg(format!(
            "user,id=wan,net=192.0.2.0/24,ipv6=off,restrict={restrict},\
             hostfwd=tcp:127.0.0.1:{}-{ADDRESS}:22,\
             hostfwd=udp:127.0.0.1:{tick_port}-{ADDRESS}:9",
            self.ssh_port
        ));
        qemu.args(["-device", "virtio-net-pci,netdev=wan,romfile="]);
        if let Some(lan) = self.hardware.lan {
            qemu.arg("-netdev").arg(format!(
                "socket,id=lan,localaddr=127.0.0.1:{},udp=127.0.0.1:{}",
                lan.local_port, lan.remote_port
            ));
            qemu.arg("-device").arg(format!(
                "virtio-net-pci,netdev=lan,romfile=,mac=52:54:00:00:01:0{}",
                lan.number
            ));
        }
        if self.hardware.clock_days_ahead != 0 {
            let offset = format!("--date={:+} days", self.hardware.clock_days_ahead);
            let date = run(Command::new("date").args(["-u", &offset, "+%FT%T"]))?;
            qemu.arg("-rtc").arg(format!("base={date}"));
        }
        Ok(qemu)
    }

    fn connect(&mut self) -> Result<()> {
        let answered = eventually("the host answers SSH", LIMIT, || {
            if !self.is_on() {
                return Ok(false);
            }
            if !self.connection.as_mut().is_some_and(Background::is_running) {
                let mut master = supervised("ssh");
                self.ssh_options(&mut master);
                master.args(["-M", "-N", "root@127.0.0.1"]);
                self.connection = Some(Background::start(master.stderr(Stdio::null()))?);
            }
            ensure!(self.directory.join("ssh").exists(), "no connection");
            Ok(true)
        })?;
        ensure!(answered, "QEMU exited during the boot");
        // A failed unit gives exit code 1 here; the checks report what matters.
        self.try_run("systemctl is-system-running --wait")?;
        Ok(())
    }

    fn is_on(&mut self) -> bool {
        self.qemu.as_mut().is_some_and(Background::is_running)
    }

    /// Runs `systemctl VERB` and waits for QEMU's exit, which also follows a reboot.
    pub fn shut_down(&mut self, verb: &str) -> Result<()> {
        // The connection may close before the exit code arrives.
        self.try_run(&format!("systemctl {verb}"))?;
        eventually("the host is off", LIMIT, || {
            ensure!(!self.is_on(), "QEMU still runs");
            Ok(())
        })?;
        self.cut_power();
        Ok(())
    }

    pub fn reboot(&mut self) -> Result<()> {
        self.shut_down("reboot")?;
        self.power_on()
    }

    pub fn cut_power(&mut self) {
        self.ticker = None;
        self.qemu = None;
        self.connection = None;
        // Absent if ssh exited by itself.
        let _ = fs::remove_file(self.directory.join("ssh"));
    }

    fn ssh_options(&self, ssh: &mut Command) {
        // The control socket has a relative path because of the length limit.
        ssh.current_dir(&self.directory);
        ssh.args(["-F", "none", "-S", "ssh", "-p", &self.ssh_port.to_string()]);
        ssh.arg("-i").arg(self.base.join("key"));
        for option in [
            "BatchMode=yes",
            "ConnectTimeout=15",
            "IdentitiesOnly=yes",
            "LogLevel=ERROR",
            "StrictHostKeyChecking=no",
            "UserKnownHostsFile=/dev/null",
        ] {
            ssh.args(["-o", option]);
        }
    }

    fn ssh(&self, script: &str, limit: Duration) -> Command {
        let mut ssh = Command::new("timeout");
        ssh.args(["--verbose", &limit.as_secs().to_string(), "ssh"]);
        self.ssh_options(&mut ssh);
        ssh.arg("root@127.0.0.1");
        ssh.arg(format!("set -eo pipefail\n{script}"));
        ssh
    }

    /// Runs a bash script as root. It stops at the first command that fails.
    pub fn try_run_for(&self, script: &str, limit: Duration) -> Result<Output> {
        let mut output = process::output(&mut self.ssh(script, limit))?;
        output.command = script.to_owned();
        // A hang must not count as the failure that a check expects.
        ensure!(
            !output.stderr.contains("timeout: sending signal"),
            "`{script}` still ran after {limit:?}\n{}",
            output.text()
        );
        Ok(output)
    }

    pub fn try_run(&self, script: &str) -> Result<Output> {
        self.try_run_for(script, LIMIT)
    }

    pub fn run(&self, script: &str) -> Result<String> {
        self.try_run(script)?.success()
    }

    /// Repeats a script until it succeeds.
    pub fn wait_for(&self, script: &str) -> Result<String> {
        eventually("the command succeeds", LIMIT, || self.run(script))
    }

    pub fn json(&self, arguments: &str) -> Result<Value> {
        let text = self.run(&format!("cloudctl {arguments} -o json"))?;
        serde_json::from_str(&text).with_context(|| format!("cloudctl {arguments}: {text}"))
    }

    pub fn upload(&self, file: &Path, destination: &str) -> Result<()> {
        let source = File::open(file).with_context(|| format!("open {}", file.display()))?;
        let mut ssh = self.ssh(&format!("cat > {destination}"), LIMIT);
        let status = ssh.stdin(source).status().context("start ssh")?;
        ensure!(status.success(), "upload {}: {status}", file.display());
        Ok(())
    }

    /// Writes the output of a script to a file on the build machine.
    pub fn download(&self, script: &str, file: &Path) -> Result<()> {
        let target = File::create(file).with_context(|| format!("create {}", file.display()))?;
        let mut ssh = self.ssh(script, LIMIT);
        let status = ssh.stdout(target).status().context("start ssh")?;
        ensure!(status.success(), "`{script}`: {status}");
        Ok(())
    }

    /// A path on the build machine that lasts until the next run.
    pub fn scratch(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    pub fn serial_log(&self) -> Result<String> {
        let bytes = fs::read(self.directory.join("serial.log")).context("read the serial log")?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// A command that logs in to the host, for a person who debugs a failure.
    pub fn login_command(&self) -> String {
        format!("ssh -S {} root@127.0.0.1", self.scratch("ssh").display())
    }

    pub fn print_logs(&self) {
        let print = |title: &str, script: &str| {
            let output = self.try_run_for(script, Duration::from_secs(60));
            let text = output.map_or_else(|error| format!("{error:#}"), |output| output.text());
            println!("--- {}: {title}\n{text}", self.name);
        };
        for unit in ["cloud-controller", "cloud-agent"] {
            let script = format!("journalctl --no-pager -o short-monotonic -n 40 -u {unit}");
            print(&format!("journal of {unit}"), &script);
        }
        print(
            "the first VM's log, and the CPU time of VMs",
            &format!(
                "cloudctl logs {VM} | tail -n 30; ps -o pid,stat,etime,time -C qemu-system-x86"
            ),
        );
        let log = self.serial_log().unwrap_or_else(|error| error.to_string());
        let lines: Vec<&str> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(30)..].join("\n");
        println!(
            "--- end of {}\n{tail}",
            self.scratch("serial.log").display()
        );
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.cut_power();
        // The next run removes it if this fails.
        let _ = fs::remove_file(self.directory.join("disk.qcow2"));
    }
}
