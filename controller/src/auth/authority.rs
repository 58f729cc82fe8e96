//! The CAs that this controller has the keys of. The state says when to change them, but a controller
//! trusts no CA that is not in its own files.
//!
//! ```text
//! ca.key.FINGERPRINT   a staged CA, which waits for its rotation to begin
//! ca.key, ca.pem       the CA in use
//! ca.key.previous      the one before it, until the rotation is finished
//! ca.key.retired       the fingerprints of all earlier ones
//! ```

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use nube_os::durable::{self, PUBLIC, SECRET};
use nube_state::cluster::ca::{Fingerprint, Rotation, Stage};
use nube_tls::{Anchors, Life, provider};
use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use tokio::sync::watch;

use super::identity::Role;
use super::pki::Issuer;
use crate::config::Config;

/// What the previous CA is still good for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Standing {
    Trusted,
    /// It has leaked, but some controllers still have its certificates.
    Leaked,
    /// It has leaked, and only hosts may still use it.
    LeakedAndOnlyForHosts,
}

/// The CAs at one time.
pub struct Authority {
    pub current: Issuer,
    previous: Option<Issuer>,
    standing: Standing,
    /// Accepts the certificates of both CAs. After a leak, [`Self::admits`] must agree too.
    pub verifier: Arc<dyn ClientCertVerifier>,
    current_verifier: Arc<dyn ClientCertVerifier>,
}

fn verifier_for<'a>(
    issuers: impl IntoIterator<Item = &'a Issuer>,
) -> anyhow::Result<Arc<dyn ClientCertVerifier>> {
    let mut roots = RootCertStore::empty();
    for issuer in issuers {
        roots.add(issuer.ca_der().clone())?;
    }
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider());
    Ok(verifier.allow_unauthenticated().build()?)
}

impl Authority {
    fn new(current: Issuer, previous: Option<Issuer>, standing: Standing) -> anyhow::Result<Self> {
        Ok(Self {
            verifier: verifier_for(previous.iter().chain([&current]))?,
            current_verifier: verifier_for([&current])?,
            current,
            previous,
            standing,
        })
    }

    /// Returns the fingerprint of the CA that has signed a certificate.
    pub fn signer(&self, certificate: &[u8]) -> Option<Fingerprint> {
        let mut issuers = [&self.current].into_iter().chain(&self.previous);
        let signer = issuers.find(|issuer| issuer.has_signed(certificate));
        signer.map(Issuer::id)
    }

    /// Returns whether a verified certificate may be used, given what is known of a leak. This also
    /// applies to open connections, which a routine rotation leaves alone.
    pub fn admits(
        &self,
        role: Option<Role>,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
    ) -> bool {
        let is_excused = role == Some(Role::Agent) && self.previous.is_some();
        if self.standing != Standing::LeakedAndOnlyForHosts || is_excused {
            return true;
        }
        // Only its origin matters here, so it is verified as of its issue.
        Life::from_certificate(leaf).is_ok_and(|life| {
            let issued_at = UnixTime::since_unix_epoch(Duration::from_secs(life.issued_s));
            self.current_verifier
                .verify_client_cert(leaf, chain, issued_at)
                .is_ok()
        })
    }

    /// Returns the CA that renews a certificate of `signer`, or `None` if none may. After a leak, the
    /// new CA never renews an old certificate, because its holder may be the thief.
    pub fn renewer(
        &self,
        rotation: Option<Rotation>,
        signer: Option<Fingerprint>,
    ) -> Option<&Issuer> {
        let Some(rotation) = rotation else {
            return Some(&self.current);
        };
        let is_old = signer != Some(rotation.new_ca);
        let keeps_old = is_old && (rotation.stage == Stage::Controllers || rotation.is_after_leak);
        let mut issuers = [&self.current].into_iter().chain(&self.previous);
        issuers.find(|issuer| (issuer.id() != rotation.new_ca) == keeps_old)
    }

    fn trusted_previous(&self) -> Option<&Issuer> {
        let previous = self.previous.as_ref();
        previous.filter(|_| self.standing == Standing::Trusted)
    }

