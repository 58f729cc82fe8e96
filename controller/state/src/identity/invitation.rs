//! Invitations. Nothing here looks at people, so an invitation cannot reveal who has an account.

use minicbor::{Decode, Encode};
use nube_types::limits::INVITATIONS_PER_PROJECT_MAX;
use nube_types::{AccessKeyId, PrincipalId, ProjectId, TimestampMs};

use crate::cluster::event::Note;
use crate::identity::{child, person, principal, project};
use crate::site::mail::{self, Topic};
use crate::table::Record;
use crate::{AccessRole, Kind, Outcome, Refusal, State, resource};

const DAY_MS: u64 = 86_400_000;
const LIFETIME_DAYS: u64 = 7;
/// An invitation for any address lasts less long, because anyone with the link can accept it.
const ANY_ADDRESS_LIFETIME_DAYS: u64 = 1;

/// The project, or `None` for the cluster, and a random number. The link is derived from it.
pub type InvitationKey = (Option<ProjectId>, u64);

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Invite {
    #[n(0)]
    pub key: InvitationKey,
    /// The address is empty if any address may accept.
    #[n(1)]
    pub email: String,
    #[n(2)]
    pub role: AccessRole,
    /// The sender is `None` for an operator certificate.
    #[n(3)]
    pub sender: Option<PrincipalId>,
    #[n(4)]
    pub made_with: Option<AccessKeyId>,
    #[n(5)]
    pub is_mailed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Invitation {
    #[n(0)]
    pub spec: Invite,
    #[n(1)]
    pub expires_at: TimestampMs,
    /// The invitation was accepted, cancelled or replaced, and only counts towards the limit.
    #[n(2)]
    pub is_closed: bool,
}

impl Record for Invitation {
    type Key = InvitationKey;

    fn key(&self) -> InvitationKey {
        self.spec.key
    }
}

impl Invitation {
    /// Returns whether it can be accepted. It lasts no longer than the permission that made it.
    pub fn is_open(&self, state: &State) -> bool {
        let (scope, _) = self.spec.key;
        let is_admin = |id| {
            let role = state
                .principals
                .get(&id)
                .and_then(|principal| principal.permissions_at(state, scope));
            role == Some(AccessRole::Admin) && !person::is_removed_by_provider(state, id)
        };
        !self.is_closed
            && state.time < self.expires_at
            && self.spec.sender.is_none_or(is_admin)
            && self
                .spec
                .made_with
                .is_none_or(|id| state.access_keys.get(&id).is_some())
    }
}

/// Returns the invitations of a project, or of the cluster for `None`.
pub fn of_scope(state: &State, scope: Option<ProjectId>) -> impl Iterator<Item = &Invitation> {
    state
        .invitations
        .range_from((scope, 0))
        .take_while(move |invitation| {
            let (invited_to, _) = invitation.spec.key;
            invited_to == scope
        })
}

/// Returns the invitation if it can still be accepted.
pub fn open(state: &State, key: InvitationKey) -> Option<&Invitation> {
    state
        .invitations
        .get(&key)
        .filter(|invitation| invitation.is_open(state))
}

pub(crate) fn invite(state: &mut State, command: &Invite) -> Result<Outcome, Refusal> {
    let (scope, id) = command.key;
    let now = state.time;
    if let Some(project) = scope {
        project::find(state, project)?;
    }
    principal::check_legal(Some(command.role), scope)?;
    let others = Vec::from_iter(of_scope(state, scope).cloned());
    let count = others
        .iter()
        .filter(|invitation| now < invitation.expires_at)
        .count();
    resource::check_room("invitations in 7 days", count, INVITATIONS_PER_PROJECT_MAX)?;
    if state.invitations.get(&command.key).is_some() {
        return Err(Refusal::IdTaken(id.to_string()));
    }
    if let Some(parent) = scope.and_then(|project| child::parent_of(state, project)) {
        child::parent::check_invitations(state, parent, 1)?;
        child::parent::count_invitation(state, parent);
    }
    for other in others {
        if other.expires_at <= now {
            state.invitations.remove(&other.key());
        } else if other.spec.email == command.email {
            state
                .invitations
                .update(&other.key(), |invitation| invitation.is_closed = true);
        }
    }
    let days = if command.email.is_empty() {
        ANY_ADDRESS_LIFETIME_DAYS
    } else {
        LIFETIME_DAYS
    };
    state.invitations.put(Invitation {
        spec: command.clone(),
        expires_at: TimestampMs(now.0.saturating_add(days * DAY_MS)),
        is_closed: false,
    });
    if command.is_mailed {
        mail::queue(state, scope, Topic::Invitation(id));
    }
    Ok(Outcome::Made(id))
}

pub(crate) fn close(state: &mut State, key: InvitationKey) -> Result<Outcome, Refusal> {
    match state
        .invitations
        .update(&key, |invitation| invitation.is_closed = true)
    {
        true => Ok(Outcome::Done),
        false => Err(Refusal::LinkInvalid),
    }
}

/// Closes the sender's lapsed invitations. Call it first, or a new role would revive them.
pub(crate) fn close_lapsed(state: &mut State, sender: PrincipalId) {
    close_sent_by(state, sender, |state, invitation| {
        !invitation.is_open(state)
    });
}

pub(crate) fn close_sent_by(
    state: &mut State,
    sender: PrincipalId,
    must_close: impl Fn(&State, &Invitation) -> bool,
) {
    let sent = state
        .invitations
        .iter()
        .filter(|invitation| invitation.spec.sender == Some(sender) && !invitation.is_closed);
    let keys: Vec<_> = sent
        .filter(|invitation| must_close(state, invitation))
        .map(Invitation::key)
        .collect();
    for key in keys {
        state
            .invitations
            .update(&key, |invitation| invitation.is_closed = true);
    }
}

pub(crate) fn forget_project(state: &mut State, project: ProjectId) {
    for key in Vec::from_iter(of_scope(state, Some(project)).map(Invitation::key)) {
        state.invitations.remove(&key);
    }
}

pub(crate) fn note_invite(_: &State, command: &Invite) -> Note {
    let (scope, _) = command.key;
    Note::new("principal.invite", Kind::Principal, "", &command.email)
        .in_project(scope)
        .detail(command.role.word())
}

pub(crate) fn note_cancel(state: &State, key: InvitationKey) -> Option<Note> {
    let (scope, _) = key;
    let email = &state.invitations.get(&key)?.spec.email;
    Some(Note::new("principal.uninvite", Kind::Principal, "", email).in_project(scope))
}
