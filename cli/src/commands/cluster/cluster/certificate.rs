//! `cluster renew-certificate` and `cluster revoke-certificates`, and the automatic renewals.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use nube_client::error::{Context, Error, Result};
use nube_os::durable;
use nube_os::process::quietly;
use nube_present::text::time;
use nube_proto::v1::{
    GetCaRequest, RenewOperatorCertificateRequest, RevokeOperatorCertificatesRequest,
};
use nube_tls::{Files, Identity, KeyRequest, ca};
use rustix::fs::Access;
use rustls::pki_types::CertificateDer;

use crate::args::{Confirm, Global};
use crate::client::lock_certificate;
use crate::commands::App;
use crate::commands::cluster::system::HOME;
use crate::commands::cluster::up::layout::binary;
use crate::config::Locations;
use crate::files::read_text;
use crate::output::now_ms;
use crate::output::progress::warn;

/// An automatic renewal delays the user's command, so it gives up early. A later command tries again.
const RENEWAL_MAX: Duration = Duration::from_secs(3);

pub async fn renew(app: &App) -> Result<()> {
    let Some(expires_at_ms) = replace(&app.global).await? else {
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
    let kept = match replace(&app.global).await? {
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
async fn replace(global: &Global) -> Result<Option<u64>> {
    let Some(files) = files(global)? else {
        return Ok(None);
    };
    let what = format!("`{}`", files.certificate.display());
    let key = KeyRequest::generate().context("generating a key")?;
    let request = RenewOperatorCertificateRequest {
        certificate_signing_request: key.der.into(),
    };
    let client = crate::client::open(global)?;
    let answer = client.call("renew certificate", request).await?;
    let _lock = lock_certificate(&files.certificate);
    let identity = Identity::load(files).context(&what)?;
    identity
        .replace(&answer.certificate, &key.key_pem)
        .context(&what)?;
    Ok(Some(identity.life().expires_s * 1_000))
}

/// Returns the context's TLS files, or `None` if it has no certificate.
fn files(global: &Global) -> Result<Option<Files>> {
    let profile = Locations::from_options(global)?.read()?;
    let ca = profile.ca;
    Ok(profile
        .cert
        .zip(profile.key)
        .map(|(certificate, key)| Files {
            ca,
            certificate,
            key,
        }))
}

/// Returns the options for a renewal that the user has not asked for. It gives up early, and must
/// not use the command's request id.
fn renewal_options(global: &Global) -> Global {
    Global {
        timeout: Some(RENEWAL_MAX),
        request_id: None,
        ..global.clone()
    }
}

/// Takes the cluster's new CA and a certificate from it, if a response to the command has announced one.
pub async fn follow_ca(global: &Global) {
    if let Err(error) = take_announced_ca(&renewal_options(global)).await {
        let cause = error.lines().next().unwrap_or_default();
        warn(&format!(
            "the cluster has a new CA, which was not stored: {cause}"
        ));
    }
}

async fn take_announced_ca(global: &Global) -> Result<()> {
    let announced = crate::client::announced_cas();
    let Some(newest) = announced.first() else {
        return Ok(());
    };
    let profile = Locations::from_options(global)?.read()?;
    let mut trusted = read_text(&profile.ca)?;
    if !ca::has_exactly(&trusted, &announced) {
        let client = crate::client::open(global)?;
        let answer = client.call("get the CA", GetCaRequest {}).await?;
        trusted = ca::updated(&trusted, &answer.certificates);
        let _lock = lock_certificate(&profile.ca);
        durable::replace(&profile.ca, trusted.as_bytes(), durable::PUBLIC)
            .context(format!("`{}`", profile.ca.display()))?;
    }
    let Some(certificate) = &profile.cert else {
        return Ok(());
    };
    let own_chain = ca::certificates(&read_text(certificate)?);
    let is_signer = |ca: &_| own_chain.first().is_some_and(|leaf| has_signed(ca, leaf));
    let mut cas = ca::certificates(&trusted).into_iter();
    match cas.any(|known| ca::fingerprint(&known) == *newest && is_signer(&known)) {
        true => Ok(()),
        false => replace(global).await.map(drop),
    }
}

fn has_signed(ca: &CertificateDer<'_>, certificate: &CertificateDer<'_>) -> bool {
    let parse = |der| x509_parser::parse_x509_certificate(der).ok();
    let both = parse(ca).zip(parse(certificate));
    both.is_some_and(|((_, ca), (_, leaf))| leaf.verify_signature(Some(ca.public_key())).is_ok())
}

/// Renews the context's certificate if that is due. It skips files that it cannot read, which the
/// command itself reports, and files that it cannot write, which `doctor` reports.
pub async fn renew_if_due(global: &Global) {
    let Ok(Some(files)) = files(global) else {
        return;
    };
    let dir = files.certificate.with_file_name(".");
    if rustix::fs::access(&dir, Access::WRITE_OK).is_err() {
        return;
    }
    let lock = lock_certificate(&files.certificate);
    let Ok(life) = Identity::load(files).map(|identity| identity.life()) else {
        return;
    };
    // Each kind of renewal takes the lock itself.
    drop(lock);
    let now_s = now_ms() / 1_000;
    let renewed = if life.is_valid(now_s) && life.is_due(now_s, 0.0) {
        replace(&renewal_options(global)).await.map(drop)
    } else if now_s >= life.expires_s && dir == Path::new(HOME).join("pki") {
        certify_on_controller()
    } else {
        return;
    };
    if let Err(error) = renewed {
        let cause = error.lines().next().unwrap_or_default();
        warn(&format!(
            "the operator certificate is due, and was not renewed: {cause}"
        ));
    }
}

/// Renews the packaged operator certificate from the CA's key, which also works after its expiry.
pub fn certify_on_controller() -> Result<()> {
    let mut renew = Command::new(binary("cloud-controller")?);
    let _lock = lock_certificate(&Path::new(HOME).join("pki/operator.pem"));
    quietly(renew.args(["certify-operator", "--if-due"])).context("the operator's certificate")
}
