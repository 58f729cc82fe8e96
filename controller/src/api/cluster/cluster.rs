//! The cluster service: membership, leadership, join tokens, backups, and the state hash for
//! comparing replicas.

use std::time::Duration;

use nube_proto::rpc::DRY_RUN_ID;
use nube_proto::v1;
use nube_proto::v1::cluster_service_server::ClusterService;
use nube_state::cluster::join_token::CreateJoinToken;
use nube_state::cluster::member::RemoveMember;
use nube_state::cluster::trust::Ceiling;
use nube_state::cluster::{clock, member};
use nube_state::{Accelerator, Command, InstanceState, Isolation, JoinRole, Outcome, State, codec};
use nube_types::{Mib, Name};
use tonic::{Request, Response, Status};

use super::join::{redeem, token};
use super::{adoption, cluster_backup};
use crate::api::mutate::{self, mutate};
use crate::api::{resolve, warning};
use crate::context::SharedContext;
use crate::replica::propose::MEMBER_SILENT_MS;
use crate::wire::{Reply, field, status};

/// How long a request waits for a removal or promotion to take effect.
const MEMBERSHIP_TIMEOUT: Duration = Duration::from_secs(5);

pub struct Service {
    pub context: SharedContext,
}

fn is_voter(raft: &nube_consensus::Status, id: u64) -> bool {
    raft.members
        .iter()
        .any(|member| member.id == id && member.voter)
}

fn not_leader(leader: Option<u64>) -> Status {
    status::unavailable(&nube_consensus::ProposeError::NotLeader { leader })
}

impl Service {
    /// Returns whether this controller's Raft status meets `condition` within the timeout.
    async fn wait_for_raft(&self, condition: impl FnMut(&nube_consensus::Status) -> bool) -> bool {
        let mut raft = self.context.raft.watch_status();
        let waited = tokio::time::timeout(MEMBERSHIP_TIMEOUT, raft.wait_for(condition)).await;
        matches!(waited, Ok(Ok(_)))
    }

    /// Explains why a learner cannot be promoted yet. Only the leader has this data.
    fn why_not_promoted(raft: &nube_consensus::Status, id: u64) -> String {
        let is_silent = |m: &&nube_consensus::Member| {
            m.voter && m.last_contact_ms.is_none_or(|ms| ms >= MEMBER_SILENT_MS)
        };
        let voters: Vec<_> = raft.members.iter().filter(|m| m.voter).collect();
        let silent_voters = voters.iter().copied().filter(is_silent).count();
        let matched = raft.members.iter().find(|member| member.id == id);
        let matched = matched
            .and_then(|member| member.matched)
            .unwrap_or_default();
        format!(
            "member {id} cannot vote yet: it holds the log up to {matched} of {}, and \
             {silent_voters} of {} voters do not answer",
            raft.last_index,
            voters.len()
        )
    }
}

/// The operator's limits for a new host. The host's first handshake sets the omitted ones.
fn ceiling(given: Option<&v1::NodeCeiling>) -> Result<Ceiling, Status> {
    let Some(given) = given else {
        return Ok(Ceiling::default());
    };
    let mib = |mib: u64| (mib != 0).then_some(Mib(mib));
    Ok(Ceiling {
        vcpus: (given.vcpus != 0).then_some(given.vcpus),
        memory: mib(given.memory_mib),
        disk: mib(given.disk_mib),
        accelerator: match given.accelerator.as_str() {
            "" => None,
            "kvm" => Some(Accelerator::Kvm),
            "tcg" => Some(Accelerator::Tcg),
            _ => return Err(status::invalid("ceiling.accelerator", "kvm or tcg")),
        },
        isolation: match given.isolation.as_str() {
            "" => None,
            "hardware" => Some(Isolation::Hardware),
            "none" => Some(Isolation::None),
            _ => return Err(status::invalid("ceiling.isolation", "hardware or none")),
        },
        vcpu_overcommit_percent: None,
    })
}

/// Asks for a retry while a host without a session still counts as reachable, which keeps its name
/// taken. After a restore of the cluster, every host is in that condition for some seconds.
fn check_not_just_silent(
    context: &SharedContext,
    state: &State,
    name: &Name,
) -> Result<(), Status> {
    let mut hosts = state.hosts().filter(|host| host.facts.name == *name);
    if hosts.any(|host| host.reachable && !context.agents.is_connected(host.facts.id)) {
        let text = format!("host `{name}` has only just fallen silent; try again in ten seconds");
        return Err(Status::unavailable(text));
    }
    Ok(())
}

#[tonic::async_trait]
impl ClusterService for Service {
    type BackupClusterStream = cluster_backup::Chunks;

