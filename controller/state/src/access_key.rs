//! Access keys: how principals prove themselves without a certificate. The
//! secret is random and long, so its SHA-256 is all that is kept: nothing in the
//! log, a snapshot or a backup lets anybody in.

use minicbor::{Decode, Encode};
use nube_types::limits::ACCESS_KEYS_PER_PRINCIPAL_MAX;
use nube_types::{AccessKeyId, PrincipalId, ProjectId, TimestampMs};

use crate::event::Note;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::principal::{AccessRole, Principal};
use crate::resource::name_of;
use crate::state::State;
use crate::table::Record;
use crate::{project, resource};

/// One key.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AccessKey {
    /// Its id; part of the token.
    #[n(0)]
    pub id: AccessKeyId,
    /// Whose.
    #[n(1)]
    pub principal: PrincipalId,
    /// Where; absent: the cell.
    #[n(2)]
    pub project: Option<ProjectId>,
    /// The most it may do there.
    #[n(3)]
    pub role: AccessRole,
    /// SHA-256 of the secret.
    #[cbor(n(4), with = "minicbor::bytes")]
    pub secret_hash: [u8; 32],
    /// When it was made.
    #[n(5)]
    pub created_at: TimestampMs,
    /// Absent: never.
    #[n(6)]
    pub expires_at: Option<TimestampMs>,
    /// Log index of the last change.
    #[n(7)]
    pub revision: u64,
    /// The key that this one was made with. Both end together, so that whoever stole
    /// a key keeps nothing once it is deleted.
    #[n(8)]
    pub made_with: Option<AccessKeyId>,
}

impl Record for AccessKey {
    type Key = AccessKeyId;
    fn key(&self) -> AccessKeyId {
        self.id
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
    /// Its time is over.
    #[must_use]
    pub fn is_expired(&self, now: TimestampMs) -> bool {
        self.expires_at.is_some_and(|end| end <= now)
    }
}

/// Whether it came with a backup and nobody has confirmed it since. It may have been
/// deleted after the backup, because somebody had stolen it.
#[must_use]
pub fn is_asleep(state: &State, key: &AccessKey) -> bool {
    let restored_at = state.cluster.and_then(|cluster| cluster.restored_at);
    restored_at.is_some_and(|index| key.revision <= index)
}

/// What a key allows now: no more than its principal has there.
#[must_use]
pub fn permissions(state: &State, key: &AccessKey) -> Option<AccessRole> {
    if key.is_expired(state.time) || is_asleep(state, key) {
        return None;
    }
    let principal = state.principals.get(&key.principal)?;
    let role = principal.permissions_at(key.project)?;
    Some(role.min(key.role))
}

pub(crate) fn create(state: &mut State, command: &CreateAccessKey) -> Result<Outcome, Refusal> {
    let principal = resource::get::<Principal>(state, &command.principal)?;
    if let Some(id) = command.project {
        project::find(state, id)?;
    }
    let has = principal.permissions_at(command.project);
    if !command.role.is_legal(command.project) || has.is_none_or(|has| has < command.role) {
        return Err(Refusal::RoleMissing {
            name: principal.name.clone(),
            role: command.role.word().to_owned(),
        });
    }
    let owned = |key: &&AccessKey| key.principal == command.principal;
    let count = state.access_keys.iter().filter(owned).count();
    let what = "access keys per principal";
    resource::check_room(what, count, ACCESS_KEYS_PER_PRINCIPAL_MAX)?;
    resource::check_id::<AccessKey>(state, &command.id)?;
    let now = state.time;
    let end = command
        .ttl_ms
        .map(|ttl| TimestampMs(now.0.saturating_add(ttl)));
    let latest = match command.made_with {
        None => None,
        Some(id) => {
            let maker = resource::get::<AccessKey>(state, &id)?;
            // It was deleted, or has expired, since it proved who asks.
            if permissions(state, maker).is_none() {
                return Err(resource::absent::<AccessKey>(&id));
            }
            maker.expires_at
        }
    };
    state.access_keys.put(AccessKey {
        id: command.id,
        principal: command.principal,
        project: command.project,
        role: command.role,
        secret_hash: command.secret_hash,
        created_at: now,
        expires_at: end.into_iter().chain(latest).min(),
        revision: state.index,
        made_with: command.made_with,
    });
    Ok(Outcome::AccessKey(command.id))
}

/// Lets a key in again that came with a backup.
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
    end(state, vec![id]);
    Ok(Outcome::Done)
}

/// Ends keys, and with them all that were made with them, or with one of those.
fn end(state: &mut State, mut ending: Vec<AccessKeyId>) {
    while let Some(id) = ending.pop() {
        state.access_keys.remove(&id);
        let made_with_it = |key: &&AccessKey| key.made_with == Some(id);
        let more = state.access_keys.iter().filter(made_with_it);
        ending.extend(more.map(|key| key.id));
    }
}

pub(crate) fn forget_principal(state: &mut State, principal: PrincipalId) {
    forget(state, |key| key.principal == principal);
}

pub(crate) fn forget_project(state: &mut State, project: ProjectId) {
    forget(state, |key| key.project == Some(project));
}

fn forget(state: &mut State, of: impl Fn(&AccessKey) -> bool) {
    let keys = state.access_keys.iter().filter(|key| of(key));
    let ids = keys.map(|key| key.id).collect();
    end(state, ids);
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CreateAccessKey {
    /// Drawn by the proposer.
    #[n(0)]
    pub id: AccessKeyId,
    /// Whose.
    #[n(1)]
    pub principal: PrincipalId,
    /// Where; absent: the cell.
    #[n(2)]
    pub project: Option<ProjectId>,
    /// The most it may do there.
    #[n(3)]
    pub role: AccessRole,
    /// SHA-256 of the secret, which is never in the log.
    #[cbor(n(4), with = "minicbor::bytes")]
    pub secret_hash: [u8; 32],
    /// From the commit on; absent: for ever.
    #[n(5)]
    pub ttl_ms: Option<u64>,
    /// The key that this one was asked for with; absent: an operator's certificate.
    #[n(6)]
    pub made_with: Option<AccessKeyId>,
}

pub(crate) fn note_create(state: &State, c: &CreateAccessKey) -> Note {
    let principal = name_of::<Principal>(state, &c.principal);
    Note::new("access_key.create", Kind::AccessKey, c.id, c.id)
        .of(c.project)
        .saying(format!("{} for {principal}", c.role.word()))
}

pub(crate) fn note_delete(state: &State, id: AccessKeyId) -> Note {
    note("access_key.delete", state, id)
}

pub(crate) fn note_confirm(state: &State, id: AccessKeyId) -> Note {
    note("access_key.confirm", state, id)
}

fn note(action: &'static str, state: &State, id: AccessKeyId) -> Note {
    let project = state.access_keys.get(&id).and_then(|key| key.project);
    Note::new(action, Kind::AccessKey, id, id).of(project)
}
