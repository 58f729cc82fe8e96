//! `cluster renew-certificate` and `cluster revoke-certificates`.

use nube_client::error::{Context, Error, Result};
use nube_present::text::time;
use nube_proto::v1::{RenewOperatorCertificateRequest, RevokeOperatorCertificatesRequest};
use nube_tls::{Files, Identity, KeyRequest};

use crate::args::Confirm;
use crate::commands::App;

pub async fn renew(app: &App) -> Result<()> {
    let Some(expires_at_ms) = replace(app).await? else {
        let error = Error::usage("this context uses an access key, not a certificate");
        return Err(error.hint("`cloudctl access-key create` makes a new key"));
    };
    let value = serde_json::json!({ "expires_at_ms": expires_at_ms.to_string() });
    let text = format!(
        "the new certificate is valid until {}\n",
        time(expires_at_ms)
    );
    app.output.value(&value, |_| text)
}

pub async fn revoke(app: &App, confirm: Confirm) -> Result<()> {
    let what = "the access of every other operator certificate";
    crate::confirm::ask(confirm, what, "revoke")?;
    // This client's certificate is replaced first, so that copies of the old one are revoked too.
    let kept = match replace(app).await? {
        Some(_) => " but this client's new one",
        None => "",
    };
    let client = app.client()?;
    let request = RevokeOperatorCertificatesRequest {
        request_id: client.request_id(),
    };
    let done = client.call("revoke certificates", request).await?;
    app.output.message(&done, |_| {
        format!("all operator certificates{kept} are revoked\n")
    })
}

/// Replaces the context's certificate and key, and returns the new expiry in Unix milliseconds.
/// Returns `None` if the context has no certificate.
async fn replace(app: &App) -> Result<Option<u64>> {
    let profile = app.locations()?.read()?;
    let (Some(certificate), Some(key)) = (profile.cert, profile.key) else {
        return Ok(None);
    };
    let what = format!("`{}`", certificate.display());
    let ca = profile.ca;
    let identity = Identity::load(Files {
        ca,
        certificate,
        key,
    })
    .context(&what)?;
    let key = KeyRequest::generate().context("generating a key")?;
    let request = RenewOperatorCertificateRequest {
        certificate_signing_request: key.der.into(),
    };
    let client = app.client()?;
    let answer = client.call("renew certificate", request).await?;
    identity
        .replace(&answer.certificate, &key.key_pem)
        .context(&what)?;
    Ok(Some(identity.life().expires_s * 1_000))
}
