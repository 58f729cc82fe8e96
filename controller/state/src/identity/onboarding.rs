//! Creates a project, its first user and that user's access key in one entry.

use minicbor::{Decode, Encode};
use nube_types::AccessKeyId;

use crate::cluster::event::Note;
use crate::command::{CreateAccessKey, CreatePrincipal, CreateProject, SetRole};
use crate::identity::{access_key, principal, project};
use crate::{AccessRole, Outcome, Refusal, State};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct OnboardProject {
    #[n(0)]
    pub project: CreateProject,
    /// Becomes the project's admin.
    #[n(1)]
    pub user: CreatePrincipal,
    /// The proposer generates the id.
    #[n(2)]
    pub key: AccessKeyId,
    /// See [`CreateAccessKey`].
    #[cbor(n(3), with = "minicbor::bytes")]
    pub secret_hash: [u8; 32],
    #[n(4)]
    pub ttl_ms: Option<u64>,
    #[n(5)]
    pub made_with: Option<AccessKeyId>,
}

pub(crate) fn onboard(state: &mut State, command: &OnboardProject) -> Result<Outcome, Refusal> {
    let principal = command.user.id;
    let project = Some(command.project.id);
    let role = SetRole {
        principal,
        project,
        role: Some(AccessRole::Admin),
    };
    let key = CreateAccessKey {
        id: command.key,
        principal,
        project,
        role: AccessRole::Admin,
        secret_hash: command.secret_hash,
        ttl_ms: command.ttl_ms,
        made_with: command.made_with,
    };
    state.atomically(|state| {
        project::create(state, &command.project)?;
        principal::create(state, &command.user)?;
        principal::set_role(state, &role)?;
        let outcome = access_key::create(state, &key)?;
        let notes = [
            principal::note_create(state, &command.user),
            principal::note_role(state, &role),
            access_key::note_create(state, &key),
        ];
        state.notes.extend(notes);
        Ok(outcome)
    })
}

pub(crate) fn note(state: &State, command: &OnboardProject) -> Note {
    project::command::note_create(state, &command.project)
}
