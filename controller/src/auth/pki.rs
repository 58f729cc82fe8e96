//! The cluster's CA, which issues all certificates. The identity comes from the caller of
//! [`Issuer::issue`], never from the CSR.

use std::path::Path;
use std::time::Duration;

use anyhow::Context;
use nube_state::cluster::ca::Fingerprint;
use nube_tls::{KeyRequest, SERVER_NAME, lifetime};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName,
    DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
    PKCS_ED25519, PublicKeyData, SanType, SerialNumber,
};
use rustls::pki_types::CertificateDer;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer;

use crate::auth::identity;
use crate::auth::identity::Role;

const CA_DAYS: u32 = 3650;
/// A client can miss this many rotations. With more links, a verifier would exceed its limit on
/// work, because it tries them in every order.
const LINKS_MAX: usize = 3;
const CERTIFICATE_BEGIN: &str = "-----BEGIN CERTIFICATE-----";
/// The browsers' limit. Long enough that an absence does not lock an operator out.
const OPERATOR_DAYS: u64 = 397;
/// The lifetime of a server certificate for DNS names and IP addresses.
const SERVER_DAYS: u32 = 30;
const DAY: Duration = Duration::from_secs(86_400);
/// Far above the size of a P-256 CSR. Larger requests are not parsed.
const REQUEST_BYTES_MAX: usize = 8 * 1024;
/// The length of a DNS label. Names are node ids, member numbers and operator names.
const NAME_BYTES_MAX: usize = 63;
/// How much of an invalid name an error quotes.
const QUOTED_CHARS_MAX: usize = 80;

#[derive(Debug, thiserror::Error)]
pub enum CsrError {
    /// Larger than any valid request.
    #[error("larger than {REQUEST_BYTES_MAX} bytes")]
    TooLarge,
    /// Not PKCS#10, or has unsupported extensions.
    #[error("not a PKCS#10 request in DER")]
    Malformed,
    /// The sender did not prove possession of the key.
    #[error("not signed by its own key")]
    Signature,
    /// A weak or unsupported key type.
    #[error("the key is neither ECDSA P-256 nor Ed25519")]
    Key,
    /// The name is invalid, which is a bug in the calling code.
    #[error("`{0}` cannot be a name in a certificate")]
    Name(String),
    #[error("cannot issue: {0}")]
    Issue(rcgen::Error),
}

/// Signs with the cluster's CA key.
pub struct Issuer {
    issuer: rcgen::Issuer<'static, KeyPair>,
    ca_pem: String,
    ca_der: CertificateDer<'static>,
    /// Certificates for this CA's key from the CAs before it, newest first and in PEM.
    links: Vec<String>,
    leaf: Duration,
}

/// A certificate with its key, both in PEM.
pub struct Leaf {
    pub certificate: String,
    /// PKCS#8.
    pub key: String,
}

impl Issuer {
    pub fn generate(cluster_id: &str) -> anyhow::Result<Self> {
        let key = KeyPair::generate()?;
        let params = ca_params(cluster_id, BasicConstraints::Constrained(0));
        Self::from_pem_and_key(params.self_signed(&key)?.pem(), key)
    }

