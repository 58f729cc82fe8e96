//! The event service: lists audit and lifecycle events.

use nube_proto::v1;
use nube_proto::v1::event_service_server::EventService;
use nube_state::billing::archive;
use nube_state::{Event, State};
use nube_types::ProjectId;
use tonic::{Request, Status};

use crate::archive::{Reader, with_reader};
use crate::auth;
use crate::auth::Caller;
use crate::context::SharedContext;
use crate::wire::{Reply, convert, field, status};

pub struct Service {
    pub context: SharedContext,
}

const ACTOR_BYTES_MAX: usize = 128;
/// Archive files that one call searches.
const FILES_PER_PAGE: usize = 16;

/// Resolves the name of a live instance to its id. Any other reference is matched against the id or
/// name in the event.
fn wanted_id(state: &State, project: ProjectId, reference: &str) -> String {
    let living = nube_state::compute::instance::by_name(state, project, reference);
    living.map_or_else(|| reference.to_owned(), |instance| instance.id.to_string())
}

fn matches(message: &v1::ListEventsRequest, id: &str, event: &Event) -> bool {
    let matches_id = event.id == id;
    // Names are compared only if the reference was not resolved to the id of a live instance.
    let matches_name = id == message.resource && event.name == message.resource;
    let matches_resource = message.resource.is_empty() || matches_id || matches_name;
    let matches_actor = message.actor.is_empty() || event.actor == message.actor;
    matches_resource && matches_actor
}

/// Returns the actor that a person's e-mail address stands for, if the caller may see the address.
fn actor_with_email(state: &State, caller: &Caller, email: &str) -> Option<String> {
    if !email.contains('@') {
        return None;
    }
    let principal = state.principals.iter().find(|principal| {
        convert::visible_email(state, principal, Some(caller.project), caller.sees_hosts())
            == Some(email)
    })?;
    Some(format!("user/{}", principal.name))
}

/// Parses `REVISION.ORDINAL`, the position of the oldest event on the previous page.
fn parse_token(token: &str) -> Result<Option<(u64, u32)>, Status> {
    if token.is_empty() {
        return Ok(None);
    }
    let parts = token.split_once('.');
    let parsed = parts.and_then(|(index, n)| Some((index.parse().ok()?, n.parse().ok()?)));
    parsed
        .map(Some)
        .ok_or_else(|| status::invalid("page_token", "a token from the previous page"))
}

/// At most `size` events before a position, newest first, from memory and then from the archive.
fn page(
    reader: &Reader<'_>,
    caller: &Caller,
    only_project: Option<ProjectId>,
    message: &v1::ListEventsRequest,
    (size, before): (usize, Option<(u64, u32)>),
) -> Result<v1::ListEventsResponse, Status> {
    let state = reader.state;
    let id = wanted_id(state, caller.project, &message.resource);
    let is_before = |position| before.is_none_or(|before| position < before);
    let is_wanted = |event: &&Event| {
        is_before((event.index, event.ordinal))
            && only_project.is_none_or(|project| event.project == Some(project))
            && matches(message, &id, event)
    };
    // One more than a page shows that another page follows.
    let live = state.events.iter().rev().filter(is_wanted);
    let mut events: Vec<Event> = live.take(size + 1).cloned().collect();
    let files: Vec<_> = archive::events(state)
        .filter(|file| file.first_event.is_some_and(is_before))
        .filter(|file| only_project.is_none_or(|project| file.has(project)))
        .take(FILES_PER_PAGE + 1)
        .collect();
    let mut next_position = None;
    for file in files.iter().take(FILES_PER_PAGE) {
        if events.len() > size {
            break;
        }
        let archived = reader.contents(file)?.events;
        events.extend(archived.iter().rev().filter(is_wanted).cloned());
        // If unsearched files remain, the next page starts before this file's first event.
        next_position = file.first_event.filter(|_| files.len() > FILES_PER_PAGE);
    }
    if events.len() > size {
        events.truncate(size);
        next_position = events.last().map(|event| (event.index, event.ordinal));
    }
    let next_page_token = next_position.map(|(index, ordinal)| format!("{index}.{ordinal}"));
    Ok(v1::ListEventsResponse {
        events: events
            .iter()
            .map(|event| convert::event(state, event, caller.sees_hosts()))
            .collect(),
        next_page_token: next_page_token.unwrap_or_default(),
        revision: state.index,
        oldest_revision: nube_state::cluster::event::oldest(state, only_project),
    })
}

#[tonic::async_trait]
impl EventService for Service {
    async fn list_events(
        &self,
        request: Request<v1::ListEventsRequest>,
    ) -> Reply<v1::ListEventsResponse> {
        let (caller, mut message) = auth::take(request)?;
        let size = field::page_size(message.page_size)?;
        let before = parse_token(&message.page_token)?;
        field::printable("actor", &message.actor, ACTOR_BYTES_MAX)?;
        field::printable("resource", &message.resource, ACTOR_BYTES_MAX)?;
        let only_project = caller.scope(message.all_projects)?;
        let state = self.context.read().await?;
        if let Some(actor) = actor_with_email(&state, &caller, &message.actor) {
            message.actor = actor;
        }
        let reading_caller = caller.clone();
        let work = move |reader: &mut Reader<'_>| {
            page(
                reader,
                &reading_caller,
                only_project,
                &message,
                (size, before),
            )
        };
        with_reader(&self.context, &caller, state, work).await
    }
}
