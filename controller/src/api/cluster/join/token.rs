//! The text format of join tokens. A token pins the cluster's CA, so the joining host can
//! authenticate the controller before it sends the secret.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};

const PREFIX: &str = "nubejoin1";
/// Longer tokens are rejected without parsing.
const BYTES_MAX: usize = 200;

/// `nubejoin1.<CA fingerprint>.<secret>`.
pub fn text(fingerprint: &str, secret: &[u8; 32]) -> String {
    format!("{PREFIX}.{fingerprint}.{}", URL_SAFE_NO_PAD.encode(secret))
}

/// The hash under which the state stores a token.
pub fn hash(secret: &[u8]) -> [u8; 32] {
    Sha256::digest(secret).into()
}

/// The hash of the token's secret, or `None` if the token is malformed or for another CA.
pub fn hash_of(text: &str, fingerprint: &str) -> Option<[u8; 32]> {
    /// The prefix, the fingerprint and the secret.
    const PART_COUNT: usize = 3;
    let parts = || text.split('.');
    if text.len() > BYTES_MAX || parts().count() != PART_COUNT {
        return None;
    }
    let mut parts = parts();
    let is_for_this_ca = parts.next() == Some(PREFIX) && parts.next() == Some(fingerprint);
    let secret = URL_SAFE_NO_PAD.decode(parts.next()?).ok()?;
    (is_for_this_ca && secret.len() == 32).then(|| hash(&secret))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn only_whole_texts_of_this_cluster_have_a_hash() {
        let ca = "ab".repeat(32);
        let good = text(&ca, &[7; 32]);
        assert_eq!(hash_of(&good, &ca), Some(hash(&[7; 32])));
        assert_eq!(hash_of(&good, &"cd".repeat(32)), None);
        let cases = [
            String::new(),
            good.replace("nubejoin1", "nubejoin2"),
            good[..good.len() - 1].to_owned(),
            format!("{good}."),
            format!("{good}A"),
            "x".repeat(1 << 20),
        ];
        for bad in cases {
            assert_eq!(hash_of(&bad, &ca), None);
        }
    }
}
