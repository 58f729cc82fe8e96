//! Changes to a person, other than a login.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use nube_types::{PrincipalId, TimestampMs};

use super::login::{Claims, confirm};
use super::{Approval, Code, Person, Reset, Totp, after, find, refused};
use crate::cluster::event::Note;
use crate::cluster::version;
use crate::identity::{access_key, invitation};
use crate::site::mail::{self, Topic};
use crate::{Kind, Outcome, Principal, Refusal, State};

const APPROVAL_MS: u64 = 5 * 60_000;
const MAILED_RESET_MS: u64 = 3_600_000;
/// An admin has to pass the link on.
const PRINTED_RESET_MS: u64 = 24 * 3_600_000;
/// Anyone can ask for a reset. A shorter pause lets them fill a mailbox.
const RESET_PAUSE_MS: u64 = 10 * 60_000;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ChangePerson {
    #[n(0)]
    LogOut(#[n(0)] u64),
    #[n(1)]
    Credentials(#[n(0)] NewCredentials),
    /// Mails a reset link with this number. An open link is mailed again instead, so that nobody
    /// can end it.
    #[n(2)]
    MailReset(#[n(0)] u64),
    /// A cluster admin makes a reset link with this number, which also confirms the person.
    #[n(3)]
    PrintReset(#[n(0)] u64),
    /// Confirms the person after a restore.
    #[n(4)]
    Confirm,
    #[n(5)]
    ApproveTerminal {
        #[n(0)]
        login: u64,
        #[n(1)]
        code: u64,
    },
    /// The provider's answer, or why it refuses the person. It is ignored unless `since` is still
    /// the last confirmation.
    #[n(6)]
    Checked {
        #[n(0)]
        since: TimestampMs,
        #[n(1)]
        answer: Result<Claims, String>,
    },
    /// The provider has replaced the refresh token, in a check that then failed.
    #[n(7)]
    Rotated {
        #[n(0)]
        since: TimestampMs,
        #[n(1)]
        refresh_sealed: Option<ByteVec>,
    },
    /// A cluster admin turns off the one-time codes of a person who has lost them.
    #[n(8)]
    ResetCodes,
    /// Like `PrintReset`, but the password and what it has opened end at once.
    #[n(9)]
    LockForReset(#[n(0)] u64),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NewCredentials {
    /// The login that makes the change. All others end.
    #[n(0)]
    pub login: u64,
    #[n(1)]
    pub revision: u64,
    #[n(2)]
    pub code: Option<Code>,
    #[n(3)]
    pub password_sealed: Option<ByteVec>,
    /// The seed of the one-time codes from now on; `None` turns them off.
    #[n(4)]
    pub seed: Option<u64>,
    /// The generation of the cluster secret with which new codes were verified.
    #[n(5)]
    pub generation: Option<crate::cluster::secret::GenerationId>,
}

pub(crate) fn change(
    state: &mut State,
    id: PrincipalId,
    change: ChangePerson,
) -> Result<Outcome, Refusal> {
    let mut person = find(state, id)?;
    match change {
        ChangePerson::LogOut(login) => person.logins.retain(|session| session.id != login),
        ChangePerson::Credentials(new) => replace_credentials(state, &mut person, new)?,
        ChangePerson::MailReset(_)
        | ChangePerson::PrintReset(_)
        | ChangePerson::ResetCodes
        | ChangePerson::LockForReset(_)
            if person.identity.is_some() =>
        {
            let why = "logs in through the identity provider, and has no password here";
            return Err(Refusal::blocked(Kind::Principal, id, why));
        }
        ChangePerson::MailReset(link) => mail_reset(state, &mut person, link),
        ChangePerson::PrintReset(link) => {
            if person.is_asleep(state) {
                person.password_sealed = None;
                person.revision = state.index;
            }
            person.reset = Some(printed_reset(state, link));
        }
        ChangePerson::LockForReset(link) => {
            person.password_sealed = None;
            end_password(state, &mut person);
            person.reset = Some(printed_reset(state, link));
        }
        ChangePerson::ResetCodes => reset_codes(state, &mut person),
        ChangePerson::Confirm if person.is_asleep(state) => person.revision = state.index,
        ChangePerson::Confirm => {}
        ChangePerson::ApproveTerminal { login, code } => approve(state, &person, login, code)?,
        ChangePerson::Rotated {
            since,
            refresh_sealed,
        } => {
            if let Some(identity) = person
                .identity
                .as_mut()
                .filter(|identity| identity.confirmed_at == Some(since))
            {
                identity.refresh_sealed = refresh_sealed;
            }
        }
        ChangePerson::Checked { since, answer } => match (&mut person.identity, answer) {
            (Some(identity), Ok(claims)) if identity.confirmed_at == Some(since) => {
                state.atomically(|state| {
                    confirm(state, &mut person, claims).map(|()| Outcome::Done)
                })?;
            }
            (Some(identity), Err(why)) if identity.confirmed_at == Some(since) => {
                identity.confirmed_at = None;
                identity.refresh_sealed = None;
                person.logins = Vec::new();
                state
                    .notes
                    .push(Note::about::<Principal>("principal.locked_out", state, &id).detail(why));
            }
            _ => {}
        },
    }
    state.people.put(person);
    Ok(Outcome::Principal(id))
}

fn printed_reset(state: &State, link: u64) -> Reset {
    Reset {
        id: link,
        expires_at: after(state, PRINTED_RESET_MS),
        sent_at: TimestampMs(0),
    }
}

/// Ends all that a thief of the person's former password may have made with it.
pub(super) fn end_password(state: &mut State, person: &mut Person) {
    person.logins = Vec::new();
    person.revision = state.index;
    if version::current(state) >= version::V3 {
        access_key::forget_principal(state, person.id);
        invitation::close_sent_by(state, person.id, |_, _| true);
    }
}

/// Changes the password or the one-time codes, and ends the person's other logins.
fn replace_credentials(
    state: &State,
    person: &mut Person,
    new: NewCredentials,
) -> Result<(), Refusal> {
    let login = *person
        .login(state, new.login)
        .ok_or_else(|| refused("this login has ended"))?;
    // Codes that are being turned on are verified too, and those being turned off one last time.
    person.totp = person.totp.or(new.seed.map(|seed| Totp {
        seed,
        step: 0,
        spent: 0,
        generation: new.generation,
    }));
    person.verify(new.revision, new.code)?;
    person.totp = person.totp.filter(|_| new.seed.is_some());
    person.password_sealed = new.password_sealed.or(person.password_sealed.take());
    person.logins = vec![login];
    person.reset = None;
    person.revision = state.index;
    Ok(())
}

/// Turns the one-time codes off. The logins end too, because one may be on the lost device.
fn reset_codes(state: &mut State, person: &mut Person) {
    if person.totp.take().is_some() {
        person.logins.clear();
        mail::queue(state, None, Topic::CodesReset(person.id));
    }
}

fn mail_reset(state: &mut State, person: &mut Person, link: u64) {
    let open_reset = person.open_reset(state);
    if person.is_asleep(state)
        || open_reset.is_some_and(|reset| state.time.since_ms(reset.sent_at) < RESET_PAUSE_MS)
    {
        return;
    }
    let new = Reset {
        id: link,
        expires_at: after(state, MAILED_RESET_MS),
        sent_at: state.time,
    };
    // A link that is about to expire is of no use in a new mail.
    let reusable = open_reset.filter(|reset| reset.expires_at > after(state, RESET_PAUSE_MS));
    person.reset = Some(Reset {
        sent_at: state.time,
        ..reusable.unwrap_or(new)
    });
    mail::queue(state, None, Topic::Reset(person.id));
}

/// Records that a browser's login approves the terminal that shows `code`.
fn approve(state: &mut State, person: &Person, login: u64, code: u64) -> Result<(), Refusal> {
    // Otherwise a stolen terminal login could renew itself forever.
    if person
        .login(state, login)
        .is_none_or(|session| session.is_terminal)
    {
        return Err(Refusal::blocked(
            Kind::Principal,
            person.id,
            "can approve a terminal only from a login in a browser",
        ));
    }
    if state
        .approvals
        .get(&code)
        .is_some_and(|approval| approval.person != person.id)
    {
        return Err(Refusal::invalid(
            "code",
            "it was used already; run `cloudctl login` again",
        ));
    }
    let obsolete = state
        .approvals
        .iter()
        .filter(|approval| approval.person == person.id || approval.expires_at <= state.time);
    for code in Vec::from_iter(obsolete.map(|approval| approval.code)) {
        state.approvals.remove(&code);
    }
    state.approvals.put(Approval {
        code,
        person: person.id,
        login,
        expires_at: after(state, APPROVAL_MS),
    });
    Ok(())
}

pub(crate) fn note(state: &State, id: PrincipalId, change: ChangePerson) -> Option<Note> {
    let action = match change {
        ChangePerson::Credentials(_) => "principal.credentials",
        ChangePerson::PrintReset(_) => "principal.reset",
        ChangePerson::LockForReset(_) => "principal.lock",
        ChangePerson::ResetCodes => "principal.reset_codes",
        ChangePerson::Confirm => "principal.confirm",
        _ => return None,
    };
    Some(Note::about::<Principal>(action, state, &id))
}
