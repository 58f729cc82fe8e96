//! Makes a new key and a request for its certificate. The request contains no names,
//! because the issuer decides whose certificate it becomes.

use rcgen::{CertificateParams, DistinguishedName, KeyPair};

use crate::Error;

pub struct KeyRequest {
    /// The key as PKCS#8 in PEM. Write it only to a file with mode 0600.
    pub key_pem: String,
    /// The PKCS#10 request in DER, signed with the key.
    pub der: Vec<u8>,
}

impl KeyRequest {
    /// Generates a P-256 key.
    pub fn generate() -> Result<Self, Error> {
        Self::for_key(&KeyPair::generate().map_err(Error::Generate)?)
    }

    /// Makes a request for an existing key. A join token accepts a second request only
    /// with the same key.
    pub fn from_pem(key_pem: &str) -> Result<Self, Error> {
        Self::for_key(&KeyPair::from_pem(key_pem).map_err(Error::Generate)?)
    }

    fn for_key(key: &KeyPair) -> Result<Self, Error> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        let request = params.serialize_request(key).map_err(Error::Generate)?;
        Ok(Self {
            key_pem: key.serialize_pem(),
            der: request.der().to_vec(),
        })
    }
}
