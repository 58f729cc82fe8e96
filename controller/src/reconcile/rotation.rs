//! The leader's steps in a rotation of the CA or of the cluster secret.

use std::time::Duration;

use bytes::Bytes;
use nube_state::billing::archive;
use nube_state::cluster::ca::{self, Stage};
use nube_state::cluster::event::Event;
use nube_state::cluster::secret::{self, Generation};
use nube_state::compute::instance::keys::RevokeSshKey;
use nube_state::identity::ssh_key;
use nube_state::storage::damage;
use nube_state::{Blob, Command, State, codec};
use nube_types::ProjectId;
use nube_types::limits::TICK_MS;
use nube_types::ssh::marker;
use tonic::Status;

use super::{leading_term, propose};
use crate::auth::secret::Secret;
use crate::context::{Context, SharedContext, keys};
use crate::loops;

/// Each search reads all archived events, so one that has failed is not repeated at every tick.
const SEARCH_AGAIN_AFTER: Duration = Duration::from_secs(5);

/// The result of a search for the SSH keys that a thief can derive.
struct Search {
    revocations: Vec<Command>,
    /// Why an archive file was not read, although a later round may succeed.
    failure: Option<String>,
}

pub async fn run(context: SharedContext) {
    loop {
        tokio::time::sleep(Duration::from_millis(TICK_MS)).await;
        let Some(term) = leading_term(&context) else {
            continue;
        };
        let state = context.views.now();
        let mut commands =
            Vec::from_iter(next_ca_step(&context, &state).await.map(Command::ChangeCa));
        let mut failure = None;
        if let Some(leak) = leak_to_search(&state) {
            let search = search_keys(&context, &state, leak).await;
            commands.extend(search.revocations);
            failure = search.failure;
            // Nothing searches again after the confirmation.
            if failure.is_none() {
                let confirm = secret::ChangeSecret::ConfirmSshKeys(leak.number);
                commands.push(Command::ChangeSecret(confirm));
            }
        }
        for command in commands {
            // A failure is logged, and the next round begins again.
            if propose(&context, term, command).await.is_err() {
                break;
            }
        }
        if let Some(cause) = failure {
            let problem = format!("some generated SSH keys may not be revoked yet: {cause}");
            tracing::warn!("{problem}");
            loops::report(Err::<(), _>(problem));
            tokio::time::sleep(SEARCH_AGAIN_AFTER).await;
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

/// Returns the newest leak whose SSH keys are not all revoked yet. Its search covers the earlier leaks
/// too, so an unreadable archive file does not keep the keys of a later leak valid.
fn leak_to_search(state: &State) -> Option<&Generation> {
    let mut newest_first = state.secret_generations.iter().rev();
    newest_first.find(|generation| generation.awaits_ssh_keys)
}

/// Finds the generated SSH keys as a thief would: from the request IDs in the audit log.
async fn search_keys(context: &Context, state: &State, leak: &Generation) -> Search {
    let secret = context.secret();
    let earlier = state
        .secret_generations
        .iter()
        .filter(|generation| generation.number < leak.number);
    let ids = earlier.map(|generation| Some(generation.id)).chain([None]);
    let stolen = Vec::from_iter(ids.map(|id| secret.generation(id)));
    let derive = |event: &Event| derivable_key(&stolen, event);

    let mut derivable = Vec::from_iter(state.events.iter().filter_map(derive));
    let mut failure = None;
    for file in Vec::from_iter(archive::events(state).map(|archived| archived.file.clone())) {
        let read = crate::archive::read(context, &file).await;
        match archived_events(state, &file, read) {
            Ok(events) => derivable.extend(events.iter().filter_map(derive)),
            Err(cause) => failure = Some(cause),
        }
    }
    derivable.retain(|key| is_in_use(state, key.project, &key.public_key));
    Search {
        revocations: derivable.into_iter().map(Command::RevokeSshKey).collect(),
        failure,
    }
}

/// Returns the events in an archive file. An unread file counts as empty only if the check of
/// stored files has marked it as damaged, because any other failure may be temporary.
fn archived_events(
    state: &State,
    file: &Blob,
    read: Result<Bytes, Status>,
) -> Result<Vec<Event>, String> {
    match read {
        Ok(bytes) => codec::decode_archive(&bytes)
            .map(|contents| contents.events)
            .map_err(|error| format!("an archive file cannot be decoded: {error}")),
        Err(_) if damage::is_marked(state, file) => {
            tracing::error!("generated SSH keys in a damaged archive of events are not revoked");
            Ok(Vec::new())
        }
        Err(status) => Err(status.message().to_owned()),
    }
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

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn an_unfinished_search_does_not_hold_up_that_of_a_later_leak() {
        let mut state = State::default();
        let since = state.time;
        for (number, is_after_leak) in [(2, true), (3, true), (4, false)] {
            state.secret_generations.put(Generation {
                number,
                id: secret::GenerationId(u64::from(number)),
                since,
                is_after_leak,
                awaits_ssh_keys: is_after_leak,
            });
        }
        assert_eq!(leak_to_search(&state).map(|leak| leak.number), Some(3));
    }

    #[test]
    fn an_unread_archive_holds_back_the_confirmation_until_it_is_marked_as_damaged() {
        let mut state = State::default();
        let file = crate::archive::blob_of(b"events");
        let count_events = |state: &State| {
            let read = Err(Status::unavailable("no answer"));
            archived_events(state, &file, read).map(|events| events.len())
        };
        assert_eq!(count_events(&state), Err("no answer".to_owned()));

        let since = state.time;
        state.damaged_files.put(damage::DamagedFile {
            file: file.clone(),
            since,
        });
        assert_eq!(count_events(&state), Ok(0));
    }
}
