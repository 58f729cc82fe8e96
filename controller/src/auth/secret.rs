//! Derives keys from the cluster secret, so that they need not be stored: guests' SSH host keys,
//! generated key pairs and tokens. User-data must be stored and is encrypted. The secret is in one
//! file on each controller, and never in the log, a snapshot or the store.
//!
//! The secret has generations. New records use the newest, and each record keeps its own. People's IDs,
//! salts, the backups' folder and the keys of TPMs cannot change, so they come from the first.

mod file;

use std::sync::Arc;

use minicbor::bytes::ByteVec;
use nube_state::cluster::secret::{Generation, GenerationId};
use nube_state::{AccessKey, Instance, Operation, State};
use nube_types::{
    AccessKeyId, InstanceId, PrincipalId, ProjectId, RequestId, SshKeyId, TimestampMs, WebhookId,
};
use ring::rand::SecureRandom;
use ring::{aead, hkdf, rand};
use ssh_key::private::Ed25519Keypair;
use ssh_key::{LineEnding, PrivateKey};

pub use self::file::{GENERATIONS_MAX, Keyring, Line, SecretFile};
use crate::auth::Permit;
use crate::images::target::Owner;

const NONCE_BYTES: usize = 12;
/// The length of an AWS secret access key: 40 characters, which are hexadecimal digits here.
const SIGNING_SECRET_BYTES: usize = 20;

/// No login, session or link lasts longer, so an older generation has signed nothing that is valid.
const TOKEN_LIFE_MAX_MS: u64 = 31 * 86_400_000;

/// One generation of the secret, with access to the other generations in its file.
#[derive(Clone)]
pub struct Secret {
    line: Line,
    file: Arc<SecretFile>,
    /// The generations after the first that were put to use, oldest first.
    history: Arc<[Generation]>,
    now: TimestampMs,
}

struct Length(usize);

impl hkdf::KeyType for Length {
    fn len(&self) -> usize {
        self.0
    }
}

impl Secret {
    pub fn new(bytes: [u8; 32]) -> Self {
        let first = Line::new(bytes, false);
        let later = Vec::new();
        Self::first_of(Arc::new(SecretFile { first, later }))
    }

    /// Returns a file's first generation, for use without a state.
    pub fn first_of(file: Arc<SecretFile>) -> Self {
        Self {
            line: file.first,
            file,
            history: Arc::default(),
            now: TimestampMs(0),
        }
    }

    /// Returns the generation that is in use in this state.
    pub fn in_state(file: Arc<SecretFile>, state: &State) -> Self {
        let secret = Self {
            history: state.secret_generations.iter().copied().collect(),
            now: state.time,
            ..Self::first_of(file)
        };
        secret.generation(nube_state::cluster::secret::current(state))
    }

    /// The text of the file, which a joining controller gets too.
    pub fn text(&self) -> String {
        self.file.to_string()
    }

    /// Returns the id by which a record names this generation. It is `None` for the first.
    pub fn id(&self) -> Option<GenerationId> {
        Some(self.line.id).filter(|id| *id != self.file.first.id)
    }

    /// Returns the generation that a record names. An unknown id gives the first, but a controller
    /// stops as soon as it notices that its file lacks a generation.
    pub fn generation(&self, id: Option<GenerationId>) -> Self {
        let line = id.and_then(|id| self.file.find(id));
        Self {
            line: *line.unwrap_or(&self.file.first),
            ..self.clone()
        }
    }

    pub fn first(&self) -> Self {
        self.generation(None)
    }

    /// Returns all generations, newest first.
    pub fn all(&self) -> impl Iterator<Item = Self> {
        let lines = self.file.lines().rev();
        lines.map(|line| Self {
            line: *line,
            ..self.clone()
        })
    }

    /// Returns the generation of a record that was created at this time.
    fn at(&self, created_at: TimestampMs) -> Self {
        let generation = self
            .history
            .iter()
            .rfind(|generation| generation.since < created_at);
        self.generation(generation.map(|generation| generation.id))
    }

    /// Returns the generations whose tokens are valid, newest first.
    pub(super) fn for_tokens(&self) -> impl Iterator<Item = Self> {
        let honors_predecessor = |generation: &&Generation| {
            !generation.is_after_leak && self.now.since_ms(generation.since) < TOKEN_LIFE_MAX_MS
        };
        let newest_first = || self.history.iter().rev();
        let count = 1 + newest_first().take_while(honors_predecessor).count();
        let ids = newest_first()
            .map(|generation| Some(generation.id))
            .chain([None]);
        ids.take(count).map(|id| self.generation(id))
    }

