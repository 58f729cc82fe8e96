//! Steady UDP flows and an idle TCP connection stay open through a whole history. After each step,
//! they get through exactly where `explain-path` says. Their two servers are in a project of their
//! own, because the history's guests could not sleep under steady traffic.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nube_e2e::Probe;
use nube_harness::storage::text;
use rand::seq::SliceRandom;

use super::check::{self, until};
use super::options::ssh;
use super::world::{HOSTS, TENANT, World};

const PROJECT: &str = "neighbor";
const SERVERS: [&str; 2] = ["echo-1", "echo-2"];
const SEND_EVERY: Duration = Duration::from_millis(200);
const SILENCE: Duration = Duration::from_millis(1_500);
/// TCP repeats a segment that was dropped before a new rule arrived.
const ANSWER_MAX: Duration = Duration::from_secs(30);

pub struct Flows {
    /// The sockets that send to the first server's port and to the balancer's port.
    udp: [UdpSocket; 2],
    tcp_address: SocketAddr,
    /// The connection is `None` once the first server has restarted, or a rule has cut it.
    tcp: Option<TcpStream>,
    /// The host on which each server's program was started.
    hosts: [String; 2],
    /// The sending thread ends when this is dropped.
    _sending: Sender<()>,
}

type Operation = fn(&mut World, &mut Flows) -> Result<()>;

const OPERATIONS: [(&str, Operation); 6] = [
    ("close_group", close_group),
    ("drain", drain),
    ("stop", stop),
    ("relocate", relocate),
    ("kill_agent", kill_agent),
    ("change_mtu", change_mtu),
];

/// Runs `action` with the commands of `world` in the flows' project.
fn as_neighbor<T>(world: &mut World, action: impl FnOnce(&mut World) -> Result<T>) -> Result<T> {
    world.project = PROJECT;
    let result = action(world);
    world.project = TENANT;
    result
}

/// Runs `action` if the history has flows.
fn with_flows(
    world: &mut World,
    action: impl FnOnce(&mut World, &mut Flows) -> Result<()>,
) -> Result<()> {
    let Some(mut flows) = world.flows.take() else {
        return Ok(());
    };
    as_neighbor(world, |world| action(world, &mut flows))?;
    world.flows = Some(flows);
    Ok(())
}

pub fn open(world: &mut World) -> Result<()> {
    world.admin(&format!("project create {PROJECT}"))?;
    world.admin(&format!("image share micro-container --with {PROJECT}"))?;
    world.flows = Some(as_neighbor(world, launch_servers)?);
    check(world)
}

pub fn check(world: &mut World) -> Result<()> {
    with_flows(world, |world, flows| flows.check(world))
}

/// Plays each operation that changes the flows' own paths, in a random order.
pub fn disturb(world: &mut World) -> Result<()> {
    ensure!(world.flows.is_some(), "the history has no flows");
    with_flows(world, |world, flows| {
        let mut operations = OPERATIONS;
        operations.shuffle(&mut world.random);
        for (name, operation) in operations {
            operation(world, flows).context(name)?;
            flows.check(world).context(name)?;
        }
        Ok(())
    })
}

fn launch_servers(world: &mut World) -> Result<Flows> {
    let probe = Probe::build(&world.cloud)?.path().display().to_string();
    let key = world.file("first");
    world.ok(&format!("ssh-key import first {key}.pub"))?;
    world.ok("security-group create echo")?;
    admit(world)?;
    let launch = "launch default/micro-container --ssh-key first --security-group echo";
    for server in SERVERS {
        world.ok(&format!("{launch} --name {server} --label app=echo"))?;
        world.ok(&format!("scp -i {key} {probe} {server}:probe"))?;
        serve(world, server)?;
    }
    world.ok("load-balancer create echo --listener udp:7:7 --target-label app=echo")?;
    let udp = [UdpSocket::bind("0.0.0.0:0")?, UdpSocket::bind("0.0.0.0:0")?];
    for (socket, target) in udp.iter().zip([SERVERS[0], "echo"]) {
        socket.connect(expose(world, target, "7/udp")?)?;
    }
    Ok(Flows {
        _sending: keep_sending([udp[0].try_clone()?, udp[1].try_clone()?]),
        udp,
        tcp_address: expose(world, SERVERS[0], "7")?,
        tcp: None,
        hosts: [host_of(world, SERVERS[0])?, host_of(world, SERVERS[1])?],
    })
}

fn expose(world: &World, target: &str, port: &str) -> Result<SocketAddr> {
    let line = format!("expose {target} {port}");
    world.ok(&line)?;
    Ok(check::public(&world.json(&line)?)?.parse()?)
}

fn keep_sending(sockets: [UdpSocket; 2]) -> Sender<()> {
    let (sending, ended) = mpsc::channel();
    std::thread::spawn(move || {
        while ended.recv_timeout(SEND_EVERY) == Err(RecvTimeoutError::Timeout) {
            // A refusal of the previous datagram is reported here, and the checks see the silence.
            sockets.iter().for_each(|socket| drop(socket.send(b"x")));
        }
    });
    sending
}

fn admit(world: &World) -> Result<()> {
    for protocol in ["tcp", "udp"] {
        let rule = format!("--protocol {protocol} --port 7 --from 0.0.0.0/0");
        world.ok(&format!("security-group add-rule echo {rule}"))?;
    }
    Ok(())
}

