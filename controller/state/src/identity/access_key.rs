//! Access keys, with which principals authenticate without a certificate. The secret is long and
//! random, so only its SHA-256 is stored: the log, snapshots and backups hold no credential.

use std::collections::BTreeSet;

use minicbor::{Decode, Encode};
use nube_types::limits::ACCESS_KEYS_PER_PRINCIPAL_MAX;
use nube_types::{AccessKeyId, PrincipalId, ProjectId, TimestampMs};

use crate::cluster::event::Note;
use crate::identity::principal::{AccessRole, Principal};
use crate::identity::project;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::reference::{OnDelete, Reference, Referrer};
use crate::resource;
use crate::resource::name_of;
use crate::state::State;
use crate::table::Record;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AccessKey {
    /// Part of the token.
    #[n(0)]
    pub id: AccessKeyId,
    #[n(1)]
    pub principal: PrincipalId,
    /// The scope; `None` for the cluster.
    #[n(2)]
    pub project: Option<ProjectId>,
    /// Upper bound on the key's permissions.
    #[n(3)]
    pub role: AccessRole,
    /// SHA-256 of the secret.
    #[cbor(n(4), with = "minicbor::bytes")]
    pub secret_hash: [u8; 32],
    #[n(5)]
    pub created_at: TimestampMs,
    /// `None` if it never expires.
    #[n(6)]
    pub expires_at: Option<TimestampMs>,
    /// Log index of the last change.
    #[n(7)]
    pub revision: u64,
    /// The key that created this one. Deleting it deletes this one too, so that a thief of a key
    /// keeps no access.
    #[n(8)]
    pub made_with: Option<AccessKeyId>,
    /// Who has seen the secret by rotating another principal's key. The key ends with that access.
    #[n(9)]
    pub rotated_by: Option<PrincipalId>,
}

impl Record for AccessKey {
    type Key = AccessKeyId;
    fn key(&self) -> AccessKeyId {
        self.id
    }
    fn references(&self) -> Vec<Reference> {
        vec![OnDelete::Ends.reference_to(Kind::Principal, self.principal.0)]
    }
    fn referrer(&self) -> Referrer {
        Referrer {
            project: self.project,
            name: self.id.to_string(),
        }
    }
}

impl crate::Resource for AccessKey {
    const KIND: Kind = Kind::AccessKey;
    fn project(&self) -> Option<ProjectId> {
        self.project
    }
    fn name(&self) -> &str {
        ""
    }
    fn revision(&self) -> u64 {
        self.revision
    }
}

impl AccessKey {
    /// Returns whether the principal has seen the secret, as its owner or by rotating the key.
    pub fn is_known_to(&self, principal: PrincipalId) -> bool {
        self.principal == principal || self.rotated_by == Some(principal)
    }

    pub fn is_expired(&self, now: TimestampMs) -> bool {
        self.expires_at.is_some_and(|end| end <= now)
    }
}

/// Returns whether the key is suspended: it was restored from a backup and not confirmed since. It
/// may have been stolen and deleted after the backup.
pub fn is_asleep(state: &State, key: &AccessKey) -> bool {
    let restored_at = state.cluster.and_then(|cluster| cluster.restored_at);
    restored_at.is_some_and(|index| key.revision <= index)
}

/// The key's effective role, which never exceeds that of its principal.
pub fn permissions(state: &State, key: &AccessKey) -> Option<AccessRole> {
    if key.is_expired(state.time)
        || is_asleep(state, key)
        || crate::identity::person::is_unconfirmed(state, key.principal)
    {
        return None;
    }
    let principal = state.principals.get(&key.principal)?;
    let role = principal.permissions_at(state, key.project)?;
    Some(role.min(key.role))
}

pub(crate) fn create(state: &mut State, command: &CreateAccessKey) -> Result<Outcome, Refusal> {
    let principal = resource::get::<Principal>(state, &command.principal)?;
    if let Some(id) = command.project {
        project::find(state, id)?;
    }
    let held_role = principal.permissions_at(state, command.project);
    if !command.role.is_legal(command.project) || held_role.is_none_or(|role| role < command.role) {
        return Err(Refusal::RoleMissing {
            name: principal.name.clone(),
            role: command.role.word().to_owned(),
        });
    }
    let owned = |key: &&AccessKey| key.principal == command.principal;
    let count = state.access_keys.iter().filter(owned).count();
    let limit_name = "access keys per principal";
    resource::check_room(limit_name, count, ACCESS_KEYS_PER_PRINCIPAL_MAX)?;
    resource::check_id::<AccessKey>(state, &command.id)?;
    let now = state.time;
    let requested_expiry = command
        .ttl_ms
        .map(|ttl| TimestampMs(now.0.saturating_add(ttl)));
    // A key expires no later than the key that created it.
    let creator_expiry = match command.made_with {
        None => None,
        Some(id) => {
            let creator = resource::get::<AccessKey>(state, &id)?;
            // The key was deleted or has expired since it authenticated the caller.
            if permissions(state, creator).is_none() {
                return Err(resource::absent::<AccessKey>(&id));
            }
            creator.expires_at
        }
    };
    state.access_keys.put(AccessKey {
        id: command.id,
        principal: command.principal,
        project: command.project,
        role: command.role,
        secret_hash: command.secret_hash,
        created_at: now,
        expires_at: requested_expiry.into_iter().chain(creator_expiry).min(),
        revision: state.index,
        made_with: command.made_with,
        rotated_by: None,
    });
    Ok(Outcome::AccessKey(command.id))
}

