//! Keeps this controller's certificate valid.

use std::sync::Arc;

use nube_tls::Identity;
use tokio::time::sleep;

use crate::auth::identity::Role;
use crate::auth::renew::{is_due, renew};
use crate::context::SharedContext;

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
        let config = context.config.clone();
        let identity = Arc::clone(&identity);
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
