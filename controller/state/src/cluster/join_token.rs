//! One-time join tokens. Each admits one host or controller within ten minutes. The state holds
//! only the hash of the secret, and assigns the identity regardless of what the caller claims.
//!
//! The first public key to present the secret wins. That key gets the same response again until the
//! token expires, so a lost response is harmless.

use minicbor::{Decode, Encode};
use nube_types::limits::{JOIN_TOKEN_LIFE_MS, JOIN_TOKENS_MAX};
use nube_types::{Name, NodeId, TimestampMs};

use crate::cluster::ca;
use crate::cluster::event::Note;
use crate::cluster::member::{self, Member};
use crate::cluster::trust::{self, Ceiling};
use crate::outcome::{Kind, Outcome, Refusal};
use crate::resource;
use crate::state::State;
use crate::table::Record;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(index_only)]
pub enum JoinRole {
    #[n(0)]
    Agent,
    #[n(1)]
    Controller,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct JoinToken {
    /// SHA-256 of the secret.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub hash: [u8; 32],
    #[n(1)]
    pub role: JoinRole,
    /// The name that the host or controller gets.
    #[n(2)]
    pub name: Name,
    /// Invalid from this time on, even for retries.
    #[n(3)]
    pub expires_at: TimestampMs,
    /// This is set once the token is redeemed.
    #[n(4)]
    pub spent: Option<Spent>,
    /// Upper bounds on the facts that the host may report.
    #[n(5)]
    pub ceiling: Ceiling,
}

impl Record for JoinToken {
    type Key = [u8; 32];
    fn key(&self) -> [u8; 32] {
        self.hash
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Spent {
    /// SHA-256 of the caller's public key.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub public_key_hash: [u8; 32],
    #[n(1)]
    pub joined: Joined,
}

/// The identity that a token assigned.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Joined {
    #[n(0)]
    Agent {
        /// A new id, or that of the unreachable host with this name.
        #[n(0)]
        node: NodeId,
        /// The name bound to the token.
        #[n(1)]
        name: Name,
        /// The previous installation's epoch, or zero. The new agent counts up from here, so the
        /// old one is ignored.
        #[n(2)]
        agent_epoch: u64,
    },
    #[n(1)]
    Controller {
        #[n(0)]
        member: u64,
        /// The name bound to the token.
        #[n(1)]
        name: Name,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateJoinToken {
    /// SHA-256 of the secret.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub hash: [u8; 32],
    #[n(1)]
    pub role: JoinRole,
    /// The name that the host or controller gets.
    #[n(2)]
    pub name: Name,
    /// The upper bounds on the facts that a joining host may report.
    #[n(3)]
    pub ceiling: Ceiling,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RedeemJoinToken {
    /// SHA-256 of the secret that was presented.
    #[cbor(n(0), with = "minicbor::bytes")]
    pub hash: [u8; 32],
    /// SHA-256 of the caller's public key.
    #[cbor(n(1), with = "minicbor::bytes")]
    pub public_key_hash: [u8; 32],
    /// `host:port` of a controller. `None` means that the caller joins as a host.
    #[n(2)]
    pub address: Option<String>,
    /// The id for a new host. The proposer generates it.
    #[n(3)]
    pub node: NodeId,
}

pub(crate) fn create(state: &mut State, command: &CreateJoinToken) -> Result<Outcome, Refusal> {
    if state.join_tokens.get(&command.hash).is_some() {
        return Err(Refusal::IdTaken("of the join token".to_owned()));
    }
    ca::check_join(state, command.role)?;
    match command.role {
        JoinRole::Controller => {
            member::next_id(state, &command.name)?;
        }
        JoinRole::Agent => check_host(state, &command.name)?,
    }
    // A new token for a name replaces the previous one, which is assumed lost.
    let has_same_role_and_name =
        |token: &&JoinToken| token.role == command.role && token.name == command.name;
    let older = state
        .join_tokens
        .iter()
        .find(has_same_role_and_name)
        .map(|token| token.hash);
    match older {
        Some(older) => state.join_tokens.remove(&older),
        None => resource::check_room("join tokens", state.join_tokens.len(), JOIN_TOKENS_MAX)?,
    }
    let expires_at = TimestampMs(state.time.0.saturating_add(JOIN_TOKEN_LIFE_MS));
    state.join_tokens.put(JoinToken {
        hash: command.hash,
        role: command.role,
        name: command.name.clone(),
        expires_at,
        spent: None,
        ceiling: command.ceiling.clone(),
    });
    Ok(Outcome::JoinToken(expires_at))
}

/// Returns whether a new installation must not take this host over.
fn is_in_use(state: &State, host: &crate::Node) -> bool {
    host.reachable && !ca::must_join_again(state, host)
}

fn check_host(state: &State, name: &Name) -> Result<(), Refusal> {
    let mut named = state.hosts().filter(|host| host.facts.name == *name);
    if named.any(|host| is_in_use(state, host)) {
        return Err(Refusal::NameTaken {
            kind: Kind::Node,
            name: name.clone(),
        });
    }
    Ok(())
}

pub(crate) fn redeem(state: &mut State, command: &RedeemJoinToken) -> Result<Outcome, Refusal> {
    let token = state.join_tokens.get(&command.hash);
    let token = token.filter(|token| state.time < token.expires_at);
    let token = token.ok_or(Refusal::TokenRefused)?.clone();
    let requested_role = match command.address {
        Some(_) => JoinRole::Controller,
        None => JoinRole::Agent,
    };
    if token.role != requested_role {
        return Err(Refusal::TokenRefused);
    }
    // A retry with the same public key gets the same identity again.
    if let Some(spent) = token.spent {
        let removed = match spent.joined {
            Joined::Controller { member, .. } => member::is_removed(state, member),
            Joined::Agent { .. } => false,
        };
        if spent.public_key_hash != command.public_key_hash || removed {
            return Err(Refusal::TokenRefused);
        }
        return Ok(Outcome::Joined(spent.joined));
    }
    ca::check_join(state, requested_role)?;
    let joined = match &command.address {
        Some(address) => join_controller(state, &token.name, address)?,
        None => join_agent(state, &token, command)?,
    };
    let spent = Spent {
        public_key_hash: command.public_key_hash,
        joined: joined.clone(),
    };
    state.join_tokens.update(&command.hash, |token| {
        token.spent = Some(spent);
    });
    state.notes.push(note_joined(&joined));
    Ok(Outcome::Joined(joined))
}

fn join_controller(state: &mut State, name: &Name, address: &str) -> Result<Joined, Refusal> {
    member::check_address(address)?;
    let id = member::next_id(state, name)?;
    state.members.put(Member {
        id,
        address: address.to_owned(),
        agent_address: None,
        name: Some(name.clone()),
        removed_at: None,
        revision: state.index,
    });
    Ok(Joined::Controller {
        member: id,
        name: name.clone(),
    })
}

fn join_agent(
    state: &mut State,
    token: &JoinToken,
    command: &RedeemJoinToken,
) -> Result<Joined, Refusal> {
    let name = token.name.clone();
    let new_id = command.node;
    let named = |node: &&crate::Node| node.facts.name == name;
    let (node, agent_epoch) = match state.hosts().find(named) {
        // The host reconnected after the token was created.
        Some(host) if is_in_use(state, host) => return Err(Refusal::TokenRefused),
        Some(host) => (host.facts.id, host.facts.agent_epoch),
        None if state.nodes.get(&new_id).is_some() => {
            return Err(Refusal::IdTaken(new_id.to_string()));
        }
        None => (new_id, 0),
    };
    let installation = trust::installation(&command.public_key_hash);
    // A host that only changes its CA keeps its ceiling.
    let host = state.nodes.get(&node);
    let kept_ceiling = host
        .filter(|host| ca::must_join_again(state, host) && token.ceiling == Ceiling::default())
        .and_then(|host| host.trust.ceiling.clone());
    let ceiling = kept_ceiling.as_ref().unwrap_or(&token.ceiling);
    trust::admit(state, node, &name, installation, ceiling);
    Ok(Joined::Agent {
        node,
        name,
        agent_epoch,
    })
}

/// Removes expired tokens.
pub(crate) fn expire(state: &mut State) {
    let now = state.time;
    let expired: Vec<_> = state
        .join_tokens
        .iter()
        .filter(|token| now >= token.expires_at)
        .map(|token| token.hash)
        .collect();
    for hash in expired {
        state.join_tokens.remove(&hash);
    }
}

pub(crate) fn note_create(_: &State, command: &CreateJoinToken) -> Note {
    let kind = match command.role {
        JoinRole::Agent => Kind::Node,
        JoinRole::Controller => Kind::Member,
    };
    Note::new("join_token.create", kind, &command.name, &command.name)
}

/// A join has no request id: its public key makes it idempotent.
fn note_joined(joined: &Joined) -> Note {
    let note = match joined {
        Joined::Agent { node, name, .. } => Note::new("node.join", Kind::Node, node, name),
        Joined::Controller { member, name } => Note::new("member.join", Kind::Member, member, name),
    };
    note.detail("by token")
}
