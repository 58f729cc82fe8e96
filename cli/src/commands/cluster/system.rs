//! Paths, host checks and systemd control for the packaged services.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::Command;

use nube_client::error::{Context, Error, Result};
use nube_os::firewall::{Firewall, MOVE_PORT, UPLINK_PREFIX, WIREGUARD_PORT};
use nube_os::needs;
use nube_os::problem::{Effect, Problem};
use nube_os::process::{capture, capture_text, quietly};
use nube_present::text::escape;

use super::up::layout::{LocalCluster, binary};
use super::up::preflight;
use crate::output::progress;

/// The units read their configuration below this directory.
pub const HOME: &str = "/var/lib/nube";
/// Default port of a controller.
pub const PORT: u16 = 7101;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    Controller,
    Agent,
}

impl Service {
    fn word(self) -> &'static str {
        match self {
            Self::Controller => "controller",
            Self::Agent => "agent",
        }
    }

    pub fn unit(self) -> String {
        format!("cloud-{}.service", self.word())
    }

    pub fn dir(self) -> PathBuf {
        Path::new(HOME).join(self.word())
    }

    pub fn config(self) -> PathBuf {
        self.dir().join(format!("{}.toml", self.word()))
    }

    /// The configuration is written last, so its presence implies the other files.
    pub fn is_configured(self) -> bool {
        self.config().exists()
    }

    /// Enables and starts the unit. Idempotent.
    pub fn start(self) -> Result<()> {
        let unit = self.unit();
        let systemctl = |verb: &[&str]| quietly(Command::new("systemctl").args(verb).arg(&unit));
        if self == Self::Controller && systemctl(&["is-active"]).is_err() {
            let images = Path::new(HOME).join("images");
            crate::files::private_dir(&images)?;
            let mut chown = Command::new("chown");
            chown
                .args(["-R", "--no-dereference", "nube:"])
                .args([self.dir(), images]);
            quietly(&mut chown).context("giving the controller its files")?;
        }
        // The package has made systemd load the unit.
        let started = systemctl(&["enable", "--no-reload"]).and_then(|()| systemctl(&["start"]));
        started.map_err(|error| self.explain(Error::failed(format!("starting {unit}: {error:#}"))))
    }

    pub fn stop(self) -> Result<()> {
        let unit = self.unit();
        quietly(Command::new("systemctl").args(["stop", &unit])).context(format!("stopping {unit}"))
    }

    /// Adds the end of the service's log to an error.
    pub fn explain(self, error: Error) -> Error {
        let unit = self.unit();
        let mut journal = Command::new("journalctl");
        journal.args(["--boot", "--lines=5", "--output=cat", "--unit", &unit]);
        let log = capture_text(&mut journal).unwrap_or_else(|error| format!("{error:#}"));
        let hint = format!("`journalctl -u {unit}` has the whole log; then run this again");
        log.lines().fold(error, Error::detail).hint(hint)
    }
}

/// Checks that this host can run the packaged services, and returns a lock that excludes other runs
/// of `init` and `join`.
pub fn check_and_lock() -> Result<File> {
    let elsewhere = "`cloudctl up` and `cloudctl join --dir` work without";
    if !rustix::process::geteuid().is_root() {
        return Err(Error::failed("this needs root").hint("run it again with sudo"));
    }
    if !Path::new("/run/systemd/system").exists() {
        return Err(Error::failed("this host does not run systemd").hint(elsewhere));
    }
    if quietly(Command::new("systemctl").args(["cat", &Service::Agent.unit()])).is_err() {
        let hint = format!("install Nube's Debian package; {elsewhere}");
        return Err(Error::failed("the systemd units are not installed").hint(hint));
    }
    if LocalCluster::read(Path::new(HOME))?.is_some() {
        let text = format!("`{HOME}` holds a trial cluster that `cloudctl up` made");
        return Err(Error::failed(text).hint("`cloudctl down --purge` deletes it"));
    }
    let lock = fs::create_dir_all(HOME).and_then(|()| File::open(HOME));
    lock.and_then(|home| home.lock().map(|()| home))
        .context(format!("locking `{HOME}`"))
}

