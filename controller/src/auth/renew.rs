//! Renews this controller's certificate with its own copy of the CA key. This also works at
//! startup, however long the controller was down.

use std::sync::Arc;

use nube_tls::{Identity, KeyRequest};
use tokio::time::sleep;

use crate::auth::identity::Role;
use crate::auth::pki::Issuer;
use crate::context::SharedContext;
use crate::replica::clock;

/// Whether two thirds of the lifetime have passed, or it exceeds the configured one.
#[must_use]
pub fn is_due(identity: &Identity, issuer: &Issuer, jitter: f64) -> bool {
    let life = identity.life();
    life.is_due(clock::wall().seconds(), jitter) || life.seconds() > issuer.lifetime().as_secs()
}

/// Generates and installs a new key and certificate.
pub fn renew(
    identity: &Identity,
    issuer: &Issuer,
    cluster_id: &str,
    role: Role,
    name: &str,
) -> anyhow::Result<()> {
    let request = KeyRequest::generate()?;
    let certificate = issuer.issue(cluster_id, role, name, &request.der)?;
    Ok(identity.replace(&certificate, &request.key_pem)?)
}

/// Renews the certificate whenever it is due.
pub async fn run(context: SharedContext, identity: Arc<Identity>) {
    let jitter: f64 = rand::random();
    let mut failures = 0;
    loop {
        let life = identity.life();
        if !is_due(&identity, &context.issuer, jitter) {
            sleep(life.look_again_after()).await;
            continue;
        }
        let (config, identity) = (context.config.clone(), Arc::clone(&identity));
        let renewing = Arc::clone(&context);
        // Syncing the files blocks.
        let renewed = tokio::task::spawn_blocking(move || {
            let name = config.id.to_string();
            let issuer = &renewing.issuer;
            renew(
                &identity,
                issuer,
                &config.cluster_id,
                Role::Controller,
                &name,
            )
        });
        match renewed.await {
            Ok(Ok(())) => {
                failures = 0;
                tracing::info!("own certificate renewed");
            }
            Ok(Err(error)) => {
                failures += 1;
                tracing::error!("own certificate was not renewed, trying again: {error:#}");
            }
            Err(error) => {
                failures += 1;
                tracing::error!("own certificate was not renewed, trying again: {error}");
            }
        }
        sleep(life.retry_after(failures)).await;
    }
}
