//! The CA certificates that downloads trust: the system's, and for a registry also those that
//! Docker and Podman keep for it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::error::{Context, Error, Result};

const CERTIFICATE_BYTES_MAX: usize = 1 << 20;

/// Returns the TLS settings for a download. `registry` is the `HOST[:PORT]` of a registry.
pub fn config(registry: Option<&str>) -> Result<TlsConfig> {
    // This call reads SSL_CERT_FILE and SSL_CERT_DIR. As in other clients, one unreadable file in
    // the system's store does not stop the rest from being used.
    let mut roots = rustls_native_certs::load_native_certs().certs;
    for file in registry.into_iter().flat_map(registry_files) {
        let part = crate::part::Part::open(&file)?;
        let text = nube_types::text::decode(&part.text(CERTIFICATE_BYTES_MAX)?).context(&part)?;
        for certificate in CertificateDer::pem_slice_iter(text.as_bytes()) {
            roots.push(certificate.context(&part)?);
        }
    }
    let roots = match roots.is_empty() {
        // A minimal system may lack the package ca-certificates.
        true => RootCerts::WebPki,
        false => RootCerts::from(
            roots
                .iter()
                .map(|der| Certificate::from_der(der).to_owned()),
        ),
    };
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = TlsConfig::builder().unversioned_rustls_crypto_provider(provider);
    Ok(builder.root_certs(roots).build())
}

/// Returns the files `certs.d/HOST[:PORT]/*.crt` of Podman and Docker.
fn registry_files(host: &str) -> Vec<PathBuf> {
    let home = std::env::var_os("HOME").map(|home| Path::new(&home).join(".config/containers"));
    let folders = home
        .into_iter()
        .chain(["/etc/containers", "/etc/docker"].map(PathBuf::from));
    // Most of them do not exist.
    let folders = folders.filter_map(|folder| folder.join("certs.d").join(host).read_dir().ok());
    let files = folders.flatten().flatten().map(|entry| entry.path());
    files
        .filter(|file| file.extension().is_some_and(|extension| extension == "crt"))
        .collect()
}

/// Returns the error for a certificate that is not accepted. Another attempt would not help.
pub fn refusal(error: &ureq::Error) -> Option<Error> {
    let cause = match error {
        ureq::Error::Rustls(cause) => cause,
        ureq::Error::Io(cause) => cause.get_ref()?.downcast_ref()?,
        _ => return None,
    };
    let rustls::Error::InvalidCertificate(reason) = cause else {
        return None;
    };
    let text = format!("the server's certificate is not trusted: {reason}");
    Some(Error::failed(text).hint(
        "for a private CA, set SSL_CERT_FILE to its certificate or add it with \
         update-ca-certificates; for a registry, /etc/docker/certs.d/HOST:PORT/ca.crt works too",
    ))
}
