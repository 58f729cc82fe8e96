//! The replacement of the cluster's CA. The state has only the new certificate's fingerprint, and
//! every controller has the new key in a file before the rotation begins.
//!
//! ```text
//! begin ─► Controllers ── each uses the new CA ──► Hosts ── finish ──► Finished
//! ```
//!
//! After a leak, the old CA is valid only for hosts from the stage `Hosts` on, and none of its
//! certificates can be exchanged for a new one.

use minicbor::bytes::ByteArray;
use minicbor::{Decode, Encode};
use nube_types::{NodeId, TimestampMs};

use crate::cluster::event::Note;
use crate::cluster::{member, secret, trust};
use crate::{JoinRole, Kind, Node, Outcome, Refusal, State};

/// A routine rotation finishes by itself after this many days. People need that time to update the
/// tools that cannot change their CA by themselves.
pub const ROTATION_DAYS: u64 = 30;

/// The SHA-256 of a CA's certificate.
pub type Fingerprint = ByteArray<32>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Stage {
    /// The controllers change their own certificates. All others still get theirs from the old CA.
    #[n(0)]
    Controllers,
    /// Hosts and clients change theirs.
    #[n(1)]
    Hosts,
    /// The old CA is no longer trusted.
    #[n(2)]
    Finished,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Rotation {
    /// A restored cluster has another ID and a CA of its own, so this record does not apply to it.
    #[cbor(n(0), with = "minicbor::bytes")]
    cluster: [u8; 16],
    #[n(1)]
    pub new_ca: Fingerprint,
    #[n(2)]
    pub is_after_leak: bool,
    #[n(3)]
    pub stage: Stage,
    #[n(4)]
    pub begun_at: TimestampMs,
    /// `None` for the cluster's first CA.
    #[n(5)]
    old_ca: Option<Fingerprint>,
}

impl Rotation {
    pub fn deadline(&self) -> TimestampMs {
        TimestampMs(self.begun_at.0.saturating_add(ROTATION_DAYS * 86_400_000))
    }

    /// Returns whether the host's CA is no longer accepted, so that it cannot follow by itself.
    pub fn has_cut_off(&self, host: &Node) -> bool {
        let has_old_ca = self.old_ca.is_none_or(|old| host.trust.ca == Some(old));
        host.trust.ca != Some(self.new_ca) && (self.stage == Stage::Finished || !has_old_ca)
    }

    /// Returns whether hosts may change their certificates, and this one has not done so yet.
    pub fn awaits(&self, host: &Node) -> bool {
        self.stage != Stage::Controllers && host.trust.ca != Some(self.new_ca)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ChangeCa {
    #[n(0)]
    Begin {
        #[n(0)]
        new_ca: Fingerprint,
        #[n(1)]
        is_after_leak: bool,
        /// The controllers that have the new key.
        #[n(2)]
        members: Vec<u64>,
    },
    #[n(1)]
    ConfirmControllers(#[n(0)] Fingerprint),
    /// The host has connected with a certificate of this CA.
    #[n(2)]
    ConfirmHost {
        #[n(0)]
        node: NodeId,
        #[n(1)]
        installation: u64,
        #[n(2)]
        ca: Fingerprint,
    },
    #[n(3)]
    Finish {
        /// Hosts that depend on the old CA are cut off.
        #[n(0)]
        force: bool,
    },
}

/// Returns the cluster's last rotation, which may be finished.
pub fn last(state: &State) -> Option<Rotation> {
    let cluster = state.cluster?;
    cluster.ca.filter(|rotation| rotation.cluster == cluster.id)
}

pub fn unfinished(state: &State) -> Option<Rotation> {
    last(state).filter(|rotation| rotation.stage != Stage::Finished)
}

/// Returns the hosts that have not used a certificate of the newest CA yet.
pub fn dependent_hosts(state: &State) -> impl Iterator<Item = &Node> {
    let new_ca = last(state).map(|rotation| rotation.new_ca);
    let hosts = state.hosts();
    hosts.filter(move |host| new_ca.is_some() && host.trust.ca != new_ca)
}

/// Returns whether a host has to join again although it answers, because its CA has leaked.
pub fn must_join_again(state: &State, host: &Node) -> bool {
    unfinished(state).is_some_and(|rotation| rotation.is_after_leak && rotation.awaits(host))
}

/// Returns whether the secret is still one that was in use when the CA leaked.
pub fn awaits_new_secret(state: &State) -> bool {
    unfinished(state).is_some_and(|rotation| {
        let replaced_at = secret::last_leak(state).map(|generation| generation.since);
        rotation.is_after_leak && replaced_at.is_none_or(|at| at < rotation.begun_at)
    })
}

/// Refuses a join that the rotation cannot serve. A new controller would lack the old CA, and after a
/// leak it might be the thief's.
pub(crate) fn check_join(state: &State, role: JoinRole) -> Result<(), Refusal> {
    match unfinished(state) {
        Some(rotation) if rotation.stage == Stage::Controllers => Err(controllers_pending()),
        Some(_) if role == JoinRole::Controller => Err(refusal(
            "no controller can join while the CA is being replaced; run `cloudctl cluster rotate-ca \
             --finish` first",
        )),
        // The new secret ends all join tokens, and the access keys with which a thief could make one.
        Some(_) if awaits_new_secret(state) => Err(secret_pending()),
        _ => Ok(()),
    }
}

pub(super) fn refusal(why: impl Into<String>) -> Refusal {
    Refusal::Rotation(why.into())
}

pub fn already_begun() -> Refusal {
    refusal("the CA is being replaced already; `cloudctl cluster ca` shows what is left")
}

pub(super) fn controllers_pending() -> Refusal {
    refusal(
        "some controllers do not use the new CA yet, which takes a few seconds; if this lasts, \
         `cloudctl cluster ca` says what each needs",
    )
}

fn secret_pending() -> Refusal {
    refusal(
        "the holder of the leaked CA key could also get the cluster secret; run `cloudctl cluster \
         rotate-secret --leaked FILE` first",
    )
}

/// Refuses unless exactly these controllers are the cluster's.
pub(super) fn check_members(state: &State, members: &[u64]) -> Result<(), Refusal> {
    let present = member::present(state).map(|member| member.id);
    match present.eq(members.iter().copied()) {
        true => Ok(()),
        false => Err(refusal(
            "a controller was added or removed meanwhile; repeat the command",
        )),
    }
}

pub(crate) fn change(state: &mut State, change: ChangeCa) -> Result<Outcome, Refusal> {
    let updated_rotation = match change {
        ChangeCa::Begin {
            new_ca,
            is_after_leak,
            members,
        } => {
            check_members(state, &members)?;
            begin(state, new_ca, is_after_leak)?
        }
        ChangeCa::ConfirmControllers(ca) => unfinished(state)
            .filter(|rotation| rotation.new_ca == ca)
            .map(|rotation| Rotation {
                stage: Stage::Hosts,
                ..rotation
            }),
        ChangeCa::ConfirmHost {
            node,
            installation,
            ca,
        } => {
            if trust::is_current(state, node, installation) {
                state.nodes.update(&node, |host| host.trust.ca = Some(ca));
            }
            None
        }
        ChangeCa::Finish { force } => finish(state, force)?,
    };
    if let Some(cluster) = &mut state.cluster {
        cluster.ca = updated_rotation.or(cluster.ca);
    }
    Ok(Outcome::Done)
}

/// Returns `None` if this rotation has begun already. A leak supersedes an unfinished rotation.
fn begin(
    state: &State,
    new_ca: Fingerprint,
    is_after_leak: bool,
) -> Result<Option<Rotation>, Refusal> {
    if last(state).is_some_and(|rotation| rotation.new_ca == new_ca) {
        return Ok(None);
    }
    if unfinished(state).is_some() && !is_after_leak {
        return Err(already_begun());
    }
    Ok(state.cluster.map(|cluster| Rotation {
        cluster: cluster.id,
        new_ca,
        is_after_leak,
        stage: Stage::Controllers,
        begun_at: state.time,
        old_ca: last(state).map(|rotation| rotation.new_ca),
    }))
}

/// Returns `None` if there is nothing to finish.
fn finish(state: &State, force: bool) -> Result<Option<Rotation>, Refusal> {
    const NAMES_MAX: usize = 10;
    let Some(rotation) = unfinished(state) else {
        return Ok(None);
    };
    if rotation.stage == Stage::Controllers {
        return Err(controllers_pending());
    }
    if awaits_new_secret(state) {
        return Err(secret_pending());
    }
    let dependent = dependent_hosts(state).take(NAMES_MAX);
    let names = Vec::from_iter(dependent.map(|host| host.facts.name.as_str()));
    if !force && !names.is_empty() {
        return Err(refusal(format!(
            "these hosts still depend on the old CA: {}; `cloudctl cluster ca` says what each needs. \
             With --force they are cut off until they join again",
            names.join(", ")
        )));
    }
    Ok(Some(Rotation {
        stage: Stage::Finished,
        ..rotation
    }))
}

pub(crate) fn note(_: &State, change: ChangeCa) -> Option<Note> {
    let note = |action| Note::new(action, Kind::Member, "", "");
    match change {
        ChangeCa::Begin { is_after_leak, .. } => {
            Some(note("ca.rotate").detail(if is_after_leak { "after a leak" } else { "" }))
        }
        ChangeCa::Finish { force } => {
            Some(note("ca.retire").detail(if force { "forced" } else { "" }))
        }
        ChangeCa::ConfirmControllers(_) | ChangeCa::ConfirmHost { .. } => None,
    }
}