/// Replaces the key `old` with a new one, which expires when the old one would have.
pub(crate) fn rotate(
    state: &mut State,
    old: AccessKeyId,
    new: CreateAccessKey,
    rotated_by: Option<PrincipalId>,
) -> Result<Outcome, Refusal> {
    let end = resource::get::<AccessKey>(state, &old)?.expires_at;
    if end.is_some_and(|end| end <= state.time) {
        return Err(Refusal::blocked(
            Kind::AccessKey,
            old,
            "has expired; create a new one",
        ));
    }
    let ttl_ms = end.map(|end| end.since_ms(state.time));
    state.atomically(|state| {
        delete(state, old)?;
        let created = create(state, &CreateAccessKey { ttl_ms, ..new })?;
        state
            .access_keys
            .update(&new.id, |key| key.rotated_by = rotated_by);
        Ok(created)
    })
}

pub(crate) fn note_rotate(
    state: &State,
    old: AccessKeyId,
    new: CreateAccessKey,
    _: Option<PrincipalId>,
) -> Note {
    note("access_key.rotate", state, old).detail(format!("replaced by {}", new.id))
}

/// Reactivates a suspended key.
pub(crate) fn confirm(state: &mut State, id: AccessKeyId) -> Result<Outcome, Refusal> {
    let mut key = resource::get::<AccessKey>(state, &id)?.clone();
    if is_asleep(state, &key) {
        key.revision = state.index;
        state.access_keys.put(key);
    }
    Ok(Outcome::AccessKey(id))
}

pub(crate) fn delete(state: &mut State, id: AccessKeyId) -> Result<Outcome, Refusal> {
    resource::get::<AccessKey>(state, &id)?;
    delete_with_dependents(state, vec![id]);
    Ok(Outcome::Done)
}

/// Returns these keys and, transitively, all keys that were created with them.
pub fn with_dependents(state: &State, mut pending: Vec<AccessKeyId>) -> BTreeSet<AccessKeyId> {
    let mut keys = BTreeSet::new();
    while let Some(id) = pending.pop() {
        if keys.insert(id) {
            let dependents = state
                .access_keys
                .iter()
                .filter(|key| key.made_with == Some(id));
            pending.extend(dependents.map(|key| key.id));
        }
    }
    keys
}

fn delete_with_dependents(state: &mut State, keys: Vec<AccessKeyId>) {
    for id in with_dependents(state, keys) {
        state.access_keys.remove(&id);
        state.ended_sessions.remove(&id);
    }
}

pub(crate) fn forget_all(state: &mut State) {
    for id in Vec::from_iter(state.access_keys.iter().map(Record::key)) {
        state.access_keys.remove(&id);
        state.ended_sessions.remove(&id);
    }
}

/// Ends every key whose secret the principal knows.
pub(crate) fn forget_principal(state: &mut State, principal: PrincipalId) {
    forget(state, |key| key.is_known_to(principal));
}

pub(crate) fn forget_project(state: &mut State, project: ProjectId) {
    forget(state, |key| key.project == Some(project));
}

/// Deletes the keys that match, and all keys that were created with them.
pub(crate) fn forget(state: &mut State, must_end: impl Fn(&AccessKey) -> bool) {
    let keys = state.access_keys.iter().filter(|key| must_end(key));
    let ids = keys.map(|key| key.id).collect();
    delete_with_dependents(state, ids);
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateAccessKey {
    /// The proposer generates the id.
    #[n(0)]
    pub id: AccessKeyId,
    #[n(1)]
    pub principal: PrincipalId,
    /// The scope; `None` for the cluster.
    #[n(2)]
    pub project: Option<ProjectId>,
    /// Upper bound on the key's permissions.
    #[n(3)]
    pub role: AccessRole,
    /// SHA-256 of the secret, which is never in the log.
    #[cbor(n(4), with = "minicbor::bytes")]
    pub secret_hash: [u8; 32],
    /// Counted from the commit; `None` if it never expires.
    #[n(5)]
    pub ttl_ms: Option<u64>,
    /// The key that authenticated the request; `None` for an operator certificate.
    #[n(6)]
    pub made_with: Option<AccessKeyId>,
}

pub(crate) fn note_create(state: &State, command: &CreateAccessKey) -> Note {
    let principal = name_of::<Principal>(state, &command.principal);
    Note::new("access_key.create", Kind::AccessKey, command.id, command.id)
        .in_project(command.project)
        .detail(format!("{} for {principal}", command.role.word()))
}

pub(crate) fn note_delete(state: &State, id: AccessKeyId) -> Note {
    note("access_key.delete", state, id)
}

pub(crate) fn note_confirm(state: &State, id: AccessKeyId) -> Note {
    note("access_key.confirm", state, id)
}

pub(crate) fn note(action: &'static str, state: &State, id: AccessKeyId) -> Note {
    let project = state.access_keys.get(&id).and_then(|key| key.project);
    Note::new(action, Kind::AccessKey, id, id).in_project(project)
}

/// Checks that the key exists. The command leaves nothing but its audit record.
pub(crate) fn reveal(state: &mut State, id: AccessKeyId) -> Result<Outcome, Refusal> {
    crate::resource::get::<AccessKey>(state, &id).map(|_| Outcome::Done)
}

pub(crate) fn note_reveal(state: &State, id: AccessKeyId) -> Note {
    note("access_key.aws_secret", state, id)
}