    /// Reads the CA's certificate and key; they must belong together. After a rotation, the key's file
    /// is a [bundle](Self::bundle), and the certificate in it counts.
    pub fn load(ca_pem: &Path, ca_key: &Path) -> anyhow::Result<Self> {
        let read = |path: &Path| {
            std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))
        };
        let key_text = read(ca_key)?;
        if key_text.contains(CERTIFICATE_BEGIN) {
            return Self::from_bundle(&key_text).with_context(|| ca_key.display().to_string());
        }
        let key = KeyPair::from_pem(&key_text);
        let key = key.with_context(|| format!("{} holds no usable key", ca_key.display()))?;
        Self::from_pem_and_key(read(ca_pem)?, key).with_context(|| ca_pem.display().to_string())
    }

    /// Returns the key, the certificate and the links in PEM. One file can be replaced atomically.
    pub fn bundle(&self) -> String {
        self.ca_key_pem() + &self.ca_pem + &self.links.concat()
    }

    pub fn from_bundle(text: &str) -> anyhow::Result<Self> {
        let text = String::from_iter(text.lines().map(|line| format!("{}\n", line.trim())));
        let mut parts = text.split(CERTIFICATE_BEGIN);
        let key = KeyPair::from_pem(parts.next().unwrap_or_default());
        let key = key.ok().context("it does not begin with a CA's key")?;
        let mut certificates = parts.map(|rest| format!("{CERTIFICATE_BEGIN}{rest}"));
        let ca_pem = certificates.next().context("it has no CA's certificate")?;
        Ok(Self {
            links: certificates.collect(),
            ..Self::from_pem_and_key(ca_pem, key)?
        })
    }

    /// Has `previous` certify this CA's key, so that a client which trusts only that CA, or one of the
    /// last before it, accepts this one's certificates.
    pub fn linked_to(mut self, previous: &Self, cluster_id: &str) -> anyhow::Result<Self> {
        // Another link may follow this one in a chain.
        let mut params = ca_params(cluster_id, BasicConstraints::Unconstrained);
        params.use_authority_key_identifier_extension = true;
        let link = params.signed_by(self.issuer.key(), &previous.issuer)?;
        let earlier = previous.links.iter().take(LINKS_MAX - 1).cloned();
        self.links = std::iter::once(link.pem()).chain(earlier).collect();
        Ok(self)
    }

    pub fn without_links(mut self) -> Self {
        self.links.clear();
        self
    }

    pub fn links(&self) -> Vec<CertificateDer<'static>> {
        nube_tls::ca::certificates(&self.links.concat())
    }

    /// Builds an issuer, after checking that the certificate is an intact CA's and fits the key.
    fn from_pem_and_key(ca_pem: String, key: KeyPair) -> anyhow::Result<Self> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(ca_pem.as_bytes())?;
        let ca = pem.parse_x509().context("no certificate")?;
        anyhow::ensure!(ca.is_ca(), "not a CA's certificate");
        // The certificate is self-signed, so its signature reveals any corruption.
        ca.verify_signature(None)
            .context("the CA's certificate is damaged: its signature does not fit")?;
        let keys_match = *ca.public_key().subject_public_key.data == *key.der_bytes();
        anyhow::ensure!(
            keys_match,
            "the CA's certificate and key do not belong together"
        );
        Ok(Self {
            issuer: rcgen::Issuer::from_ca_cert_pem(&ca_pem, key)?,
            ca_pem,
            ca_der: pem.contents.clone().into(),
            links: Vec::new(),
            leaf: DAY,
        })
    }

    /// Whether the certificate in `path` has a valid signature of this CA.
    pub fn vouches_for(&self, path: &Path) -> anyhow::Result<bool> {
        let describe = || format!("reading {}", path.display());
        let text = std::fs::read(path).with_context(describe)?;
        let (_, leaf) = x509_parser::pem::parse_x509_pem(&text).with_context(describe)?;
        leaf.parse_x509().with_context(describe)?;
        Ok(self.has_signed(&leaf.contents))
    }

    /// Whether a certificate in DER has a valid signature of this CA.
    pub fn has_signed(&self, certificate: &[u8]) -> bool {
        let parse = |der| x509_parser::parse_x509_certificate(der).ok();
        let both = parse(&self.ca_der).zip(parse(certificate));
        both.is_some_and(|((_, ca), (_, leaf))| {
            leaf.verify_signature(Some(ca.public_key())).is_ok()
        })
    }

    /// Sets the lifetime of agent and controller certificates. The default is one day.
    pub fn with_lifetime(mut self, leaf: Duration) -> Self {
        self.leaf = leaf;
        self
    }

    pub fn lifetime(&self) -> Duration {
        self.leaf
    }

    /// SHA-256 of the CA certificate's DER, in hex. Join tokens pin it.
    pub fn fingerprint(&self) -> String {
        hex::encode(*self.id())
    }

    /// The fingerprint, as the state has it.
    pub fn id(&self) -> Fingerprint {
        nube_tls::ca::fingerprint(&self.ca_der).into()
    }

    pub fn ca_der(&self) -> &CertificateDer<'static> {
        &self.ca_der
    }

    pub fn ca_pem(&self) -> &str {
        &self.ca_pem
    }

    /// The CA's private key. Only for joining controllers and files of mode 0600.
    pub fn ca_key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a PEM certificate for an identity and the CSR's key. Everything else in the CSR is
    /// ignored.
    pub fn issue(
        &self,
        cluster_id: &str,
        role: Role,
        name: &str,
        csr_der: &[u8],
    ) -> Result<String, CsrError> {
        self.issue_in_cluster(cluster_id, role, name, csr_der, crate::time::wall())
    }

    /// Like [`Self::issue`]. If this host's clock is behind the cluster's, the certificate is valid
    /// by both, so that its holder is not locked out when the clock is corrected.
    pub fn issue_in_cluster(
        &self,
        cluster_id: &str,
        role: Role,
        name: &str,
        csr_der: &[u8],
        cluster_time: nube_types::TimestampMs,
    ) -> Result<String, CsrError> {
        let request = parse(csr_der)?;
        let mut params = self.params(cluster_id, role, name)?;
        let behind = Duration::from_millis(cluster_time.since_ms(crate::time::wall()));
        if behind.as_secs() > lifetime::SLACK_S {
            params.not_after += behind;
        }
        let certificate = params
            .signed_by(&request.public_key, &self.issuer)
            .map_err(CsrError::Issue)?;
        // The signature algorithm does not determine the key's curve, so check that the certified
        // key is exactly the one that was sent.
        if same_key(certificate.der(), csr_der) != Some(true) {
            return Err(CsrError::Key);
        }
        Ok(certificate.pem())
    }

    /// Generates a key and issues a certificate for it, for offline setup.
    pub fn issue_with_key(&self, cluster_id: &str, role: Role, name: &str) -> anyhow::Result<Leaf> {
        let request = KeyRequest::generate()?;
        Ok(Leaf {
            certificate: self.issue(cluster_id, role, name, &request.der)?,
            key: request.key_pem,
        })
    }

    /// Generates a key and a server certificate for these DNS names and IP addresses. It has no
    /// identity in the cluster.
    pub fn issue_for_names(&self, names: &[String]) -> anyhow::Result<Leaf> {
        let mut params = CertificateParams::new(names)?;
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, "Nube API");
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.is_ca = IsCa::ExplicitNoCa;
        // OpenSSL's strict mode, the default in Python 3.13, requires it.
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(serial());
        validity(&mut params, DAY * SERVER_DAYS);
        let key = KeyPair::generate()?;
        Ok(Leaf {
            certificate: params.signed_by(&key, &self.issuer)?.pem(),
            key: key.serialize_pem(),
        })
    }

    /// Describes an identity's certificate. Only a controller's is valid for a server.
    fn params(
        &self,
        cluster_id: &str,
        role: Role,
        name: &str,
    ) -> Result<CertificateParams, CsrError> {
        let allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_' || c == '.';
        if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.chars().all(allowed) {
            return Err(CsrError::Name(
                name.chars().take(QUOTED_CHARS_MAX).collect(),
            ));
        }
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        params
            .distinguished_name
            .push(DnType::CommonName, format!("{} {name}", role.word()));
        let uri = identity::uri(cluster_id, role, name);
        let uri = uri.try_into().map_err(CsrError::Issue)?;
        params.subject_alt_names.push(SanType::URI(uri));
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if role == Role::Controller {
            let dns = SERVER_NAME.try_into().map_err(CsrError::Issue)?;
            params.subject_alt_names.push(SanType::DnsName(dns));
            params
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.is_ca = IsCa::ExplicitNoCa;
        // All CAs of a cluster have one subject, so OpenSSL needs this to find the issuer.
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(serial());
        let lifetime = match role {
            Role::Operator => DAY * OPERATOR_DAYS as u32,
            Role::Agent | Role::Controller => self.leaf,
        };
        validity(&mut params, lifetime);
        Ok(params)
    }
}

