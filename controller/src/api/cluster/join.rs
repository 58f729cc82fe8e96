//! Issues certificates to hosts and controllers. The identity comes from the caller's join token or
//! current certificate, never from request fields.

pub mod redeem;
pub mod token;

use nube_proto::v1;
use nube_proto::v1::join_service_server::JoinService;
use nube_state::cluster::{ca, clock, trust};
use nube_state::{Command, State};
use nube_tls::lifetime::SLACK_S;
use nube_types::NodeId;
use tonic::{Request, Response, Status};

use crate::auth::authority::Authority;
use crate::auth::identity;
use crate::auth::identity::{Identity, Role};
use crate::auth::pki::{CsrError, Issuer};
use crate::context::{Context, SharedContext};
use crate::wire::{Reply, status};

/// Small, because unauthenticated callers can reach this service.
pub const MESSAGE_BYTES_MAX: usize = 64 * 1024;

pub struct Service {
    pub context: SharedContext,
}

#[tonic::async_trait]
impl JoinService for Service {
    async fn join(&self, request: Request<v1::JoinRequest>) -> Reply<v1::JoinResponse> {
        redeem::join(&self.context, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn renew_certificate(
        &self,
        request: Request<v1::RenewCertificateRequest>,
    ) -> Reply<v1::RenewCertificateResponse> {
        let caller = identity::of(&request)?;
        let request = request.into_inner();
        // Linearizable: a partitioned controller may not know of a removal yet.
        let state = self.context.read().await?;
        if !may_renew(&state, &self.context.raft.status(), &caller) {
            let advice = match caller.role {
                Role::Agent => {
                    "; to take the host back, run `cloudctl node add`, and then its line with --again"
                }
                Role::Controller | Role::Operator => "",
            };
            let text = format!(
                "{} is not part of this cluster any more{advice}",
                caller.actor()
            );
            return Err(Status::permission_denied(text));
        }
        let name = identity::agent_name(&caller.name, caller.installation);
        let csr = &request.certificate_signing_request;
        let authority = self.context.tls.authorities().now();
        let issuer = renewer(&authority, &state, &caller)?;
        let certificate = issue(&self.context, issuer, caller.role, &name, csr)?;
        tracing::info!(actor = caller.actor(), "certificate renewed");
        if let Some(command) = confirmation(&state, &caller) {
            let by = (caller.actor(), None);
            let committed = self.context.proposer.submit(by, None, command).await;
            committed.map_err(|error| error.status())?;
        }
        Ok(Response::new(v1::RenewCertificateResponse {
            certificate,
            ca: issuer.ca_pem().to_owned(),
        }))
    }
}

/// Returns the CA that renews the caller's certificate.
pub fn renewer<'a>(
    authority: &'a Authority,
    state: &State,
    caller: &Identity,
) -> Result<&'a Issuer, Status> {
    let issuer = authority.renewer(ca::last(state), caller.signer);
    issuer.ok_or_else(|| Status::unavailable("the CA is just being replaced"))
}

/// Returns the command that records a host's first use of a new CA.
fn confirmation(state: &State, caller: &Identity) -> Option<Command> {
    let rotation = ca::last(state).filter(|rotation| caller.signer == Some(rotation.new_ca))?;
    let node = caller
        .name
        .parse()
        .ok()
        .filter(|_| caller.role == Role::Agent)?;
    let confirm = ca::ChangeCa::ConfirmHost {
        node,
        installation: caller.installation,
        ca: rotation.new_ca,
    };
    rotation
        .awaits(state.nodes.get(&node)?)
        .then_some(Command::ChangeCa(confirm))
}

pub fn issue(
    context: &Context,
    issuer: &Issuer,
    role: Role,
    name: &str,
    csr: &[u8],
) -> Result<String, Status> {
    let cluster = &context.config.cluster_id;
    let state = context.views.now();
    // A jump that nobody has confirmed may come from a clock that was ahead.
    let trusted_time = clock::unconfirmed_since(&state).unwrap_or(state.time);
    let issued = issuer.issue_in_cluster(cluster, role, name, csr, trusted_time);
    issued.map_err(|error| invalid_csr(&error))
}

fn invalid_csr(error: &CsrError) -> Status {
    status::invalid("certificate_signing_request", error.to_string())
}

/// Allows the current installation of each host, and cluster members. Operators renew their
/// certificates through `ClusterService`.
fn may_renew(state: &State, raft: &nube_consensus::Status, caller: &Identity) -> bool {
    match caller.role {
        Role::Agent => {
            let Ok(node) = caller.name.parse::<NodeId>() else {
                return false;
            };
            // A host that was seen after this certificate expired has a newer one.
            let seen_s = state
                .nodes
                .get(&node)
                .map_or(0, |node| node.last_seen.seconds());
            let was_seen_after_expiry = seen_s > caller.expires_s.saturating_add(SLACK_S);
            // That comparison says nothing while cluster time is ahead of the clock.
            let is_superseded =
                was_seen_after_expiry && seen_s <= crate::time::wall().seconds() + SLACK_S;
            trust::is_current(state, node, caller.installation) && !is_superseded
        }
        Role::Controller => caller.name.parse().is_ok_and(|id| raft.is_member(id)),
        Role::Operator => false,
    }
}

#[cfg(test)]
mod test {
    use super::*;
    use nube_consensus::Member;

    #[test]
    fn removed_members_and_operators_do_not_renew() {
        let raft = nube_consensus::Status {
            members: vec![Member {
                id: 2,
                voter: true,
                matched: None,
                last_contact_ms: None,
            }],
            ..Default::default()
        };
        let may = |role, name: &str| {
            let name = name.to_owned();
            let caller = Identity {
                role,
                name,
                installation: 0,
                expires_s: u64::MAX,
                begins_s: 0,
                signer: None,
            };
            may_renew(&State::default(), &raft, &caller)
        };
        assert!(may(Role::Controller, "2"));
        assert!(!may(Role::Controller, "3"));
        assert!(!may(Role::Controller, "x"));
        assert!(may(Role::Agent, "n-0000000000000001"));
        assert!(!may(Role::Agent, "node-1"));
        assert!(!may(Role::Operator, "admin"));
    }
}
