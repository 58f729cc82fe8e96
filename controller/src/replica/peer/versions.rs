//! Polls the versions and the free space of the other controllers, for the cluster version,
//! `cloudctl status` and the problems.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nube_consensus::Handle;
use nube_os::space::Space;
use nube_proto::peer::v1::peer_service_client::PeerServiceClient;
use nube_proto::peer::v1::{GetVersionRequest, GetVersionResponse};
use nube_state::Outcome;
use nube_state::State;
use nube_state::cluster::{member, version};
use tonic::Code;
use tonic::transport::Channel;

use super::transport::Peers;
use crate::replica::view::Views;

const INTERVAL: Duration = Duration::from_secs(1);
/// The version string of both releases that lack `GetVersion`.
const FIRST_RELEASES: &str = "0.1.0";

/// The responses of the last round. An unresponsive controller has none, because it may come back
/// with an older binary.
#[derive(Debug, Default)]
pub struct Versions(Mutex<BTreeMap<u64, GetVersionResponse>>);

/// The version of this binary, and the space in its data directory.
pub fn own(data_dir: &Path) -> GetVersionResponse {
    // A directory that cannot be read stops the log, and then this process.
    let space = rustix::fs::statvfs(data_dir).ok();
    let space = space.map(|disk| Space::from_blocks(disk.f_bavail, disk.f_blocks, disk.f_frsize));
    GetVersionResponse {
        version: nube_os::version::text().to_owned(),
        cluster_version_max: version::MAX,
        disk_mib: space.map_or(0, |space| space.size_mib),
        free_disk_mib: space.map_or(0, |space| space.free_mib),
    }
}

impl Versions {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, GetVersionResponse>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn reported_by(&self, member: u64) -> GetVersionResponse {
        self.lock().get(&member).cloned().unwrap_or_default()
    }

    /// The highest cluster version that all controllers support, learners included.
    pub fn common(&self, state: &State, raft: &nube_consensus::Status) -> u32 {
        let supported = members(state, raft).map(|id| self.reported_by(id).cluster_version_max);
        supported.min().unwrap_or(0)
    }

    /// Keeps asking every member.
    pub async fn follow(
        &self,
        views: &Views,
        raft: &Handle<Outcome>,
        peers: &Peers,
        data_dir: &Path,
    ) {
        let ask = |id| async move {
            match id == raft.status().id {
                true => Some((id, own(data_dir))),
                false => Some((id, request_version(peers.channel(id)?).await?)),
            }
        };
        loop {
            let ids: Vec<u64> = members(&views.now(), &raft.status()).collect();
            let answers = futures::future::join_all(ids.into_iter().map(ask)).await;
            *self.lock() = answers.into_iter().flatten().collect();
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// Returns the IDs in the members table or in the Raft configuration, each once.
fn members(state: &State, raft: &nube_consensus::Status) -> impl Iterator<Item = u64> {
    let in_table = member::present(state).map(|member| member.id);
    let ids = in_table.chain(raft.members.iter().map(|member| member.id));
    ids.collect::<std::collections::BTreeSet<_>>().into_iter()
}

/// Whether a controller answers, and runs one of the releases without `GetVersion`.
pub async fn is_first_release(channel: Channel) -> bool {
    let answer = request_version(channel).await;
    answer.is_some_and(|answer| answer.version == FIRST_RELEASES)
}

/// Returns a peer's version, or `None` if it does not answer within `INTERVAL`.
async fn request_version(channel: Channel) -> Option<GetVersionResponse> {
    let mut client = PeerServiceClient::new(channel);
    let answer = tokio::time::timeout(INTERVAL, client.get_version(GetVersionRequest {})).await;
    match answer.ok()? {
        Ok(answer) => Some(answer.into_inner()),
        Err(status) if status.code() == Code::Unimplemented => Some(GetVersionResponse {
            version: FIRST_RELEASES.to_owned(),
            ..GetVersionResponse::default()
        }),
        Err(status) => {
            tracing::debug!("a peer's version was not read: {status}");
            None
        }
    }
}