/// All CAs of a cluster have one subject. A link is then self-issued in the sense of RFC 5280, so the
/// limit on a chain's length does not count it.
fn ca_params(cluster_id: &str, chain_length: BasicConstraints) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params
        .distinguished_name
        .push(DnType::CommonName, format!("Nube cluster {cluster_id}"));
    params.is_ca = IsCa::Ca(chain_length);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.serial_number = Some(serial());
    validity(&mut params, DAY * CA_DAYS);
    params
}

/// Random, so that two certificates of one key differ; the top bits make it a
/// positive number of fixed length.
fn serial() -> SerialNumber {
    let mut bytes = rand::random::<[u8; 16]>();
    bytes[0] = bytes[0] & 0x3f | 0x40;
    SerialNumber::from_slice(&bytes)
}

/// Makes the certificate valid from shortly before now, for slow clocks, until `lifetime` from now.
fn validity(params: &mut CertificateParams, lifetime: Duration) {
    let epoch = rcgen::date_time_ymd(1970, 1, 1);
    let now_s = crate::time::wall().seconds();
    params.not_before = epoch + Duration::from_secs(now_s.saturating_sub(lifetime::SLACK_S));
    params.not_after = epoch + Duration::from_secs(now_s) + lifetime;
}

fn parse(csr_der: &[u8]) -> Result<CertificateSigningRequestParams, CsrError> {
    if csr_der.len() > REQUEST_BYTES_MAX {
        return Err(CsrError::TooLarge);
    }
    let request =
        CertificateSigningRequestParams::from_der(&csr_der.into()).map_err(
            |error| match error {
                rcgen::Error::InvalidCertificationRequestSignature => CsrError::Signature,
                rcgen::Error::UnsupportedSignatureAlgorithm => CsrError::Key,
                _ => CsrError::Malformed,
            },
        )?;
    let kind = request.public_key.algorithm();
    if *kind != PKCS_ECDSA_P256_SHA256 && *kind != PKCS_ED25519 {
        return Err(CsrError::Key);
    }
    Ok(request)
}

/// Whether the certificate has exactly the CSR's key. `None` if either cannot be parsed.
fn same_key(certificate_der: &[u8], csr_der: &[u8]) -> Option<bool> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate_der).ok()?;
    let (rest, request) = X509CertificationRequest::from_der(csr_der).ok()?;
    let requested = &request.certification_request_info.subject_pki;
    Some(rest.is_empty() && certificate.public_key().raw == requested.raw)
}

#[cfg(test)]
mod test;
