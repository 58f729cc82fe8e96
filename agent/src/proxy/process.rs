//! Starts and finds the proxy's processes. They outlive the agent, as guests do.
//!
//! The agent opens the listening sockets, so they stay open from one process to the next. A process
//! reads its files as root, and then runs as the user `haproxy` in an empty directory.

use std::collections::BTreeMap;
use std::io;
use std::net::{Shutdown, SocketAddr, SocketAddrV4};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::process::{
    PidfdGetfdFlags, Resource, Signal, getrlimit, pidfd_getfd, pidfd_send_signal,
};
use socket2::{Domain, Socket, Type};

use super::admin::{self, Admin};
use super::config::{self, Resources, Settings};
use crate::host::cgroup::Entrance;
use crate::host::namespace::Namespace;
use crate::host::process::{self, Watched};
use crate::sandbox::jail::View;
use crate::sandbox::spawn::{self, Launch};
use crate::sandbox::{socket, stderr};

const PROGRAM: &str = "/usr/sbin/haproxy";
/// Each connection has up to 200 KiB of buffers and TLS state.
const CONNECTIONS_MAX: u64 = 20_000;
/// A connection needs a descriptor for each side, and idle connections to guests need further ones.
const DESCRIPTORS_PER_CONNECTION: u64 = 3;
const BACKLOG: i32 = 4_096;

pub struct Process {
    current: Watched,
    /// The earlier processes, each with its pid. They finish their connections, and take no commands.
    retired: Vec<(u32, Watched)>,
    /// The inode of the program that it runs.
    program: u64,
}

/// The listening sockets. While the agent holds them, clients wait for a process that is restarted.
#[derive(Default)]
pub struct Listeners(BTreeMap<SocketAddr, OwnedFd>);

/// Returns the inode of the program, which an update of its package changes.
fn installed_program() -> Option<u64> {
    std::fs::metadata(PROGRAM).ok().map(|file| file.ino())
}

fn watch(pid: u32) -> io::Result<Option<Watched>> {
    let boot_id = process::boot_id()?;
    let run = process::run_of(pid, &boot_id);
    run.map_or(Ok(None), |run| Watched::open(&run, &boot_id))
}

/// Returns the processes that were started in this directory, each with its pid.
pub fn find(directory: &Path) -> io::Result<Vec<(u32, Watched)>> {
    // In `cmdline`, each argument ends with a zero byte.
    let start = [
        PROGRAM.as_bytes(),
        b"-C",
        directory.as_os_str().as_bytes(),
        b"",
    ]
    .join(&0);
    // A process that cannot be read has ended.
    let is_proxy = |pid: &u32| {
        std::fs::read(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.starts_with(&start))
    };
    let mut found = Vec::new();
    for pid in process::pids()?
        .filter(is_proxy)
        .filter(|pid| process::is_outermost(*pid))
    {
        found.extend(watch(pid)?.map(|watched| (pid, watched)));
    }
    Ok(found)
}

/// Kills all of the proxy's processes.
pub async fn stop(directory: &Path) -> io::Result<()> {
    for (_, process) in find(directory)? {
        process.kill()?;
        process.gone().await?;
    }
    Ok(())
}

/// Makes these processes close their listening sockets, and end after their last connection.
fn retire(processes: &[(u32, Watched)]) -> io::Result<()> {
    processes.iter().try_for_each(|(_, process)| {
        match pidfd_send_signal(process.as_fd(), Signal::USR1) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    })
}

/// Returns copies of a process's descriptors. It leaves out those that are closed meanwhile.
fn copy_sockets(pid: u32, process: &Watched) -> impl Iterator<Item = Socket> {
    let entries = std::fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    entries.filter_map(|entry| {
        let number = entry.file_name().to_str()?.parse().ok()?;
        let copy = pidfd_getfd(process.as_fd(), number, PidfdGetfdFlags::empty());
        copy.ok().map(Socket::from)
    })
}

/// Returns copies of a process's listening TCP sockets. One that cannot be copied is bound again.
fn copy_listeners(pid: u32, process: &Watched) -> impl Iterator<Item = (SocketAddr, OwnedFd)> {
    copy_sockets(pid, process).filter_map(|socket| {
        let address = socket.local_addr().ok()?.as_socket()?;
        rustix::net::sockopt::socket_acceptconn(&socket)
            .ok()?
            .then(|| (address, socket.into()))
    })
}

fn listen(address: SocketAddr) -> io::Result<OwnedFd> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, None)?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

