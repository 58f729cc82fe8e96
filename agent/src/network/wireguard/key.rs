//! WireGuard keys of hosts. A private key is generated on its host and passed only to WireGuard.

use std::{fmt, io};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use curve25519_dalek::montgomery::MontgomeryPoint;
use curve25519_dalek::scalar::clamp_integer;
use ring::rand::SystemRandom;
use serde::{Deserialize, Serialize};

pub type PublicKey = [u8; 32];

/// Base64, as `wg` reads and writes keys.
pub fn text(key: &PublicKey) -> String {
    BASE64_STANDARD.encode(key)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PublicKeys {
    /// The key in use.
    pub current: PublicKey,
    /// The host may switch to this key at any time.
    pub next: Option<PublicKey>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrivateKey([u8; 32]);

impl PrivateKey {
    pub fn draw() -> io::Result<Self> {
        let random = ring::rand::generate::<[u8; 32]>(&SystemRandom::new());
        let random = random.map_err(|_| io::Error::other("the kernel gives no random bytes"))?;
        // Clamp it, so that it compares equal to what `wg show` prints.
        Ok(Self(clamp_integer(random.expose())))
    }

    pub fn public(&self) -> PublicKey {
        MontgomeryPoint::mul_base_clamped(self.0).to_bytes()
    }

    /// Returns the key as `wg` reads it. Pass it through a pipe, never as an argument.
    pub fn text(&self) -> String {
        BASE64_STANDARD.encode(self.0)
    }
}

/// Keeps the key out of logs.
impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey")
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_public_half_is_the_one_of_rfc_7748() {
        let private = "77076d0a7318a57d3c16c17251b26645df4c2f87ebc0992ab177fba51db92c2a";
        let public = "8520f0098930a754748b7ddcb43ef75a0dbf3a0d26381af4eba4a98eaa9b4e6a";
        let mut bytes = [0; 32];
        hex::decode_to_slice(private, &mut bytes).expect("hexadecimal");
        assert_eq!(hex::encode(PrivateKey(bytes).public()), public);
    }

    #[test]
    fn no_log_shows_it() {
        let key = PrivateKey::draw().expect("generated");
        assert_ne!(key, PrivateKey::draw().expect("generated"));
        assert_eq!(format!("{key:?}"), "PrivateKey");
    }
}
