//! Chooses the server certificate by the name that a client dials.
//!
//! | Name | Certificate |
//! |---|---|
//! | [`SERVER_NAME`], which all of Nube's programs use | the controller's identity |
//! | one in the operator's `api_certificate` | that one |
//! | the site's | the one from ACME, or for the authority the answer to its challenge |
//! | any other | one from the cluster's CA for this controller's addresses, kept in memory |

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::SystemTime;

use anyhow::Context;
use nube_state::cluster::ca::Fingerprint;
use nube_tls::{Identity, Life, SERVER_NAME, provider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use x509_parser::extensions::GeneralName;

use crate::auth::authority::Authorities;
use crate::config::{ApiCertificate, Config};

pub struct Certificates {
    identity: Arc<Identity>,
    authorities: Arc<Authorities>,
    names: Vec<String>,
    issued: Mutex<Option<(Fingerprint, Life, Arc<CertifiedKey>)>>,
    supplied: Option<Mutex<Supplied>>,
    pub acme: arc_swap::ArcSwap<FromAcme>,
}

#[derive(Default)]
pub struct FromAcme {
    pub issued: Option<Arc<CertifiedKey>>,
    pub answer: Option<Arc<CertifiedKey>>,
}

impl FromAcme {
    /// Returns the self-signed certificate that answers a challenge, as RFC 8737 defines it.
    pub fn answer(name: &str, digest: &[u8; 32]) -> anyhow::Result<Arc<CertifiedKey>> {
        let key = rcgen::KeyPair::generate()?;
        let mut params = rcgen::CertificateParams::new([name.to_owned()])?;
        params
            .custom_extensions
            .push(rcgen::CustomExtension::new_acme_identifier(digest));
        let chain = vec![params.self_signed(&key)?.der().clone()];
        let key = provider()
            .key_provider
            .load_private_key(PrivateKeyDer::Pkcs8(key.serialize_der().into()))?;
        // `from_der` would reject its critical extension.
        Ok(Arc::new(CertifiedKey::new(chain, key)))
    }
}

struct Supplied {
    files: ApiCertificate,
    /// The modification times of both files, at the last attempt to read them.
    modified: [Option<SystemTime>; 2],
    key: Arc<CertifiedKey>,
}

impl fmt::Debug for Certificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Certificates").field(&self.names).finish()
    }
}

/// Parses a PEM chain and its key, and checks that they belong together.
pub fn certified(chain: &str, key: &str) -> anyhow::Result<Arc<CertifiedKey>> {
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain.as_bytes()).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.context("`chain` holds no PEM certificate")?;
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes());
    let key = key
        .ok()
        .context("`key` holds no unencrypted PEM private key")?;
    let key = CertifiedKey::from_der(chain, key, &provider());
    Ok(Arc::new(key.context(
        "`key` must belong to the first certificate of `chain`",
    )?))
}

fn modified(files: &ApiCertificate) -> [Option<SystemTime>; 2] {
    [&files.chain, &files.key].map(|file| {
        file.metadata()
            .and_then(|metadata| metadata.modified())
            .ok()
    })
}

fn read(files: &ApiCertificate) -> anyhow::Result<Arc<CertifiedKey>> {
    let text = |file: &std::path::Path| {
        let text = std::fs::read(file).and_then(|bytes| Ok(nube_types::text::decode(&bytes)?));
        text.with_context(|| format!("reading {}", file.display()))
    };
    certified(&text(&files.chain)?, &text(&files.key)?)
}

/// Whether the certificate is valid for the dialed name, or `None` if that cannot be checked.
/// Clients send no name when they dial an IP address, so then any IP address in it counts.
pub(super) fn covers(key: &CertifiedKey, name: Option<&str>) -> Option<bool> {
    let leaf = key.cert.first()?;
    if let Some(name) = name {
        let leaf = ParsedCertificate::try_from(leaf).ok()?;
        let name = ServerName::try_from(name).ok()?;
        return Some(rustls::client::verify_server_name(&leaf, &name).is_ok());
    }
    let (_, leaf) = x509_parser::parse_x509_certificate(leaf).ok()?;
    let names = &leaf.subject_alternative_name().ok()??.value.general_names;
    Some(
        names
            .iter()
            .any(|name| matches!(name, GeneralName::IPAddress(_))),
    )
}

