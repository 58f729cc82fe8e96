//! The cluster's controllers: their ids, addresses and names. Raft decides who votes; this table
//! lists who should be a member and where to reach it. The leader reconciles the two.
//!
//! Ids are never reused, because a reused id could vote twice in one term. A removed member stays
//! as a tombstone, so that every replica recognises it.

use minicbor::{Decode, Encode};
use nube_types::limits::{ADDRESS_BYTES_MAX, MEMBERS_MAX, MEMBERS_REMOVED_KEPT};
use nube_types::{Name, TimestampMs};

use crate::cluster::event::Note;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::resource;
use crate::state::State;
use crate::table::Record;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Member {
    /// Its id in Raft and in its certificate.
    #[n(0)]
    pub id: u64,
    /// `host:port` where peers and clients reach it.
    #[n(1)]
    pub address: String,
    /// `host:port` where agents reach it; `None` if it equals `address`.
    #[n(2)]
    pub agent_address: Option<String>,
    /// The name from its join token. The initial members have none.
    #[n(3)]
    pub name: Option<Name>,
    /// Its id and certificate are revoked from this time on.
    #[n(4)]
    pub removed_at: Option<TimestampMs>,
    /// Log index of the last change.
    #[n(5)]
    pub revision: u64,
}

impl Record for Member {
    type Key = u64;
    fn key(&self) -> u64 {
        self.id
    }
}

