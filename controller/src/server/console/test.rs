//! Tests of the console's listener, with real sockets and no cluster behind it.

use std::net::SocketAddr;

use futures::future::BoxFuture;
use nube_ec2::{Refused, Signer};
use nube_tls::provider;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use x509_parser::oid_registry::{OID_EC_P256, OID_SIG_ECDSA_WITH_SHA256};

use super::*;
use crate::auth::tls::Tls;
use crate::config::Config;
use crate::setup::bootstrap;

/// Only ends a test that hangs.
const LIMIT: Duration = Duration::from_secs(20);
const LOGIN: &str = "GET /login HTTP/1.1\r\nhost: localhost\r\n";

struct NoKeys;

impl Keys for NoKeys {
    fn find(&self, _: nube_types::AccessKeyId) -> BoxFuture<'_, Result<Signer, Refused>> {
        Box::pin(async { Err(Refused::Unknown) })
    }
}

struct Console {
    address: SocketAddr,
    tls: Tls,
}

impl Console {
    async fn start(limits: Limits) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        bootstrap::run(&bootstrap::Args {
            dir: dir.path().to_owned(),
            controllers: 1,
            nodes: 0,
            base_port: 7101,
            underlay: [127, 0, 0, 1].into(),
            address: [127, 0, 0, 1].into(),
            memory_mib_per_node: 1,
            vcpus_per_node: 1,
            disk_mib_per_node: 1,
            uid_base: 1_000_000,
            certificate_minutes: 60,
            node_addresses: Vec::new(),
        })
        .expect("a fresh directory");
        let config = Config::load(&dir.path().join("controller-1/controller.toml"));
        let tls = Tls::load(&config.expect("a config")).expect("an identity");
        let socket = TcpListener::bind("127.0.0.1:0").await.expect("a socket");
        let address = socket.local_addr().expect("an address");
        let incoming = listener::serve(vec![socket], &tls.console_acceptor(), limits);
        let no_cluster = |_| {
            let services = Services(Arc::new(|_| {
                Box::pin(async { Ok(tonic::Status::not_found("no site").into_http()) })
            }));
            (services, Arc::new(NoKeys) as Arc<dyn Keys>)
        };
        tokio::spawn(serve(incoming.expect("a thread"), no_cluster));
        Self { address, tls }
    }

    async fn connect(&self, protocols: &[&str]) -> TlsStream<TcpStream> {
        let mut roots = RootCertStore::empty();
        roots.add(self.tls.identity().anchors().ca).expect("a CA");
        let mut config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .expect("versions")
            .with_root_certificates(roots)
            .with_no_client_auth();
        config.alpn_protocols = protocols
            .iter()
            .map(|protocol| protocol.as_bytes().into())
            .collect();
        let tcp = TcpStream::connect(self.address).await.expect("connected");
        let name = ServerName::from(self.address.ip());
        let stream = TlsConnector::from(Arc::new(config)).connect(name, tcp);
        stream.await.expect("a handshake")
    }
}

/// Everything that the server sends until the connection ends, in whatever way.
async fn exchange(mut stream: impl AsyncRead + AsyncWrite + Unpin, request: &str) -> String {
    stream.write_all(request.as_bytes()).await.expect("sent");
    stream.flush().await.expect("sent");
    let mut answer = Vec::new();
    let ended = tokio::time::timeout(LIMIT, stream.read_to_end(&mut answer)).await;
    assert!(ended.is_ok(), "the connection stays open");
    String::from_utf8_lossy(&answer).into_owned()
}

#[tokio::test]
async fn browsers_get_http2_and_a_certificate_that_they_support() {
    let console = Console::start(Limits::default()).await;
    let stream = console.connect(&["h2", "http/1.1"]).await;
    let session = stream.get_ref().1;
    assert_eq!(session.alpn_protocol(), Some(&b"h2"[..]));
    let leaf = &session.peer_certificates().expect("a chain")[0];
    for der in [leaf, &console.tls.identity().anchors().ca] {
        let (_, certificate) = x509_parser::parse_x509_certificate(der).expect("a certificate");
        let signature = &certificate.signature_algorithm.algorithm;
        assert_eq!(*signature, OID_SIG_ECDSA_WITH_SHA256);
        let curve = certificate.public_key().algorithm.parameters.as_ref();
        assert_eq!(
            curve.and_then(|parameters| parameters.as_oid().ok()),
            Some(OID_EC_P256)
        );
    }
}

#[tokio::test]
async fn a_connection_without_a_login_is_served_and_then_closed() {
    let limits = Limits {
        proof: Duration::from_secs(4),
        ..Limits::default()
    };
    let console = Console::start(limits).await;
    let stream = console.connect(&["http/1.1"]).await;
    let answer = exchange(stream, &format!("{LOGIN}\r\n")).await;
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    let silent = console.connect(&["h2"]).await;
    assert_eq!(exchange(silent, "").await, "");
}

#[tokio::test]
async fn a_refusal_before_the_body_leaves_the_connection_to_the_next_request() {
    let console = Console::start(Limits::default()).await;
    let mut stream = console.connect(&["http/1.1"]).await;
    let head =
        "POST /nube.v1.Unknown/Method HTTP/1.1\r\nhost: localhost\r\ncontent-length: 2\r\n\r\n";
    stream.write_all(head.as_bytes()).await.expect("sent");
    stream.flush().await.expect("sent");
    let mut status = [0; 12];
    stream.read_exact(&mut status).await.expect("an answer");
    assert_eq!(&status, b"HTTP/1.1 404");
    let rest = exchange(stream, &format!("{{}}{LOGIN}connection: close\r\n\r\n")).await;
    assert!(rest.contains("HTTP/1.1 200"), "{rest}");
}

#[tokio::test]
async fn oversized_headers_are_refused() {
    let console = Console::start(Limits::default()).await;
    // Exactly the limit, without an end: unread bytes would reset the connection.
    let mut request = format!("{LOGIN}cookie: ");
    request += &"x".repeat(usize::from(HEADER_BYTES_MAX) - request.len());
    let answer = exchange(console.connect(&["http/1.1"]).await, &request).await;
    assert!(answer.starts_with("HTTP/1.1 431"), "{answer}");
}

#[tokio::test]
async fn plain_http_gets_a_hint() {
    let console = Console::start(Limits::default()).await;
    let tcp = TcpStream::connect(console.address).await;
    let answer = exchange(tcp.expect("connected"), &format!("{LOGIN}\r\n")).await;
    assert!(answer.starts_with("HTTP/1.1 400"), "{answer}");
    assert!(answer.contains("https://"), "{answer}");
}
