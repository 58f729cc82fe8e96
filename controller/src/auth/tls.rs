//! Server and client TLS, with the cluster's CA as the only root. The identity and the CA can be
//! replaced while connections are open. TLS 1.3 only.

mod late;
mod names;
mod stored;

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use nube_tls::{ALPN, Dialer, Files, Identity, provider};
use rustls::ServerConfig;
use rustls::server::NoServerSessionStorage;
use tokio_rustls::TlsAcceptor;
use tonic::transport::Channel;

use self::late::LateAgents;
pub use self::names::{FromAcme, certified};
pub use self::stored::stored;
use crate::auth::authority::Authorities;
use crate::config::Config;

/// The ALPN name of HTTP/1.1. The API's port accepts it only to say that it serves gRPC.
pub const HTTP1: &[u8] = b"http/1.1";
/// The ALPN name with which an ACME authority asks for the answer to its challenge. Only the
/// console offers it.
pub const ACME: &[u8] = b"acme-tls/1";

#[derive(Clone)]
pub struct Tls {
    identity: Arc<Identity>,
    authorities: Arc<Authorities>,
    acceptor: TlsAcceptor,
    console: TlsAcceptor,
    dialer: Dialer,
    certificates: Arc<names::Certificates>,
}

impl Tls {
    /// Reads the files that the config names.
    pub fn load(config: &Config) -> anyhow::Result<Self> {
        let authorities = Arc::new(Authorities::load(config)?);
        let identity = Identity::load(Files {
            ca: config.ca.clone(),
            certificate: config.certificate.clone(),
            key: config.key.clone(),
        })?;
        identity.set_anchors(authorities.now().anchors());
        let certificates = names::Certificates::load(&identity, &authorities, config)?;
        let certificates = Arc::new(certificates);
        let api = server(&authorities, config, Arc::clone(&certificates))?;
        Ok(Self {
            authorities,
            certificates,
            console: TlsAcceptor::from(Arc::new(console(&api)?)),
            acceptor: TlsAcceptor::from(Arc::new(api)),
            dialer: Dialer::new(&identity)?,
            identity,
        })
    }

    /// The shared identity. Renewal replaces its certificate.
    pub fn identity(&self) -> &Arc<Identity> {
        &self.identity
    }

    pub fn authorities(&self) -> &Authorities {
        &self.authorities
    }

    /// Returns whether this controller's own certificate is from the CA in use.
    pub fn is_signed_by_current(&self) -> bool {
        let authority = self.authorities.now();
        authority.current.has_signed(&self.identity.certificate())
    }

    pub fn present(&self, certificates: FromAcme) {
        self.certificates.acme.store(Arc::new(certificates));
    }

    pub fn acceptor(&self) -> TlsAcceptor {
        self.acceptor.clone()
    }

    pub fn console_acceptor(&self) -> TlsAcceptor {
        self.console.clone()
    }

    /// A channel to another controller; connects when it is first used.
    pub fn channel(&self, address: &str) -> anyhow::Result<Channel> {
        let endpoint = Dialer::endpoint(address)
            .with_context(|| format!("address `{address}`"))?
            .connect_timeout(Duration::from_secs(2))
            .http2_keep_alive_interval(Duration::from_secs(2))
            .keep_alive_timeout(Duration::from_secs(2))
            .keep_alive_while_idle(true);
        Ok(self.dialer.lazy(&endpoint))
    }
}

/// The API's certificates, without its request for a client certificate, at which browsers prompt.
fn console(api: &ServerConfig) -> anyhow::Result<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_no_client_auth()
        .with_cert_resolver(Arc::clone(&api.cert_resolver));
    config.alpn_protocols = vec![ALPN.to_vec(), HTTP1.to_vec(), ACME.to_vec()];
    Ok(config)
}

/// Client certificates are optional, because joining hosts and access key users have none. The
/// authorization layer decides. A presented certificate must be a valid client certificate of the
/// CA, except as in [`LateAgents`].
fn server(
    authorities: &Arc<Authorities>,
    config: &Config,
    resolver: Arc<names::Certificates>,
) -> anyhow::Result<ServerConfig> {
    let verifier = Arc::new(LateAgents {
        first: Arc::clone(&authorities.now().verifier),
        authorities: Arc::clone(authorities),
        cluster_id: config.cluster_id.clone(),
    });
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(resolver);
    config.alpn_protocols = vec![ALPN.to_vec(), HTTP1.to_vec()];
    // A resumed session would restore its original certificate without verification.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
