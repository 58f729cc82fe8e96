//! The leader's steps in a rotation of the CA or of the cluster secret.

use nube_state::billing::archive;
use nube_state::cluster::ca::{self, Stage};
use nube_state::cluster::event::Event;
use nube_state::cluster::secret::{self, Generation};
use nube_state::compute::instance::keys::RevokeSshKey;
use nube_state::identity::ssh_key;
use nube_state::{Command, State, codec};
use nube_types::ProjectId;
use nube_types::limits::TICK_MS;
use nube_types::ssh::marker;

use super::{leading_term, propose};
use crate::auth::secret::Secret;
use crate::context::{Context, SharedContext, keys};

pub async fn run(context: SharedContext) {
    loop {
        tokio::time::sleep(std::time::Duration::from_millis(TICK_MS)).await;
        let Some(term) = leading_term(&context) else {
            continue;
        };
        let state = context.views.now();
        let mut commands =
            Vec::from_iter(next_ca_step(&context, &state).await.map(Command::ChangeCa));
        if let Some(leak) = state
            .secret_generations
            .iter()
            .find(|generation| generation.awaits_ssh_keys)
        {
            commands.extend(revocations(&context, &state, leak).await);
            commands.push(Command::ChangeSecret(secret::ChangeSecret::ConfirmSshKeys(
                leak.number,
            )));
        }
        for command in commands {
            // A failure is logged, and the next round begins again.
            if propose(&context, term, command).await.is_err() {
                break;
            }
        }
    }
}

async fn next_ca_step(context: &Context, state: &State) -> Option<ca::ChangeCa> {
    let rotation = ca::unfinished(state)?;
    if rotation.stage == Stage::Controllers {
        let answers = keys::check(context, &keys::member_ids(state), rotation.new_ca).await;
        let are_ready = answers
            .iter()
            .all(|(_, answer)| answer.is_some_and(|answer| answer.is_in_use));
        return are_ready.then_some(ca::ChangeCa::ConfirmControllers(rotation.new_ca));
    }
    let is_due = rotation.is_after_leak
        || state.time >= rotation.deadline()
            && nube_state::cluster::clock::unconfirmed_since(state).is_none();
    let is_ready = || !ca::awaits_new_secret(state) && ca::dependent_hosts(state).next().is_none();
    (is_due && is_ready()).then_some(ca::ChangeCa::Finish { force: false })
}

/// Finds the generated SSH keys as a thief would: from the request IDs in the audit log.
async fn revocations(context: &Context, state: &State, leak: &Generation) -> Vec<Command> {
    let secret = context.secret();
    let earlier = state
        .secret_generations
        .iter()
        .filter(|generation| generation.number < leak.number);
    let ids = earlier.map(|generation| Some(generation.id)).chain([None]);
    let stolen = Vec::from_iter(ids.map(|id| secret.generation(id)));
    let derive = |event: &Event| derivable_key(&stolen, event);

    let mut derivable = Vec::from_iter(state.events.iter().filter_map(derive));
    for file in Vec::from_iter(archive::events(state).map(|archived| archived.file.clone())) {
        let bytes = crate::archive::read(context, &file).await;
        match bytes
            .ok()
            .and_then(|bytes| codec::decode_archive(&bytes).ok())
        {
            Some(contents) => derivable.extend(contents.events.iter().filter_map(derive)),
            // The check of stored files reports it, and it must not keep the other keys valid.
            None => {
                tracing::error!("generated SSH keys in a damaged archive of events are not revoked")
            }
        }
    }
    derivable.retain(|key| is_in_use(state, key.project, &key.public_key));
    derivable.into_iter().map(Command::RevokeSshKey).collect()
}

/// Returns the revocation of the key that the event has registered, if one of these secrets has
/// generated that key.
fn derivable_key(secrets: &[Secret], event: &Event) -> Option<RevokeSshKey> {
    if event.action != "ssh_key.import" {
        return None;
    }
    let (id, request) = (event.id.parse().ok()?, event.request?);
    let mut keys = secrets
        .iter()
        .map(|secret| secret.generated_public_key(id, request));
    let key = keys.find(|key| key.fingerprint(Default::default()).to_string() == event.detail)?;
    Some(RevokeSshKey {
        project: event.project?,
        id,
        public_key: key.to_openssh().ok()?,
        fingerprint: event.detail.clone(),
    })
}

/// A project remembers only a limited number of revoked keys, so unused ones must not fill that list.
fn is_in_use(state: &State, project: ProjectId, public_key: &str) -> bool {
    let registered = ssh_key::of_project(state, project).map(|key| &key.public_key);
    let instances = state.instances_of(project, None);
    let installed = instances.flat_map(|instance| &instance.authorized_keys);
    registered
        .chain(installed)
        .any(|key| marker(key) == marker(public_key))
}
