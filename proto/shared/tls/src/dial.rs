//! Connects a client to a controller with TLS 1.3 and HTTP/2. Each new connection uses
//! the current certificate of the process. The TLS support of tonic would keep the
//! first one.

use std::io;
use std::sync::Arc;

use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::{ALPN, Error, Identity, SERVER_NAME, provider};

/// Makes connections that all use the same identity.
#[derive(Clone)]
pub struct Dialer {
    identity: Arc<Identity>,
}

impl Dialer {
    /// Trusts only the CAs of this identity.
    pub fn new(identity: &Arc<Identity>) -> Result<Self, Error> {
        // This reports an unusable CA now, and not at the first connection.
        connector(identity)?;
        Ok(Self {
            identity: Arc::clone(identity),
        })
    }

    /// An endpoint that the caller can adjust before it connects. Its address begins
    /// with `https`, but this dialer provides the encryption.
    pub fn endpoint(address: &str) -> Result<Endpoint, tonic::transport::Error> {
        let origin = Endpoint::from_shared(format!("https://{address}"))?;
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?;
        Ok(endpoint.origin(origin.uri().clone()))
    }

    /// A channel that connects when it is first used, and again after it broke.
    pub fn lazy(&self, endpoint: &Endpoint) -> Channel {
        let identity = Arc::clone(&self.identity);
        endpoint.connect_with_connector_lazy(service(move || connector(&identity)))
    }

    pub async fn connect(&self, endpoint: &Endpoint) -> Result<Channel, tonic::transport::Error> {
        let identity = Arc::clone(&self.identity);
        let service = service(move || connector(&identity));
        endpoint.connect_with_connector(service).await
    }
}

/// Builds the connector for one connection. It is not reused, because the CA can be replaced.
fn connector(identity: &Arc<Identity>) -> Result<TlsConnector, Error> {
    let anchors = identity.anchors();
    let mut roots = RootCertStore::empty();
    for ca in anchors.previous.into_iter().chain([anchors.ca]) {
        roots.add(ca).map_err(Error::Key)?;
    }
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(Error::Key)?;
    let identity = Arc::clone(identity);
    let mut config = builder
        .with_root_certificates(roots)
        .with_client_cert_resolver(identity);
    config.alpn_protocols = vec![ALPN.to_vec()];
    Ok(TlsConnector::from(Arc::new(config)))
}

/// The connector that tonic uses.
pub(crate) fn service(
    connector: impl Fn() -> Result<TlsConnector, Error> + Send + 'static,
) -> impl tower::Service<Uri, Response = TokioIo<TlsStream<TcpStream>>, Error = io::Error, Future: Send>
+ Send
+ 'static {
    tower::service_fn(move |uri: Uri| dial(connector(), uri))
}

async fn dial(
    connector: Result<TlsConnector, Error>,
    uri: Uri,
) -> Result<TokioIo<TlsStream<TcpStream>>, io::Error> {
    let connector = connector.map_err(io::Error::other)?;
    let wrong = |text: &str| io::Error::new(io::ErrorKind::InvalidInput, text.to_owned());
    let address = uri.authority().ok_or_else(|| wrong("no address"))?;
    let tcp = TcpStream::connect(address.as_str()).await?;
    tcp.set_nodelay(true)?;
    let name = ServerName::try_from(SERVER_NAME).map_err(|_| wrong("no server name"))?;
    let stream = connector.connect(name, tcp).await?;
    let (_, session) = stream.get_ref();
    if session.alpn_protocol() != Some(ALPN) {
        return Err(io::Error::other("the other side does not speak HTTP/2"));
    }
    Ok(TokioIo::new(stream))
}
