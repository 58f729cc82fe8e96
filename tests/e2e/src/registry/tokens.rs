//! A private CA and a token server for a registry, as in the token authentication of Docker's
//! distribution. The server ends with the test.

use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, anyhow};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use percent_encoding::percent_decode_str;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};

use super::{PASSWORD, USER};

pub const CA_FILE: &str = "ca.crt";
const ISSUER: &str = "test-issuer";
const SERVICE: &str = "test-registry";
const LIFETIME_SECONDS: u64 = 3600;

/// One key serves TLS on both servers and signs the tokens.
struct Server {
    tls: Arc<ServerConfig>,
    certificate: Vec<u8>,
    key: Vec<u8>,
}

/// Starts the server and returns the part of the registry's configuration that refers to it.
pub fn serve(directory: &Path) -> anyhow::Result<Value> {
    let ca_key = KeyPair::generate()?;
    let key = KeyPair::generate()?;
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, "Test CA");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let [ca_file, certificate_file, key_file] =
        [CA_FILE, "server.crt", "server.key"].map(|name| directory.join(name));
    std::fs::write(&ca_file, ca.self_signed(&ca_key)?.pem())?;
    let certificate = CertificateParams::new(["127.0.0.1".to_owned()])?;
    let certificate = certificate.signed_by(&key, &Issuer::new(ca, ca_key))?;
    std::fs::write(&certificate_file, certificate.pem())?;
    std::fs::write(&key_file, key.serialize_pem())?;

    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let private = PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let tls = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], private)?;
    let server = Arc::new(Server {
        tls: Arc::new(tls),
        certificate: certificate.der().to_vec(),
        key: key.serialize_der(),
    });
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let realm = format!("https://{}/token", listener.local_addr()?);
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = Arc::clone(&server);
            std::thread::spawn(move || server.answer(client));
        }
    });
    Ok(json!({
        "http": { "tls": { "certificate": certificate_file, "key": key_file } },
        "auth": { "token": {
            "realm": realm, "service": SERVICE, "issuer": ISSUER, "rootcertbundle": ca_file,
        } },
    }))
}

impl Server {
    /// Grants any scope to the known user and refuses all others.
    fn answer(&self, client: TcpStream) -> anyhow::Result<()> {
        let mut stream = StreamOwned::new(ServerConnection::new(Arc::clone(&self.tls))?, client);
        let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let target = head.first().and_then(|line| line.split(' ').nth(1));
        let login = format!("Basic {}", STANDARD.encode(format!("{USER}:{PASSWORD}")));
        let (status, body) = if head.iter().any(|line| line.ends_with(&login)) {
            let token = self.token(target.context("a request")?)?;
            // Docker Hub sends both fields.
            ("200 OK", json!({ "token": token, "access_token": token }))
        } else {
            ("401 Unauthorized", json!({}))
        };
        let body = body.to_string();
        let fields = "Content-Type: application/json\r\nConnection: close\r\nContent-Length";
        write!(
            stream,
            "HTTP/1.1 {status}\r\n{fields}: {}\r\n\r\n{body}",
            body.len()
        )?;
        stream.conn.send_close_notify();
        Ok(stream.flush()?)
    }

    /// A JSON Web Token for the scopes in the query of `target`.
    fn token(&self, target: &str) -> anyhow::Result<String> {
        let grant = |word: &str| {
            let scope = percent_decode_str(word.strip_prefix("scope=")?).decode_utf8_lossy();
            let (kind, rest) = scope.split_once(':')?;
            let (name, actions) = rest.rsplit_once(':')?;
            let actions: Vec<&str> = actions.split(',').collect();
            Some(json!({ "type": kind, "name": name, "actions": actions }))
        };
        let access: Vec<Value> = target.split(['?', '&']).filter_map(grant).collect();
        let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
        let chain = [STANDARD.encode(&self.certificate)];
        let header = json!({ "typ": "JWT", "alg": "ES256", "x5c": chain });
        let claims = json!({
            "iss": ISSUER, "sub": USER, "aud": SERVICE, "access": access,
            "iat": now, "nbf": now, "exp": now + LIFETIME_SECONDS,
        });
        let signed = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let signed = signed.join(".");
        let random = SystemRandom::new();
        let key = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &self.key, &random);
        let key = key.map_err(|error| anyhow!("the token key: {error}"))?;
        let signature = key.sign(&random, signed.as_bytes());
        let signature = signature.map_err(|error| anyhow!("sign a token: {error}"))?;
        Ok(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }
}