/// Checks this host for an agent, and for a controller that listens on these addresses. Changes
/// nothing. Fails on fatal problems and returns the others.
pub fn check(has_agent: bool, listen: &[String]) -> Result<Vec<Problem>> {
    let mut problems: Vec<Problem> = listen
        .iter()
        .filter_map(|address| port_problem(address))
        .collect();
    let missing = preflight::programs_missing();
    if has_agent && !missing.is_empty() {
        let names: Vec<&str> = missing.iter().map(|missing| missing.proof).collect();
        let cause = format!("missing programs: {}", names.join(", "));
        let problem = Problem::new("programs", Effect::NoGuests, cause);
        problems.push(problem.advise(
            "install them",
            [needs::install_command(&[needs::Use::Host])],
        ));
    } else if has_agent {
        problems.extend(agent_check()?);
    }
    let console = console_beside(listen);
    problems.extend(console.iter().filter_map(|address| console_taken(address)));
    problems.extend(firewall_for(has_agent, listen, &console));
    let (warnings, fatal): (Vec<_>, Vec<_>) = problems.into_iter().partition(is_warning);
    if fatal.is_empty() {
        return Ok(warnings);
    }
    let error = Error::failed("this host is not ready; nothing was installed");
    let error = fatal.iter().flat_map(lines).fold(error, Error::detail);
    Err(error.hint("fix these and run the same command again"))
}

/// Identifies the node that runs on this host.
pub fn boot_id() -> String {
    let text = fs::read_to_string("/proc/sys/kernel/random/boot_id");
    text.map_or_else(|error| error.to_string(), |text| text.trim().to_owned())
}

/// Whether instances can still start despite the problem.
pub fn is_warning(problem: &Problem) -> bool {
    matches!(
        problem.effect,
        Effect::Degraded | Effect::NoInternet | Effect::NoNetwork
    )
}

/// Runs the agent's checks of cgroups, network devices and QEMU.
pub fn agent_check() -> Result<Vec<Problem>> {
    let output = capture(Command::new(binary("cloud-agent")?).arg("check"));
    let output = output.map_err(|error| Error::failed(format!("checking this host: {error:#}")))?;
    serde_json::from_slice(&output).context("the agent's check")
}

/// Reports traffic that another firewall on this host drops: packets forwarded on links with the
/// prefix `links`, and packets to local `ports`.
pub fn firewall(links: Option<&str>, ports: &[(&str, u16)]) -> Vec<Problem> {
    if needs::find("nft").is_none() {
        return Vec::new();
    }
    match Firewall::read() {
        Ok(firewall) => {
            let ports = ports
                .iter()
                .filter_map(|(protocol, port)| firewall.port(protocol, *port));
            links
                .and_then(|links| firewall.forwarding(links))
                .into_iter()
                .chain(ports)
                .collect()
        }
        Err(error) => {
            let cause = format!("cannot read the host's firewall: {error:#}");
            vec![Problem::new("firewall", Effect::Degraded, cause)]
        }
    }
}

/// The addresses in the packaged controller's configuration.
#[derive(Default, serde::Deserialize)]
pub struct Addresses {
    listen: Vec<String>,
    #[serde(default)]
    pub console_listen: Vec<String>,
}

impl Addresses {
    /// A controller whose file cannot be read does not run, which other checks report.
    pub fn read() -> Self {
        let text = fs::read_to_string(Service::Controller.config()).ok();
        text.and_then(|text| toml::from_str(&text).ok())
            .unwrap_or_default()
    }
}

/// The console's addresses for a new controller that listens on these.
pub fn console_beside(listen: &[String]) -> Vec<String> {
    let beside = |address: &String| nube_console::address_beside(address);
    listen.iter().filter_map(beside).collect()
}

