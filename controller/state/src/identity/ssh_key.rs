//! Registered SSH public keys. The API has parsed the keys already. This file makes
//! sure that names, and by default fingerprints, are unique in a project, and limits the
//! number of keys.

use minicbor::{Decode, Encode};
use nube_types::limits::SSH_KEYS_PER_PROJECT_MAX;
use nube_types::{Name, PrincipalId, ProjectId, SshKeyId, TimestampMs};

use crate::cluster::event::Note;
use crate::identity::project;
use crate::outcome::{Outcome, Refusal};
use crate::resource::owned_resource;
use crate::state::State;
use crate::{Kind, resource};

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct SshKey {
    #[n(0)]
    pub id: SshKeyId,
    #[n(1)]
    pub project: ProjectId,
    /// The name is unique in the project.
    #[n(2)]
    pub name: Name,
    /// The key in OpenSSH form, without options.
    #[n(3)]
    pub public_key: String,
    /// For example `SHA256:…`.
    #[n(4)]
    pub fingerprint: String,
    /// For example `ssh-ed25519`.
    #[n(5)]
    pub algorithm: String,
    #[n(6)]
    pub created_at: TimestampMs,
    /// Log index of the last change.
    #[n(7)]
    pub revision: u64,
    /// In a child project, the key is revoked when this principal's access ends.
    #[n(8)]
    pub added_by: Option<PrincipalId>,
}

owned_resource!(SshKey, SshKeyId);

/// A project's keys in id order.
pub fn of_project(state: &State, project: ProjectId) -> impl Iterator<Item = &SshKey> {
    state
        .ssh_keys
        .iter()
        .filter(move |key| key.project == project)
}

pub(crate) fn import(state: &mut State, command: &ImportSshKey) -> Result<Outcome, Refusal> {
    resource::check_id::<SshKey>(state, &command.id)?;
    resource::check_name(of_project(state, command.project), &command.name)?;
    let mut count = 0;
    for key in of_project(state, command.project) {
        if key.fingerprint == command.fingerprint && !command.allow_duplicate {
            return Err(Refusal::DuplicateSshKey {
                name: key.name.clone(),
                fingerprint: key.fingerprint.clone(),
            });
        }
        count += 1;
    }
    resource::check_room("ssh keys per project", count, SSH_KEYS_PER_PROJECT_MAX)?;
    let project = command.project;
    project::check_one_more(state, project, "ssh_keys", count as u64, |quota| {
        quota.ssh_keys
    })?;
    state.ssh_keys.put(SshKey {
        id: command.id,
        project: command.project,
        name: command.name.clone(),
        public_key: command.public_key.clone(),
        fingerprint: command.fingerprint.clone(),
        algorithm: command.algorithm.clone(),
        created_at: state.time,
        revision: state.index,
        added_by: command.added_by,
    });
    crate::compute::instance::keys::reinstate(state, project, &command.public_key);
    Ok(Outcome::SshKey(command.id))
}

pub(crate) fn delete(
    state: &mut State,
    project: ProjectId,
    id: SshKeyId,
) -> Result<Outcome, Refusal> {
    resource::owned::<SshKey>(state, project, &id)?;
    forget(state, id);
    Ok(Outcome::Done)
}

pub(crate) fn forget(state: &mut State, id: SshKeyId) {
    state.ssh_keys.remove(&id);
    crate::label::forget(state, Kind::SshKey, id.0);
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ImportSshKey {
    #[n(0)]
    pub project: ProjectId,
    /// The proposer generates the id.
    #[n(1)]
    pub id: SshKeyId,
    /// The name is unique in the project.
    #[n(2)]
    pub name: Name,
    /// OpenSSH form without options.
    #[n(3)]
    pub public_key: String,
    /// For example `SHA256:…`.
    #[n(4)]
    pub fingerprint: String,
    /// For example `ssh-ed25519`.
    #[n(5)]
    pub algorithm: String,
    /// The same key may be registered under another name.
    #[cbor(n(6), skip_if = "std::ops::Not::not")]
    pub allow_duplicate: bool,
    /// See [`SshKey::added_by`].
    #[n(7)]
    pub added_by: Option<PrincipalId>,
}

pub(crate) fn note_import(_: &State, command: &ImportSshKey) -> Note {
    Note::new("ssh_key.import", Kind::SshKey, command.id, &command.name)
        .in_project(command.project)
        .detail(&command.fingerprint)
}

pub(crate) fn note_delete(state: &State, project: ProjectId, id: SshKeyId) -> Note {
    Note::about::<SshKey>("ssh_key.delete", state, &id).in_project(project)
}
