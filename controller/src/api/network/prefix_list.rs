//! The service for prefix lists.

use nube_proto::v1;
use nube_proto::v1::prefix_list_service_server::PrefixListService;
use nube_state::network::prefix_list::{self, Change, Entries, PrefixList};
use nube_state::{Command, Kind, State, label};
use nube_types::limits::RULES_PER_SECURITY_GROUP_MAX;
use nube_types::{PrefixListId, ProjectId};
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, mutate};
use crate::api::resolve;
use crate::auth;
use crate::context::SharedContext;
use crate::wire::convert::prefix_list as show;
use crate::wire::{Reply, field, page, status};

pub struct Service {
    pub context: SharedContext,
}

/// Validates pairs of a range and its description. `name` is the field that errors name.
fn entries<'a>(
    name: &str,
    ranges: impl ExactSizeIterator<Item = (&'a String, &'a String)>,
) -> Result<Entries, Status> {
    if ranges.len() > RULES_PER_SECURITY_GROUP_MAX {
        return Err(status::invalid(
            name,
            format!("at most {RULES_PER_SECURITY_GROUP_MAX} ranges"),
        ));
    }
    ranges
        .map(|(range, text)| {
            Ok((
                field::prefix(name, range)?,
                field::description(name, text)?.unwrap_or_default(),
            ))
        })
        .collect()
}

fn command(
    state: &State,
    project: ProjectId,
    reference: &str,
    change: Change,
) -> Result<Command, Status> {
    let id = resolve::owned::<PrefixList>(state, project, reference)?.id;
    Ok(Command::ChangePrefixList(project, id, change))
}

#[tonic::async_trait]
impl PrefixListService for Service {
    async fn create_prefix_list(
        &self,
        request: Request<v1::CreatePrefixListRequest>,
    ) -> Reply<v1::PrefixList> {
        let (permit, change) = mutate::take(request)?;
        let entries = entries("entries", change.entries.iter())?;
        let new = Change::Create {
            name: field::name("name", &change.name)?,
            is_ipv6: change.ipv6 || entries.keys().any(|range| range.address().is_ipv6()),
            entries,
        };
        let create = |_: &State| {
            Ok(Command::ChangePrefixList(
                permit.project,
                PrefixListId(rand::random()),
                new.clone(),
            ))
        };
        let done = mutate(&self.context, &change, &permit, create).await?;
        done.show(PrefixListId(done.digits()?), show)
    }

    async fn list_prefix_lists(
        &self,
        request: Request<v1::ListPrefixListsRequest>,
    ) -> Reply<v1::ListPrefixListsResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let lists = prefix_list::of_project(&state, caller.project);
        let lists = lists
            .filter(|list| label::selects(&state, Kind::PrefixList, list.id.0, &message.labels));
        page::list(
            &message,
            &state,
            lists,
            |list| list.id,
            |list| show(&state, list),
        )
    }

    async fn update_prefix_list(
        &self,
        request: Request<v1::UpdatePrefixListRequest>,
    ) -> Reply<v1::PrefixList> {
        let (permit, change) = mutate::take(request)?;
        let new = Change::Update {
            add: entries("add", change.add.iter())?,
            // A removed range has no description, so the range itself stands in for one.
            remove: entries("remove", change.remove.iter().map(|range| (range, range)))?
                .into_keys()
                .collect(),
            if_version: Some(change.if_version).filter(|version| *version > 0),
        };
        let update =
            |state: &State| command(state, permit.project, &change.prefix_list, new.clone());
        let done = mutate(&self.context, &change, &permit, update).await?;
        done.show(PrefixListId(done.digits()?), show)
    }

    async fn delete_prefix_list(
        &self,
        request: Request<v1::DeletePrefixListRequest>,
    ) -> Reply<v1::DeletePrefixListResponse> {
        let (permit, change) = mutate::take(request)?;
        let delete =
            |state: &State| command(state, permit.project, &change.prefix_list, Change::Delete);
        mutate(&self.context, &change, &permit, delete).await?;
        Ok(Response::new(v1::DeletePrefixListResponse {}))
    }
}
