//! Tests of the choice of certificate, with real handshakes.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use nube_tls::{SERVER_NAME, provider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio_rustls::TlsConnector;

use crate::auth::pki::{Issuer, Leaf};
use crate::auth::tls::Tls;
use crate::config::{ApiCertificate, Config};
use crate::setup::bootstrap;

const PUBLIC: &str = "cloud.example.com";

/// A controller's configuration and the cluster's CA certificate.
fn cluster(dir: &Path) -> (Config, String) {
    bootstrap::run(&bootstrap::Args {
        dir: dir.join("cluster"),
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
    let config = Config::load(&dir.join("cluster/controller-1/controller.toml")).expect("a config");
    let ca = std::fs::read_to_string(&config.ca).expect("a CA");
    (config, ca)
}

fn der(pem: &str) -> CertificateDer<'static> {
    CertificateDer::from_pem_slice(pem.as_bytes()).expect("a certificate")
}

/// The certificate that a client accepted, or its error. The connection is in memory.
async fn handshake(tls: &Tls, ca: &str, name: &str) -> Result<CertificateDer<'static>, String> {
    let mut roots = RootCertStore::empty();
    roots.add(der(ca)).expect("a root");
    let client = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("versions")
        .with_root_certificates(roots)
        .with_no_client_auth();
    let name = ServerName::try_from(name.to_owned()).expect("a name");
    let (connector, acceptor) = (TlsConnector::from(Arc::new(client)), tls.acceptor());
    let (near, far) = tokio::io::duplex(64 * 1024);
    let (client, server) = tokio::join!(connector.connect(name, near), acceptor.accept(far));
    let client = client.map_err(|error| format!("{error:?}"))?;
    server.expect("the server finishes too");
    let chain = client.get_ref().1.peer_certificates().expect("a chain");
    Ok(chain[0].clone())
}

/// Writes both files. Their time is set, because two writes may fall into one clock tick.
fn supply(dir: &Path, chain: &str, key: &str, time_s: u64) -> ApiCertificate {
    let files = ApiCertificate {
        chain: dir.join("api.pem"),
        key: dir.join("api.key"),
    };
    for (path, text) in [(&files.chain, chain), (&files.key, key)] {
        std::fs::write(path, text).expect("written");
        let file = std::fs::File::open(path).expect("opened");
        let time = UNIX_EPOCH + Duration::from_secs(time_s);
        file.set_modified(time).expect("set");
    }
    files
}

fn leaf(issuer: &Issuer) -> Leaf {
    let names = [PUBLIC.to_owned(), SERVER_NAME.to_owned()];
    issuer.issue_for_names(&names).expect("issued")
}

#[tokio::test]
async fn addresses_and_configured_names_verify_and_others_do_not() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut config, ca) = cluster(dir.path());
    config.api_names = [PUBLIC, "*.api.example.com", "192.0.2.7"]
        .map(str::to_owned)
        .into();
    let tls = Tls::load(&config).expect("certificates");
    let identity = der(&std::fs::read_to_string(&config.certificate).expect("read"));
    let issued = handshake(&tls, &ca, "127.0.0.1").await.expect("accepted");
    assert_ne!(issued, identity);
    assert_eq!(handshake(&tls, &ca, SERVER_NAME).await, Ok(identity));
    for name in ["localhost", PUBLIC, "eu.api.example.com", "192.0.2.7"] {
        let found = handshake(&tls, &ca, name).await;
        assert_eq!(found.as_ref(), Ok(&issued), "{name}");
    }
    for name in ["other.example.com", "192.0.2.8"] {
        let error = handshake(&tls, &ca, name).await.expect_err(name);
        assert!(error.contains("NotValidForName"), "{name}: {error}");
    }
}

#[tokio::test]
async fn a_supplied_certificate_serves_only_its_names_and_is_reloaded() {
    let dir = tempfile::tempdir().expect("a directory");
    let (mut config, ca) = cluster(dir.path());
    let public = Issuer::generate("public").expect("a CA");
    let [first, second, third] = [(); 3].map(|()| leaf(&public));
    config.api_certificate = Some(supply(dir.path(), &first.certificate, &first.key, 1));
    let tls = Tls::load(&config).expect("certificates");
    let served = || handshake(&tls, public.ca_pem(), PUBLIC);
    assert_eq!(served().await, Ok(der(&first.certificate)));
    // The internal name stays with the cluster's CA, although the certificate has it.
    for name in [SERVER_NAME, "localhost", "127.0.0.1"] {
        handshake(&tls, &ca, name).await.expect(name);
    }

    supply(dir.path(), &second.certificate, &second.key, 2);
    assert_eq!(served().await, Ok(der(&second.certificate)));

    for (chain, key, time_s, rule) in [
        ("nonsense", &third.key, 3, "no PEM certificate"),
        (third.certificate.as_str(), &first.key, 4, "must belong"),
    ] {
        supply(dir.path(), chain, key, time_s);
        assert_eq!(served().await, Ok(der(&second.certificate)), "{rule}");
        let error = Tls::load(&config).err().expect("a new start fails");
        assert!(format!("{error:#}").contains(rule), "{error:#}");
    }

    supply(dir.path(), &third.certificate, &third.key, 5);
    assert_eq!(served().await, Ok(der(&third.certificate)));
}
