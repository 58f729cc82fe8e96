//! Renews this controller's certificate with its own copy of the CA key. This also works at
//! startup, however long the controller was down.

use nube_tls::{Identity, KeyRequest};

use crate::auth::identity::Role;
use crate::auth::pki::Issuer;

/// Whether two thirds of the lifetime have passed, or it exceeds the configured one.
pub fn is_due(identity: &Identity, issuer: &Issuer, jitter: f64) -> bool {
    let life = identity.life();
    life.is_due(crate::time::wall().seconds(), jitter)
        || life.seconds() > issuer.lifetime().as_secs()
}

/// Generates and installs a new key and certificate.
pub fn renew(
    identity: &Identity,
    issuer: &Issuer,
    cluster_id: &str,
    role: Role,
    name: &str,
) -> anyhow::Result<()> {
    let request = KeyRequest::generate()?;
    let certificate = issuer.issue(cluster_id, role, name, &request.der)?;
    Ok(identity.replace(&certificate, &request.key_pem)?)
}