    /// Returns the generation from which this public host key of an instance was derived.
    pub fn with_host_key(&self, instance: InstanceId, public_key: &str) -> Option<Self> {
        self.all()
            .find(|secret| public_text(&secret.ssh_host_key(instance)) == public_key)
    }

    /// Returns the generation of an instance's keys and password. An instance stores no id of a
    /// generation, so this finds the one that gives its public host key.
    pub fn of_instance(&self, instance: &Instance) -> Self {
        if self.file.later.is_empty() {
            return self.clone();
        }
        let generation = self.with_host_key(instance.id, &instance.ssh_host_public_key);
        generation.unwrap_or_else(|| self.first())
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
        let key = hkdf::Salt::new(hkdf::HKDF_SHA256, b"nube/v1").extract(&self.line.key);
        let info = [purpose.as_bytes(), &[0], context];
        let mut out = [0; 32];
        key.expand(&info, Length(32))
            .and_then(|okm| okm.fill(&mut out))
            .expect("32 bytes are within what HKDF can give");
        out
    }

    /// The key of the connections between the two hosts of a move.
    pub fn move_key(&self, operation: &Operation) -> [u8; 32] {
        self.at(operation.created_at)
            .derive("move", &operation.id.0.to_be_bytes())
    }

    /// A guest's SSH host key. It is unique to the instance and stable across restarts.
    pub fn ssh_host_key(&self, instance: InstanceId) -> PrivateKey {
        let seed = self.derive("ssh-host-key", &instance.0.to_be_bytes());
        PrivateKey::from(Ed25519Keypair::from_seed(&seed))
    }

    /// Returns the key for TPM state. It is per project, because a restore makes a new instance.
    pub fn tpm_key(&self, project: ProjectId) -> [u8; 32] {
        self.first().derive("tpm", &project.0.to_be_bytes())
    }

    /// Encrypts a sleeping VM's memory.
    pub fn sleep_key(&self, instance: &Instance) -> [u8; 32] {
        self.of_instance(instance)
            .derive("sleep", &instance.id.0.to_be_bytes())
    }

    /// Encrypts the memory of one snapshot.
    pub fn memory_key(&self, key_id: u64) -> [u8; 32] {
        self.derive("snapshot-memory", &key_id.to_be_bytes())
    }

    /// Returns a Windows VM's first password.
    pub fn password(&self, instance: &Instance) -> String {
        password_from(
            self.of_instance(instance)
                .derive("password", &instance.id.0.to_be_bytes()),
        )
    }

    /// A generated SSH key pair. Deriving it lets a retry return the same pair without storing it.
    /// The random key id is mixed in, because request ids appear in the audit log.
    pub fn generated_ssh_key(&self, _: &Permit, id: SshKeyId, request: RequestId) -> PrivateKey {
        self.ssh_key(id, request)
    }

    /// The public half of [`Self::generated_ssh_key`], which needs no permit.
    pub fn generated_public_key(&self, id: SshKeyId, request: RequestId) -> ssh_key::PublicKey {
        self.ssh_key(id, request).public_key().clone()
    }

