//! `bootstrap`: creates the CA, certificates, secret and configuration files of a new cluster.
//! `cloudctl up` or an operator runs it once, and it rejects a directory that already has a
//! cluster. `restore` creates the same files for a cluster that starts from a backup.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use nube_os::durable;
use nube_types::limits::MEMBERS_MAX;
use nube_types::{Labels, NodeId};

use crate::auth::identity;
use crate::auth::identity::Role;
use crate::auth::pki::{Issuer, Leaf};
use crate::auth::secret::Secret;
use crate::config::{CERTIFICATE_MINUTES_DEFAULT, Config, Member, SNAPSHOT_EVERY_ENTRIES_DEFAULT};

const NODES_MAX: u64 = 64;

/// User ids reserved for the guests of each node.
const UIDS_PER_NODE: u32 = 4_096;

/// Creates the CA, certificates, secret and configuration files of a new cluster.
#[derive(Debug, Clone, clap::Args)]
pub struct Args {
    /// Output directory. It is created if it does not exist.
    #[arg(long)]
    pub dir: PathBuf,
    /// Number of controllers, 1 to 9. Odd numbers give the best fault tolerance.
    #[arg(long, default_value_t = 3)]
    pub controllers: u64,
    /// Number of compute nodes, 0 to 64.
    #[arg(long, default_value_t = 2)]
    pub nodes: u64,
    /// Port of the first controller. The others use the following ports.
    #[arg(long, default_value_t = 7101)]
    pub base_port: u16,
    /// Address at which agents reach the controllers.
    #[arg(long)]
    pub underlay: std::net::IpAddr,
    /// Address at which clients and other controllers reach the controllers. The default suits a
    /// cluster on a single host.
    #[arg(long, default_value = "127.0.0.1")]
    pub address: std::net::IpAddr,
    /// Memory that each node offers to guests, in MiB.
    #[arg(long)]
    pub memory_mib_per_node: u64,
    /// Cores that each node offers to guests.
    #[arg(long)]
    pub vcpus_per_node: u32,
    /// Disk space that each node offers to guests, in MiB.
    #[arg(long, default_value_t = 20 * 1024)]
    pub disk_mib_per_node: u64,
    /// Underlay address on which a node's agent serves metrics. Repeat it for each node, in order.
    /// A node without one uses its own 127.0.0.1.
    #[arg(long = "node-address")]
    pub node_addresses: Vec<std::net::IpAddr>,
    /// First user id for the first node's guests. Each node takes 4096 ids. Clusters on the same
    /// host must not overlap.
    #[arg(long, default_value_t = 1_000_000)]
    pub uid_base: u32,
    /// Lifetime of agent and controller certificates, in minutes. They renew automatically.
    #[arg(long, default_value_t = CERTIFICATE_MINUTES_DEFAULT)]
    pub certificate_minutes: u32,
}

/// A host whose agent gets a directory.
pub(crate) struct Host {
    pub(crate) id: NodeId,
    pub(crate) name: String,
    pub(crate) zone: String,
    pub(crate) vcpus: u32,
    pub(crate) memory_mib: u64,
    pub(crate) disk_mib: u64,
    pub(crate) labels: Labels,
    /// The host's current installation (see `nube_state::cluster::trust`).
    pub(crate) installation: u64,
}

impl Host {
    /// A new host named `node-N`, sized by the arguments.
    pub(crate) fn fresh(args: &Args, number: u64) -> Self {
        Self {
            id: NodeId(rand::random()),
            name: format!("node-{number}"),
            zone: format!("zone-{number}"),
            vcpus: args.vcpus_per_node,
            memory_mib: args.memory_mib_per_node,
            disk_mib: args.disk_mib_per_node,
            labels: Labels::new(),
            installation: 0,
        }
    }
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    args.check()?;
    let pki = args.dir.join("pki");
    anyhow::ensure!(
        !pki.exists(),
        "{} exists: this directory has a cluster",
        pki.display()
    );
    let cluster = Cluster::new(args, Secret::new(rand::random()).text())?;
    let hosts: Vec<_> = (1..=args.nodes).map(|n| Host::fresh(args, n)).collect();
    write(args, &cluster, &hosts)?;
    for id in 1..=args.controllers {
        write_public(
            &controller_dir(args, id).join(crate::config::FIRST_START),
            "",
        )?;
    }
    fs::rename(args.dir.join(PKI_NEW), &pki)?;
    println!(
        "cluster {} is ready to start in {}",
        cluster.id,
        args.dir.display()
    );
    Ok(())
}

