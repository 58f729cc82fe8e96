//! Computes a SHA-256 on blocking threads, so that bulk data never delays Raft's tasks.

use bytes::Bytes;
use ring::digest::{Context, SHA256};
use tokio::task::JoinHandle;

/// Hashes one part of the data while the caller fetches the next. It uses `ring`, which is faster
/// than `sha2` on a processor without SHA extensions.
#[derive(Default)]
pub struct Hasher(Option<JoinHandle<Context>>);

impl Hasher {
    pub async fn update(&mut self, data: Bytes) {
        let mut context = self.settle().await;
        self.0 = Some(tokio::task::spawn_blocking(move || {
            context.update(&data);
            context
        }));
    }

    pub async fn finish(mut self) -> [u8; 32] {
        let mut digest = [0; 32];
        digest.copy_from_slice(self.settle().await.finish().as_ref());
        digest
    }

    /// Waits until the previous part is hashed, and returns the state of the hash.
    async fn settle(&mut self) -> Context {
        let Some(task) = self.0.take() else {
            return Context::new(&SHA256);
        };
        match task.await {
            Ok(context) => context,
            // Only the runtime's shutdown cancels the task, and a wrong digest must not be reported.
            Err(_cancelled) => std::future::pending().await,
        }
    }
}