fn serve(world: &World, server: &str) -> Result<()> {
    let start = "sync; ./probe echo 7 </dev/null >/dev/null 2>&1 &";
    until(&format!("{server} serves"), || ssh(world, server, start)).map(drop)
}

fn passes(world: &World, protocol: &str, to: SocketAddr) -> Result<bool> {
    let host = to.ip().to_string();
    let port = to.port();
    let line = format!("explain-path internet {host} --protocol {protocol} --port {port}");
    Ok(world.json(&line)?["passes"] == true)
}

/// Returns whether an answer arrives from now on.
fn is_answered(socket: &UdpSocket) -> Result<bool> {
    socket.set_read_timeout(Some(Duration::from_millis(10)))?;
    while socket.recv(&mut [0]).is_ok() {}
    socket.set_read_timeout(Some(SILENCE))?;
    Ok(socket.recv(&mut [0]).is_ok())
}

fn echo(stream: &mut TcpStream, within: Duration) -> std::io::Result<()> {
    stream.set_read_timeout(Some(within))?;
    stream.write_all(b"x")?;
    stream.read_exact(&mut [0])
}

impl Flows {
    /// A container restarts when it moves, which ends its program and its connections.
    fn follow_moves(&mut self, world: &World) -> Result<()> {
        for (server, known_host) in SERVERS.into_iter().zip(&mut self.hosts) {
            let host = host_of(world, server)?;
            if host == *known_host {
                continue;
            }
            *known_host = host;
            serve(world, server)?;
            if server == SERVERS[0] {
                self.tcp = None;
            }
        }
        Ok(())
    }

    fn check(&mut self, world: &World) -> Result<()> {
        self.follow_moves(world)?;
        for socket in &self.udp {
            let to = socket.peer_addr()?;
            until(&format!("the flow to {to} is explained"), || {
                let expected = passes(world, "udp", to)?;
                ensure!(is_answered(socket)? == expected, "it passes: {expected}");
                Ok(())
            })?;
        }
        let to = self.tcp_address;
        self.tcp = match (passes(world, "tcp", to)?, self.tcp.take()) {
            (true, Some(mut idle)) => {
                echo(&mut idle, ANSWER_MAX).context("the idle connection")?;
                Some(idle)
            }
            (true, None) => Some(until("a new connection is answered", || {
                let mut stream = TcpStream::connect_timeout(&to, SILENCE)?;
                echo(&mut stream, SILENCE)?;
                Ok(stream)
            })?),
            (false, Some(mut idle)) => until("the idle connection is cut", || {
                ensure!(echo(&mut idle, SILENCE).is_err(), "it is answered");
                Ok(None)
            })?,
            (false, None) => None,
        };
        Ok(())
    }
}

fn close_group(world: &mut World, flows: &mut Flows) -> Result<()> {
    let group = world.json("security-group show echo")?;
    for rule in group["rules"].as_array().context("rules")? {
        if rule["direction"] == "TRAFFIC_DIRECTION_INGRESS" {
            world.ok(&format!(
                "security-group remove-rule echo {}",
                text(rule, "id")?
            ))?;
        }
    }
    ensure!(
        !passes(world, "tcp", flows.tcp_address)?,
        "it is still open"
    );
    flows.check(world)?;
    admit(world)
}

fn drain(world: &mut World, flows: &mut Flows) -> Result<()> {
    for server in SERVERS {
        world.ok(&format!("load-balancer drain echo {server}"))?;
        flows.check(world)?;
        world.ok(&format!("load-balancer undrain echo {server}"))?;
    }
    Ok(())
}

/// The balanced flow goes to one of the two servers, so it loses its target at least once.
fn stop(world: &mut World, flows: &mut Flows) -> Result<()> {
    for server in SERVERS {
        world.ok(&format!("stop {server} --wait --wait-timeout 150"))?;
        flows.check(world)?;
        world.ok(&format!("start {server} --wait --wait-timeout 150"))?;
        serve(world, server)?;
        until("the balanced flow is answered", || {
            ensure!(is_answered(&flows.udp[1])?, "it is silent");
            Ok(())
        })?;
        flows.check(world)?;
    }
    Ok(())
}

fn host_of(world: &World, server: &str) -> Result<String> {
    world.field(&format!("show {server}"), "node_name")
}

fn relocate(world: &mut World, _: &mut Flows) -> Result<()> {
    let from = host_of(world, SERVERS[0])?;
    let to = world.any(HOSTS.into_iter().filter(|host| *host != from));
    let to = to.context("another host")?;
    world.ok(&format!("move {} --to {to} --wait-timeout 300", SERVERS[0]))?;
    check::hosts_are_clean(world)
}

fn kill_agent(world: &mut World, _: &mut Flows) -> Result<()> {
    let host = host_of(world, SERVERS[0])?;
    world.comment(&format!(
        "kill -9 $(cut -d' ' -f1 $dir/{host}/pid); cloudctl up"
    ));
    world.cloud.process(&host)?.kill()?;
    world.cloud.start().map(drop)
}

fn change_mtu(world: &mut World, flows: &mut Flows) -> Result<()> {
    world.admin("uplink set-mtu 1420")?;
    flows.check(world)?;
    world.admin("uplink set-mtu 1500").map(drop)
}