impl Args {
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            (1..=MEMBERS_MAX as u64).contains(&self.controllers),
            "controllers: 1 to {MEMBERS_MAX}"
        );
        anyhow::ensure!(self.nodes <= NODES_MAX, "nodes: at most {NODES_MAX}");
        Ok(())
    }
}

/// Staging directory of the CA and operator files. It is renamed last, so a crash does not leave a
/// partial cluster that looks complete.
pub(crate) const PKI_NEW: &str = "pki.new";

/// Writes all files of a cluster, with the CA under [`PKI_NEW`].
pub(crate) fn write(args: &Args, cluster: &Cluster, hosts: &[Host]) -> anyhow::Result<()> {
    fs::create_dir_all(&args.dir)?;
    let staging = args.dir.join(PKI_NEW);
    if staging.exists() {
        fs::remove_dir_all(&staging).with_context(|| format!("removing {}", staging.display()))?;
    }
    fs::create_dir_all(&staging)?;
    write_public(&staging.join("ca.pem"), cluster.issuer.ca_pem())?;
    write_secret(&staging.join("ca.key"), &cluster.issuer.ca_key_pem())?;
    write_leaf(
        &cluster.leaf(Role::Operator, &identity::new_operator_name())?,
        &staging,
        "operator",
    )?;
    for id in 1..=args.controllers {
        write_controller(args, cluster, id)?;
    }
    for (number, host) in hosts.iter().enumerate() {
        write_node(args, cluster, u32::try_from(number)?, host)?;
    }
    write_client(args)
}

pub(crate) struct Cluster {
    pub(crate) id: String,
    secret: String,
    issuer: Issuer,
}

impl Cluster {
    /// Generates a cluster id and CA. `secret` is in its file format.
    pub(crate) fn new(args: &Args, secret: String) -> anyhow::Result<Self> {
        let id = hex::encode(rand::random::<[u8; 16]>());
        let life = Duration::from_secs(u64::from(args.certificate_minutes) * 60);
        let issuer = Issuer::generate(&id)?.with_lifetime(life);
        Ok(Self { id, secret, issuer })
    }

    fn leaf(&self, role: Role, name: &str) -> anyhow::Result<Leaf> {
        self.issuer.issue_with_key(&self.id, role, name)
    }
}

fn write_leaf(leaf: &Leaf, dir: &Path, name: &str) -> anyhow::Result<()> {
    write_public(&dir.join(format!("{name}.pem")), &leaf.certificate)?;
    write_secret(&dir.join(format!("{name}.key")), &leaf.key)
}

pub(crate) fn write_public(path: &Path, text: &str) -> anyhow::Result<()> {
    write_file(path, text, durable::PUBLIC)
}

fn write_secret(path: &Path, text: &str) -> anyhow::Result<()> {
    write_file(path, text, durable::SECRET)
}

fn write_file(path: &Path, text: &str, mode: u32) -> anyhow::Result<()> {
    let written = durable::replace(path, text.as_bytes(), mode);
    written.with_context(|| format!("writing {}", path.display()))
}

/// Returns a controller's port. IDs start at 1, and the first controller has the base port.
fn port(args: &Args, id: u64) -> u64 {
    u64::from(args.base_port) + id - 1
}

pub(crate) fn controller_dir(args: &Args, id: u64) -> PathBuf {
    args.dir.join(format!("controller-{id}"))
}

/// A controller's `host:port` for members and clients.
fn address(args: &Args, id: u64) -> anyhow::Result<String> {
    let port = u16::try_from(port(args, id))?;
    Ok(std::net::SocketAddr::new(args.address, port).to_string())
}

