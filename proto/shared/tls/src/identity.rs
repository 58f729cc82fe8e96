//! The certificate and key of a process, shared by all its connections. They can be
//! renewed at any time: existing connections keep the old ones, and new ones use the
//! new. `lifetime` says when that is due.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use nube_os::durable::{self, PUBLIC, SECRET};
use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::{Error, Life, provider};

/// A new key is kept in a file with this ending until its certificate is in place.
const NEXT: &str = "next";

/// The files that an identity is read from.
#[derive(Debug, Clone)]
pub struct Files {
    /// Certificate of the cluster's CA (PEM).
    pub ca: PathBuf,
    /// Certificate of this process (PEM).
    pub certificate: PathBuf,
    /// Key of this process (PEM, mode 0600).
    pub key: PathBuf,
}

/// Certificate and key, which can be replaced while they are in use.
#[derive(Debug)]
pub struct Identity {
    files: Files,
    current: ArcSwap<Current>,
}

/// The CA that a process trusts, and the certificates that ease its replacement.
#[derive(Debug, Clone)]
pub struct Anchors {
    pub ca: CertificateDer<'static>,
    /// Each certifies a CA with the key of the one before it, so that a peer which knows only an
    /// earlier CA accepts this process.
    pub links: Vec<CertificateDer<'static>>,
    /// The CA that is being replaced, while controllers may still use it.
    pub previous: Option<CertificateDer<'static>>,
}

impl Anchors {
    fn only(ca: CertificateDer<'static>) -> Self {
        Self {
            ca,
            links: Vec::new(),
            previous: None,
        }
    }

    /// The CA is sent with a certificate, because a new host knows only its fingerprint and looks for
    /// it in the chain. It comes last, because OpenSSL ends its search at a self-signed certificate.
    fn chain(&self, certificate: CertificateDer<'static>) -> Vec<CertificateDer<'static>> {
        let issuers = self.links.iter().chain([&self.ca]).cloned();
        std::iter::once(certificate).chain(issuers).collect()
    }
}

#[derive(Debug)]
struct Current {
    key: Arc<CertifiedKey>,
    life: Life,
    anchors: Anchors,
}

impl Identity {
    /// Reads the files. An expired certificate is accepted, because its holder may be
    /// able to renew it.
    pub fn load(files: Files) -> Result<Arc<Self>, Error> {
        let ca = first_certificate(&read(&files.ca)?, &files.ca.display().to_string())?;
        let current = stored(&files, &ca)?;
        Ok(Arc::new(Self {
            files,
            current: ArcSwap::from_pointee(current),
        }))
    }

    /// Replaces certificate and key, first on disk and then for new connections. After
    /// a crash at any step, certificate and key on disk belong together.
    pub fn replace(&self, certificate_pem: &str, key_pem: &str) -> Result<(), Error> {
        let subject = "the new identity";
        let current = Current::new(
            first_certificate(certificate_pem.as_bytes(), subject)?,
            self.anchors(),
            private_key(key_pem.as_bytes(), subject)?,
        )?;
        let files = &self.files;
        let next = files.key.with_added_extension(NEXT);
        write(&next, key_pem.as_bytes(), SECRET)?;
        // Under sudo, the key would otherwise pass to root, and its user could no longer read it.
        std::fs::metadata(&files.key)
            .and_then(|old| std::os::unix::fs::chown(&next, Some(old.uid()), None))
            .or_else(unless_forbidden)
            .map_err(|source| fault("write", &next, source))?;
        write(&files.certificate, certificate_pem.as_bytes(), PUBLIC)?;
        durable::rename(&next, &files.key).map_err(|source| fault("write", &files.key, source))?;
        self.current.store(Arc::new(current));
        Ok(())
    }

    pub fn life(&self) -> Life {
        self.current.load().life
    }

    pub fn anchors(&self) -> Anchors {
        self.current.load().anchors.clone()
    }

