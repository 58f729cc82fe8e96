//! People: the principals that log in. The proposer verifies passwords, codes and tokens. The state
//! machine makes sure that they are still current, and that a link or a code works only once.
//!
//! A person's id is derived from the address, or from the issuer and subject, so it needs no index.

pub mod change;
pub mod login;

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use nube_types::{PrincipalId, ProjectId, TimestampMs};

use crate::site::site;
use crate::table::Record;
use crate::{Kind, Refusal, State};

/// A person loses access this long after the provider's last confirmation, also while it is down.
pub const CONFIRMATION_MS: u64 = 14 * 60_000;
pub const RECOVERY_CODES: u8 = 10;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Person {
    #[n(0)]
    pub id: PrincipalId,
    /// The address is empty if a provider gives none.
    #[n(1)]
    pub email: String,
    /// The password's sealed hash, or `None` for a person of a provider.
    #[n(2)]
    pub password_sealed: Option<ByteVec>,
    #[n(3)]
    pub totp: Option<Totp>,
    #[n(4)]
    pub identity: Option<Identity>,
    /// The logins, oldest first.
    #[n(5)]
    pub logins: Vec<Login>,
    #[n(6)]
    pub reset: Option<Reset>,
    /// The default project, while the person has a role in it.
    #[n(7)]
    pub home: Option<ProjectId>,
    /// Log index of the last change of password or codes, or of a confirmation after a restore.
    #[n(8)]
    pub revision: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Totp {
    /// The secret and the recovery codes are derived from it.
    #[n(0)]
    pub seed: u64,
    /// No code of this time step or an earlier one is accepted.
    #[n(1)]
    pub step: u64,
    /// One bit for each recovery code.
    #[n(2)]
    pub spent: u16,
    /// The generation of the cluster secret that the derivation uses.
    #[n(3)]
    pub generation: Option<crate::cluster::secret::GenerationId>,
}

/// A code that the proposer has verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Code {
    #[n(0)]
    Step(#[n(0)] u64),
    #[n(1)]
    Recovery(#[n(0)] u8),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Identity {
    #[n(0)]
    pub issuer: String,
    #[n(1)]
    pub subject: String,
    #[n(2)]
    pub refresh_sealed: Option<ByteVec>,
    /// The time is `None` after the provider has refused the person.
    #[n(3)]
    pub confirmed_at: Option<TimestampMs>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Login {
    /// A random number, from which the token is derived.
    #[n(0)]
    pub id: u64,
    #[n(1)]
    pub expires_at: TimestampMs,
    #[n(2)]
    pub is_terminal: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Reset {
    /// A random number, from which the link is derived.
    #[n(0)]
    pub id: u64,
    #[n(1)]
    pub expires_at: TimestampMs,
    #[n(2)]
    pub sent_at: TimestampMs,
}

/// A browser's login has approved the terminal that shows a code.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Approval {
    #[n(0)]
    pub code: u64,
    #[n(1)]
    pub person: PrincipalId,
    #[n(2)]
    pub login: u64,
    #[n(3)]
    pub expires_at: TimestampMs,
}

impl Record for Person {
    type Key = PrincipalId;

    fn key(&self) -> PrincipalId {
        self.id
    }
}

impl Record for Approval {
    type Key = u64;

    fn key(&self) -> u64 {
        self.code
    }
}

impl Person {
    /// Returns whether the password came with a backup. It may have been stolen and replaced since.
    pub fn is_asleep(&self, state: &State) -> bool {
        let restored_at = state.cluster.and_then(|cluster| cluster.restored_at);
        self.identity.is_none() && restored_at.is_some_and(|index| self.revision <= index)
    }

    /// Returns whether the person's logins and access keys wait for the provider's confirmation.
    pub fn is_unconfirmed(&self, state: &State) -> bool {
        self.identity.as_ref().is_some_and(|identity| {
            site::current(state)
                .provider
                .as_ref()
                .is_none_or(|provider| provider.issuer != identity.issuer)
                || identity
                    .confirmed_at
                    .is_none_or(|at| state.time.since_ms(at) >= CONFIRMATION_MS)
        })
    }

    /// Returns the login if it gives access now.
    pub fn login(&self, state: &State, id: u64) -> Option<&Login> {
        let login = self.logins.iter().find(|login| login.id == id);
        login.filter(|login| state.time < login.expires_at && !self.is_unconfirmed(state))
    }

    /// Returns the password reset if its link has not expired.
    pub fn open_reset(&self, state: &State) -> Option<Reset> {
        self.reset.filter(|reset| state.time < reset.expires_at)
    }

    /// Accepts what the proposer has verified at this revision, and uses the code up.
    fn verify(&mut self, revision: u64, code: Option<Code>) -> Result<(), Refusal> {
        match (&mut self.totp, code) {
            _ if revision != self.revision => {
                return Err(refused("the password was just changed; try again"));
            }
            (None, _) => {}
            (Some(totp), Some(Code::Step(step))) if step > totp.step => totp.step = step,
            (Some(totp), Some(Code::Recovery(number)))
                if number < RECOVERY_CODES && totp.spent & (1 << number) == 0 =>
            {
                totp.spent |= 1 << number
            }
            (Some(_), _) => {
                return Err(Refusal::invalid(
                    "code",
                    "it was used already; enter the next one",
                ));
            }
        }
        Ok(())
    }
}

/// Returns [`Person::is_unconfirmed`], or false for a principal that is no person.
pub fn is_unconfirmed(state: &State, id: PrincipalId) -> bool {
    state
        .people
        .get(&id)
        .is_some_and(|person| person.is_unconfirmed(state))
}

pub fn is_removed_by_provider(state: &State, id: PrincipalId) -> bool {
    let identity = state
        .people
        .get(&id)
        .and_then(|person| person.identity.as_ref());
    identity.is_some_and(|identity| identity.confirmed_at.is_none())
}

fn find(state: &State, id: PrincipalId) -> Result<Person, Refusal> {
    state
        .people
        .get(&id)
        .cloned()
        .ok_or_else(|| Refusal::not_found(Kind::Principal, id))
}

fn refused(why: &str) -> Refusal {
    Refusal::LoginRefused(why.to_owned())
}

/// Returns the cluster time after this duration.
fn after(state: &State, duration_ms: u64) -> TimestampMs {
    TimestampMs(state.time.0.saturating_add(duration_ms))
}