/// Loopback, and the addresses used by agents and peers.
fn listen(args: &Args, id: u64) -> anyhow::Result<Vec<String>> {
    let port = u16::try_from(port(args, id))?;
    let mut addresses = vec![std::net::Ipv4Addr::LOCALHOST.into(), args.underlay];
    if !addresses.contains(&args.address) {
        addresses.push(args.address);
    }
    addresses.dedup();
    let socket = |ip| std::net::SocketAddr::new(ip, port).to_string();
    Ok(addresses.into_iter().map(socket).collect())
}

/// Derived from the base port. `None` if it would exceed 65535.
fn metrics_port(args: &Args, id: u64) -> Option<u16> {
    const METRICS_PORT_OFFSET: u64 = 100;
    u16::try_from(u64::from(args.base_port) + METRICS_PORT_OFFSET + id).ok()
}

fn write_controller(args: &Args, cluster: &Cluster, id: u64) -> anyhow::Result<()> {
    let dir = controller_dir(args, id);
    fs::create_dir_all(&dir)?;
    write_public(&dir.join("ca.pem"), cluster.issuer.ca_pem())?;
    write_secret(&dir.join("ca.key"), &cluster.issuer.ca_key_pem())?;
    write_leaf(
        &cluster.leaf(Role::Controller, &id.to_string())?,
        &dir,
        "tls",
    )?;
    write_secret(&dir.join("cluster.secret"), &cluster.secret)?;
    let member = |id| {
        let port = u16::try_from(port(args, id))?;
        let for_agents = std::net::SocketAddr::new(args.underlay, port).to_string();
        let address = address(args, id)?;
        anyhow::Ok(Member {
            id,
            agent_address: (for_agents != address).then_some(for_agents),
            address,
        })
    };
    let config = Config {
        id,
        cluster_id: cluster.id.clone(),
        data_dir: "data".into(),
        listen: listen(args, id)?,
        console_listen: Vec::from_iter(nube_console::address_beside(&address(args, id)?)),
        image_dir: "../images".into(),
        ca: "ca.pem".into(),
        certificate: "tls.pem".into(),
        key: "tls.key".into(),
        ca_key: "ca.key".into(),
        certificate_minutes: args.certificate_minutes,
        cluster_secret: "cluster.secret".into(),
        snapshot_every_entries: SNAPSHOT_EVERY_ENTRIES_DEFAULT,
        metrics_listen: metrics_port(args, id)
            .map(|port| SocketAddr::new(Ipv4Addr::LOCALHOST.into(), port)),
        otlp_endpoint: None,
        image_bucket: None,
        api_names: Vec::new(),
        api_certificate: None,
        members: (1..=args.controllers)
            .map(member)
            .collect::<Result<_, _>>()?,
    };
    write_public(
        &dir.join("controller.toml"),
        &toml::to_string_pretty(&config)?,
    )
}

/// `agent.toml` as the agent reads it; its own crate documents every key.
#[derive(serde::Serialize)]
struct AgentConfig {
    node_id: String,
    name: String,
    zone: String,
    data_dir: String,
    controllers: Vec<String>,
    vcpus: u32,
    memory_mib: u64,
    disk_mib: u64,
    uid_base: u32,
    metrics_listen: String,
    traffic_report_seconds: u32,
    labels: Labels,
}