    /// Returns the CA for the certificate that browsers and other programs get. They cannot follow a
    /// rotation, so theirs changes at its end.
    pub fn for_names(&self) -> &Issuer {
        self.trusted_previous().unwrap_or(&self.current)
    }

    /// Returns the CAs that a client should trust, newest first.
    pub fn for_clients(&self) -> impl Iterator<Item = &Issuer> {
        [&self.current].into_iter().chain(self.trusted_previous())
    }

    pub fn pem_for_clients(&self) -> String {
        self.for_clients().map(Issuer::ca_pem).collect()
    }

    pub fn anchors(&self) -> Anchors {
        let previous = self.previous.as_ref();
        let previous = previous.filter(|_| self.standing != Standing::LeakedAndOnlyForHosts);
        Anchors {
            ca: self.current.ca_der().clone(),
            links: self.current.links(),
            previous: previous.map(|issuer| issuer.ca_der().clone()),
        }
    }
}

/// The files of a controller's CAs.
pub struct CaFiles {
    config: Config,
}

impl CaFiles {
    pub fn new(config: &Config) -> Self {
        Self {
            config: config.clone(),
        }
    }

    fn staged_path(&self, ca: Fingerprint) -> PathBuf {
        self.config.ca_key.with_added_extension(hex::encode(*ca))
    }

    fn previous_path(&self) -> PathBuf {
        self.config.ca_key.with_added_extension("previous")
    }

    fn retired_path(&self) -> PathBuf {
        self.config.ca_key.with_added_extension("retired")
    }

    fn read_retired(&self) -> anyhow::Result<String> {
        let path = self.retired_path();
        match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
            text => text.with_context(|| format!("reading {}", path.display())),
        }
    }

    /// Keeps a CA from ever returning to use. The staged keys of abandoned rotations go too, because
    /// a thief of this CA's key has them.
    fn retire(&self, old: &Issuer, successor: Fingerprint) -> anyhow::Result<()> {
        let path = self.retired_path();
        let retired = format!("{}{}\n", self.read_retired()?, old.fingerprint());
        durable::replace(&path, retired.as_bytes(), PUBLIC)
            .with_context(|| format!("writing {}", path.display()))?;
        for entry in std::fs::read_dir(path.with_file_name("."))? {
            let file = entry?.path();
            let mut staged = [0; 32];
            let digits = file.extension().unwrap_or_default().as_encoded_bytes();
            if hex::decode_to_slice(digits, &mut staged).is_ok() && staged != *successor {
                remove(&self.staged_path(staged.into()))?;
            }
        }
        Ok(())
    }

    fn read_bundle(&self, path: &Path) -> anyhow::Result<Option<Issuer>> {
        let read = || match std::fs::read_to_string(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            text => Issuer::from_bundle(&text?).map(Some),
        };
        let issuer = read().with_context(|| format!("reading {}", path.display()))?;
        Ok(issuer.map(|issuer| issuer.with_lifetime(self.config.certificate_life())))
    }

    fn read_current(&self) -> anyhow::Result<Issuer> {
        let Config { ca, ca_key, .. } = &self.config;
        let describe = || {
            format!(
                "reading the CA from {} and {}",
                ca.display(),
                ca_key.display()
            )
        };
        let issuer = Issuer::load(ca, ca_key).with_context(describe)?;
        Ok(issuer.with_lifetime(self.config.certificate_life()))
    }

    /// Reads the CAs. It also updates `ca.pem`, which follows the key's file in a rotation.
    fn read(&self, standing: Standing) -> anyhow::Result<Authority> {
        let current = self.read_current()?;
        let path = &self.config.ca;
        if !std::fs::read(path).is_ok_and(|pem| pem == current.ca_pem().as_bytes()) {
            durable::replace(path, current.ca_pem().as_bytes(), PUBLIC)
                .with_context(|| format!("writing {}", path.display()))?;
        }
        Authority::new(current, self.read_bundle(&self.previous_path())?, standing)
    }

    fn write(&self, path: &Path, issuer: &Issuer) -> anyhow::Result<()> {
        let write = || {
            // Root stages a key for the controller's own user.
            let owner = std::fs::metadata(&self.config.ca_key)?.uid();
            durable::write_with(path, SECRET, |file| {
                if file.metadata()?.uid() != owner {
                    std::os::unix::fs::fchown(&*file, Some(owner), None)?;
                }
                io::Write::write_all(file, issuer.bundle().as_bytes())
            })
        };
        write().with_context(|| format!("writing {}", path.display()))
    }

    /// Stores a CA that a rotation may put to use.
    pub fn stage(&self, new: &Issuer) -> anyhow::Result<()> {
        let current = self.read_current()?;
        anyhow::ensure!(
            nube_tls::ca::is_same_cluster(new.ca_pem(), current.ca_pem()),
            "this CA was made for another cluster"
        );
        anyhow::ensure!(
            new.id() != current.id() && !self.read_retired()?.contains(&new.fingerprint()),
            "the cluster uses or has used this CA, so a thief may have its key; make a new one with \
             `cloud-controller accept-ca --generate FILE`"
        );
        self.write(&self.staged_path(new.id()), new)
    }

    /// Makes the files agree with the rotation. It can be repeated after a crash at any step.
    fn follow(&self, rotation: Rotation) -> anyhow::Result<()> {
        let staged_path = self.staged_path(rotation.new_ca);
        let mut current = self.read_current()?;
        if current.id() != rotation.new_ca {
            // Without the file, the state is older than the CA in use.
            let Some(staged) = self.read_bundle(&staged_path)? else {
                return Ok(());
            };
            self.retire(&current, rotation.new_ca)?;
            self.write(&self.previous_path(), &current)?;
            current = staged.linked_to(&current, &self.config.cluster_id)?;
            self.write(&self.config.ca_key, &current)?;
        }
        remove(&staged_path)?;
        if rotation.stage != Stage::Finished {
            return Ok(());
        }
        // A client that still trusts a leaked CA must fail, or it would never learn of its danger.
        if rotation.is_after_leak && !current.links().is_empty() {
            self.write(&self.config.ca_key, &current.without_links())?;
        }
        remove(&self.previous_path())
    }
}

