//! Key pairs, which are SSH keys.

use md5::{Digest, Md5};
use nube_proto::v1;
use rsa::pkcs1::{EncodeRsaPrivateKey, LineEnding};
use rsa::pkcs8::{EncodePrivateKey, EncodePublicKey};
use rsa::traits::PublicKeyParts;
use ssh_key::Mpint;
use ssh_key::public::{KeyData, RsaPublicKey};
use tokio::sync::Semaphore;

use crate::call::Call;
use crate::fault::{Fault, Recode, Result};
use crate::id::{KEY_PAIR, native_name};
use crate::listing::Listing;
use crate::tags;
use crate::xml::{Xml, done, time};

pub const KEY_PAIRS: Listing = Listing::new(
    "keySet",
    "keyPairId",
    "key-name key-pair-id key-type fingerprint=keyFingerprint",
)
.with_ids_and_tags("KeyPairId", &KEY_PAIR)
.with_names("KeyName", "keyName", "InvalidKeyPair.NotFound");

/// RSA keys are generated one at a time, because each takes a core for a fraction of a second.
static GENERATING: Semaphore = Semaphore::const_new(1);
const RSA_KEY_BITS: usize = 2048;

pub async fn keys(call: &Call<'_>) -> Result<Vec<v1::SshKey>> {
    call.read_all(v1::ListSshKeysRequest::default()).await
}

pub fn name(key: &v1::SshKey) -> String {
    tags::attribute(&key.labels, tags::NAME, &key.name)
}

pub async fn named(call: &Call<'_>, wanted: &str) -> Result<Option<v1::SshKey>> {
    Ok(keys(call)
        .await?
        .into_iter()
        .find(|key| name(key) == wanted))
}

/// The label with the fingerprint of a created RSA key. EC2 computes that from the private half.
const FINGERPRINT: &str = "aws:fingerprint";

fn with_colons(digest: &[u8]) -> String {
    Vec::from_iter(digest.iter().map(|byte| format!("{byte:02x}"))).join(":")
}

/// Returns the fingerprint as EC2 does. An RSA key has the one stored at its creation, or else the
/// MD5 of its public half. Other keys have their SHA-256 in padded base64.
fn fingerprint(key: &v1::SshKey) -> String {
    match super::vm::rsa_key(&key.public_key).and_then(|key| key.to_public_key_der().ok()) {
        Some(der) => tags::attribute(
            &key.labels,
            FINGERPRINT,
            &with_colons(&Md5::digest(der.as_bytes())),
        ),
        None => format!("{}=", key.fingerprint.trim_start_matches("SHA256:")),
    }
}

fn show(key: &v1::SshKey) -> Xml {
    xml! {
        keyPairId: &key.id,
        keyName: name(key),
        keyFingerprint: fingerprint(key),
        keyType: key.algorithm.trim_start_matches("ssh-").to_owned(),
        createTime: time(key.created_at_ms),
        tagSet: tags::show(&key.labels),
    }
}

pub async fn describe_all(call: &Call<'_>) -> Result<Vec<Xml>> {
    let with_keys = call.params.is_true("IncludePublicKey")?;
    let show =
        |key: &v1::SshKey| show(key).and(xml! { publicKey: with_keys.then_some(&key.public_key) });
    Ok(keys(call).await?.iter().map(show).collect())
}

/// Imports a key, or has the API generate one. Also returns a generated key's private half.
async fn register(
    call: &Call<'_>,
    public_key: Option<String>,
    fingerprint: Option<&str>,
) -> Result<(v1::SshKey, String)> {
    let given_name = call.params.required_line("KeyName")?;
    let name = native_name(given_name, "");
    let attributes = [
        tags::given_name(given_name, &name),
        (FINGERPRINT, fingerprint),
    ];
    let labels = tags::for_new(call, &KEY_PAIR, &attributes)?;
    let result = match public_key {
        Some(public_key) => call
            .change(v1::ImportSshKeyRequest {
                name,
                public_key,
                allow_duplicate: true,
                labels,
                ..Default::default()
            })
            .await
            .map(|key| (key, String::new())),
        None => call
            .change(v1::GenerateSshKeyRequest {
                name,
                labels,
                ..Default::default()
            })
            .await
            .map(|generated| (generated.ssh_key.unwrap_or_default(), generated.private_key)),
    };
    result
        .recode("NAME_TAKEN", "InvalidKeyPair.Duplicate")
        .recode("public_key", "InvalidKey.Format")
        .recode("QUOTA_EXCEEDED", "KeyPairLimitExceeded")
}

