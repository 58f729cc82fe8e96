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
.of("KeyPairId", &KEY_PAIR)
.with_names("KeyName", "keyName", "InvalidKeyPair.NotFound");

/// An RSA key takes a core for a fraction of a second.
static GENERATING: Semaphore = Semaphore::const_new(1);

pub async fn keys(call: &Call<'_>) -> Result<Vec<v1::SshKey>> {
    call.all(v1::ListSshKeysRequest::default()).await
}

pub fn name(key: &v1::SshKey) -> String {
    tags::attribute(&key.labels, tags::NAME, &key.name)
}

pub async fn named(call: &Call<'_>, wanted: &str) -> Result<Option<v1::SshKey>> {
    Ok(keys(call).await?.into_iter().find(|it| name(it) == wanted))
}

/// The label with the fingerprint of a created RSA key, which is of its private half.
const FINGERPRINT: &str = "aws:fingerprint";

fn with_colons(digest: &[u8]) -> String {
    Vec::from_iter(digest.iter().map(|it| format!("{it:02x}"))).join(":")
}

fn fingerprint(key: &v1::SshKey) -> String {
    match super::vm::rsa_key(&key.public_key).and_then(|it| it.to_public_key_der().ok()) {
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

pub async fn all(call: &Call<'_>) -> Result<Vec<Xml>> {
    let with_keys = call.params.is_true("IncludePublicKey")?;
    let show =
        |it: &v1::SshKey| show(it).and(xml! { publicKey: with_keys.then_some(&it.public_key) });
    Ok(keys(call).await?.iter().map(show).collect())
}

/// Imports a key, or has the API generate one. Also returns the private half of that.
async fn register(
    call: &Call<'_>,
    public_key: Option<String>,
    fingerprint: Option<&str>,
) -> Result<(v1::SshKey, String)> {
    let text = call.params.required_line("KeyName")?;
    let name = native_name(text, "");
    let attributes = [tags::given_name(text, &name), (FINGERPRINT, fingerprint)];
    let labels = tags::of_new(call, &KEY_PAIR, &attributes)?;
    let made = match public_key {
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
            .map(|it| (it.ssh_key.unwrap_or_default(), it.private_key)),
    };
    made.on("NAME_TAKEN", "InvalidKeyPair.Duplicate")
        .on("public_key", "InvalidKey.Format")
        .on("QUOTA_EXCEEDED", "KeyPairLimitExceeded")
}

/// The public half in OpenSSH's format, the private half in PEM, and the fingerprint.
fn generate_rsa() -> Option<(String, String, String)> {
    let key = rsa::RsaPrivateKey::new(&mut ssh_key::rand_core::OsRng, 2048).ok()?;
    let number = |it: &rsa::BigUint| Mpint::from_positive_bytes(&it.to_bytes_be()).ok();
    let (e, n) = (number(key.e())?, number(key.n())?);
    let public = ssh_key::PublicKey::from(KeyData::Rsa(RsaPublicKey { e, n }));
    Some((
        public.to_openssh().ok()?,
        key.to_pkcs1_pem(LineEnding::LF).ok()?.to_string(),
        with_colons(
            ring::digest::digest(
                &ring::digest::SHA1_FOR_LEGACY_USE_ONLY,
                key.to_pkcs8_der().ok()?.as_bytes(),
            )
            .as_ref(),
        ),
    ))
}

pub async fn create(call: &Call<'_>) -> Result<Xml> {
    call.params
        .only(&[("KeyType", "rsa|ed25519"), ("KeyFormat", "pem")])?;
    if call.is_dry_run
        || call
            .params
            .text("KeyType")
            .is_some_and(|it| !it.eq_ignore_ascii_case("rsa"))
    {
        let (key, private) = register(call, None, None).await?;
        return Ok(show(&key).and(xml! { keyMaterial: private }));
    }
    // Only a request that will succeed gets the processor.
    call.rehearse(true);
    if let Err(fault) = register(call, None, None).await
        && !fault.is_dry_run()
    {
        return Err(fault);
    }
    call.rehearse(false);
    let turn = GENERATING.acquire().await;
    let generating = tokio::task::spawn_blocking(move || (generate_rsa(), turn).0);
    let failed = || Fault::new("InternalError", "The RSA key could not be generated");
    let (public, private, fingerprint) = generating.await.ok().flatten().ok_or_else(failed)?;
    Ok(
        show(&register(call, Some(public), Some(&fingerprint)).await?.0)
            .and(xml! { keyMaterial: private }),
    )
}

pub async fn import(call: &Call<'_>) -> Result<Xml> {
    let bytes = call.params.bytes("PublicKeyMaterial")?;
    let bytes = bytes.ok_or_else(|| call.params.missing("PublicKeyMaterial"))?;
    let text = nube_types::text::decode(&bytes);
    let text = text.map_err(|error| Fault::new("InvalidKey.Format", error.to_string()))?;
    Ok(show(
        &register(call, Some(text.trim().to_owned()), None).await?.0,
    ))
}

/// As in EC2, deleting an unknown name succeeds.
pub async fn delete(call: &Call<'_>) -> Result<Xml> {
    let id = match (
        call.params.optional_id("KeyPairId", &KEY_PAIR)?,
        call.params.text("KeyName"),
    ) {
        (Some(id), _) => Some(id),
        (None, Some(name)) => named(call, name).await?.map(|it| it.id),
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