/// Returns every name and address under which clients may reach this controller.
fn names(config: &Config) -> Vec<String> {
    let this_member = config
        .members
        .iter()
        .filter(|member| member.id == config.id);
    let addresses =
        this_member.flat_map(|member| member.agent_address.iter().chain([&member.address]));
    let hosts = addresses
        .chain(&config.listen)
        .chain(&config.console_listen)
        .filter_map(|address| address.rsplit_once(':'));
    let hosts = hosts.map(|(host, _)| host.trim_matches(['[', ']']));
    // If the file cannot be read, the host name is only missing from the list.
    let host_name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let usual = [
        SERVER_NAME,
        "localhost",
        "127.0.0.1",
        "::1",
        host_name.trim(),
    ];
    let is_dialable =
        |host: &&str| !["0.0.0.0", "::"].contains(host) && ServerName::try_from(*host).is_ok();
    let mut names: Vec<_> = hosts
        .chain(usual)
        .filter(is_dialable)
        .map(str::to_owned)
        .collect();
    names.extend_from_slice(&config.api_names);
    names.sort();
    names.dedup();
    names
}

impl Certificates {
    pub fn load(
        identity: &Arc<Identity>,
        authorities: &Arc<Authorities>,
        config: &Config,
    ) -> anyhow::Result<Self> {
        let supplied = config.api_certificate.clone().map(|files| {
            let modified = modified(&files);
            read(&files).map(|key| {
                Mutex::new(Supplied {
                    files,
                    modified,
                    key,
                })
            })
        });
        Ok(Self {
            identity: Arc::clone(identity),
            authorities: Arc::clone(authorities),
            names: names(config),
            issued: Mutex::default(),
            acme: Default::default(),
            supplied: supplied.transpose().context("api_certificate")?,
        })
    }

    /// Returns the operator's certificate, which is read again if one of its files has changed.
    fn supplied(&self) -> Option<Arc<CertifiedKey>> {
        let mut supplied = self
            .supplied
            .as_ref()?
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let modified_now = modified(&supplied.files);
        if supplied.modified != modified_now {
            supplied.modified = modified_now;
            match read(&supplied.files) {
                Ok(key) => supplied.key = key,
                Err(error) => tracing::warn!("api_certificate: keeping the earlier one: {error:#}"),
            }
        }
        Some(Arc::clone(&supplied.key))
    }

    /// Returns the certificate from the cluster's CA, and issues a new one when it is due.
    fn issued(&self) -> anyhow::Result<Arc<CertifiedKey>> {
        let mut issued = self.issued.lock().unwrap_or_else(PoisonError::into_inner);
        let now_s = crate::time::wall().seconds();
        let authority = self.authorities.now();
        let issuer = authority.for_names();
        if let Some((ca, life, key)) = &*issued
            && *ca == issuer.id()
            && life.issued_s <= now_s
            && !life.is_due(now_s, 0.0)
        {
            return Ok(Arc::clone(key));
        }
        let leaf = issuer.issue_for_names(&self.names)?;
        let key = certified(&leaf.certificate, &leaf.key)?;
        *issued = Some((
            issuer.id(),
            Life::from_certificate(key.end_entity_cert()?)?,
            Arc::clone(&key),
        ));
        Ok(key)
    }
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name();
        if name == Some(SERVER_NAME) {
            return self.identity.resolve(hello);
        }
        let acme = self.acme.load();
        if hello
            .alpn()
            .is_some_and(|mut protocols| protocols.any(|protocol| protocol == super::ACME))
        {
            return acme.answer.clone();
        }
        self.supplied()
            .into_iter()
            .chain(acme.issued.clone())
            .find(|key| covers(key, name) == Some(true))
            .or_else(|| {
                let issued = self.issued();
                issued
                    .inspect_err(|error| tracing::error!("issuing a certificate: {error:#}"))
                    .ok()
            })
    }
}

#[cfg(test)]
mod test;