    pub fn certificate(&self) -> CertificateDer<'static> {
        self.current.load().key.cert[0].clone()
    }

    /// Changes what new connections trust and present. It must not run beside [`Self::replace`].
    pub fn set_anchors(&self, anchors: Anchors) {
        let chain = anchors.chain(self.certificate());
        self.current.store(Arc::new(Current {
            key: Arc::new(CertifiedKey::new(chain, Arc::clone(&self.certified().key))),
            life: self.life(),
            anchors,
        }));
    }

    /// Trusts only this CA from now on, first on disk and then for new connections.
    pub fn replace_ca(&self, ca_pem: &str) -> Result<(), Error> {
        let ca = first_certificate(ca_pem.as_bytes(), "the new CA")?;
        if ca != self.anchors().ca {
            write(&self.files.ca, ca_pem.as_bytes(), PUBLIC)?;
            self.set_anchors(Anchors::only(ca));
        }
        Ok(())
    }

    fn certified(&self) -> Arc<CertifiedKey> {
        Arc::clone(&self.current.load().key)
    }
}

impl ResolvesServerCert for Identity {
    fn resolve(&self, _hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.certified())
    }
}

impl ResolvesClientCert for Identity {
    fn resolve(&self, _roots: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.certified())
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl Current {
    fn new(
        certificate: CertificateDer<'static>,
        anchors: Anchors,
        key: PrivateKeyDer<'static>,
    ) -> Result<Self, Error> {
        let life = Life::from_certificate(&certificate)?;
        let key = CertifiedKey::from_der(anchors.chain(certificate), key, &provider())
            .map_err(Error::Key)?;
        Ok(Self {
            key: Arc::new(key),
            life,
            anchors,
        })
    }
}

/// Reads certificate and key from disk, and completes a replacement that a crash interrupted.
fn stored(files: &Files, ca: &CertificateDer<'static>) -> Result<Current, Error> {
    let name = files.certificate.display().to_string();
    let certificate = first_certificate(&read(&files.certificate)?, &name)?;
    let with_key_file = |path: &Path| {
        let key = private_key(&read(path)?, &path.display().to_string())?;
        Current::new(certificate.clone(), Anchors::only(ca.clone()), key)
    };
    let next = files.key.with_added_extension(NEXT);
    match with_key_file(&files.key) {
        Ok(current) => Ok(current),
        Err(error) if !next.exists() => Err(error),
        // The process ended after writing the certificate and before renaming the key.
        // Do the last step again.
        Err(_) => {
            let current = with_key_file(&next)?;
            durable::rename(&next, &files.key)
                .map_err(|source| fault("write", &files.key, source))?;
            Ok(current)
        }
    }
}

fn first_certificate(pem: &[u8], subject: &str) -> Result<CertificateDer<'static>, Error> {
    CertificateDer::from_pem_slice(pem).map_err(|_| Error::Pem {
        what: subject.to_owned(),
        wanted: "certificate",
    })
}

fn private_key(pem: &[u8], subject: &str) -> Result<PrivateKeyDer<'static>, Error> {
    PrivateKeyDer::from_pem_slice(pem).map_err(|_| Error::Pem {
        what: subject.to_owned(),
        wanted: "private key",
    })
}

fn fault(subject: &'static str, path: &Path, source: std::io::Error) -> Error {
    let path = path.to_owned();
    Error::File {
        what: subject,
        path,
        source,
    }
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    let text = std::fs::read(path).and_then(|bytes| Ok(nube_types::text::decode(&bytes)?));
    text.map(String::into_bytes)
        .map_err(|source| fault("read", path, source))
}

/// Accepts that only root can give a file away.
fn unless_forbidden(error: std::io::Error) -> std::io::Result<()> {
    match error.kind() {
        std::io::ErrorKind::PermissionDenied => Ok(()),
        _ => Err(error),
    }
}

