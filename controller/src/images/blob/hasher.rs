//! Computes a SHA-256 on blocking threads, so that bulk data never delays Raft's tasks.

use bytes::Bytes;
use sha2::{Digest, Sha256};
use tokio::task::JoinHandle;

/// One part is hashed while the caller gets the next.
#[derive(Default)]
pub struct Hasher(Option<JoinHandle<Sha256>>);

impl Hasher {
    pub async fn update(&mut self, data: Bytes) {
        let earlier = self.settle().await;
        self.0 = Some(tokio::task::spawn_blocking(move || {
            earlier.chain_update(data)
        }));
    }

    pub async fn finish(mut self) -> [u8; 32] {
        self.settle().await.finalize().into()
    }

    async fn settle(&mut self) -> Sha256 {
        let Some(task) = self.0.take() else {
            return Sha256::new();
        };
        match task.await {
            Ok(state) => state,
            // Only the runtime's shutdown cancels the task, and a wrong digest must not be reported.
            Err(_cancelled) => std::future::pending().await,
        }
    }
}
