//! Login sessions that have ended. A session lives in a sealed token, so the state records only its
//! logout, and only until the token expires.

use minicbor::{Decode, Encode};
use nube_types::{AccessKeyId, TimestampMs};

use crate::cluster::event::Note;
use crate::identity::access_key::{self, AccessKey};
use crate::outcome::{Outcome, Refusal};
use crate::resource;
use crate::state::State;
use crate::table::Record;

/// A stolen token works this long, unless its session is ended or its key deleted.
pub const TTL_MS: u64 = 12 * 3_600_000;
/// Each logout rewrites its key's list. With fewer, logouts end other sessions sooner.
pub const ENDED_PER_KEY_MAX: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Session {
    /// A random number, which is not a credential.
    #[n(0)]
    pub id: u64,
    /// Log index at which it was issued. Unlike the time, it rises with every logout.
    #[n(1)]
    pub issued: u64,
    #[n(2)]
    pub expires_at: TimestampMs,
}

/// The ended sessions of one access key.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct EndedSessions {
    #[n(0)]
    pub key: AccessKeyId,
    /// The sessions are in order of issue. The list is never empty.
    #[n(1)]
    pub sessions: Vec<Session>,
    /// The last session that the full list has dropped. All that were issued up to it have ended.
    #[n(2)]
    pub up_to: Option<Session>,
}

impl Record for EndedSessions {
    type Key = AccessKeyId;
    fn key(&self) -> AccessKeyId {
        self.key
    }
}

impl Session {
    /// Returns a session of `key` that starts now.
    pub fn new(state: &State, key: &AccessKey, id: u64) -> Self {
        let end = TimestampMs(state.time.0.saturating_add(TTL_MS));
        Self {
            id,
            issued: state.index,
            expires_at: key.expires_at.map_or(end, |latest| latest.min(end)),
        }
    }

    /// Returns whether it has neither expired nor been ended. The key is checked separately.
    pub fn is_open(&self, state: &State, key: AccessKeyId) -> bool {
        let covers = |ended: &EndedSessions| {
            ended.sessions.contains(self)
                || ended
                    .up_to
                    .is_some_and(|dropped| self.issued <= dropped.issued)
        };
        state.time < self.expires_at && !state.ended_sessions.get(&key).is_some_and(covers)
    }
}

pub(crate) fn end(
    state: &mut State,
    key: AccessKeyId,
    session: Session,
) -> Result<Outcome, Refusal> {
    resource::get::<AccessKey>(state, &key)?;
    if !session.is_open(state, key) {
        return Ok(Outcome::Done);
    }
    let mut ended = state
        .ended_sessions
        .get(&key)
        .cloned()
        .unwrap_or(EndedSessions {
            key,
            sessions: Vec::new(),
            up_to: None,
        });
    ended.sessions.push(session);
    ended.sessions.sort_by_key(|session| session.issued);
    if ended.sessions.len() > ENDED_PER_KEY_MAX {
        ended.up_to = Some(ended.sessions.remove(0));
    }
    state.ended_sessions.put(ended);
    Ok(Outcome::Done)
}

/// Forgets expired sessions. A key's sessions expire in their order of issue, so `up_to` covers
/// none that is still valid once the list is empty.
pub(crate) fn expire(state: &mut State) {
    let now = state.time;
    let is_due = |ended: &&EndedSessions| {
        ended
            .sessions
            .iter()
            .any(|session| session.expires_at <= now)
    };
    let due: Vec<_> = state
        .ended_sessions
        .iter()
        .filter(is_due)
        .cloned()
        .collect();
    for mut ended in due {
        ended.sessions.retain(|session| now < session.expires_at);
        if ended.sessions.is_empty() {
            state.ended_sessions.remove(&ended.key);
        } else {
            state.ended_sessions.put(ended);
        }
    }
}

pub(crate) fn note_end(state: &State, key: AccessKeyId, _: Session) -> Note {
    access_key::note("access_key.logout", state, key)
}
