//! Image files: the blob store, replication between controllers, and garbage collection.

pub mod blob;
pub mod gc;
pub mod replication;
