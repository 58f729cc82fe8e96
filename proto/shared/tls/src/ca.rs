//! Reads and updates PEM text with the certificates of CAs. All CAs that a cluster has had share one
//! subject, which names the cluster.

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use sha2::{Digest, Sha256};

const PEM_END: &str = "-----END CERTIFICATE-----";

pub fn fingerprint(certificate: &[u8]) -> [u8; 32] {
    Sha256::digest(certificate).into()
}

pub fn subject(certificate: &[u8]) -> Option<String> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(certificate.subject().to_string())
}

/// Returns the certificates in the text that can be read.
pub fn certificates(pem: &str) -> Vec<CertificateDer<'static>> {
    let parsed = CertificateDer::pem_slice_iter(pem.as_bytes());
    parsed.map_while(Result::ok).collect()
}

/// Returns the subject of the first certificate, which names its cluster.
pub fn first_subject(pem: &str) -> Option<String> {
    subject(certificates(pem).first()?)
}

/// Returns whether both texts begin with a CA of one cluster.
pub fn is_same_cluster(pem: &str, other_pem: &str) -> bool {
    first_subject(pem).is_some_and(|subject| first_subject(other_pem) == Some(subject))
}

/// Returns whether the text has the CAs with these fingerprints, and no other of their cluster.
pub fn has_exactly(pem: &str, fingerprints: &[[u8; 32]]) -> bool {
    let certificates = certificates(pem);
    let is_listed = |ca: &CertificateDer<'_>| fingerprints.contains(&fingerprint(ca));
    let Some(listed) = certificates.iter().find(|ca| is_listed(ca)) else {
        return false;
    };
    let cluster = subject(listed);
    let of_cluster = Vec::from_iter(certificates.iter().filter(|ca| subject(ca) == cluster));
    of_cluster.len() == fingerprints.len() && of_cluster.into_iter().all(is_listed)
}

/// Returns the text with `new_pem` in place of its cluster's CAs. Other certificates stay.
pub fn updated(pem: &str, new_pem: &str) -> String {
    let blocks = pem.split_inclusive(PEM_END).map(str::trim);
    let others = blocks.filter(|block| !block.is_empty() && !is_same_cluster(block, new_pem));
    others.fold(new_pem.to_owned(), |text, block| text + block + "\n")
}

#[cfg(test)]
mod test {
    use rcgen::{CertificateParams, DnType, KeyPair};

    use super::*;

    fn ca(name: &str) -> (String, [u8; 32]) {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key");
        let certificate = params.self_signed(&key).expect("signed");
        (certificate.pem(), fingerprint(certificate.der()))
    }

    #[test]
    fn an_update_replaces_only_the_certificates_of_its_cluster() {
        let [(old, old_print), (new, new_print), (foreign, _)] = ["one", "one", "two"].map(ca);
        let before = format!("{foreign}{old}").replace('\n', "\r\n");
        assert!(has_exactly(&before, &[old_print]));
        assert!(!has_exactly(&before, &[new_print, old_print]));

        let during = updated(&before, &format!("{new}{old}"));
        assert!(has_exactly(&during, &[new_print, old_print]));
        assert!(!has_exactly(&during, &[new_print]));

        let after = updated(&during, &new);
        assert_eq!(
            certificates(&after),
            certificates(&format!("{new}{foreign}"))
        );
    }
}
