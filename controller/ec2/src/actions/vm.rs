//! A VM's screenshot, and its Windows password.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nube_client::guest;
use nube_proto::v1;
use rsa::{BigUint, Pkcs1v15Encrypt, RsaPublicKey};
use ssh_key::rand_core::OsRng;

use super::instance;
use crate::call::Call;
use crate::fault::{Fault, Result};
use crate::xml::Xml;

/// The size of the largest RSA key that OpenSSH generates.
const KEY_BITS_MAX: usize = 16_384;

pub async fn screenshot(call: &Call<'_>) -> Result<Xml> {
    call.params.flag("WakeUp")?;
    let id = instance::requested(call).await?.id;
    let request = v1::GetScreenshotRequest {
        instance: id.clone(),
        width_max: 0,
        jpeg: true,
    };
    let picture = match guest::screenshot(&call.client, request).await {
        Err(error) if error.reason() == "NO_SCREEN" => {
            return Err(Fault::unsupported(error.lines().collect::<String>()));
        }
        picture => picture?,
    };
    Ok(xml! { instanceId: id, imageData: STANDARD.encode(picture.data) })
}

pub async fn password(call: &Call<'_>) -> Result<Xml> {
    let id = instance::requested(call).await?.id;
    let request = v1::GetPasswordRequest {
        instance: id.clone(),
    };
    let no_key =
        || Fault::unsupported("The instance has no RSA key pair. Use `cloudctl password`.");
    let data = match call.client.call("show password", request).await {
        Err(error) if error.reason() == "NO_PASSWORD" => Vec::new(),
        password => encrypt(&password?).ok_or_else(no_key)?,
    };
    let now = format!("{:.3}", jiff::Timestamp::now());
    Ok(xml! { instanceId: id, timestamp: now, passwordData: STANDARD.encode(data) })
}

/// Encrypts the password for the instance's key pair. Returns `None` unless that is an RSA key.
fn encrypt(password: &v1::Password) -> Option<Vec<u8>> {
    rsa_key(&password.rsa_public_key)?
        .encrypt(&mut OsRng, Pkcs1v15Encrypt, password.password.as_bytes())
        .ok()
}

pub fn rsa_key(openssh: &str) -> Option<RsaPublicKey> {
    let key = ssh_key::PublicKey::from_openssh(openssh).ok()?;
    let key = key.key_data().rsa()?;
    let [n, e] = [&key.n, &key.e].map(|number| BigUint::from_bytes_be(number.as_bytes()));
    RsaPublicKey::new_with_max_size(n, e, KEY_BITS_MAX).ok()
}