    async fn create_join_token(
        &self,
        request: Request<v1::CreateJoinTokenRequest>,
    ) -> Reply<v1::CreateJoinTokenResponse> {
        let (permit, change) = mutate::take(request)?;
        let role = match change.role() {
            v1::JoinRole::Agent => JoinRole::Agent,
            v1::JoinRole::Controller => JoinRole::Controller,
            v1::JoinRole::Unspecified => {
                return Err(status::invalid("role", "agent or controller"));
            }
        };
        let name = field::host_name("name", &change.name)?;
        let ceiling = ceiling(change.ceiling.as_ref())?;
        self.context.await_members().await?;
        let secret = self.context.secret().join_token(&permit, change.id());
        let create = |state: &State| {
            if role == JoinRole::Agent {
                check_not_just_silent(&self.context, state, &name)?;
            }
            Ok(Command::CreateJoinToken(CreateJoinToken {
                hash: token::hash(&secret),
                role,
                name: name.clone(),
                ceiling: ceiling.clone(),
            }))
        };
        let done = mutate(&self.context, &change, &permit, create).await?;
        let Outcome::JoinToken(expires_at) = done.outcome else {
            let seen = format!("outcome {:?}", done.outcome);
            return Err(status::fault("creating a token", &seen));
        };
        Ok(Response::new(v1::CreateJoinTokenResponse {
            token: token::text(
                &self.context.tls.authorities().now().current.fingerprint(),
                &secret,
            ),
            expires_at_ms: expires_at.0,
            controllers: redeem::addresses(&done.state, change.role()),
        }))
    }

    async fn set_node_ceiling(
        &self,
        request: Request<v1::SetNodeCeilingRequest>,
    ) -> Reply<v1::SetNodeCeilingResponse> {
        let (permit, change) = mutate::take(request)?;
        let ceiling = ceiling(change.ceiling.as_ref())?;
        let set = |state: &State| {
            let id = resolve::node(state, &change.node)?.facts.id;
            Ok(Command::SetNodeCeiling(id, ceiling.clone()))
        };
        mutate(&self.context, &change, &permit, set).await?;
        Ok(Response::new(v1::SetNodeCeilingResponse {}))
    }

    async fn renew_operator_certificate(
        &self,
        request: Request<v1::RenewOperatorCertificateRequest>,
    ) -> Reply<v1::RenewOperatorCertificateResponse> {
        super::operator::renew(&self.context, request)
            .await
            .map(Response::new)
    }

    async fn revoke_operator_certificates(
        &self,
        request: Request<v1::RevokeOperatorCertificatesRequest>,
    ) -> Reply<v1::RevokeOperatorCertificatesResponse> {
        super::operator::revoke(&self.context, request)
            .await
            .map(Response::new)
    }

    /// Accepts cluster time after a jump of more than `clock::GAP_MS_MAX`. A long outage looks the
    /// same as wrong clocks, so until an administrator confirms the time, no month closes, no
    /// spending limit acts and no instance expires.
    async fn confirm_clock(
        &self,
        request: Request<v1::ConfirmClockRequest>,
    ) -> Reply<v1::ConfirmClockResponse> {
        let (permit, change) = mutate::take(request)?;
        mutate(&self.context, &change, &permit, |_| {
            Ok(Command::ConfirmClock())
        })
        .await?;
        Ok(Response::new(v1::ConfirmClockResponse {}))
    }

    /// Lists where the instances and local volumes that the hosts have differ from those that the
    /// replicated state places on them.
    async fn list_differences(
        &self,
        _request: Request<v1::ListDifferencesRequest>,
    ) -> Reply<v1::ListDifferencesResponse> {
        adoption::differences(&self.context)
            .await
            .map(Response::new)
    }

    /// Makes the state follow an instance or volume that a host has. Nothing is deleted.
    async fn adopt_disk(
        &self,
        request: Request<v1::AdoptDiskRequest>,
    ) -> Reply<v1::AdoptDiskResponse> {
        adoption::adopt(&self.context, request).await?;
        Ok(Response::new(v1::AdoptDiskResponse {}))
    }

    async fn discard_disk(
        &self,
        request: Request<v1::DiscardDiskRequest>,
    ) -> Reply<v1::DiscardDiskResponse> {
        adoption::discard(&self.context, request).await?;
        Ok(Response::new(v1::DiscardDiskResponse {}))
    }

    async fn promote_member(&self, request: Request<v1::ChangeMemberRequest>) -> Reply<v1::Member> {
        let id = request.get_ref().member_id;
        let is_dry_run = request.get_ref().request_id.starts_with(DRY_RUN_ID);
        let state = self.context.read().await?;
        let row = member::present(&state).find(|row| row.id == id);
        let row = row.ok_or_else(|| status::not_found("member", &id.to_string()))?;
        if is_dry_run {
            return Err(mutate::dry_run_passed());
        }
        let votes = |raft: &nube_consensus::Status| is_voter(raft, id);
        let raft = self.context.raft.status();
        if !votes(&raft) && !raft.is_leader() {
            return Err(not_leader(raft.leader));
        }
        // The leader's reconciler promotes learners. This call only waits for it.
        let is_promoted = self.wait_for_raft(votes).await;
        let raft = self.context.raft.status();
        if !is_promoted {
            return Err(status::precondition(
                "NOT_CAUGHT_UP",
                Self::why_not_promoted(&raft, id),
            ));
        }
        Ok(Response::new(crate::context::members::convert(
            row,
            &raft,
            self.context.config.id,
        )))
    }