struct RsaKeyPair {
    public_openssh: String,
    private_pem: String,
    fingerprint: String,
}

fn generate_rsa() -> Option<RsaKeyPair> {
    let key = rsa::RsaPrivateKey::new(&mut ssh_key::rand_core::OsRng, RSA_KEY_BITS).ok()?;
    let to_mpint = |number: &rsa::BigUint| Mpint::from_positive_bytes(&number.to_bytes_be()).ok();
    let public = ssh_key::PublicKey::from(KeyData::Rsa(RsaPublicKey {
        e: to_mpint(key.e())?,
        n: to_mpint(key.n())?,
    }));
    let public_openssh = public.to_openssh().ok()?;
    let private_pem = key.to_pkcs1_pem(LineEnding::LF).ok()?.to_string();
    let private_der = key.to_pkcs8_der().ok()?;
    let digest = ring::digest::digest(
        &ring::digest::SHA1_FOR_LEGACY_USE_ONLY,
        private_der.as_bytes(),
    );
    Some(RsaKeyPair {
        public_openssh,
        private_pem,
        fingerprint: with_colons(digest.as_ref()),
    })
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    call.params
        .allow_only(&[("KeyType", "rsa|ed25519"), ("KeyFormat", "pem")])?;
    // The API generates only Ed25519 keys, so RSA keys are generated here. A dry run needs no key.
    let key_type = call.params.text("KeyType");
    let is_rsa = key_type.is_none_or(|key_type| key_type.eq_ignore_ascii_case("rsa"));
    if call.is_dry_run || !is_rsa {
        let (key, private) = register(call, None, None).await?;
        return Ok(show(&key).and(xml! { keyMaterial: private }));
    }
    // A dry run comes first, so that no key is generated for a request that will fail.
    call.rehearse(true);
    if let Err(fault) = register(call, None, None).await
        && !fault.is_dry_run()
    {
        return Err(fault);
    }
    call.rehearse(false);
    let turn = GENERATING.acquire().await;
    let generating = tokio::task::spawn_blocking(move || {
        let pair = generate_rsa();
        // The turn lasts until here, even if the request is abandoned.
        drop(turn);
        pair
    });
    let failed = || Fault::new("InternalError", "The RSA key could not be generated");
    let pair = generating.await.ok().flatten().ok_or_else(failed)?;
    let (key, _) = register(call, Some(pair.public_openssh), Some(&pair.fingerprint)).await?;
    Ok(show(&key).and(xml! { keyMaterial: pair.private_pem }))
}

pub async fn import(call: &Call<'_>) -> Result<Xml> {
    let bytes = call.params.bytes("PublicKeyMaterial")?;
    let bytes = bytes.ok_or_else(|| call.params.missing("PublicKeyMaterial"))?;
    let text = nube_types::text::decode(&bytes);
    let text = text.map_err(|error| Fault::new("InvalidKey.Format", error.to_string()))?;
    let (key, _) = register(call, Some(text.trim().to_owned()), None).await?;
    Ok(show(&key))
}

/// As in EC2, deleting an unknown name succeeds.
pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let id = match (
        call.params.optional_id("KeyPairId", &KEY_PAIR)?,
        call.params.text("KeyName"),
    ) {
        (Some(id), _) => Some(id),
        (None, Some(name)) => named(call, name).await?.map(|key| key.id),
        (None, None) => return Err(call.params.missing("KeyName")),
    };
    if let Some(ssh_key) = id.clone() {
        call.change(v1::DeleteSshKeyRequest {
            ssh_key,
            ..Default::default()
        })
        .await?;
    }
    Ok(done().and(xml! { keyPairId: id }))
}