/// [`firewall`] for an agent, and for the packaged controller if this host has one.
pub fn firewall_of_services() -> Vec<Problem> {
    let addresses = Addresses::read();
    firewall_for(true, &addresses.listen, &addresses.console_listen)
}

fn firewall_for(has_agent: bool, listen: &[String], console: &[String]) -> Vec<Problem> {
    let port = |address: &String| address.rsplit(':').next()?.parse().ok();
    let is_local = |address: &str| {
        address
            .parse()
            .is_ok_and(|socket: SocketAddr| socket.ip().is_loopback())
    };
    let mut ports: Vec<_> = listen
        .iter()
        .chain(console.iter().filter(|address| !is_local(address)))
        .filter_map(port)
        .map(|port| ("tcp", port))
        .collect();
    ports.dedup();
    if has_agent {
        ports.extend([("udp", WIREGUARD_PORT), ("tcp", MOVE_PORT)]);
    }
    firewall(has_agent.then_some(UPLINK_PREFIX), &ports)
}

/// Returns a problem if a controller could not listen on this address.
fn port_problem(address: &str) -> Option<Problem> {
    let error = TcpListener::bind(address).err()?;
    let (cause, advice) = match error.kind() {
        ErrorKind::AddrInUse => (
            format!("another program listens on {address}"),
            "stop the program that `ss -ltnp` shows there, or choose another port",
        ),
        _ => (
            format!("cannot listen at {address}: {error}"),
            "give --address one of this host's addresses (`ip address`)",
        ),
    };
    Some(Problem::new("port", Effect::NoGuests, cause).advise(advice, []))
}

/// Returns a warning if the console's port is in use. The controller runs without its console.
pub fn console_taken(address: &str) -> Option<Problem> {
    let error = TcpListener::bind(address).err()?;
    let cause = format!("another program listens on {address}, so the web console is not there");
    let advice = "change `console_listen` in controller.toml, and restart the controller";
    let problem = Problem::new("console port", Effect::Degraded, cause).advise(advice, []);
    (error.kind() == ErrorKind::AddrInUse).then_some(problem)
}

/// Formats the cause and advice, followed by the indented commands.
pub fn lines(problem: &Problem) -> Vec<String> {
    let first = match problem.advice.as_str() {
        "" => problem.cause.clone(),
        advice => format!("{}; {advice}", problem.cause),
    };
    let commands = problem
        .commands
        .iter()
        .map(|command| format!("  {command}"));
    std::iter::once(first).chain(commands).collect()
}

pub fn warn(problem: &Problem) {
    let lines = lines(problem);
    lines.iter().take(1).for_each(|first| progress::warn(first));
    lines
        .iter()
        .skip(1)
        .for_each(|command| eprintln!("{}", escape(command)));
}

/// This host's source address for the first target that has a route.
pub fn address_towards(targets: &[String]) -> Result<IpAddr> {
    let source_address = |target: SocketAddr| {
        let any: IpAddr = match target {
            SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
            SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
        };
        // Connecting a datagram socket chooses a route and sends nothing.
        let socket = UdpSocket::bind((any, 0)).ok()?;
        socket.connect(target).ok()?;
        Some(socket.local_addr().ok()?.ip())
    };
    let mut resolved = targets
        .iter()
        .filter_map(|target| target.to_socket_addrs().ok())
        .flatten();
    resolved.find_map(source_address).ok_or_else(|| {
        Error::usage("cannot determine this host's address from its routes")
            .hint("name it with --address")
    })
}

/// Stops the agent's service. Guests must stop too if the host's id changes, because their cgroups
/// and devices are named after it.
pub fn stop_agent(with_guests: bool) -> Result<()> {
    let mut command = Command::new("systemctl");
    command
        .args(["stop", "cloud-agent.service"])
        .args(with_guests.then_some("cloud-guests.service"));
    quietly(&mut command).context("stopping the agent")
}
