//! Derives keys from the cluster secret, so that they need not be stored: guests' SSH host keys,
//! generated key pairs and tokens. User-data must be stored and is encrypted. The secret is in one
//! file on each controller, and never in the log, a snapshot or the store.

use std::path::Path;

use anyhow::Context;
use minicbor::bytes::ByteVec;
use nube_types::{AccessKeyId, InstanceId, PrincipalId, ProjectId, RequestId, SshKeyId, WebhookId};
use ring::rand::SecureRandom;
use ring::{aead, hkdf, rand};
use ssh_key::private::Ed25519Keypair;
use ssh_key::{LineEnding, PrivateKey};

use crate::auth::Permit;
use crate::images::target::Owner;

const NONCE_BYTES: usize = 12;
/// The length of an AWS secret access key: 40 characters, which are hexadecimal digits here.
const SIGNING_SECRET_BYTES: usize = 20;

#[derive(Clone)]
pub struct Secret(std::sync::Arc<[u8; 32]>);

struct Length(usize);

impl hkdf::KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

impl Secret {
    pub fn new(bytes: [u8; 32]) -> Self {
        Self(std::sync::Arc::new(bytes))
    }

    /// Reads the file that bootstrap wrote.
    pub fn load(path: &Path) -> anyhow::Result<Self> {
        let text =
            std::fs::read_to_string(path).with_context(|| format!("reading {}", path.display()))?;
        Self::parse(text.trim()).with_context(|| path.display().to_string())
    }

    /// Parses 64 hex digits and 8 check digits. Files of the first version have no check digits.
    fn parse(text: &str) -> anyhow::Result<Self> {
        let (digits, check) = text.split_at_checked(64).unwrap_or((text, ""));
        let mut bytes = [0; 32];
        hex::decode_to_slice(digits, &mut bytes).context("64 hexadecimal digits are needed")?;
        let secret = Self::new(bytes);
        anyhow::ensure!(
            check.is_empty() || check == secret.check_digits(),
            "its check digits do not fit: the cluster's secret is damaged; copy it from another \
             controller"
        );
        Ok(secret)
    }

    /// The file format, also sent to a joining controller.
    pub fn text(&self) -> String {
        hex::encode(self.0.as_ref()) + &self.check_digits()
    }

    fn check_digits(&self) -> String {
        let hash = blake3::derive_key("nube cluster.secret check digits v1", self.0.as_ref());
        hex::encode(&hash[..4])
    }

    /// The secret of a join token. It is derived from the request id, so a retry returns the same
    /// token although only its hash is stored.
    pub fn join_token(&self, permit: &Permit, request: RequestId) -> [u8; 32] {
        let mut context = permit.project.0.to_be_bytes().to_vec();
        context.extend_from_slice(&request.0);
        self.derive("join-token", &context)
    }

    /// HKDF (RFC 5869). `purpose` separates the domains of the derived keys.
    pub(super) fn derive(&self, purpose: &str, context: &[u8]) -> [u8; 32] {
        let key = hkdf::Salt::new(hkdf::HKDF_SHA256, b"nube/v1").extract(self.0.as_ref());
        let info = [purpose.as_bytes(), &[0], context];
        let mut out = [0; 32];
        key.expand(&info, Length(32))
            .and_then(|okm| okm.fill(&mut out))
            .expect("32 bytes are within what HKDF can give");
        out
    }

    /// The key of the connections between the two hosts of a move.
    pub fn move_key(&self, operation: nube_types::OperationId) -> [u8; 32] {
        self.derive("move", &operation.0.to_be_bytes())
    }

    /// A guest's SSH host key. It is unique to the instance and stable across restarts.
    pub fn ssh_host_key(&self, instance: InstanceId) -> PrivateKey {
        let seed = self.derive("ssh-host-key", &instance.0.to_be_bytes());
        PrivateKey::from(Ed25519Keypair::from_seed(&seed))
    }

    /// Returns the key for TPM state. It is per project, because a restore makes a new instance.
    pub fn tpm_key(&self, project: ProjectId) -> [u8; 32] {
        self.derive("tpm", &project.0.to_be_bytes())
    }

    /// Encrypts a sleeping VM's memory.
    pub fn sleep_key(&self, instance: InstanceId) -> [u8; 32] {
        self.derive("sleep", &instance.0.to_be_bytes())
    }