    fn ssh_key(&self, id: SshKeyId, request: RequestId) -> PrivateKey {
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

    /// Returns the secret of the key that a request has created, also for a retry after a rotation.
    pub fn created_key_secret(
        &self,
        permit: &Permit,
        key: &AccessKey,
        request: RequestId,
    ) -> String {
        let derive = |secret: &Self| secret.access_key_secret(permit, key.id, request);
        let mut candidates = self.all().map(|secret| derive(&secret));
        let matching = candidates.find(|text| super::hash(text) == key.secret_hash);
        matching.unwrap_or_else(|| derive(self))
    }

    /// Returns the secret with which AWS clients sign as this key. Signature V4 needs the secret
    /// itself, and the key's own is stored only as a hash.
    pub fn signing_secret(&self, key: &AccessKey) -> String {
        let context = [&key.id.0.to_be_bytes()[..], &key.secret_hash].concat();
        hex::encode(
            &self.at(key.created_at).derive("aws-signing", &context)[..SIGNING_SECRET_BYTES],
        )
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
        self.all()
            .find_map(|secret| secret.decrypt("user-data", &project.0.to_be_bytes(), sealed))
    }

    /// Encrypts a password hash or a secret of the site for the log.
    pub fn seal_text(&self, clear: &str) -> ByteVec {
        self.encrypt("site", b"", clear.as_bytes()).into()
    }

    pub fn open_text(&self, sealed: &[u8]) -> Result<String, String> {
        let clear = self
            .all()
            .find_map(|secret| secret.decrypt("site", b"", sealed))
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

    /// Returns whether one of a domain's TXT values is the project's proof. A proof from any
    /// generation counts, because it is public, and only the domain's owner can use it.
    pub fn has_domain_proof(&self, project: ProjectId, domain: &str, texts: &[String]) -> bool {
        self.all().any(|secret| {
            let (_, value) = secret.domain_proof(project, domain);
            texts.iter().any(|text| text.trim() == value)
        })
    }

    /// Returns the fingerprint and the keys for the backups of this cluster, and of the clusters that
    /// were restored from it.
    pub fn backup_owner(&self) -> Owner {
        let key = |secret: Self| (secret.id(), secret.derive("cluster-backup", b""));
        Owner {
            fingerprint: hex::encode(&self.first().derive("fingerprint", b"")[..8]),
            keys: self.all().map(key).collect(),
        }
    }

    /// Returns a person's ID. With a password, `issuer` is empty and `subject` is the address.
    pub fn person(&self, issuer: &str, subject: &str) -> PrincipalId {
        let bytes = self
            .first()
            .derive("person", format!("{issuer} {subject}").as_bytes());
        PrincipalId(u64::from_be_bytes(std::array::from_fn(|at| bytes[at])))
    }

    pub(super) fn seal_session(&self, cluster: &str, clear: &[u8]) -> Vec<u8> {
        self.encrypt("session", cluster.as_bytes(), clear)
    }

    pub(super) fn open_session(&self, cluster: &str, sealed: &[u8]) -> Option<Vec<u8>> {
        self.for_tokens()
            .find_map(|secret| secret.decrypt("session", cluster.as_bytes(), sealed))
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

    fn rotated(state: &mut State, file: &mut SecretFile, is_after_leak: bool) -> Secret {
        let line = Line::new(::rand::random(), is_after_leak);
        file.later.push(line);
        nube_state::cluster::secret::begin_generation(state, line.id, is_after_leak);
        Secret::in_state(Arc::new(file.clone()), state)
    }

    #[test]
    fn a_rotation_keeps_ids_and_sealed_values_and_only_a_leak_ends_tokens() {
        let (first, mut state) = (Secret::new([1; 32]), State::default());
        let mut file = SecretFile::clone(&first.file);
        let (sealed, session) = (first.seal_text("old"), first.seal_session("c", b"old"));

        let second = rotated(&mut state, &mut file, false);
        assert!(second.open_session("c", &session).is_some());
        assert!(
            first
                .open_text(&second.seal_text("new"))
                .is_err_and(|cause| cause.contains("decrypted"))
        );
        let mut later = state.clone();
        later.time = TimestampMs(TOKEN_LIFE_MAX_MS);
        assert_eq!(
            Secret::in_state(Arc::clone(&second.file), &later).open_session("c", &session),
            None
        );

        let third = rotated(&mut state, &mut file, true);
        assert_eq!(third.open_session("c", &session), None);
        assert_eq!(
            third.open_session("c", &second.seal_session("c", b"old")),
            None
        );
        assert!(
            third
                .open_session("c", &third.seal_session("c", b"new"))
                .is_some()
        );
        assert_eq!(third.open_text(&sealed).as_deref(), Ok("old"));
        assert_eq!(third.person("", "ann"), first.person("", "ann"));
        assert_eq!(third.tpm_key(ProjectId(1)), first.tpm_key(ProjectId(1)));
        assert_eq!(
            third.backup_owner().fingerprint,
            first.backup_owner().fingerprint
        );
    }

    #[test]
    fn the_file_survives_an_editor_but_not_the_loss_of_its_mark() {
        let mut file = SecretFile::clone(&Secret::new([1; 32]).file);
        rotated(&mut State::default(), &mut file, true);
        let text = file.to_string();
        let edited = format!("\n {} \r\n\r\n", text.replace('\n', "\r\n"));
        assert_eq!(
            edited.parse::<SecretFile>().expect("valid").to_string(),
            text
        );
        let error = text
            .replace(" after-leak", "")
            .parse::<SecretFile>()
            .err()
            .expect("damaged");
        assert!(
            format!("{error:#}").starts_with("line 2: its check digits"),
            "{error:#}"
        );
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
