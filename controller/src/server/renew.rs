//! Keeps this controller's certificate valid, and its CA and secret in step with the state.

use std::sync::Arc;
use std::time::Duration;

use nube_state::cluster::ca::{self, Rotation};
use tokio::time::{Instant, sleep};

use crate::auth::identity::Role;
use crate::auth::renew::{is_due, renew};
use crate::context::{Context, SharedContext};

/// A controller notices each stage of a rotation within this time.
const POLL: Duration = Duration::from_millis(200);

/// Takes the steps of a rotation that the state has reached, and renews this controller's certificate
/// if it is due or from an earlier CA.
pub fn follow_ca(context: &Context, rotation: Option<Rotation>, jitter: f64) -> anyhow::Result<()> {
    let (tls, config) = (&context.tls, &context.config);
    if let Some(rotation) = rotation {
        tls.authorities().follow(rotation)?;
    }
    let authority = tls.authorities().now();
    tls.identity().set_anchors(authority.anchors());
    let issuer = &authority.current;
    if !tls.is_signed_by_current() || is_due(tls.identity(), issuer, jitter) {
        let name = config.id.to_string();
        renew(
            tls.identity(),
            issuer,
            &config.cluster_id,
            Role::Controller,
            &name,
        )?;
        tracing::info!("own certificate renewed");
    }
    Ok(())
}

/// Returns only if the state names a generation of the secret that this controller lacks. It must not
/// go on then, because it would derive other keys than the rest.
pub async fn run(context: SharedContext) -> anyhow::Error {
    let jitter: f64 = rand::random();
    let mut followed = None;
    let mut failures = 0;
    let mut next_check = Instant::now();
    loop {
        sleep(POLL).await;
        if let Err(error) = context.keyring.check(&context.views.now()) {
            return error;
        }
        let rotation = ca::last(&context.views.now());
        if rotation == followed && Instant::now() < next_check {
            continue;
        }
        followed = rotation;
        let shared = Arc::clone(&context);
        // Syncing the files blocks.
        let following = tokio::task::spawn_blocking(move || follow_ca(&shared, rotation, jitter));
        let result = following.await.unwrap_or_else(|panic| Err(panic.into()));
        let life = context.tls.identity().life();
        let pause = match result {
            Ok(()) => {
                failures = 0;
                life.look_again_after()
            }
            Err(error) => {
                failures += 1;
                tracing::error!("own certificate was not renewed, trying again: {error:#}");
                life.retry_after(failures)
            }
        };
        next_check = Instant::now() + pause;
    }
}