    async fn remove_member(
        &self,
        request: Request<v1::ChangeMemberRequest>,
    ) -> Reply<v1::RemoveMemberResponse> {
        let (permit, change) = mutate::take(request)?;
        let id = change.member_id;
        let remove = |_: &State| {
            // The leader fills in `voters` and `silent`.
            Ok(Command::RemoveMember(RemoveMember {
                id,
                voters: Vec::new(),
                silent: Vec::new(),
            }))
        };
        mutate(&self.context, &change, &permit, remove).await?;
        // The removal is committed, and the Raft configuration follows shortly. The removed member
        // does not observe that, because it is about to exit.
        if id != self.context.config.id {
            self.wait_for_raft(|raft| !raft.is_member(id)).await;
        }
        warning::add(format!(
            "controller {id} knew the CA's key, the cluster secret and all of the state. If its disk \
             is not erased, follow \"After a leak\" in docs/operations/rotation.md"
        ));
        Ok(Response::new(v1::RemoveMemberResponse {}))
    }

    async fn set_member_address(
        &self,
        request: Request<v1::SetMemberAddressRequest>,
    ) -> Reply<v1::SetMemberAddressResponse> {
        let (permit, change) = mutate::take(request)?;
        let agent_address = field::line("agent_address", &change.agent_address)?;
        let command = Command::SetMemberAddress(member::NewMember {
            id: change.member_id,
            address: field::line("address", &change.address)?,
            agent_address: Some(agent_address).filter(|address| !address.is_empty()),
        });
        mutate(&self.context, &change, &permit, |_| Ok(command.clone())).await?;
        Ok(Response::new(v1::SetMemberAddressResponse {}))
    }

    async fn backup_cluster(
        &self,
        _request: Request<v1::BackupClusterRequest>,
    ) -> Reply<Self::BackupClusterStream> {
        cluster_backup::stream(&self.context)
            .await
            .map(Response::new)
    }

    async fn get_cluster(&self, request: Request<v1::GetClusterRequest>) -> Reply<v1::Cluster> {
        let state = if request.get_ref().stale {
            self.context.views.now()
        } else {
            self.context.read().await?
        };
        let raft = self.context.raft.status();
        let count = |wanted: fn(InstanceState) -> bool| {
            let count = state
                .instances
                .iter()
                .filter(|instance| wanted(instance.state))
                .count();
            u32::try_from(count).unwrap_or(u32::MAX)
        };
        let nodes_ready = state.hosts().filter(|node| node.reachable).count();
        Ok(Response::new(v1::Cluster {
            id: self.context.config.cluster_id.clone(),
            members: self.context.members(&state),
            cluster_version: nube_state::cluster::version::current(&state),
            leader_id: raft.leader.unwrap_or_default(),
            term: raft.term,
            commit_index: raft.commit,
            applied_index: state.index,
            time_ms: state.time.0,
            clock_ms: crate::time::wall().0,
            unconfirmed_since_ms: clock::unconfirmed_since(&state).map_or(0, |since| since.0),
            state_hash: hex::encode(codec::state_hash(&state)),
            nodes: u32::try_from(state.hosts().count()).unwrap_or(u32::MAX),
            nodes_ready: u32::try_from(nodes_ready).unwrap_or(u32::MAX),
            instances: count(|state| state != InstanceState::Deleted),
            instances_running: count(|state| state == InstanceState::Running),
            answered_by: self.context.config.id,
            version: nube_os::version::text().to_owned(),
            projects: u32::try_from(state.projects.len()).unwrap_or(u32::MAX),
            watchers: u32::try_from(self.context.watchers.taken()).unwrap_or(u32::MAX),
        }))
    }

    async fn transfer_leadership(
        &self,
        request: Request<v1::TransferLeadershipRequest>,
    ) -> Reply<v1::TransferLeadershipResponse> {
        // This request has no request ID that could mark a dry run, and release 0.2.0 would ignore
        // an unknown flag and really transfer. So a dry run names its target in a field of its own
        // and leaves `member_id` at 0, which 0.2.0 refuses.
        let dry_run_target = request.get_ref().dry_run_member_id;
        let is_dry_run = dry_run_target != 0;
        let target = if is_dry_run {
            dry_run_target
        } else {
            request.get_ref().member_id
        };
        let raft = self.context.raft.status();
        if !is_voter(&raft, target) {
            return Err(status::invalid("member_id", "a voter of this cluster"));
        }
        if is_dry_run {
            return Err(mutate::dry_run_passed());
        }
        if raft.leader == Some(target) {
            return Ok(Response::new(v1::TransferLeadershipResponse {}));
        }
        if !raft.is_leader() {
            // The client tries the other endpoints until it reaches the leader.
            return Err(not_leader(raft.leader));
        }
        match self.context.raft.transfer_leader(Some(target)).await {
            Ok(_) => Ok(Response::new(v1::TransferLeadershipResponse {})),
            Err(error) => Err(status::unavailable(&error)),
        }
    }
}
