//! Hands a new CA or cluster secret to every controller, and asks which CA each has. The keys travel
//! only here, and never through the log.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use nube_proto::peer::v1::peer_service_client::PeerServiceClient;
use nube_proto::peer::v1::{CheckCaRequest, CheckCaResponse, StageKeysRequest};
use nube_state::State;
use nube_state::cluster::ca::Fingerprint;
use nube_state::cluster::member;
use tonic::transport::Channel;
use tonic::{Response, Status};

use super::{Context, SharedContext};
use crate::auth::pki::Issuer;
use crate::wire::status;

/// An answer needs one sync of a small file. A client waits somewhat longer for the whole call.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

pub fn member_ids(state: &State) -> Vec<u64> {
    member::present(state).map(|member| member.id).collect()
}

async fn call<T>(
    context: &Context,
    member: u64,
    method: impl AsyncFnOnce(PeerServiceClient<Channel>) -> Result<Response<T>, Status>,
) -> Result<T, Status> {
    let silent = || Status::unavailable("no answer");
    let channel = context.peers.channel(member).ok_or_else(silent)?;
    let answer = tokio::time::timeout(ANSWER_TIMEOUT, method(PeerServiceClient::new(channel)));
    Ok(answer.await.map_err(|_| silent())??.into_inner())
}

/// Stores the new keys on this controller, without putting them to use.
pub async fn stage_here(context: &SharedContext, keys: StageKeysRequest) -> Result<(), Status> {
    let context = Arc::clone(context);
    let staging = tokio::task::spawn_blocking(move || {
        if !keys.ca.is_empty() {
            context
                .tls
                .authorities()
                .stage(&Issuer::from_bundle(&keys.ca)?)?;
        }
        if !keys.cluster_secret.is_empty() {
            context.keyring.stage(&keys.cluster_secret.parse()?)?;
        }
        anyhow::Ok(())
    });
    let staged = staging.await.unwrap_or_else(|panic| Err(panic.into()));
    staged.map_err(|error| status::precondition("ROTATION", format!("{error:#}")))
}

/// Succeeds only if each of these controllers has stored the keys.
pub async fn stage(
    context: &SharedContext,
    members: &[u64],
    keys: &StageKeysRequest,
) -> Result<(), Status> {
    for &member in members {
        let keys = keys.clone();
        let staged = match member == context.config.id {
            true => stage_here(context, keys).await,
            false => call(context, member, async move |mut peer| {
                peer.stage_keys(keys).await
            })
            .await
            .map(drop),
        };
        staged.map_err(|cause| {
            let text = format!(
                "controller {member} has not stored the new key: {}. Nothing was changed; start or \
                 repair it, or run `cloudctl cluster remove {member}`, and repeat the command",
                cause.message()
            );
            status::precondition("ROTATION", text)
        })?;
    }
    Ok(())
}

pub fn check_here(context: &Context, ca: Fingerprint) -> CheckCaResponse {
    let authorities = context.tls.authorities();
    CheckCaResponse {
        has_key: authorities.has_key(ca),
        is_in_use: authorities.now().current.id() == ca && context.tls.is_signed_by_current(),
    }
}

/// Asks these controllers about a CA. One that does not answer gets `None`.
pub async fn check(
    context: &Context,
    members: &[u64],
    ca: Fingerprint,
) -> Vec<(u64, Option<CheckCaResponse>)> {
    let ask = |member: u64| async move {
        if member == context.config.id {
            return (member, Some(check_here(context, ca)));
        }
        let request = CheckCaRequest {
            fingerprint: ca.to_vec().into(),
        };
        let answer = call(context, member, async move |mut peer| {
            peer.check_ca(request).await
        });
        (member, answer.await.ok())
    };
    join_all(members.iter().copied().map(ask)).await
}