fn write(path: &Path, bytes: &[u8], mode: u32) -> Result<(), Error> {
    durable::replace(path, bytes, mode).map_err(|source| fault("write", path, source))
}

#[cfg(test)]
mod test {
    use super::*;
    use rcgen::{CertificateParams, KeyPair};

    struct Pair {
        certificate: String,
        key: String,
    }

    fn pair() -> Pair {
        let key = KeyPair::generate().expect("a key");
        let params = CertificateParams::new(vec!["x".to_owned()]).expect("a name");
        Pair {
            certificate: params.self_signed(&key).expect("signed").pem(),
            key: key.serialize_pem(),
        }
    }

    fn files(dir: &Path, own: &Pair) -> Files {
        let files = Files {
            ca: dir.join("ca.pem"),
            certificate: dir.join("tls.pem"),
            key: dir.join("tls.key"),
        };
        std::fs::write(&files.ca, pair().certificate).expect("written");
        std::fs::write(&files.certificate, &own.certificate).expect("written");
        std::fs::write(&files.key, &own.key).expect("written");
        files
    }

    fn leaf(identity: &Identity) -> Vec<u8> {
        identity.certified().cert[0].to_vec()
    }

    #[test]
    fn a_replaced_identity_is_used_at_once_and_after_a_restart() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = files(dir.path(), &pair());
        let identity = Identity::load(files.clone()).expect("loaded");
        let (old, new) = (leaf(&identity), pair());
        identity
            .replace(&new.certificate, &new.key)
            .expect("replaced");
        assert_ne!(leaf(&identity), old);
        let again = Identity::load(files).expect("loaded");
        assert_eq!(leaf(&again), leaf(&identity));
        let chain = again.certified();
        assert_eq!(chain.cert.len(), 2, "the CA is in the chain");
    }

    #[test]
    #[ignore = "tests/run"]
    fn a_key_that_root_replaces_keeps_its_owner() {
        const NOBODY: u32 = 65_534;
        let dir = tempfile::tempdir().expect("a directory");
        let files = files(dir.path(), &pair());
        std::os::unix::fs::chown(&files.key, Some(NOBODY), None).expect("root");
        let new = pair();
        let identity = Identity::load(files.clone()).expect("loaded");
        identity
            .replace(&new.certificate, &new.key)
            .expect("replaced");
        assert_eq!(std::fs::metadata(&files.key).expect("a key").uid(), NOBODY);
    }

    #[test]
    fn what_does_not_fit_is_refused_and_changes_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = files(dir.path(), &pair());
        let identity = Identity::load(files.clone()).expect("loaded");
        let old = leaf(&identity);
        for (certificate, key, cause) in [
            (pair().certificate, pair().key, "and key cannot be used"),
            (String::new(), pair().key, "no PEM certificate"),
            (
                pair().certificate,
                "-----BEGIN".to_owned(),
                "no PEM private key",
            ),
        ] {
            let error = identity.replace(&certificate, &key).expect_err(cause);
            assert!(error.to_string().contains(cause), "{error}");
        }
        assert_eq!(leaf(&identity), old);
        assert_eq!(leaf(&Identity::load(files).expect("loaded")), old);
    }

    #[test]
    fn a_crash_between_certificate_and_key_is_finished_by_the_next_start() {
        let dir = tempfile::tempdir().expect("a directory");
        let files = files(dir.path(), &pair());
        let new = pair();
        let next = files.key.with_added_extension(NEXT);
        // Crash before the certificate was written: the old pair counts, and the
        // waiting key does not.
        std::fs::write(&next, &new.key).expect("written");
        Identity::load(files.clone()).expect("the old pair");
        assert!(next.exists());
        // Crash after it: only the waiting key belongs to the certificate.
        std::fs::write(&files.certificate, &new.certificate).expect("written");
        Identity::load(files.clone()).expect("the new pair");
        assert!(!next.exists());
        Identity::load(files).expect("the new pair, again");
    }
}
