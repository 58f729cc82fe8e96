//! The gRPC service for other controllers. The member id in the handshake must match the
//! certificate.

use futures::{StreamExt, TryStreamExt};
use nube_consensus::PeerHello;
use nube_proto::peer::v1::peer_service_server::PeerService;
use nube_proto::peer::v1::{
    CheckCaRequest, CheckCaResponse, CheckFileRequest, CheckFileResponse, StageKeysRequest,
    StageKeysResponse,
};
use nube_proto::peer::v1::{
    FetchFileRequest, FileChunk, ForwardRequest, ForwardResponse, GetVersionRequest,
    GetVersionResponse, InstallSnapshotResponse, KeepFileRequest, KeepFileResponse, PeerMessages,
    PeerMessagesEnd, ProposeRequest, ProposeResponse, ReadClockRequest, ReadClockResponse,
    SnapshotChunk,
};
use nube_state::{Blob, codec};
use tonic::{Request, Response, Status, Streaming};

use crate::auth::identity;
use crate::context::{SharedContext, keys};
use crate::replica::peer::{directory, forward};
use crate::replica::propose;
use crate::replication;
use crate::replication::check::{self, Speed};
use crate::wire::stream::BoxStream;
use crate::wire::{Reply, field, status};

#[derive(Clone)]
pub struct Service {
    pub context: SharedContext,
}

fn member_of<T>(request: &Request<T>) -> Result<u64, Status> {
    let identity = identity::of(request)?;
    identity
        .name
        .parse()
        .map_err(|_| Status::unauthenticated("the certificate names no member"))
}

impl Service {
    /// Decodes a handshake, and checks it against the certificate's member and with consensus.
    fn check(&self, member: u64, hello: &[u8]) -> Result<PeerHello, Status> {
        let refuse = |text: String| Status::permission_denied(text);
        let hello = PeerHello::decode(hello).map_err(|error| refuse(error.to_string()))?;
        if hello.from != member {
            return Err(refuse(format!(
                "member {member}'s certificate, not {}'s",
                hello.from
            )));
        }
        self.context
            .raft
            .check_peer(&hello)
            .map_err(|error| refuse(error.to_string()))?;
        Ok(hello)
    }

    async fn append(
        &self,
        member: u64,
        proposal: ProposeRequest,
    ) -> Result<ProposeResponse, Status> {
        self.check_removed(member)?;
        // Decode first: an unreadable entry in the log would stop every replica.
        let envelope = codec::decode_envelope(&proposal.envelope)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let committed = self.context.proposer.append(envelope).await;
        let committed = committed.map_err(|error| propose::forwarded(&error))?;
        Ok(ProposeResponse {
            index: committed.index,
            outcome: codec::encode_outcome(&committed.outcome).into(),
        })
    }

