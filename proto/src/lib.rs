//! Code generated from `nube/**/*.proto`, where the comments explain each call and message: `v1` is
//! for tenants and operators, `agent` and `peer` are for the parts of the cloud. The other modules
//! are written by hand. They hold what several programs must agree on: the format of backups, a
//! file in application images, the UUID of VMs, the paths of copied files.

pub mod application;
pub mod backup;
pub mod files;
pub mod hardware;
pub mod host;
pub mod image;
mod lineage;
pub mod machine;
mod metrics;
pub mod networks;
pub mod rpc;
pub mod sleep;
mod unary;

/// The public API.
#[allow(clippy::all)]
pub mod v1 {
    tonic::include_proto!("nube.v1");
}

/// The protocol between controllers and agents.
#[allow(clippy::all)]
pub mod agent {
    pub mod v1 {
        tonic::include_proto!("nube.agent.v1");
    }
}

/// The protocol between controllers.
#[allow(clippy::all)]
pub mod peer {
    pub mod v1 {
        tonic::include_proto!("nube.peer.v1");
    }
}

include!(concat!(env!("OUT_DIR"), "/messages.rs"));
include!(concat!(env!("OUT_DIR"), "/callers.rs"));
include!(concat!(env!("OUT_DIR"), "/watched.rs"));

/// The `FileDescriptorSet` of all proto files, for gRPC reflection.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
/// The same without comments and Nube's options, which is several times faster to decode.
pub const SCHEMA: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/schema.bin"));

/// Response metadata with the `host:port` of every controller, separated by commas.
pub const CONTROLLERS_METADATA: &str = "x-nube-controllers";
/// Response metadata with the fingerprints of the CAs that a client should trust, separated by commas.
/// It is sent once the CA has been replaced, but not after a leak.
pub const CA_METADATA: &str = "x-nube-ca";
