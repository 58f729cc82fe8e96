//! The gRPC service for agents. The node id always comes from the certificate.

use std::pin::Pin;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use nube_proto::agent::v1::agent_service_server::AgentService;
use nube_proto::agent::v1::{
    AgentMessage, BlobChunk, ControllerMessage, FetchBlobRequest, StreamDown, StreamUp, Visits,
};
use nube_proto::agent::v1::{FetchCertificateRequest, FetchedCertificate};
use nube_state::State;
use nube_state::cluster::trust;
use nube_types::NodeId;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::cache::Cache;
use super::desired;
use super::full_reports::{FullReports, Place};
use super::session::Session;
use crate::auth::identity;
use crate::auth::visit;
use crate::context::SharedContext;
use crate::replication;
use crate::sessions::SESSION_QUEUE;
use crate::wire::status::blob_status;
use crate::wire::{Reply, field};

pub struct Service {
    context: SharedContext,
    cache: Arc<Cache>,
    full_reports: Arc<FullReports>,
}

impl Service {
    pub fn new(context: SharedContext) -> Self {
        Self {
            context,
            cache: Arc::default(),
            full_reports: Arc::default(),
        }
    }
}

type BoxStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// The caller's node id and installation number.
fn node_of<T>(request: &Request<T>) -> Result<(NodeId, u64), Status> {
    let identity = identity::of(request)?;
    let node = identity.name.parse();
    let node = node.map_err(|_| Status::unauthenticated("the certificate names no node"))?;
    Ok((node, identity.installation))
}

/// Rejects a removed host or a replaced installation.
pub(super) fn check_current(state: &State, node: NodeId, installation: u64) -> Result<(), Status> {
    if trust::is_current(state, node, installation) {
        return Ok(());
    }
    let mut refusal = Status::permission_denied(
        "this host was removed or reinstalled; join with a new token (cloudctl node add)",
    );
    // Unlike another installation's key, a removal cannot be an effect of a lagging view.
    if state.nodes.get(&node).is_some_and(|host| host.trust.gone) {
        refusal
            .metadata_mut()
            .insert(nube_proto::host::REMOVED_KEY, 1.into());
    }
    Err(refusal)
}

#[tonic::async_trait]
impl AgentService for Service {
    type SessionStream = BoxStream<ControllerMessage>;
    type AttachStream = ReceiverStream<Result<StreamDown, Status>>;
    type FetchBlobStream = BoxStream<BlobChunk>;

    async fn session(
        &self,
        request: Request<Streaming<AgentMessage>>,
    ) -> Reply<Self::SessionStream> {
        let (node, installation) = node_of(&request)?;
        check_current(&self.context.views.now(), node, installation)?;
        let (down, session_messages) = mpsc::channel(SESSION_QUEUE);
        let (streams, stream_requests) = mpsc::channel(SESSION_QUEUE);
        let session = Session {
            context: Arc::clone(&self.context),
            cache: Arc::clone(&self.cache),
            place: Arc::new(Place::new(Arc::clone(&self.full_reports))),
            node,
            installation,
            signer: identity::of(&request)?.signer,
            down,
            streams,
        };
        tokio::spawn(session.run(request.into_inner()));
        let both = futures::stream::select(
            ReceiverStream::new(session_messages),
            ReceiverStream::new(stream_requests),
        );
        Ok(Response::new(Box::pin(both)))
    }

    async fn attach(&self, request: Request<Streaming<StreamUp>>) -> Reply<Self::AttachStream> {
        let (node, installation) = node_of(&request)?;
        check_current(&self.context.views.now(), node, installation)?;
        let down = self
            .context
            .agents
            .waiting()
            .attach(node, request.into_inner())
            .await?;
        Ok(Response::new(ReceiverStream::new(down)))
    }

    async fn check_visits(&self, request: Request<Visits>) -> Reply<Visits> {
        let (node, installation) = node_of(&request)?;
        // A stale view would not know a login that has just begun.
        let state = self.context.read().await?;
        check_current(&state, node, installation)?;
        let mut ended = request.into_inner();
        ended
            .visits
            .retain(|text| !visit::is_still_valid(&state, text));
        Ok(Response::new(ended))
    }

    async fn fetch_certificate(
        &self,
        request: Request<FetchCertificateRequest>,
    ) -> Reply<FetchedCertificate> {
        let (node, installation) = node_of(&request)?;
        let state = self.context.read().await?;
        check_current(&state, node, installation)?;
        let name = &request.get_ref().name;
        super::proxy::certificate(&state, &self.context.secret(), node, name).map(Response::new)
    }

    async fn fetch_blob(&self, request: Request<FetchBlobRequest>) -> Reply<Self::FetchBlobStream> {
        let (node, installation) = node_of(&request)?;
        check_current(&self.context.views.now(), node, installation)?;
        let message = request.into_inner();
        let sha256 = field::sha256("sha256", &message.sha256)?;
        let absent = || Status::not_found("no instance on this node needs this file");
        // A follower may lag behind the desired state that named the blob.
        if !desired::needs_blob(&self.context.views.now(), node, &sha256) {
            let state = self.context.read().await?;
            if !desired::needs_blob(&state, node, &sha256) {
                return Err(absent());
            }
        }
        let bytes = replication::read(&self.context, &sha256, message.offset_bytes).await;
        // The instance's owner sees this error text.
        let bytes = bytes.map_err(|error| blob_status("image", &error))?;
        let chunks = bytes.map(|chunk| chunk.map(|data| BlobChunk { data }));
        Ok(Response::new(Box::pin(chunks)))
    }
}
