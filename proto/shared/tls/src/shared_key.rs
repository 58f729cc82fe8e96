//! TLS 1.3 between two hosts that were given the same Ed25519 key. Each proves that it has the key
//! (raw public keys, RFC 7250), so the key alone authenticates and authorizes the connection.

use std::io;
use std::sync::Arc;

use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{Acceptor, AlwaysResolvesServerRawPublicKeys};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error,
    PeerIncompatible, ServerConfig, SignatureScheme, version,
};
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};

use crate::provider;

pub type Stream = tokio_rustls::TlsStream<TcpStream>;

/// A PKCS #8 document for Ed25519, up to its seed (RFC 8410).
const PKCS8: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

#[derive(Debug, Clone)]
pub struct SharedKey(Arc<CertifiedKey>);

impl SharedKey {
    pub fn new(seed: &[u8; 32]) -> io::Result<Self> {
        let document = PrivateKeyDer::Pkcs8([PKCS8, seed].concat().into());
        let key = provider().key_provider.load_private_key(document);
        let key = key.map_err(io::Error::other)?;
        let public = key.public_key().ok_or(io::ErrorKind::InvalidData)?;
        let chain = vec![CertificateDer::from(public.to_vec())];
        Ok(Self(Arc::new(CertifiedKey::new(chain, key))))
    }

    /// `name` tells the other host which key to use. It is sent unencrypted.
    pub async fn connect(&self, name: &str, tcp: TcpStream) -> io::Result<Stream> {
        let resolver = AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&self.0));
        let config = ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&version::TLS13])
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self.clone()))
            .with_client_cert_resolver(Arc::new(resolver));
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        let connector = TlsConnector::from(Arc::new(config));
        Ok(connector.connect(name, tcp).await?.into())
    }

    /// `find` returns the key for a name, and something to return with the stream.
    pub async fn accept<T>(
        tcp: TcpStream,
        find: impl FnOnce(&str) -> Option<(Self, T)>,
    ) -> io::Result<(Stream, T)> {
        let handshake = LazyConfigAcceptor::new(Acceptor::default(), tcp).await?;
        let lookup = handshake.client_hello().server_name().and_then(find);
        let (key, context) = lookup.ok_or(io::ErrorKind::NotFound)?;
        let resolver = AlwaysResolvesServerRawPublicKeys::new(Arc::clone(&key.0));
        let mut config = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&version::TLS13])
            .map_err(io::Error::other)?
            .with_client_cert_verifier(Arc::new(key))
            .with_cert_resolver(Arc::new(resolver));
        // A client that only writes would close with unread tickets, which resets the connection.
        config.send_tls13_tickets = 0;
        Ok((
            handshake.into_stream(Arc::new(config)).await?.into(),
            context,
        ))
    }

    /// Accepts only a peer that presents this same public key.
    fn check(&self, presented: &CertificateDer<'_>) -> Result<(), Error> {
        match self.0.cert.first() == Some(presented) {
            true => Ok(()),
            false => Err(CertificateError::UnknownIssuer.into()),
        }
    }
}

/// The methods that both verifiers have.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = provider().signature_verification_algorithms;
            verify_tls13_signature_with_raw_key(message, &key[..].into(), signature, &algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for SharedKey {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(presented)?;
        Ok(ServerCertVerified::assertion())
    }

    signatures!();
}

impl ClientCertVerifier for SharedKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(presented)?;
        Ok(ClientCertVerified::assertion())
    }

    signatures!();
}
