//! Revocation of operator certificates. Each has a number in its name: the time of issue in seconds
//! in the upper 32 bits, and random bits below. Certificates of the first releases have no number,
//! which counts as zero.

use minicbor::{Decode, Encode};

use crate::cluster::event::Note;
use crate::outcome::{Kind, Outcome, Refusal};
use crate::state::State;

/// The difference between the numbers of certificates that were issued one second apart.
const SECOND: u64 = 1 << 32;

/// The certificates that are revoked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Revoked {
    /// All with a lower number,
    #[n(0)]
    pub below: u64,
    /// except this one.
    #[n(1)]
    pub except: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct RevokeOperatorCertificates {
    /// Number of the caller's certificate; `None` for an access key.
    #[n(0)]
    pub except: Option<u64>,
}

/// The number of a certificate issued at this second.
pub fn number(unix_seconds: u64, random: u32) -> u64 {
    unix_seconds.saturating_mul(SECOND) | u64::from(random)
}

/// The number of a certificate issued on this state. It is valid there, and any later
/// revocation covers it, so renewing cannot outrun one.
pub fn next_number(state: &State, random: u32) -> u64 {
    let below = revoked(state).map_or(0, |revoked| revoked.below);
    number(state.time.seconds().max(below / SECOND), random)
}

pub fn is_valid(state: &State, number: u64) -> bool {
    revoked(state).is_none_or(|revoked| number >= revoked.below || revoked.except == Some(number))
}

fn revoked(state: &State) -> Option<Revoked> {
    state.cluster?.revoked_operators
}

pub(crate) fn revoke(
    state: &mut State,
    command: &RevokeOperatorCertificates,
) -> Result<Outcome, Refusal> {
    if command
        .except
        .is_some_and(|number| !is_valid(state, number))
    {
        return Err(Refusal::Invalid {
            field: "certificate".to_owned(),
            rule: "it was revoked meanwhile".to_owned(),
        });
    }
    // This covers every certificate that was issued up to the end of the current second.
    let below = next_number(state, 0).saturating_add(SECOND);
    if let Some(cluster) = &mut state.cluster {
        let except = command.except;
        cluster.revoked_operators = Some(Revoked { below, except });
    }
    Ok(Outcome::Done)
}

pub(crate) fn note(_: &State, _: &RevokeOperatorCertificates) -> Note {
    Note::new(
        "operator_certificate.revoke",
        Kind::Principal,
        "",
        "operator",
    )
}
