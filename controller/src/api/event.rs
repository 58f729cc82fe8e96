//! The event service: lists audit and lifecycle events.

use nube_proto::v1;
use nube_proto::v1::event_service_server::EventService;
use nube_state::{Event, State};
use nube_types::ProjectId;
use tonic::{Request, Response, Status};

use crate::auth;
use crate::auth::Caller;
use crate::context::SharedContext;
use crate::wire::{convert, field, status};

pub struct Service(pub SharedContext);

const ACTOR_BYTES_MAX: usize = 128;

/// Resolves the name of a live instance to its id. Any other reference is matched against the id or
/// name in the event.
fn wanted_id(state: &State, project: ProjectId, reference: &str) -> String {
    let living = nube_state::instance::by_name(state, project, reference);
    living.map_or_else(|| reference.to_owned(), |instance| instance.id.to_string())
}

fn matches(message: &v1::ListEventsRequest, id: &str, event: &Event) -> bool {
    let about = message.resource.is_empty()
        || event.id == id
        || id == message.resource && event.name == message.resource;
    about && (message.actor.is_empty() || event.actor == message.actor)
}

fn visible(caller: &Caller, all_projects: bool, event: &Event) -> bool {
    all_projects || event.project == Some(caller.project)
}

/// The actor names of cluster components identify hosts, so tenants see only the kind.
fn shown(caller: &Caller, event: &Event) -> v1::Event {
    convert::event(event, caller.sees_hosts())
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

#[tonic::async_trait]
impl EventService for Service {
    async fn list_events(
        &self,
        request: Request<v1::ListEventsRequest>,
    ) -> Result<Response<v1::ListEventsResponse>, Status> {
        let (caller, message) = auth::take(request)?;
        let size = field::page_size(message.page_size)?;
        let before = parse_token(&message.page_token)?;
        field::printable("actor", &message.actor, ACTOR_BYTES_MAX)?;
        field::printable("resource", &message.resource, ACTOR_BYTES_MAX)?;
        if message.all_projects && !caller.sees_hosts() {
            let text = "all_projects needs role `operator` in the cluster";
            return Err(status::forbidden(text));
        }
        let state = self.0.read().await?;
        let whose = (!message.all_projects).then_some(caller.project);
        let id = wanted_id(&state, caller.project, &message.resource);
        let mut found = state
            .events
            .iter()
            .rev()
            .skip_while(|event| before.is_some_and(|before| (event.index, event.ordinal) >= before))
            .filter(|event| visible(&caller, message.all_projects, event))
            .filter(|event| matches(&message, &id, event));
        let page: Vec<&Event> = found.by_ref().take(size).collect();
        let more = found.next().is_some();
        let last = page.last().filter(|_| more);
        let next_page_token = last.map(|event| format!("{}.{}", event.index, event.ordinal));
        Ok(Response::new(v1::ListEventsResponse {
            events: page
                .into_iter()
                .map(|event| shown(&caller, event))
                .collect(),
            next_page_token: next_page_token.unwrap_or_default(),
            revision: state.index,
            oldest_revision: nube_state::event::oldest(&state, whose),
        }))
    }
}