    /// Encrypts the memory of one snapshot.
    pub fn memory_key(&self, key_id: u64) -> [u8; 32] {
        self.derive("snapshot-memory", &key_id.to_be_bytes())
    }

    /// Returns a Windows VM's first password.
    pub fn password(&self, instance: InstanceId) -> String {
        password_from(self.derive("password", &instance.0.to_be_bytes()))
    }

    /// A generated SSH key pair. Deriving it lets a retry return the same pair without storing it.
    /// The random key id is mixed in, because request ids appear in the audit log.
    pub fn generated_ssh_key(&self, _: &Permit, id: SshKeyId, request: RequestId) -> PrivateKey {
        let mut context = id.0.to_be_bytes().to_vec();
        context.extend_from_slice(&request.0);
        PrivateKey::from(Ed25519Keypair::from_seed(&self.derive("ssh-key", &context)))
    }

    /// The secret of an access key. Deriving it lets a retry return the same secret although only
    /// its hash is stored. The key id is mixed in, because request ids appear in the audit log.
    pub fn access_key_secret(&self, _: &Permit, id: AccessKeyId, request: RequestId) -> String {
        use base64::Engine;
        let mut context = id.0.to_be_bytes().to_vec();
        context.extend_from_slice(&request.0);
        let bytes = self.derive("access-key", &context);
        base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(bytes)
    }

    /// Returns the secret with which AWS clients sign as this key. Signature V4 needs the secret
    /// itself, and the key's own is stored only as a hash.
    pub fn signing_secret(&self, key: &nube_state::AccessKey) -> String {
        let context = [&key.id.0.to_be_bytes()[..], &key.secret_hash].concat();
        hex::encode(&self.derive("aws-signing", &context)[..SIGNING_SECRET_BYTES])
    }

    /// The key that signs a webhook's messages.
    pub fn webhook_key(&self, id: WebhookId) -> [u8; 32] {
        self.derive("webhook", &id.0.to_be_bytes())
    }

    /// Encrypts bytes for the log. Empty input stays empty.
    pub fn seal(&self, project: ProjectId, clear: &[u8]) -> Vec<u8> {
        if clear.is_empty() {
            return Vec::new();
        }
        self.encrypt("user-data", &project.0.to_be_bytes(), clear)
    }

    /// Decrypts the output of [`Secret::seal`]. Returns `None` for another secret or project.
    pub fn open(&self, project: ProjectId, sealed: &[u8]) -> Option<Vec<u8>> {
        if sealed.is_empty() {
            return Some(Vec::new());
        }
        self.decrypt("user-data", &project.0.to_be_bytes(), sealed)
    }

    /// Encrypts a password hash or a secret of the site for the log.
    pub fn seal_text(&self, clear: &str) -> ByteVec {
        self.encrypt("site", b"", clear.as_bytes()).into()
    }

    pub fn open_text(&self, sealed: &[u8]) -> Result<String, String> {
        let clear = self
            .decrypt("site", b"", sealed)
            .and_then(|bytes| String::from_utf8(bytes).ok());
        clear.ok_or_else(|| "a stored secret cannot be decrypted; set it again".to_owned())
    }

    /// A hash in hexadecimal that only controllers can compute.
    pub fn digest(&self, purpose: &str, text: &str) -> String {
        hex::encode(self.derive("digest", format!("{purpose} {text}").as_bytes()))
    }

    /// Returns the name and the value of the TXT record that proves a domain to be a project's.
    pub fn domain_proof(&self, project: ProjectId, domain: &str) -> (String, String) {
        const DIGITS: usize = 32;
        let digest = self.digest("domain", &format!("{project} {domain}"));
        (
            format!("_nube.{domain}"),
            format!("nube-{}", &digest[..DIGITS]),
        )
    }

    /// Returns what finds and opens the backups of a cluster, and of all that were restored from it.
    pub fn backup_owner(&self) -> Owner {
        Owner {
            fingerprint: hex::encode(&self.derive("fingerprint", b"")[..8]),
            key: self.derive("cluster-backup", b""),
        }
    }

    /// Returns a person's ID. With a password, `issuer` is empty and `subject` is the address.
    pub fn person(&self, issuer: &str, subject: &str) -> PrincipalId {
        let bytes = self.derive("person", format!("{issuer} {subject}").as_bytes());
        PrincipalId(u64::from_be_bytes(std::array::from_fn(|at| bytes[at])))
    }

