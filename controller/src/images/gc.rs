//! Image files that nobody refers to any more go, on each controller.

use std::time::Duration;

use nube_state::upload;

use crate::context::SharedContext;

const EVERY: Duration = Duration::from_secs(5 * 60);
/// A file as young may be one that an upload has just finished.
const AGE: Duration = Duration::from_secs(10 * 60);

/// Runs for the life of the controller.
pub async fn run(context: SharedContext) {
    loop {
        tokio::time::sleep(EVERY).await;
        // A controller that was cut off does not know what came since.
        let Ok(state) = context.read().await else {
            continue;
        };
        let referred = upload::referred(&state);
        drop(state);
        let is_referred = |sha256: &[u8; 32]| {
            referred.contains(sha256) || upload::referred(&context.views.now()).contains(sha256)
        };
        match context.blobs.collect(AGE, is_referred).await {
            Ok(0) => {}
            Ok(count) => tracing::info!(count, "image files that nobody refers to are removed"),
            Err(error) => tracing::warn!("collecting image files: {error}"),
        }
    }
}
