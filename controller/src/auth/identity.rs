//! Reads the identity from a verified certificate. [`crate::auth`] decides what it may do.
//!
//! The identity is a URI in the SAN: `nube://CLUSTER/ROLE/NAME`. For an agent that joined by token,
//! the name is `NODE.INSTALLATION`. A host that joins again gets a new installation number, which
//! revokes its earlier certificates.

use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tonic::{Request, Status};

/// The subject of a certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub role: Role,
    /// The name in the certificate. It appears in the audit log.
    pub name: String,
    /// For an agent, the installation number, or zero if `bootstrap` created the host. For an
    /// operator, the certificate's number (see `nube_state::cluster::operator`).
    pub installation: u64,
    /// Expiry, in seconds since the epoch.
    pub expires_s: u64,
    /// The start of its validity, likewise.
    pub begins_s: u64,
    /// The CA that has signed it. Only the authorization layer sets this.
    pub signer: Option<nube_state::cluster::ca::Fingerprint>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A person or program that administers the cluster.
    Operator,
    /// A compute host's agent.
    Agent,
    /// Another replica.
    Controller,
}

impl Role {
    fn parse(word: &str) -> Option<Self> {
        Some(match word {
            "operator" => Self::Operator,
            "agent" => Self::Agent,
            "controller" => Self::Controller,
            _ => return None,
        })
    }

    /// As in the certificate.
    pub fn word(self) -> &'static str {
        match self {
            Self::Operator => "operator",
            Self::Agent => "agent",
            Self::Controller => "controller",
        }
    }
}

impl Identity {
    /// Whether the certificate has expired or is not valid yet. Of such certificates, only an
    /// agent's passes the handshake, so that it can be renewed.
    pub fn is_expired(&self) -> bool {
        !(self.begins_s..=self.expires_s).contains(&crate::time::wall().seconds())
    }

    /// The actor name for logs and audit events.
    pub fn actor(&self) -> String {
        format!("{}/{}", self.role.word(), self.name)
    }
}

/// The name in the certificate of one installation of a host.
pub fn agent_name(node: &str, installation: u64) -> String {
    match installation {
        0 => node.to_owned(),
        _ => format!("{node}.{installation:016x}"),
    }
}

/// The name in an operator certificate of this number.
pub fn operator_name(number: u64) -> String {
    format!("admin.{number:016x}")
}

/// The name for an operator certificate that is issued offline.
pub fn new_operator_name() -> String {
    let now_s = crate::time::wall().seconds();
    operator_name(nube_state::cluster::operator::number(now_s, rand::random()))
}

/// The SAN of a certificate.
pub fn uri(cluster_id: &str, role: Role, name: &str) -> String {
    format!("nube://{cluster_id}/{}/{name}", role.word())
}

/// Parses the URI in a SAN. The validity is left unbounded, for the caller to fill in.
fn parse(uri: &str, cluster_id: &str) -> Option<Identity> {
    let mut parts = uri.strip_prefix("nube://")?.split('/');
    if parts.next()? != cluster_id {
        return None;
    }
    let role = Role::parse(parts.next()?)?;
    let name = parts.next().filter(|name| !name.is_empty())?;
    let (name, installation) = match name.split_once('.') {
        Some((node, digits)) if role != Role::Controller => {
            (node, u64::from_str_radix(digits, 16).ok()?)
        }
        _ => (name, 0),
    };
    parts.next().is_none().then(|| Identity {
        role,
        name: name.to_owned(),
        installation,
        expires_s: u64::MAX,
        begins_s: 0,
        signer: None,
    })
}

/// Reads the identity from a PEM file, without verifying the certificate.
pub fn of_file(path: &Path, cluster_id: &str) -> Option<Identity> {
    let der = CertificateDer::from_pem_file(path).ok()?;
    from_certificate(&der, cluster_id)
}

/// Reads the identity without verifying the certificate.
pub fn from_certificate(der: &[u8], cluster_id: &str) -> Option<Identity> {
    use x509_parser::extensions::GeneralName;
    let (_, certificate) = x509_parser::parse_x509_certificate(der).ok()?;
    let names = certificate.subject_alternative_name().ok()??;
    let identity = names
        .value
        .general_names
        .iter()
        .find_map(|name| match name {
            GeneralName::URI(uri) => parse(uri, cluster_id),
            _ => None,
        })?;
    let expires_s = u64::try_from(certificate.validity().not_after.timestamp()).ok()?;
    let begins_s = u64::try_from(certificate.validity().not_before.timestamp()).ok()?;
    Some(Identity {
        expires_s,
        begins_s,
        ..identity
    })
}

/// The identity in the leaf of a verified chain, if it belongs to this cluster.
pub fn from_chain(chain: &[CertificateDer<'static>], cluster_id: &str) -> Option<Identity> {
    from_certificate(chain.first()?, cluster_id)
}

/// The agent or controller that sent a request, as authenticated by the layer.
pub fn of<T>(request: &Request<T>) -> Result<Identity, Status> {
    let identity = request.extensions().get::<Identity>().cloned();
    identity.ok_or_else(|| Status::unauthenticated("no identity"))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn only_exact_names_of_this_cluster_count() {
        let good = parse("nube://c1/agent/n-1", "c1").expect("a good name");
        assert_eq!((good.role, good.name.as_str()), (Role::Agent, "n-1"));
        let named = agent_name("n-1", 0xab);
        let again = parse(&uri("c1", Role::Agent, &named), "c1").expect("a good name");
        assert_eq!((again.name.as_str(), again.installation), ("n-1", 0xab));
        for bad in [
            "nube://c1/agent/n-1.x",
            "nube://c2/agent/n-1",
            "nube://c1/root/x",
            "nube://c1/agent/",
            "nube://c1/agent",
            "nube://c1/agent/a/b",
            "http://c1/agent/a",
        ] {
            assert_eq!(parse(bad, "c1"), None, "{bad}");
        }
    }
}
