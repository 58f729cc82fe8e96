//! The VM baseline: reads a running VM's QEMU command line from `/proc` and starts it directly.
//! Passed descriptors are replaced by paths, and the tap device by user-mode networking with a
//! forwarded port, which needs no setup.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context;
use nube_harness::{eventually, guest_of, run};
use serde_json::{Value, json};

use crate::launch::LIMIT;

const PAUSE: Duration = Duration::from_millis(50);
/// The guest prints this once its network is up. An earlier connection would stall in QEMU's user
/// network until a retransmit, and inflate the baseline.
const NETWORK_IS_UP: &[u8] = b"nube: network";

/// A QEMU process, killed on drop.
pub struct Machine {
    process: Child,
    dir: PathBuf,
    /// Forwarded to the guest's SSH server.
    pub address: SocketAddr,
}

impl Machine {
    pub fn await_banner(&self) -> anyhow::Result<()> {
        let begun = Instant::now();
        wait_for_console_text(&self.dir.join("serial.sock"), NETWORK_IS_UP)
            .with_context(|| fs::read_to_string(self.dir.join("stderr")).unwrap_or_default())?;
        while !banner(self.address).is_ok_and(|banner| banner.starts_with(b"SSH-2.0-")) {
            anyhow::ensure!(begun.elapsed() < LIMIT, "no banner by hand");
            std::thread::sleep(PAUSE);
        }
        Ok(())
    }

    /// Runs a command in the guest, and returns its output.
    pub fn ssh(&self, command: &str, input: Stdio) -> anyhow::Result<String> {
        let mut ssh = Command::new("ssh");
        ssh.arg("-i").arg(self.dir.join("ssh-host-ed25519-key"));
        ssh.args(["-p", &self.address.port().to_string(), "-oBatchMode=yes"]);
        ssh.args([
            "-oStrictHostKeyChecking=no",
            "-oUserKnownHostsFile=/dev/null",
        ]);
        let done = ssh
            .args(["root@127.0.0.1", command])
            .stdin(input)
            .output()?;
        anyhow::ensure!(done.status.success(), "{command}: {done:?}");
        Ok(String::from_utf8(done.stdout)?)
    }

    /// Copies a program into the guest's home directory.
    pub fn install(&self, program: &Path, name: &str) -> anyhow::Result<()> {
        let copy = format!("cat >{name} && chmod +x {name}");
        self.ssh(&copy, File::open(program)?.into()).map(drop)
    }

    pub fn qmp(&self, command: &str, arguments: &Value) -> anyhow::Result<Value> {
        let mut socket = UnixStream::connect(self.dir.join("qmp.sock"))?;
        socket.set_read_timeout(Some(LIMIT))?;
        let mut lines = BufReader::new(socket.try_clone()?).lines();
        let mut ask = |request: Value| exchange(&mut socket, &mut lines, &request);
        ask(json!({ "execute": "qmp_capabilities" }))?;
        ask(json!({ "execute": command, "arguments": arguments }))
    }
}

fn exchange(
    socket: &mut UnixStream,
    lines: impl Iterator<Item = std::io::Result<String>>,
    request: &Value,
) -> anyhow::Result<Value> {
    writeln!(socket, "{request}")?;
    for line in lines {
        let message: Value = serde_json::from_str(&line?)?;
        anyhow::ensure!(message["error"].is_null(), "{request}: {message}");
        if let Some(reply) = message.get("return") {
            return Ok(reply.clone());
        }
    }
    anyhow::bail!("QEMU exited during {request}")
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Err(error) = self.process.kill().and_then(|()| self.process.wait()) {
            eprintln!("machine {} was not ended: {error}", self.process.id());
        }
    }
}

/// The agent's QEMU command line, with paths instead of descriptors for the image's files.
pub struct Recipe {
    program: PathBuf,
    arguments: Vec<String>,
    base: PathBuf,
    disk_mib: u64,
    mac: String,
    mtu: String,
}

impl Recipe {
    /// Reads the command line of a running instance, which may be deleted afterwards.
    pub fn of(instance: &Value) -> anyhow::Result<Self> {
        let pid = guest_of(instance["id"].as_str().context("an id")?)?.pid;
        let disk_mib = instance["disk_mib"].as_str().context("a disk")?.parse()?;
        let process = PathBuf::from(format!("/proc/{pid}"));
        let line = fs::read(process.join("cmdline"))?;
        let line = String::from_utf8(line)?;
        let all: Vec<&str> = line.trim_end_matches('\0').split('\0').collect();
        let mut arguments = Vec::<String>::new();
        let mut boot = Vec::new();
        let mut rest = all.iter().skip(1);
        while let Some(&argument) = rest.next() {
            match (argument, arguments.last().map(String::as_str)) {
                ("-add-fd", _) => drop(rest.next()),
                (path, Some("-kernel" | "-initrd")) => {
                    let number = path.rsplit('/').next().unwrap_or_default();
                    let path = fs::read_link(process.join("fd").join(number))?;
                    arguments.push(path.display().to_string());
                    boot.push(path);
                }
                _ => arguments.push(argument.to_owned()),
            }
        }
        let card = all
            .iter()
            .find(|argument| argument.contains("virtio-net-pci"));
        let card: Value = serde_json::from_str(card.context("no network card")?)?;
        Ok(Self {
            program: fs::read_link(process.join("exe"))?,
            base: base_of(&process, &boot)?,
            disk_mib,
            mac: card["mac"].as_str().context("no MAC")?.to_owned(),
            mtu: card["host_mtu"].to_string(),
            arguments,
        })
    }

