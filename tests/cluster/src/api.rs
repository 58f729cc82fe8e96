//! API connections with a chosen identity: a certificate, an access key, both or neither.

use std::fs;
use std::path::Path;

use anyhow::Context;
use nube_harness::Cloud;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

/// In every controller's certificate.
const SERVER_NAME: &str = "controller.nube.internal";

/// Endpoints, credentials and the project of a caller.
#[derive(Clone, Default)]
pub struct Api {
    endpoints: Vec<String>,
    ca: Vec<u8>,
    identity: Option<(Vec<u8>, Vec<u8>)>,
    token: Option<String>,
    project: Option<String>,
}

impl Api {
    /// Trusts the cluster's CA and has no credentials.
    pub fn outsider(cloud: &Cloud) -> anyhow::Result<Self> {
        let text = fs::read_to_string(cloud.dir().join("client.toml"))?;
        let file: toml::Table = text.parse()?;
        let endpoints = file.get("endpoints").and_then(toml::Value::as_array);
        let endpoints = endpoints.context("endpoints")?.iter();
        Ok(Self {
            endpoints: endpoints
                .filter_map(|endpoint| Some(endpoint.as_str()?.to_owned()))
                .collect(),
            ca: fs::read(cloud.dir().join("pki/ca.pem"))?,
            ..Self::default()
        })
    }

    /// Uses the operator certificate in the `pki` directory of `cluster`.
    pub fn at(endpoints: Vec<String>, cluster: &Path) -> anyhow::Result<Self> {
        let knows = Self {
            endpoints,
            ca: fs::read(cluster.join("pki/ca.pem"))?,
            ..Self::default()
        };
        knows.with_files(&cluster.join("pki/operator"))
    }

    /// Uses the operator certificate that `cloudctl up` created.
    pub fn operator(cloud: &Cloud) -> anyhow::Result<Self> {
        Self::outsider(cloud)?.with_files(&cloud.dir().join("pki/operator"))
    }

    /// Uses the certificate in `PATH.pem` and the key in `PATH.key`.
    pub fn with_files(self, path: &Path) -> anyhow::Result<Self> {
        let read = |end: &str| {
            let path = path.with_extension(end);
            fs::read(&path).with_context(|| path.display().to_string())
        };
        Ok(self.with_certificate(read("pem")?, read("key")?))
    }

    pub fn with_certificate(mut self, certificate: Vec<u8>, key: Vec<u8>) -> Self {
        self.identity = Some((certificate, key));
        self
    }

    pub fn with_token(mut self, token: &str) -> Self {
        self.token = Some(token.to_owned());
        self
    }

    pub fn in_project(mut self, project: &str) -> Self {
        self.project = Some(project.to_owned());
        self
    }

    pub fn count(&self) -> usize {
        self.endpoints.len()
    }

    /// Connects to the controller at index `number`, modulo the number of controllers.
    pub async fn connect(&self, number: usize) -> anyhow::Result<Channel> {
        let patience = std::time::Duration::from_secs(5);
        let endpoint = self.endpoint(number)?.connect_timeout(patience);
        Ok(endpoint.connect().await?)
    }

    /// Like [`Self::connect`], but connects on the first call and reconnects after a failure.
    pub fn connect_lazy(&self, number: usize) -> anyhow::Result<Channel> {
        let patience = std::time::Duration::from_secs(1);
        let endpoint = self.endpoint(number)?.connect_timeout(patience);
        Ok(endpoint.connect_lazy())
    }

    fn endpoint(&self, number: usize) -> anyhow::Result<Endpoint> {
        let mut tls = ClientTlsConfig::new()
            .domain_name(SERVER_NAME)
            .ca_certificate(Certificate::from_pem(&self.ca));
        if let Some((certificate, key)) = &self.identity {
            tls = tls.identity(Identity::from_pem(certificate, key));
        }
        let address = &self.endpoints[number % self.endpoints.len()];
        Ok(Endpoint::from_shared(format!("https://{address}"))?.tls_config(tls)?)
    }

    /// Builds a request with the token and project headers.
    pub fn request<T>(&self, message: T) -> anyhow::Result<tonic::Request<T>> {
        let mut request = tonic::Request::new(message);
        self.sign(request.metadata_mut())?;
        Ok(request)
    }

    /// Adds the token and project headers.
    pub fn sign(&self, metadata: &mut MetadataMap) -> anyhow::Result<()> {
        if let Some(token) = &self.token {
            let value = MetadataValue::try_from(format!("Bearer {token}"))?;
            metadata.insert("authorization", value);
        }
        if let Some(project) = &self.project {
            metadata.insert("x-nube-project", MetadataValue::try_from(project.as_str())?);
        }
        Ok(())
    }
}
