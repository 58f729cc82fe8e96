//! Parses SSH public key files: OpenSSH lines, RFC 4716 and PEM, with several keys per file.
//!
//! The result is re-encoded from the parsed key, and errors never quote the file, so naming a
//! secret file by mistake cannot leak any of it.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use nube_types::limits::{
    SSH_KEY_COMMENT_BYTES_MAX, SSH_KEYS_PER_INSTANCE_MAX, SSH_PUBLIC_KEY_BYTES_MAX,
};
use nube_types::text;
use ssh_key::public::{EcdsaPublicKey, Ed25519PublicKey, KeyData, RsaPublicKey};
use ssh_key::{Mpint, PublicKey};
use x509_parser::oid_registry as oid;
use x509_parser::prelude::{FromDer, SubjectPublicKeyInfo};
use x509_parser::public_key::RSAPublicKey;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refused {
    Private,
    NotText,
    Empty,
    TooMany,
    /// This and the next variant hold the line number.
    Options(usize),
    Unreadable(usize),
}

/// Returns the distinct keys of a file, as OpenSSH lines.
pub fn read(bytes: &[u8]) -> Result<Vec<String>, Refused> {
    let text = text::decode(bytes).map_err(|_| Refused::NotText)?;
    if text.contains("PRIVATE KEY") || text.contains("PuTTY-User-Key-File") {
        return Err(Refused::Private);
    }
    let mut lines = text::content_lines(&text);
    let mut keys = Vec::<PublicKey>::new();
    let mut encoded = Vec::new();
    while let Some((number, line)) = lines.next() {
        let unreadable = Refused::Unreadable(number);
        let key = match line.trim_matches(['-', ' ']).strip_prefix("BEGIN ") {
            Some(kind) => {
                let body = lines.by_ref().map(|(_, line)| line);
                block(kind, body.take_while(|line| !line.starts_with("----")))
            }
            None => wrapped(line, lines.by_ref().map(|(_, line)| line)),
        };
        let key = key.ok_or_else(|| {
            // In `authorized_keys`, options come before the type, so the key's data is the third
            // word or later. The data of every key starts with `AAAA`.
            let is_key = |word: &str| word.starts_with("AAAA") && from_wire(word).is_some();
            match line.split_whitespace().skip(2).any(is_key) {
                true => Refused::Options(number),
                false => unreadable.clone(),
            }
        })?;
        if keys
            .iter()
            .all(|earlier| earlier.key_data() != key.key_data())
        {
            encoded.push(key.to_openssh().map_err(|_| unreadable)?);
            keys.push(key);
        }
        if keys.len() > SSH_KEYS_PER_INSTANCE_MAX {
            return Err(Refused::TooMany);
        }
    }
    match encoded.is_empty() {
        true => Err(Refused::Empty),
        false => Ok(encoded),
    }
}

/// Parses an OpenSSH line that mail or a terminal may have broken into several. It takes further
/// lines only while the key is incomplete.
fn wrapped<'a>(first: &str, mut following: impl Iterator<Item = &'a str>) -> Option<PublicKey> {
    let mut line = first.to_owned();
    loop {
        if let Some(key) = openssh(&line) {
            return Some(key);
        }
        // After the type comes a space. Data that was cut continues without one.
        let separator = match line.split_whitespace().count() {
            1 => " ",
            2 if line.len() < SSH_PUBLIC_KEY_BYTES_MAX => "",
            _ => return None,
        };
        line = format!("{line}{separator}{}", following.next()?);
    }
}

/// Parses `TYPE BASE64 COMMENT`, separated by any white space.
fn openssh(line: &str) -> Option<PublicKey> {
    let (kind, rest) = line.split_once(char::is_whitespace)?;
    let rest = rest.trim_start();
    let (data, comment) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
    let key = from_wire(data).filter(|key| key.algorithm().as_str() == kind)?;
    Some(with_comment(key, comment))
}

/// Decodes a key from SSH's wire format in base64.
fn from_wire(base64: &str) -> Option<KeyData> {
    let key = PublicKey::from_bytes(&BASE64.decode(base64).ok()?).ok()?;
    // The library keeps the bytes of an unknown algorithm without parsing them.
    Some(key.key_data().clone()).filter(|key| !key.is_other())
}

/// Parses the lines between the `BEGIN` and `END` lines of an RFC 4716 or PEM block.
fn block<'a>(kind: &str, mut lines: impl Iterator<Item = &'a str>) -> Option<PublicKey> {
    let mut base64 = String::new();
    let mut comment = String::new();
    while let Some(line) = lines.next() {
        let Some((header, value)) = line.split_once(':') else {
            base64.push_str(line);
            continue;
        };
        let mut value = value.to_owned();
        // A backslash continues a header on the next line.
        while value.ends_with('\\') {
            value.pop();
            value.push_str(lines.next()?);
        }
        if header.eq_ignore_ascii_case("comment") {
            comment = value;
        }
    }
    let key = match kind {
        "SSH2 PUBLIC KEY" => from_wire(&base64)?,
        "RSA PUBLIC KEY" => pkcs1(&BASE64.decode(base64).ok()?)?,
        "PUBLIC KEY" => spki(&BASE64.decode(base64).ok()?)?,
        _ => return None,
    };
    Some(with_comment(key, comment.trim().trim_matches('"')))
}

/// Decodes an RSA public key in the PKCS #1 format.
fn pkcs1(der: &[u8]) -> Option<KeyData> {
    let (_, key) = RSAPublicKey::from_der(der).ok()?;
    // A private key under a public label starts with its version, 0, and then the modulus.
    (key.modulus.len() > key.exponent.len()).then_some(KeyData::Rsa(RsaPublicKey {
        e: Mpint::from_positive_bytes(key.exponent).ok()?,
        n: Mpint::from_positive_bytes(key.modulus).ok()?,
    }))
}

/// Decodes an X.509 `SubjectPublicKeyInfo` that holds an RSA, Ed25519 or NIST curve key.
fn spki(der: &[u8]) -> Option<KeyData> {
    let (_, info) = SubjectPublicKeyInfo::from_der(der).ok()?;
    let algorithm = &info.algorithm.algorithm;
    let data = &*info.subject_public_key.data;
    if *algorithm == oid::OID_PKCS1_RSAENCRYPTION {
        return pkcs1(data);
    }
    if *algorithm == oid::OID_SIG_ED25519 {
        return Ed25519PublicKey::try_from(data).ok().map(KeyData::Ed25519);
    }
    // The library identifies curves by key length, which other curves share.
    let curve = info.algorithm.parameters.as_ref()?.as_oid().ok()?;
    let curves = [
        oid::OID_EC_P256,
        oid::OID_NIST_EC_P384,
        oid::OID_NIST_EC_P521,
    ];
    let key = EcdsaPublicKey::from_sec1_bytes(data).ok()?;
    curves.contains(&curve).then_some(KeyData::Ecdsa(key))
}

fn with_comment(key: KeyData, comment: &str) -> PublicKey {
    let comment = comment.trim().replace(char::is_control, " ");
    let end = comment.floor_char_boundary(SSH_KEY_COMMENT_BYTES_MAX);
    PublicKey::new(key, &comment[..end])
}
