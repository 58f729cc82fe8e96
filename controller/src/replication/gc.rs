//! Periodically removes unreferenced image blobs, on each controller.

use std::time::Duration;

use nube_state::cluster::clock;
use nube_state::storage::upload;
use nube_types::TimestampMs;
use nube_types::limits::{COLLECT_AGE_MS, COLLECT_EVERY_MS};

use crate::context::SharedContext;
use crate::loops;

const EVERY: Duration = Duration::from_millis(COLLECT_EVERY_MS);
const AGE: Duration = Duration::from_millis(COLLECT_AGE_MS);

pub async fn run(context: SharedContext) {
    loop {
        tokio::time::sleep(EVERY).await;
        // Linearizable: a partitioned controller may not know of new references.
        let Ok(state) = context.read().await else {
            continue;
        };
        let referred = upload::referred(&state);
        drop(state);
        let is_referred = |sha256: &[u8; 32], stored_at: TimestampMs| {
            let state = context.views.now();
            // After a restore, an adoption may bring back an image that is newer than the backup.
            referred.contains(sha256)
                || clock::is_in_restore_grace(&state, stored_at)
                || upload::referred(&state).contains(sha256)
        };
        let removed = context.blobs.collect(AGE, is_referred).await;
        loops::report(removed.as_ref());
        match removed {
            Ok(0) => {}
            Ok(count) => tracing::info!(count, "removed unreferenced image files"),
            Err(error) => tracing::warn!("collecting image files: {error}"),
        }
    }
}
