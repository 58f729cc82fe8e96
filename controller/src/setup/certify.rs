//! `certify` and `certify-operator`: new certificates from the CA's key, without a running
//! cluster.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use nube_os::durable::{PUBLIC, SECRET, replace};
use nube_tls::{Files, Identity};
use nube_types::NodeId;

use crate::auth::identity::Role;
use crate::auth::pki::Issuer;
use crate::auth::{identity, renew};
use crate::config::Config;

/// Issues new certificates for nodes whose certificates have expired or will soon.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The output directory of `bootstrap`.
    #[arg(long)]
    pub dir: PathBuf,
    /// Node names, such as `node-1`. Their agents must be stopped.
    #[arg(required = true)]
    pub nodes: Vec<String>,
}

/// Issues an operator certificate.
#[derive(Debug, clap::Args)]
pub struct OperatorArgs {
    /// `controller.toml` of any controller; it names the CA's key.
    #[arg(long, default_value = "/var/lib/nube/controller/controller.toml")]
    pub config: PathBuf,
    /// Directory that gets `ca.pem`, `operator.pem` and `operator.key`.
    #[arg(long, default_value = "/var/lib/nube/pki")]
    pub out: PathBuf,
    /// Keep an existing certificate that has more than a third of its lifetime left.
    #[arg(long)]
    pub if_due: bool,
}

pub fn operator(args: &OperatorArgs) -> anyhow::Result<()> {
    let config =
        Config::load(&args.config).with_context(|| format!("reading {}", args.config.display()))?;
    let issuer = Issuer::load(&config.ca, &config.ca_key)?;
    let files = Files {
        ca: args.out.join("ca.pem"),
        certificate: args.out.join("operator.pem"),
        key: args.out.join("operator.key"),
    };
    let is_fresh = |current: std::sync::Arc<Identity>| {
        issuer.has_signed(&current.certificate())
            && !current.life().is_due(crate::time::wall().seconds(), 0.0)
    };
    if args.if_due && Identity::load(files.clone()).is_ok_and(is_fresh) {
        return Ok(());
    }
    await_next_second();
    let name = identity::new_operator_name();
    let leaf = issuer.issue_with_key(&config.cluster_id, Role::Operator, &name)?;
    let write = || {
        std::fs::create_dir_all(&args.out)?;
        replace(&files.ca, issuer.ca_pem().as_bytes(), PUBLIC)?;
        replace(&files.key, leaf.key.as_bytes(), SECRET)?;
        replace(&files.certificate, leaf.certificate.as_bytes(), PUBLIC)
    };
    write().with_context(|| format!("writing to {}", args.out.display()))?;
    write_client_settings(&config, &args.out)?;
    println!(
        "{} is a new operator certificate",
        files.certificate.display()
    );
    Ok(())
}

/// A revocation also covers the certificates that are issued in the rest of its second. A certificate
/// that was numbered ahead instead would escape a revocation that follows it.
fn await_next_second() {
    let rest_ms = 1_000 - crate::time::wall().0 % 1_000;
    std::thread::sleep(Duration::from_millis(rest_ms));
}

/// Writes a `client.toml` beside the directory `pki`, unless there is one. Otherwise only the first
/// host would have that file, and it may be the host that is lost.
fn write_client_settings(config: &Config, out: &Path) -> anyhow::Result<()> {
    let path = std::path::absolute(out)?.with_file_name("client.toml");
    if !out.ends_with("pki") || path.exists() {
        return Ok(());
    }
    let own = config
        .members
        .iter()
        .filter(|member| member.id == config.id);
    let endpoints = Vec::from_iter(own.map(|member| member.address.clone()));
    let settings = toml::toml! {
        endpoints = endpoints
        ca = "pki/ca.pem"
        cert = "pki/operator.pem"
        key = "pki/operator.key"
    };
    replace(&path, settings.to_string().as_bytes(), PUBLIC)
        .with_context(|| format!("writing {}", path.display()))
}

/// The fields of `agent.toml` that are needed here.
#[derive(serde::Deserialize)]
struct AgentFile {
    node_id: String,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    let config = Config::load(&args.dir.join("controller-1/controller.toml"))?;
    let issuer = Issuer::load(&config.ca, &config.ca_key)?.with_lifetime(config.certificate_life());
    for node in &args.nodes {
        certify(&args.dir.join(node), &issuer, &config.cluster_id)
            .with_context(|| format!("node `{}`", node.escape_debug()))?;
    }
    Ok(())
}