impl Member {
    pub fn for_agents(&self) -> &str {
        self.agent_address.as_deref().unwrap_or(&self.address)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RegisterMembers {
    /// All initial members at once. Otherwise a join in between could be assigned one of their ids.
    #[n(0)]
    pub members: Vec<NewMember>,
}

/// A member's addresses: an initial member's from the configuration file, or new ones.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NewMember {
    #[n(0)]
    pub id: u64,
    /// `host:port` for peers and clients.
    #[n(1)]
    pub address: String,
    /// `host:port` for agents, if different.
    #[n(2)]
    pub agent_address: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RemoveMember {
    #[n(0)]
    pub id: u64,
    /// The voters when the leader proposed this entry.
    #[n(1)]
    pub voters: Vec<u64>,
    /// The voters that the leader could not reach. Like time, liveness comes with the command.
    #[n(2)]
    pub silent: Vec<u64>,
}

/// Members that are not removed, in id order.
pub fn present(state: &State) -> impl Iterator<Item = &Member> {
    state
        .members
        .iter()
        .filter(|member| member.removed_at.is_none())
}

/// Returns whether the member was removed. False for an id that this replica does not know yet,
/// because it may be lagging.
pub fn is_removed(state: &State, id: u64) -> bool {
    match state.members.get(&id) {
        Some(member) => member.removed_at.is_some(),
        // Old tombstones are dropped; their ids are below the newest.
        None => id < newest_id(state),
    }
}

/// The highest id ever assigned; zero before the initial members are registered.
pub(crate) fn newest_id(state: &State) -> u64 {
    state
        .members
        .iter()
        .next_back()
        .map_or(0, |member| member.id)
}

/// Checks for a printable `host:port`. The address is only dialled and displayed.
pub fn check_address(address: &str) -> Result<(), Refusal> {
    let is_valid = address.rsplit_once(':').is_some_and(|(host, port)| {
        let legal = |c: char| c.is_ascii_alphanumeric() || ".-:[]".contains(c);
        !host.is_empty()
            && host.chars().all(legal)
            && port.parse::<u16>().is_ok_and(|port| port > 0)
    });
    if is_valid && address.len() <= ADDRESS_BYTES_MAX {
        return Ok(());
    }
    Err(Refusal::Invalid {
        field: "address".to_owned(),
        rule: format!("`host:port`, {ADDRESS_BYTES_MAX} bytes at most"),
    })
}

/// Checks that another member may join, and returns its id.
pub(crate) fn next_id(state: &State, name: &Name) -> Result<u64, Refusal> {
    let newest = newest_id(state);
    if newest == 0 {
        let text = "not ready: its initial members are not registered yet";
        return Err(Refusal::Initialisation(text.to_owned()));
    }
    if present(state).any(|member| member.name.as_ref() == Some(name)) {
        return Err(Refusal::NameTaken {
            kind: Kind::Member,
            name: name.clone(),
        });
    }
    resource::check_room("controllers", present(state).count(), MEMBERS_MAX)?;
    Ok(newest + 1)
}

pub(crate) fn register(state: &mut State, command: &RegisterMembers) -> Result<Outcome, Refusal> {
    if !state.members.is_empty() {
        // Two successive leaders may both have proposed this.
        return Ok(Outcome::Done);
    }
    for member in &command.members {
        check_address(&member.address)?;
        check_address(member.for_agents())?;
    }
    let ids: std::collections::BTreeSet<u64> =
        command.members.iter().map(|member| member.id).collect();
    if ids.contains(&0) || ids.len() != command.members.len() || ids.len() > MEMBERS_MAX {
        return Err(Refusal::Invalid {
            field: "members".to_owned(),
            rule: format!("at most {MEMBERS_MAX}, each number once and not zero"),
        });
    }
    for member in &command.members {
        state.members.put(Member {
            id: member.id,
            address: member.address.clone(),
            agent_address: member.agent_address.clone(),
            name: None,
            removed_at: None,
            revision: state.index,
        });
    }
    Ok(Outcome::Done)
}

impl NewMember {
    fn for_agents(&self) -> &str {
        self.agent_address.as_deref().unwrap_or(&self.address)
    }
}

pub(crate) fn set_address(state: &mut State, new: &NewMember) -> Result<Outcome, Refusal> {
    check_address(&new.address)?;
    check_address(new.for_agents())?;
    let member = present(state).find(|member| member.id == new.id);
    let member = member.ok_or_else(|| Refusal::not_found(Kind::Member, new.id))?;
    let has_same_address = |other: &&Member| other.id != new.id && other.address == new.address;
    if let Some(other) = present(state).find(has_same_address) {
        let rule = format!("member {} has {} already", other.id, new.address);
        return Err(Refusal::invalid("address", rule));
    }
    let member = Member {
        address: new.address.clone(),
        agent_address: new
            .agent_address
            .clone()
            .filter(|address| *address != new.address),
        revision: state.index,
        ..member.clone()
    };
    state.members.put(member);
    Ok(Outcome::Done)
}

pub(crate) fn remove(state: &mut State, command: &RemoveMember) -> Result<Outcome, Refusal> {
    let id = command.id;
    let member = state
        .members
        .get(&id)
        .filter(|member| member.removed_at.is_none());
    let Some(member) = member.cloned() else {
        return Err(Refusal::NotFound {
            kind: Kind::Member,
            reference: id.to_string(),
        });
    };
    check_quorum(state, command)?;
    if present(state).count() == 1 {
        let text = format!("member {id} is the last one");
        return Err(Refusal::QuorumAtRisk(text));
    }
    state.members.put(Member {
        removed_at: Some(state.time),
        revision: state.index,
        ..member
    });
    forget_old(state);
    Ok(Outcome::Done)
}

/// The remaining voters must have a reachable quorum, or the removal would stop the cluster.
fn check_quorum(state: &State, command: &RemoveMember) -> Result<(), Refusal> {
    let id = command.id;
    if !command.voters.contains(&id) {
        return Ok(());
    }
    // Other voters may be removed already.
    let stays = |voter: &&u64| **voter != id && !is_removed(state, **voter);
    let remaining_voters = command.voters.iter().filter(stays);
    let silent: Vec<String> = remaining_voters
        .clone()
        .filter(|voter| command.silent.contains(voter))
        .map(u64::to_string)
        .collect();
    let count = remaining_voters.count();
    let answering = count - silent.len();
    let quorum = count / 2 + 1;
    if answering >= quorum && count > 0 {
        return Ok(());
    }
    let mut text = format!(
        "without member {id}, {answering} of {count} voters would answer and {quorum} are needed"
    );
    if !silent.is_empty() {
        text.push_str(&format!("; silent: {}", silent.join(", ")));
    }
    Err(Refusal::QuorumAtRisk(text))
}

/// Drops the oldest tombstones beyond the limit, but never the highest id.
fn forget_old(state: &mut State) {
    let newest = newest_id(state);
    let removed: Vec<u64> = state
        .members
        .iter()
        .filter(|member| member.removed_at.is_some() && member.id != newest)
        .map(|member| member.id)
        .collect();
    let excess = removed.len().saturating_sub(MEMBERS_REMOVED_KEPT);
    for id in &removed[..excess] {
        state.members.remove(id);
    }
}

pub(crate) fn note_remove(state: &State, command: &RemoveMember) -> Note {
    let name = state
        .members
        .get(&command.id)
        .and_then(|member| member.name.as_ref());
    let name = name.map(ToString::to_string).unwrap_or_default();
    Note::new("member.remove", Kind::Member, command.id, name)
}

pub(crate) fn note_address(_: &State, new: &NewMember) -> Note {
    Note::new("member.address", Kind::Member, new.id, "").detail(&new.address)
}