/// `number` counts from 0 and selects the node's range of user ids.
fn write_node(args: &Args, cluster: &Cluster, number: u32, host: &Host) -> anyhow::Result<()> {
    const AGENT_METRICS_PORT: u16 = 9_150;
    // A small cluster can afford frequent reports, which keep bills current.
    const TRAFFIC_REPORT_SECONDS: u32 = 5;
    let dir = args.dir.join(&host.name);
    fs::create_dir_all(&dir)?;
    write_public(&dir.join("ca.pem"), cluster.issuer.ca_pem())?;
    let name = identity::agent_name(&host.id.to_string(), host.installation);
    write_leaf(&cluster.leaf(Role::Agent, &name)?, &dir, "tls")?;
    let controller = |id| {
        let port = u16::try_from(port(args, id))?;
        anyhow::Ok(SocketAddr::new(args.underlay, port).to_string())
    };
    let ordinal = usize::try_from(number)?;
    let address = args.node_addresses.get(ordinal).copied();
    let address = address.unwrap_or(Ipv4Addr::LOCALHOST.into());
    let config = AgentConfig {
        node_id: host.id.to_string(),
        name: host.name.clone(),
        zone: host.zone.clone(),
        data_dir: "data".to_owned(),
        controllers: (1..=args.controllers)
            .map(controller)
            .collect::<Result<_, _>>()?,
        vcpus: host.vcpus,
        memory_mib: host.memory_mib,
        disk_mib: host.disk_mib,
        uid_base: args.uid_base + UIDS_PER_NODE * number,
        metrics_listen: SocketAddr::new(address, AGENT_METRICS_PORT).to_string(),
        traffic_report_seconds: TRAFFIC_REPORT_SECONDS,
        labels: host.labels.clone(),
    };
    write_public(&dir.join("agent.toml"), &toml::to_string_pretty(&config)?)
}

/// `client.toml` as cloudctl reads it.
#[derive(serde::Serialize)]
struct ClientConfig {
    endpoints: Vec<String>,
    ca: String,
    cert: String,
    key: String,
}

fn write_client(args: &Args) -> anyhow::Result<()> {
    let config = ClientConfig {
        endpoints: (1..=args.controllers)
            .map(|id| address(args, id))
            .collect::<Result<_, _>>()?,
        ca: "pki/ca.pem".to_owned(),
        cert: "pki/operator.pem".to_owned(),
        key: "pki/operator.key".to_owned(),
    };
    write_public(
        &args.dir.join("client.toml"),
        &toml::to_string_pretty(&config)?,
    )
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn bootstrap_writes_a_cluster_once() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let args = Args {
            dir: dir.path().join("cluster"),
            controllers: 3,
            nodes: 2,
            base_port: 7101,
            underlay: "10.213.0.1".parse().expect("an address"),
            address: "127.0.0.1".parse().expect("an address"),
            node_addresses: vec!["10.213.0.11".parse().expect("an address")],
            memory_mib_per_node: 1024,
            vcpus_per_node: 2,
            disk_mib_per_node: 1024,
            uid_base: 1_000_000,
            certificate_minutes: 60,
        };
        run(&args).expect("a fresh directory");
        let config =
            Config::load(&args.dir.join("controller-2/controller.toml")).expect("readable");
        assert_eq!((config.id, config.members.len()), (2, 3));
        assert_eq!(config.listen, ["127.0.0.1:7102", "10.213.0.1:7102"]);
        assert_eq!(config.console_listen, ["127.0.0.1:8102"]);
        crate::auth::secret::SecretFile::load(&config.cluster_secret).expect("a secret");
        crate::auth::tls::Tls::load(&config).expect("certificates");
        let metrics = config.metrics_listen.expect("an address");
        assert_eq!(metrics.to_string(), "127.0.0.1:7203");
        for (node, address) in [(1, "10.213.0.11:9150"), (2, "127.0.0.1:9150")] {
            let path = args.dir.join(format!("node-{node}/agent.toml"));
            let text = fs::read_to_string(path).expect("readable");
            let line = format!("metrics_listen = \"{address}\"");
            assert!(text.contains(&line), "{text}");
        }
        let issuer = Issuer::load(&config.ca, &config.ca_key).expect("a CA");
        let pki = args.dir.join("pki");
        let same = Issuer::load(&pki.join("ca.pem"), &pki.join("ca.key")).expect("a CA");
        assert_eq!(issuer.fingerprint(), same.fingerprint());
        let error = run(&args).expect_err("a second bootstrap must not replace the CA");
        assert!(error.to_string().contains("has a cluster"), "{error}");
    }
}
