//! The generations of the cluster secret. The state only names them, and the secrets are in a file on
//! each controller. The first generation has no record, and `None` stands for it.

use minicbor::{Decode, Encode};
use nube_types::TimestampMs;

use crate::cluster::ca::{self, Stage};
use crate::cluster::event::Note;
use crate::identity::{access_key, person};
use crate::site::mail::{self, Topic};
use crate::table::Record;
use crate::{Kind, Outcome, Refusal, State};

/// A number that is derived from a secret, and reveals nothing about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(transparent)]
pub struct GenerationId(#[n(0)] pub u64);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Generation {
    /// The first generation counts as 1, so records begin with 2.
    #[n(0)]
    pub number: u32,
    #[n(1)]
    pub id: GenerationId,
    /// What is created after this time uses it.
    #[n(2)]
    pub since: TimestampMs,
    /// All earlier generations count as stolen.
    #[n(3)]
    pub is_after_leak: bool,
    /// The leader has yet to revoke the SSH keys that those generations have generated.
    #[n(4)]
    pub awaits_ssh_keys: bool,
}

impl Record for Generation {
    type Key = u32;

    fn key(&self) -> u32 {
        self.number
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum ChangeSecret {
    #[n(0)]
    Rotate {
        #[n(0)]
        id: GenerationId,
        #[n(1)]
        is_after_leak: bool,
        /// The generation before it in the file that the operator has saved.
        #[n(2)]
        previous: Option<GenerationId>,
        /// The controllers that have the new secret.
        #[n(3)]
        members: Vec<u64>,
    },
    /// The SSH keys from before the generation with this number are revoked.
    #[n(1)]
    ConfirmSshKeys(#[n(0)] u32),
}

pub fn current(state: &State) -> Option<GenerationId> {
    let newest = state.secret_generations.iter().next_back();
    newest.map(|generation| generation.id)
}

pub fn last_leak(state: &State) -> Option<&Generation> {
    let mut newest_first = state.secret_generations.iter().rev();
    newest_first.find(|generation| generation.is_after_leak)
}

pub(crate) fn change(state: &mut State, change: ChangeSecret) -> Result<Outcome, Refusal> {
    match change {
        ChangeSecret::Rotate { id, .. } if current(state) == Some(id) => {}
        ChangeSecret::Rotate {
            id,
            is_after_leak,
            previous,
            members,
        } => {
            ca::check_members(state, &members)?;
            check_rotation(state, id, previous)?;
            begin_generation(state, id, is_after_leak);
        }
        ChangeSecret::ConfirmSshKeys(number) => {
            let generation = state.secret_generations.get(&number);
            if generation.is_some_and(|generation| generation.awaits_ssh_keys) {
                let confirm = |generation: &mut Generation| generation.awaits_ssh_keys = false;
                state.secret_generations.update(&number, confirm);
                announce_leak(state);
            }
        }
    }
    Ok(Outcome::Done)
}

/// Refuses unless the generation is new, and follows the current one.
pub fn check_rotation(
    state: &State,
    id: GenerationId,
    previous: Option<GenerationId>,
) -> Result<(), Refusal> {
    // Until then, the thief could pose as a controller and receive the new secret.
    let trusts_leaked_ca = ca::unfinished(state)
        .is_some_and(|rotation| rotation.is_after_leak && rotation.stage == Stage::Controllers);
    if trusts_leaked_ca {
        return Err(ca::controllers_pending());
    }
    let was_used = state.secret_generations.iter().any(|used| used.id == id);
    if was_used || previous != current(state) {
        return Err(ca::refusal(
            "the cluster secret was replaced after this file was made; name a file that does not \
             exist yet",
        ));
    }
    Ok(())
}

/// Makes a generation the current one. A restore calls this for those that are newer than its backup,
/// so that a stolen secret does not return to use.
pub fn begin_generation(state: &mut State, id: GenerationId, is_after_leak: bool) {
    let newest = state.secret_generations.iter().next_back();
    state.secret_generations.put(Generation {
        number: newest.map_or(1, |generation| generation.number) + 1,
        id,
        since: state.time,
        is_after_leak,
        awaits_ssh_keys: is_after_leak,
    });
    if is_after_leak {
        revoke_credentials(state);
    }
}

/// Revokes the credentials that a thief can derive from the secret and the state.
fn revoke_credentials(state: &mut State) {
    access_key::forget_all(state);
    for hash in Vec::from_iter(state.join_tokens.iter().map(Record::key)) {
        state.join_tokens.remove(&hash);
    }
    for code in Vec::from_iter(state.approvals.iter().map(Record::key)) {
        state.approvals.remove(&code);
    }
    for id in Vec::from_iter(state.people.iter().map(Record::key)) {
        state.people.update(&id, |person: &mut person::Person| {
            person.logins.clear();
            person.totp = None;
            person.reset = None;
        });
    }
}

/// Tells everyone what to renew. This is a step of its own, because a restore cannot record events.
fn announce_leak(state: &mut State) {
    mail::queue(state, None, Topic::SecretLeaked);
    for project in Vec::from_iter(state.projects.iter().map(Record::key)) {
        mail::queue(state, Some(project), Topic::SecretLeaked);
        let note = Note::new("project.secrets_leaked", Kind::Project, project, "");
        let detail = "access keys, logins, one-time codes and generated SSH keys were revoked";
        state.notes.push(note.in_project(project).detail(detail));
    }
}

pub(crate) fn note(_: &State, change: ChangeSecret) -> Option<Note> {
    let ChangeSecret::Rotate { is_after_leak, .. } = change else {
        return None;
    };
    let detail = if is_after_leak { "after a leak" } else { "" };
    Some(Note::new("secret.rotate", Kind::Member, "", "").detail(detail))
}
