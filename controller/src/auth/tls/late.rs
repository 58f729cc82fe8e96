//! Accepts the certificate of an agent that expired while its host was off, or that was issued
//! while the clock was ahead. The authorization layer lets such a caller only renew it.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};

use crate::auth::authority::Authorities;
use crate::auth::identity;
use crate::auth::identity::Role;

/// Grace period after expiry. A longer one keeps the key on a discarded disk usable for longer.
const LATE_S_MAX: u64 = 400 * 86_400;

#[derive(Debug)]
pub struct LateAgents {
    pub authorities: Arc<Authorities>,
    /// The verifier from the controller's start. It serves the methods that do not depend on the CA.
    pub first: Arc<dyn ClientCertVerifier>,
    pub cluster_id: String,
}

impl ClientCertVerifier for LateAgents {
    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // Verify an agent's certificate as of the nearest time at which it is valid, if that is
        // within the grace period. The identity is unverified here, and only selects that time.
        let claimed = identity::from_certificate(leaf, &self.cluster_id);
        let authority = self.authorities.now();
        if !authority.admits(claimed.as_ref().map(|claimed| claimed.role), leaf, chain) {
            return Err(rustls::CertificateError::UnknownIssuer.into());
        }
        let agent = claimed.filter(|claimed| claimed.role == Role::Agent);
        let now_s = now.as_secs();
        let nearest_s = agent.map(|claimed| now_s.min(claimed.expires_s).max(claimed.begins_s));
        // The limit guards against certificates from discarded disks, so it applies only to expired
        // ones. One that is not valid yet comes from a wrong clock.
        let at_s = nearest_s.filter(|seconds| now_s.saturating_sub(*seconds) <= LATE_S_MAX);
        let at = UnixTime::since_unix_epoch(Duration::from_secs(at_s.unwrap_or(now_s)));
        authority.verifier.verify_client_cert(leaf, chain, at)
    }

    fn client_auth_mandatory(&self) -> bool {
        self.first.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.first.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.first.verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.first.verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.first.supported_verify_schemes()
    }
}