fn certify(dir: &Path, issuer: &Issuer, cluster_id: &str) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(dir.join("agent.toml")).context("reading agent.toml")?;
    let file: AgentFile = toml::from_str(&text).context("agent.toml")?;
    let node: NodeId = file.node_id.parse().context("node_id")?;
    let identity = Identity::load(Files {
        ca: dir.join("ca.pem"),
        certificate: dir.join("tls.pem"),
        key: dir.join("tls.key"),
    })?;
    if renew::is_due(&identity, issuer, 0.0) {
        identity.replace_ca(issuer.ca_pem())?;
        let current = identity::of_file(&dir.join("tls.pem"), cluster_id);
        let installation = current.map_or(0, |current| current.installation);
        let name = identity::agent_name(&node.to_string(), installation);
        renew::renew(&identity, issuer, cluster_id, Role::Agent, &name)?;
        println!("{node} has a new certificate");
    }
    Ok(())
}

#[cfg(test)]
mod test {
    use super::*;
    use crate::setup::bootstrap;

    fn bootstrapped(dir: &Path) -> PathBuf {
        let context = dir.join("cluster");
        bootstrap::run(&bootstrap::Args {
            dir: context.clone(),
            controllers: 1,
            nodes: 1,
            base_port: 7101,
            underlay: "10.213.0.1".parse().expect("an address"),
            address: "127.0.0.1".parse().expect("an address"),
            memory_mib_per_node: 1024,
            vcpus_per_node: 2,
            disk_mib_per_node: 1024,
            uid_base: 1_000_000,
            certificate_minutes: 60,
            node_addresses: Vec::new(),
        })
        .expect("a fresh directory");
        context
    }

    #[test]
    fn a_controller_without_client_settings_gets_them_with_the_certificate() {
        let dir = tempfile::tempdir().expect("a directory");
        let cluster = bootstrapped(dir.path());
        let args = OperatorArgs {
            config: cluster.join("controller-1/controller.toml"),
            out: dir.path().join("joined/pki"),
            if_due: false,
        };
        operator(&args).expect("certified");
        let read = |dir: &Path| {
            let text = std::fs::read_to_string(dir.join("client.toml")).expect("settings");
            text.parse::<toml::Table>().expect("TOML")
        };
        assert_eq!(read(&dir.path().join("joined")), read(&cluster));
    }

    #[test]
    fn an_operator_certificate_is_newer_than_a_revocation_just_before_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let args = OperatorArgs {
            config: bootstrapped(dir.path()).join("controller-1/controller.toml"),
            out: dir.path().join("new"),
            if_due: false,
        };
        let cluster_id = Config::load(&args.config).expect("config").cluster_id;
        let now_s = crate::time::wall().seconds();
        let last_revoked = nube_state::cluster::operator::number(now_s, u32::MAX);
        operator(&args).expect("certified");
        let issued = identity::of_file(&args.out.join("operator.pem"), &cluster_id);
        assert!(issued.expect("an identity").installation > last_revoked);
    }

    #[test]
    fn an_expired_node_gets_a_certificate_and_a_fresh_one_keeps_its_own() {
        let dir = tempfile::tempdir().expect("a directory");
        let context = bootstrapped(dir.path());
        let args = Args {
            dir: context.clone(),
            nodes: vec!["node-1".to_owned()],
        };
        let path = context.join("node-1/tls.pem");
        let first = std::fs::read(&path).expect("readable");
        run(&args).expect("certified");
        assert_eq!(std::fs::read(&path).expect("readable"), first, "not due");
        let config = Config::load(&context.join("controller-1/controller.toml")).expect("config");
        let issuer = Issuer::load(&config.ca, &config.ca_key).expect("a CA");
        let files = Files {
            ca: context.join("node-1/ca.pem"),
            certificate: path.clone(),
            key: context.join("node-1/tls.key"),
        };
        let identity = Identity::load(files.clone()).expect("loaded");
        let node = std::fs::read_to_string(context.join("node-1/agent.toml")).expect("readable");
        let node: AgentFile = toml::from_str(&node).expect("a file");
        let dead = issuer.with_lifetime(Duration::ZERO);
        renew::renew(
            &identity,
            &dead,
            &config.cluster_id,
            Role::Agent,
            &node.node_id,
        )
        .expect("an expired one");
        run(&args).expect("certified");
        let life = Identity::load(files).expect("loaded").life();
        assert_eq!(life.seconds(), 3_600, "a whole hour again");
        let missing = Args {
            nodes: vec!["../node-2".to_owned()],
            ..args
        };
        let error = run(&missing).expect_err("no such node");
        assert!(
            format!("{error:#}").contains("reading agent.toml"),
            "{error:#}"
        );
    }
}
