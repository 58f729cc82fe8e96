//! gRPC connections to a cluster's controllers, over mutual TLS with the operator certificate.

use std::fs;
use std::path::Path;

use anyhow::Context;
use nube_harness::Cloud;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

/// In every controller's certificate.
const SERVER_NAME: &str = "controller.nube.internal";

pub struct Endpoints {
    endpoints: Vec<String>,
    tls: ClientTlsConfig,
}

impl Endpoints {
    /// Reads the cluster's `client.toml`.
    pub fn read(cloud: &Cloud) -> anyhow::Result<Self> {
        Self::read_in(&cloud.dir())
    }

    /// Reads the `client.toml` in a directory.
    pub fn read_in(dir: &Path) -> anyhow::Result<Self> {
        let text = fs::read_to_string(dir.join("client.toml"))?;
        let file: toml::Table = text.parse()?;
        let pem = |name: &str| {
            let path = file
                .get(name)
                .and_then(toml::Value::as_str)
                .context("a path")?;
            anyhow::Ok(fs::read(dir.join(path))?)
        };
        let endpoints = file.get("endpoints").and_then(toml::Value::as_array);
        let endpoints = endpoints.context("endpoints")?.iter();
        Ok(Self {
            endpoints: endpoints
                .filter_map(|e| Some(e.as_str()?.to_owned()))
                .collect(),
            tls: ClientTlsConfig::new()
                .domain_name(SERVER_NAME)
                .ca_certificate(Certificate::from_pem(pem("ca")?))
                .identity(Identity::from_pem(pem("cert")?, pem("key")?)),
        })
    }

    /// With `spread`, all controllers with the leader last. Otherwise only the leader.
    pub fn addresses(&self, cloud: &Cloud, spread: bool) -> anyhow::Result<Vec<String>> {
        let leader = cloud.leader()?.to_string();
        let cluster = cloud.json(&["cluster", "status"])?;
        let members = cluster["members"].as_array().context("members")?;
        let leads = members.iter().find(|m| m["id"] == leader.as_str());
        let leads = leads
            .and_then(|m| m["address"].as_str())
            .context("its address")?;
        let others = self
            .endpoints
            .iter()
            .filter(|e| spread && *e != leads)
            .cloned();
        let all: Vec<String> = others.chain([leads.to_owned()]).collect();
        let expected = if spread { self.endpoints.len() } else { 1 };
        anyhow::ensure!(all.len() == expected, "`{leads}` is no endpoint");
        Ok(all)
    }

    /// The same controllers, for the holder of another certificate.
    pub fn with_identity(&self, identity: Identity) -> Self {
        Self {
            endpoints: self.endpoints.clone(),
            tls: self.tls.clone().identity(identity),
        }
    }

    pub fn all(&self) -> &[String] {
        &self.endpoints
    }

    pub async fn connect(&self, address: &str) -> anyhow::Result<Channel> {
        let endpoint = Endpoint::from_shared(format!("https://{address}"))?;
        let endpoint = endpoint.tcp_nodelay(true).tls_config(self.tls.clone())?;
        Ok(endpoint.connect().await?)
    }
}