    /// Rejects a removed member, whose old log must not vote again. An unknown member is accepted,
    /// because this replica may lag.
    fn check_removed(&self, member: u64) -> Result<(), Status> {
        let state = self.context.views.now();
        let raft = self.context.raft.status();
        if directory::is_out(&state, &raft, member) {
            return Err(status::member_removed(member));
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl PeerService for Service {
    type FetchFileStream = BoxStream<FileChunk>;
    type ForwardStream = BoxStream<ForwardResponse>;

    async fn messages(&self, request: Request<Streaming<PeerMessages>>) -> Reply<PeerMessagesEnd> {
        let member = member_of(&request)?;
        let mut frames = request.into_inner();
        let mut hello = None;
        while let Some(frame) = frames.message().await? {
            self.check_removed(member)?;
            let checked = match &hello {
                None => {
                    let checked = self.check(member, &frame.hello)?;
                    self.context.peers.introduce(member, &frame.address);
                    checked
                }
                // A newer incarnation of the peer may have connected since.
                Some(checked) => {
                    let checked: &PeerHello = checked;
                    self.context
                        .raft
                        .check_peer(checked)
                        .map_err(|error| Status::permission_denied(error.to_string()))?;
                    checked.clone()
                }
            };
            hello = Some(checked);
            let refused = self.context.raft.step_peer(member, frame.messages);
            if refused > 0 {
                tracing::debug!(member, refused, "inbox full, messages dropped");
            }
        }
        Ok(Response::new(PeerMessagesEnd {}))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<SnapshotChunk>>,
    ) -> Reply<InstallSnapshotResponse> {
        let member = member_of(&request)?;
        self.check_removed(member)?;
        let mut chunks = request.into_inner();
        let first = chunks.message().await?;
        let first = first.ok_or_else(|| Status::invalid_argument("no first chunk"))?;
        self.check(member, &first.hello)?;
        let to_status =
            |error: nube_consensus::ReceiveError| status::fault("receiving a snapshot", &error);
        let mut receiver = self
            .context
            .raft
            .receive_snapshot(member, first.preamble)
            .map_err(to_status)?;
        receiver = write(receiver, first.data).await?;
        while let Some(chunk) = chunks.message().await? {
            receiver = write(receiver, chunk.data).await?;
        }
        receiver.finish().await.map_err(to_status)?;
        Ok(Response::new(InstallSnapshotResponse {}))
    }

    async fn read_clock(&self, request: Request<ReadClockRequest>) -> Reply<ReadClockResponse> {
        self.check_removed(member_of(&request)?)?;
        let wall_ms = crate::time::wall().0;
        Ok(Response::new(ReadClockResponse { wall_ms }))
    }

    async fn get_version(&self, request: Request<GetVersionRequest>) -> Reply<GetVersionResponse> {
        self.check_removed(member_of(&request)?)?;
        Ok(Response::new(crate::replica::peer::versions::own(
            &self.context.config.data_dir,
        )))
    }

    async fn stage_keys(&self, request: Request<StageKeysRequest>) -> Reply<StageKeysResponse> {
        self.check_removed(member_of(&request)?)?;
        keys::stage_here(&self.context, request.into_inner()).await?;
        Ok(Response::new(StageKeysResponse {}))
    }

    async fn check_ca(&self, request: Request<CheckCaRequest>) -> Reply<CheckCaResponse> {
        self.check_removed(member_of(&request)?)?;
        let fingerprint = <[u8; 32]>::try_from(&request.get_ref().fingerprint[..]);
        let fingerprint = fingerprint.map_err(|_| status::invalid("fingerprint", "32 bytes"))?;
        Ok(Response::new(keys::check_here(
            &self.context,
            fingerprint.into(),
        )))
    }

    async fn fetch_file(&self, request: Request<FetchFileRequest>) -> Reply<Self::FetchFileStream> {
        self.check_removed(member_of(&request)?)?;
        let message = request.into_inner();
        let sha256 = field::sha256("sha256", &message.sha256)?;
        // Serve only local blobs, or two controllers that lack one would ask each other forever.
        let file = self.context.blobs.read(&sha256, message.offset_bytes).await;
        let file = file.map_err(|error| Status::not_found(error.to_string()))?;
        let chunks =
            crate::wire::stream::chunks(file).map(|chunk| chunk.map(|data| FileChunk { data }));
        Ok(Response::new(Box::pin(chunks)))
    }

    async fn keep_file(&self, request: Request<KeepFileRequest>) -> Reply<KeepFileResponse> {
        let member = member_of(&request)?;
        self.check_removed(member)?;
        let message = request.into_inner();
        let file = Blob {
            sha256: field::sha256("sha256", &message.sha256)?,
            size_bytes: message.size_bytes,
        };
        replication::keep(&self.context, &file, Some(member)).await?;
        Ok(Response::new(KeepFileResponse {}))
    }

    async fn check_file(&self, request: Request<CheckFileRequest>) -> Reply<CheckFileResponse> {
        self.check_removed(member_of(&request)?)?;
        let message = request.into_inner();
        let file = Blob {
            sha256: field::sha256("sha256", &message.sha256)?,
            size_bytes: message.size_bytes,
        };
        let speed = if message.is_paced {
            Speed::Paced
        } else {
            Speed::Full
        };
        match check::repair_own(&self.context, &file, speed).await? {
            Some(damage) => Err(Status::data_loss(damage)),
            None => Ok(Response::new(CheckFileResponse {})),
        }
    }

    async fn propose(&self, request: Request<ProposeRequest>) -> Reply<ProposeResponse> {
        let committed = self.append(member_of(&request)?, request.into_inner());
        committed.await.map(Response::new)
    }

    async fn forward(
        &self,
        request: Request<Streaming<ForwardRequest>>,
    ) -> Reply<Self::ForwardStream> {
        let service = self.clone();
        let member = member_of(&request)?;
        let answer = move |ForwardRequest { ticket, proposal }| {
            let service = service.clone();
            async move {
                let committed = service.append(member, proposal.unwrap_or_default()).await;
                Ok(ForwardResponse {
                    ticket,
                    code: committed
                        .as_ref()
                        .err()
                        .map_or(0, |status| status.code().into()),
                    committed: committed.ok(),
                })
            }
        };
        let answers = request.into_inner().map_ok(answer);
        let answers = answers.try_buffer_unordered(forward::IN_FLIGHT_MAX);
        Ok(Response::new(Box::pin(answers)))
    }
}

/// Writes a chunk on a blocking thread, and hands the receiver back.
async fn write(
    mut receiver: nube_consensus::SnapshotReceiver,
    data: bytes::Bytes,
) -> Result<nube_consensus::SnapshotReceiver, Status> {
    let written = tokio::task::spawn_blocking(move || {
        let result = receiver.chunk(&data);
        (receiver, result)
    });
    let (receiver, result) = written
        .await
        .map_err(|error| status::fault("receiving a snapshot", &error))?;
    result.map_err(|error| status::fault("receiving a snapshot", &error))?;
    Ok(receiver)
}