fn remove(path: &Path) -> anyhow::Result<()> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("removing {}", path.display())),
    }
}

/// The files, and what was last read from them.
pub struct Authorities {
    files: CaFiles,
    /// Allows one writer at a time, because all of the files share one temporary name.
    writing: std::sync::Mutex<()>,
    authority: watch::Sender<Arc<Authority>>,
}

impl std::fmt::Debug for Authorities {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.now().current.fingerprint())
    }
}

impl Authorities {
    pub fn load(config: &Config) -> anyhow::Result<Self> {
        let files = CaFiles::new(config);
        Ok(Self {
            authority: watch::Sender::new(Arc::new(files.read(Standing::Trusted)?)),
            writing: std::sync::Mutex::default(),
            files,
        })
    }

    pub fn now(&self) -> Arc<Authority> {
        Arc::clone(&self.authority.borrow())
    }

    pub fn watch(&self) -> watch::Receiver<Arc<Authority>> {
        self.authority.subscribe()
    }

    pub fn has_key(&self, ca: Fingerprint) -> bool {
        self.files.staged_path(ca).exists() || self.now().current.id() == ca
    }

    pub fn stage(&self, new: &Issuer) -> anyhow::Result<()> {
        let _turn = self.writing.lock();
        self.files.stage(new)
    }

    /// Updates the files to the rotation's stage, and puts their CAs to use.
    pub fn follow(&self, rotation: Rotation) -> anyhow::Result<()> {
        let _turn = self.writing.lock();
        self.files.follow(rotation)?;
        let standing = match (rotation.is_after_leak, rotation.stage) {
            (false, _) => Standing::Trusted,
            (true, Stage::Controllers) => Standing::Leaked,
            (true, Stage::Hosts | Stage::Finished) => Standing::LeakedAndOnlyForHosts,
        };
        self.authority
            .send_replace(Arc::new(self.files.read(standing)?));
        Ok(())
    }
}