    /// Boots once in a new directory and returns the seconds from exec to the SSH banner.
    pub fn run(&self, dir: &Path) -> anyhow::Result<f64> {
        self.prepare(dir)?;
        let begun = Instant::now();
        let machine = self.start(dir, dir, &[])?;
        machine.await_banner()?;
        Ok(begun.elapsed().as_secs_f64())
    }

    /// Creates a directory with a new VM's disk and seed.
    pub fn prepare(&self, dir: &Path) -> anyhow::Result<()> {
        fs::create_dir(dir)?;
        self.seed(dir)?;
        let size = format!("{}M", self.disk_mib);
        let mut create = Command::new("qemu-img");
        create.args(["create", "-q", "-f", "qcow2", "-F", "qcow2", "-b"]);
        let created = run(create.arg(&self.base).arg(dir.join("root.qcow2")).arg(size))?;
        created.ok().map(drop)
    }

    /// Starts the VM that was prepared in `files`, with its sockets in `dir`.
    pub fn start(&self, files: &Path, dir: &Path, more: &[&str]) -> anyhow::Result<Machine> {
        self.start_reading(Stdio::null(), (files, dir), more)
    }

    /// Like [`Self::start`], with this standard input.
    pub fn start_reading(
        &self,
        input: Stdio,
        (files, dir): (&Path, &Path),
        more: &[&str],
    ) -> anyhow::Result<Machine> {
        // Assumes that nothing else takes the port before QEMU binds it.
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let mut command = Command::new(&self.program);
        command
            .args(self.arguments_in(files, dir, address))
            .args(more);
        command.stdin(input).stdout(Stdio::null());
        let process = command.stderr(File::create(dir.join("stderr"))?).spawn()?;
        Ok(Machine {
            process,
            dir: dir.to_owned(),
            address,
        })
    }

    fn seed(&self, dir: &Path) -> anyhow::Result<()> {
        let key = dir.join("ssh-host-ed25519-key");
        let mut keygen = Command::new("ssh-keygen");
        keygen.args(["-q", "-t", "ed25519", "-N", "", "-C", "", "-f"]);
        run(keygen.arg(&key))?.ok()?;
        fs::copy(key.with_extension("pub"), dir.join("authorized-keys"))?;
        let id = rand::random::<u64>();
        let meta_data = format!("instance-id: i-{id:016x}\nlocal-hostname: by-hand\n");
        let mac = &self.mac;
        let mtu = &self.mtu;
        let network = format!("address: 10.0.2.15/24\ngateway: 10.0.2.2\nmac: {mac}\nmtu: {mtu}\n");
        fs::write(dir.join("meta-data"), meta_data)?;
        fs::write(dir.join("network"), network)?;
        fs::write(dir.join("user-data"), "")?;
        let entropy: [[u8; 32]; 2] = rand::random();
        Ok(fs::write(dir.join("entropy"), entropy.concat())?)
    }

    fn arguments_in(&self, files: &Path, dir: &Path, address: SocketAddr) -> Vec<String> {
        let options = std::iter::once("").chain(self.arguments.iter().map(String::as_str));
        let stand_in = |(argument, option): (&String, &str)| {
            match option {
                // Rename it, so that it is not mistaken for a Nube instance.
                "-name" => "guest=by-hand,debug-threads=on".to_owned(),
                "-blockdev" => argument
                    .replace("/dev/fdset/1", &self.base.display().to_string())
                    .replace(
                        "/dev/fdset/2",
                        &files.join("root.qcow2").display().to_string(),
                    ),
                "-fw_cfg" => {
                    let name = argument.split(',').next().unwrap_or_default();
                    let file = name.rsplit('/').next().unwrap_or_default();
                    format!("{name},file={}", files.join(file).display())
                }
                "-chardev" => {
                    let id = argument
                        .split(',')
                        .find_map(|option| option.strip_prefix("id="));
                    let id = id.unwrap_or_default();
                    let path = dir.join(format!("{id}.sock"));
                    format!("socket,id={id},path={},server=on,wait=off", path.display())
                }
                "-netdev" => format!("user,id=port0,hostfwd=tcp:{address}-10.0.2.15:22"),
                _ => argument.clone(),
            }
        };
        self.arguments.iter().zip(options).map(stand_in).collect()
    }
}

/// Finds the base disk: the open image file that is neither kernel nor initrd. QEMU renumbers the
/// descriptors in its fd sets, so the arguments do not identify it.
fn base_of(process: &Path, boot: &[PathBuf]) -> anyhow::Result<PathBuf> {
    let images = boot.first().and_then(|kernel| kernel.parent());
    let open = fs::read_dir(process.join("fd"))?.flatten();
    open.filter_map(|entry| fs::read_link(entry.path()).ok())
        .find(|path| path.parent() == images && !boot.contains(path))
        .context("no base image is open")
}

/// Waits until `text` appears on the serial console.
fn wait_for_console_text(socket: &Path, text: &[u8]) -> anyhow::Result<()> {
    let mut console = eventually("a console", LIMIT, || Ok(UnixStream::connect(socket)?))?;
    console.set_read_timeout(Some(LIMIT))?;
    let mut seen = Vec::new();
    let mut buffer = [0; 4096];
    while !seen.windows(text.len()).any(|window| window == text) {
        let len = console.read(&mut buffer)?;
        anyhow::ensure!(len > 0, "it ended: {}", String::from_utf8_lossy(&seen));
        seen.extend_from_slice(&buffer[..len]);
    }
    Ok(())
}

/// Reads the server's first bytes. Connecting proves nothing, because QEMU's user network accepts
/// before the guest does.
pub fn banner(address: SocketAddr) -> anyhow::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(1))?;
    stream.set_read_timeout(Some(Duration::from_secs(5)))?;
    let mut buffer = [0; 64];
    let len = stream.read(&mut buffer)?;
    Ok(buffer[..len].to_vec())
}
