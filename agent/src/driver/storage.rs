//! The interface through which the storage task changes volumes and carries out moves. As with a
//! `Driver`, every method can be repeated after a crash, except that a transfer then fails.

use std::net::Ipv4Addr;
use std::sync::Arc;

use nube_proto::agent::v1::MoveStep;
use nube_types::{InstanceId, OperationId, VolumeId};

use super::Recovered;
use crate::error::DriverError;
use crate::guest::GuestSpec;
use crate::transfer::Progress;
use crate::volume::{Facts, Sources, VolumeSpec};

/// This host's part in a move; see `DesiredMove`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MoveSpec {
    pub id: OperationId,
    pub step: MoveStep,
    pub is_live: bool,
    pub is_asleep: bool,
    /// `None` if only a volume moves.
    pub instance: Option<InstanceId>,
    /// `None` also if the instance was deleted, or the move was aborted.
    pub guest: Option<Arc<GuestSpec>>,
    /// The instance's own disk was created earlier, so the source must have it.
    pub has_disk: bool,
    pub volumes: Vec<Arc<VolumeSpec>>,
    pub target: Option<Ipv4Addr>,
    /// Authenticates the two hosts to each other. Never log it.
    pub key: [u8; 32],
}

#[tonic::async_trait]
pub trait Storage: Send + Sync + 'static {
    /// Takes the volume from a guest that must not have it, and gives it to the one that must.
    async fn sync_volume(
        &self,
        volume: &Arc<VolumeSpec>,
        sources: &dyn Sources,
    ) -> Result<(), DriverError>;

    /// Whether a volume that was in sync needs [`Storage::sync_volume`] again. It must be quick.
    fn is_broken(&self, volume: &VolumeSpec) -> bool;

    /// What to report about a volume now.
    fn facts(&self, _volume: VolumeId) -> Facts {
        Facts::default()
    }

    /// Sends the instance and its volumes to the move's target.
    async fn send(&self, move_spec: &MoveSpec, progress: &Arc<Progress>)
    -> Result<(), DriverError>;

    /// Nothing that was received runs, or is visible to the reconciler, before [`Storage::finish`].
    async fn receive(&self, move_spec: &MoveSpec, sources: &dyn Sources)
    -> Result<(), DriverError>;

    /// Resumes a VM that has arrived. Returns the instance, for the reconciler to take over.
    async fn finish(&self, move_spec: &MoveSpec) -> Result<Option<Recovered>, DriverError>;

    /// Undoes [`Storage::send`].
    async fn resume(&self, move_spec: &MoveSpec) -> Result<(), DriverError>;

    /// Undoes [`Storage::receive`].
    async fn discard(&self, move_spec: &MoveSpec) -> Result<(), DriverError>;
}