impl Listeners {
    /// Keeps exactly these sockets open. Those of the earlier processes are taken over.
    async fn open(
        &mut self,
        addresses: &[SocketAddr],
        earlier: &[(u32, Watched)],
    ) -> io::Result<()> {
        if addresses
            .iter()
            .any(|address| !self.0.contains_key(address))
        {
            self.0.extend(
                earlier
                    .iter()
                    .flat_map(|(pid, process)| copy_listeners(*pid, process)),
            );
        }
        self.0.retain(|address, _| addresses.contains(address));
        for &address in addresses {
            if self.0.contains_key(&address) {
                continue;
            }
            // The users of an emulated host have the loopback of the real one.
            let namespace = match address.ip().is_loopback() {
                true => Namespace::outer(),
                false => Namespace::named_or_own(None),
            };
            match namespace.run(move || listen(address)).await {
                Ok(socket) => drop(self.0.insert(address, socket)),
                // The kernel has no IPv6.
                Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {}
                Err(error) => {
                    if error.kind() == io::ErrorKind::AddrInUse {
                        // An earlier process may hold the port with another address.
                        retire(earlier)?;
                    }
                    return Err(io::Error::new(
                        error.kind(),
                        format!("cannot listen on {address}: {error}"),
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Writes the configuration, and returns the launch that uses it.
fn prepare(directory: &Path, settings: &Settings, listeners: &Listeners) -> io::Result<Launch> {
    let descriptors_max = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
    let admin = socket::listen(directory, admin::SOCKET)?;
    let mut resources = Resources {
        listeners: Vec::new(),
        admin: admin.as_raw_fd(),
        connections_max: CONNECTIONS_MAX.min(descriptors_max / DESCRIPTORS_PER_CONNECTION),
    };
    let mut inherited = vec![admin];
    for (address, socket) in &listeners.0 {
        let copy = socket.try_clone()?;
        resources.listeners.push((*address, copy.as_raw_fd()));
        inherited.push(copy);
    }
    super::create_private(&directory.join("empty"))?;
    std::fs::write(directory.join(config::FILE), settings.render(&resources))?;
    Ok(Launch {
        program: PROGRAM.into(),
        arguments: vec![
            "-C".into(),
            directory.into(),
            "-db".into(),
            "-f".into(),
            config::FILE.into(),
        ],
        inherited,
        open_files: descriptors_max,
        cgroup: Entrance::default(),
        uid: 0,
        group: None,
        view: View::Host,
        sockets: None,
        fencer: None,
        passthrough: None,
    })
}

impl Process {
    /// Starts a process from the maps and certificates on disk, and retires the earlier ones.
    pub async fn start(
        directory: &Path,
        settings: &Settings,
        listeners: &mut Listeners,
    ) -> io::Result<Self> {
        let program = installed_program().ok_or_else(|| {
            io::Error::other("HAProxy is not installed; run `apt-get install haproxy`")
        })?;
        let earlier = find(directory)?;
        listeners.open(&settings.addresses(), &earlier).await?;
        let launch = prepare(directory, settings, listeners)?;
        let launched = tokio::task::spawn_blocking(|| spawn::launch(launch, spawn::exec)).await??;
        let process = watch(launched.pid)?;
        // A process that fails closes the admin socket without an answer.
        match (
            process,
            Admin::new(directory).run("show info", &["Pid:"]).await,
        ) {
            (Some(process), Ok(())) => {
                retire(&earlier)?;
                Ok(Self {
                    current: process,
                    retired: earlier,
                    program,
                })
            }
            (process, _) => {
                process.as_ref().map_or(Ok(()), Watched::kill)?;
                Err(io::Error::other(format!(
                    "HAProxy does not start: {}",
                    stderr::last(launched.stderr).await
                )))
            }
        }
    }

    /// Returns whether another program has been installed since its start.
    pub fn is_outdated(&self) -> bool {
        installed_program().is_some_and(|program| program != self.program)
    }

    /// Ends the connections that the retired processes have to the chosen targets, for all clients.
    pub fn cut_retired(&self, is_chosen: impl Fn(&SocketAddrV4) -> bool) -> io::Result<()> {
        for (pid, process) in &self.retired {
            for socket in copy_sockets(*pid, process) {
                // Files and listening sockets have no peer.
                let peer = socket.peer_addr().ok();
                let target = peer.and_then(|peer| peer.as_socket_ipv4());
                if target.as_ref().is_some_and(&is_chosen) {
                    match socket.shutdown(Shutdown::Both) {
                        Err(error) if error.kind() == io::ErrorKind::NotConnected => {}
                        result => result?,
                    }
                }
            }
        }
        Ok(())
    }

    /// Waits until the process has ended, or can no longer be watched.
    pub async fn ended(&self) {
        if let Err(error) = self.current.gone().await {
            tracing::warn!(%error, "cannot watch the proxy");
        }
    }
}