    pub(super) fn seal_session(&self, cluster: &str, clear: &[u8]) -> Vec<u8> {
        self.encrypt("session", cluster.as_bytes(), clear)
    }

    pub(super) fn open_session(&self, cluster: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        self.decrypt("session", cluster.as_bytes(), sealed)
    }

    fn sealing_key(&self, purpose: &str) -> aead::LessSafeKey {
        let key = self.derive(purpose, b"");
        let key = aead::UnboundKey::new(&aead::CHACHA20_POLY1305, &key)
            .expect("the key has the cipher's length");
        aead::LessSafeKey::new(key)
    }

    /// Returns the nonce followed by the ciphertext and its tag. Random 96-bit nonces suffice for
    /// far more launches and logins than a cluster sees.
    fn encrypt(&self, purpose: &str, context: &[u8], clear: &[u8]) -> Vec<u8> {
        let mut nonce = [0; NONCE_BYTES];
        rand::SystemRandom::new()
            .fill(&mut nonce)
            .expect("the kernel gives random bytes");
        let mut body = clear.to_vec();
        self.sealing_key(purpose)
            .seal_in_place_append_tag(
                aead::Nonce::assume_unique_for_key(nonce),
                aead::Aad::from(context),
                &mut body,
            )
            .expect("a request is far below the cipher's limit");
        [nonce.as_slice(), &body].concat()
    }

    fn decrypt(&self, purpose: &str, context: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
        let (nonce, body) = sealed.split_at_checked(NONCE_BYTES)?;
        let nonce = aead::Nonce::try_assume_unique_for_key(nonce).ok()?;
        let mut body = body.to_vec();
        let clear = self
            .sealing_key(purpose)
            .open_in_place(nonce, aead::Aad::from(context), &mut body)
            .ok()?;
        Some(clear.to_vec())
    }
}

/// Returns a password with 90 bits. Each group has the kinds of characters that Windows demands, and
/// none that look alike or that common keyboard layouts swap.
pub fn password_from(bytes: [u8; 32]) -> String {
    const LOWER: &[u8] = b"bcdefghjknprstux";
    const PASSWORD_CHARS: usize = 24;
    const GROUP: [&[u8]; 4] = [b"BCDEFGHJKNPRSTUX", LOWER, LOWER, b"23456789"];
    let pick = |(byte, set): (u8, &&[u8])| char::from(set[usize::from(byte) % set.len()]);
    bytes
        .into_iter()
        .zip(GROUP.iter().cycle())
        .take(PASSWORD_CHARS)
        .map(pick)
        .collect()
}

/// OpenSSH's private key form.
pub fn private_text(key: &PrivateKey) -> String {
    key.to_openssh(LineEnding::LF)
        .expect("an ed25519 key has a text form")
        .to_string()
}

/// OpenSSH's public key form.
pub fn public_text(key: &PrivateKey) -> String {
    key.public_key()
        .to_openssh()
        .expect("an ed25519 key has a text form")
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn host_keys_are_stable_and_differ_between_instances_and_clusters() {
        let (a, b) = (Secret::new([1; 32]), Secret::new([2; 32]));
        let text = |s: &Secret, id| public_text(&s.ssh_host_key(InstanceId(id)));
        assert_eq!(text(&a, 7), text(&a, 7));
        assert_ne!(text(&a, 7), text(&a, 8));
        assert_ne!(text(&a, 7), text(&b, 7));
        let private = private_text(&a.ssh_host_key(InstanceId(7)));
        assert!(private.starts_with("-----BEGIN OPENSSH PRIVATE KEY-----"));
    }

    #[test]
    fn sealed_bytes_open_for_their_project_only() {
        let secret = Secret::new([1; 32]);
        let sealed = secret.seal(ProjectId(1), b"canary");
        assert!(!sealed.windows(6).any(|w| w == b"canary"));
        assert_eq!(
            secret.open(ProjectId(1), &sealed).as_deref(),
            Some(&b"canary"[..])
        );
        assert_eq!(secret.open(ProjectId(2), &sealed), None);
        assert_eq!(Secret::new([2; 32]).open(ProjectId(1), &sealed), None);
        assert_eq!(secret.open(ProjectId(1), &sealed[..5]), None);
        assert_eq!(secret.seal(ProjectId(1), b""), Vec::<u8>::new());
    }
}
