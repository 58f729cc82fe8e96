//! Redeems a join token. The state machine assigns the identity, which goes into the certificate.
//! If the response is lost, the caller can retry with the same key.

use nube_proto::v1;
use nube_state::cluster::join_token::RedeemJoinToken;
use nube_state::cluster::{member, trust};
use nube_state::{Command, Joined, Outcome, Refusal, State};
use nube_types::NodeId;
use nube_types::limits::ADDRESS_BYTES_MAX;
use sha2::{Digest, Sha256};
use tonic::Status;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer;

use super::{invalid_csr, issue, token};
use crate::auth::identity;
use crate::auth::identity::Role;
use crate::auth::pki::{CsrError, Issuer};
use crate::context::Context;
use crate::wire::{field, status};

/// Attempts to generate an unused id. Repeated collisions are practically impossible.
const DRAWS: usize = 3;

pub async fn join(context: &Context, request: v1::JoinRequest) -> Result<v1::JoinResponse, Status> {
    let authority = context.tls.authorities().now();
    let issuer = &authority.current;
    let hash = token::hash_of(&request.token, &issuer.fingerprint());
    let hash = hash.ok_or_else(refused)?;
    if !is_known(&context.views.now(), &hash) {
        // This controller may lag behind the one that created the token. A forged token costs one
        // linearizable read and no log entry.
        let state = context.read().await?;
        is_known(&state, &hash).then_some(()).ok_or_else(refused)?;
    }
    check_same_host(&context.views.now(), &hash, &request.joined_as)?;
    let csr = &request.certificate_signing_request;
    let address = field::printable("address", &request.address, ADDRESS_BYTES_MAX)?;
    // Sign under a dummy name first, so that an invalid CSR does not use up the token.
    issue(context, issuer, Role::Agent, "trial", csr)?;
    let public_key_hash = key_hash(csr).ok_or_else(|| invalid_csr(&CsrError::Malformed))?;
    let joined = redeem(context, hash, public_key_hash, address).await?;
    let (role, name) = match &joined {
        Joined::Agent { node, .. } => {
            let installation = trust::installation(&public_key_hash);
            let name = identity::agent_name(&node.to_string(), installation);
            (Role::Agent, name)
        }
        Joined::Controller { member, .. } => (Role::Controller, member.to_string()),
    };
    let certificate = issue(context, issuer, role, &name, csr)?;
    tracing::info!(role = role.word(), name, "joined by token");
    Ok(join_response(
        context,
        issuer,
        &context.views.now(),
        joined,
        certificate,
    ))
}

/// Returns whether the token exists and has not expired. Unauthenticated callers reach this check,
/// so nothing is proposed or signed before it passes.
fn is_known(state: &State, hash: &[u8; 32]) -> bool {
    let token = state.join_tokens.get(hash);
    token.is_some_and(|token| state.time < token.expires_at)
}

/// Refuses a token that was pasted on the wrong host, which would put two hosts out of service.
fn check_same_host(state: &State, hash: &[u8; 32], joined_as: &str) -> Result<(), Status> {
    let token = state.join_tokens.get(hash);
    // A retry finds the host that its first attempt has added.
    let Some(token) = token.filter(|token| token.spent.is_none()) else {
        return Ok(());
    };
    let names = [token.name.as_str(), joined_as];
    let is_either = |host: &nube_state::Node| names.contains(&host.facts.name.as_str());
    if joined_as.is_empty() || joined_as == token.name.as_str() || !state.hosts().any(is_either) {
        return Ok(());
    }
    let own_name = field::name("joined_as", joined_as)?;
    let text = format!(
        "this token is for the host `{}`, but this host is `{own_name}`; run `cloudctl node add \
         {own_name}` for its own token. To rename it, remove it first",
        token.name
    );
    Err(status::precondition("OTHER_HOST", text))
}

fn refused() -> Status {
    status::from_refusal(&Refusal::TokenRefused)
}

/// SHA-256 of the CSR's `SubjectPublicKeyInfo`.
fn key_hash(csr: &[u8]) -> Option<[u8; 32]> {
    let (_, request) = X509CertificationRequest::from_der(csr).ok()?;
    let key = request.certification_request_info.subject_pki.raw;
    Some(Sha256::digest(key).into())
}

/// Commits the token's use, with a new random node id for as long as the id is taken.
async fn redeem(
    context: &Context,
    hash: [u8; 32],
    public_key_hash: [u8; 32],
    address: String,
) -> Result<Joined, Status> {
    for _ in 0..DRAWS {
        let command = Command::RedeemJoinToken(RedeemJoinToken {
            hash,
            public_key_hash,
            address: (!address.is_empty()).then(|| address.clone()),
            node: NodeId(rand::random()),
        });
        let committed = context
            .proposer
            .submit(("newcomer".to_owned(), None), None, command)
            .await;
        match committed.map_err(|e| e.status())?.outcome {
            Outcome::Joined(joined) => return Ok(joined),
            Outcome::Refused(Refusal::IdTaken(_)) => {}
            Outcome::Refused(refusal) => return Err(status::from_refusal(&refusal)),
            other => return Err(status::fault("joining", &format!("outcome {other:?}"))),
        }
    }
    Err(status::fault("joining", &"could not generate an unused id"))
}

fn join_response(
    context: &Context,
    issuer: &Issuer,
    state: &State,
    joined: Joined,
    certificate: String,
) -> v1::JoinResponse {
    let common = v1::JoinResponse {
        cluster_id: context.config.cluster_id.clone(),
        certificate,
        ca: issuer.ca_pem().to_owned(),
        ..v1::JoinResponse::default()
    };
    match joined {
        Joined::Agent {
            node,
            name,
            agent_epoch,
        } => v1::JoinResponse {
            node_id: node.to_string(),
            name: name.to_string(),
            controllers: addresses(state, v1::JoinRole::Agent),
            agent_epoch,
            ..common
        },
        Joined::Controller { member, name } => v1::JoinResponse {
            name: name.to_string(),
            member_id: member,
            controllers: addresses(state, v1::JoinRole::Controller),
            cluster_secret: context.secret().text(),
            ca_key: match issuer.links().is_empty() {
                true => issuer.ca_key_pem(),
                false => issuer.bundle(),
            },
            members: member::present(state)
                .map(|member| v1::JoinedMember {
                    id: member.id,
                    address: member.address.clone(),
                })
                .collect(),
            ..common
        },
    }
}

/// The controller addresses that a joining host or controller should use.
pub fn addresses(state: &State, role: v1::JoinRole) -> Vec<String> {
    let address = |member: &nube_state::Member| match role {
        v1::JoinRole::Agent => member.for_agents().to_owned(),
        _ => member.address.clone(),
    };
    member::present(state).map(address).collect()
}
