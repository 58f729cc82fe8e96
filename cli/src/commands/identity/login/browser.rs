//! `login URL`: the user approves this terminal in the console, on any device.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nube_client::error::{Context, Error, Exit, Result};
use nube_client::wait::Waiter;
use sha2::{Digest, Sha256};
use tokio::task::block_in_place;
use ureq::tls::{Certificate, RootCerts, TlsConfig};

use crate::commands::site::web;
use crate::config::credentials_file::CredentialsFile;

const WAIT_MAX: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_secs(1);

fn agent(ca: Option<&Path>) -> Result<ureq::Agent> {
    let tls = match ca {
        None => nube_image::trusted_roots(None)?,
        Some(file) => {
            let root =
                Certificate::from_pem(crate::files::read_text(file)?.as_bytes()).context("--ca")?;
            TlsConfig::builder()
                .unversioned_rustls_crypto_provider(Arc::new(
                    rustls::crypto::ring::default_provider(),
                ))
                .root_certs(RootCerts::from([root]))
                .build()
        }
    };
    Ok(ureq::Agent::config_builder()
        .tls_config(tls)
        .http_status_as_error(false)
        .max_redirects(0)
        .timeout_global(Some(Duration::from_secs(30)))
        .build()
        .into())
}

/// Prints a code, and returns the credentials once the user has entered it in the console.
/// `address` is the console's URL without `https://`.
pub async fn credentials(
    address: &str,
    ca: Option<&Path>,
    opens_browser: bool,
) -> Result<CredentialsFile> {
    let authority = address.split('/').next().unwrap_or_default();
    let origin = format!("https://{}", authority.trim_end_matches(":443"));
    let agent = agent(ca)?;
    let secret = hex::encode(rand::random::<[u8; 32]>());
    let poll = || {
        let sent = agent
            .post(format!("{origin}/login/terminal"))
            .header("origin", &origin)
            .send_form([("secret", &*secret)]);
        let hint =
            "check the console's address; --ca FILE trusts the cluster's own certificate authority";
        let mut response = sent.map_err(|error| {
            Error::new(Exit::Unavailable, format!("{origin}: {error}")).hint(hint)
        })?;
        match response.status().as_u16() {
            200 => serde_json::from_str(&response.body_mut().read_to_string().context(&origin)?)
                .context(&origin)
                .map(Some),
            202 | 503 => Ok(None),
            status => Err(
                Error::failed(format!("{origin} refuses the login with HTTP {status}"))
                    .hint("try again; the console must be of release 0.3.0 or later"),
            ),
        }
    };
    block_in_place(poll)?;
    // The code is the first 16 digits of the secret's digest, in groups of four.
    let digits = hex::encode_upper(Sha256::digest(&secret));
    let code = [0, 4, 8, 12]
        .map(|start| &digits[start..start + 4])
        .join("-");
    let page = format!("{origin}/account/terminal");
    eprintln!("Open {page} and enter this code:\n\n  {code}\n");
    if opens_browser && web::has_display() {
        tokio::spawn(web::open_browser(page));
    }
    let mut waiter = Waiter::new(WAIT_MAX).every(PAUSE);
    while waiter.again().await {
        if let Some(credentials) = block_in_place(poll)? {
            return Ok(credentials);
        }
    }
    Err(Error::failed("the code was not entered within 10 minutes").hint("run this again"))
}
