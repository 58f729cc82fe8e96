//! The label service, for all kinds of resources.

use nube_proto::v1;
use nube_proto::v1::label_service_server::LabelService;
use nube_state::command::SetLabels;
use nube_state::{AccessRole, Command, Kind, Outcome, State, label};
use nube_types::limits::{LABEL_KEY_CHARS_MAX, LABELS_MAX};
use nube_types::{BackupId, GatewayId, RouteTableId, SecurityRuleId};
use tonic::{Request, Response, Status};

use super::mutate::{self, mutate};
use super::resolve;
use crate::auth::{self, Caller};
use crate::context::SharedContext;
use crate::wire::{Reply, field, status};

pub struct Service {
    pub context: SharedContext,
}

pub(super) fn kind(word: &str) -> Result<Kind, Status> {
    let kind = Kind::LABELED.into_iter().find(|kind| kind.word() == word);
    kind.ok_or_else(|| {
        status::invalid(
            "kind",
            format!("one of {}", Kind::LABELED.map(Kind::word).join(", ")),
        )
    })
}

/// Resolves a reference to a resource of this kind, and returns its id as a plain number.
fn find(state: &State, caller: &Caller, kind: Kind, reference: &str) -> Result<u64, Status> {
    let project = caller.project;
    Ok(match kind {
        Kind::Instance | Kind::RootDisk | Kind::Port => {
            resolve::instance(state, project, reference)?.id.0
        }
        Kind::SecurityRule => resolve::id::<SecurityRuleId>(kind, reference)?.0,
        Kind::ExposedPort => resolve::id::<nube_types::ExposedPortId>(kind, reference)?.0,
        Kind::PublishedName => {
            super::network::published_name::resolve(state, project, reference)?
                .id
                .0
        }
        Kind::Gateway => resolve::id::<GatewayId>(kind, reference)?.0,
        Kind::RouteTable => resolve::id::<RouteTableId>(kind, reference)?.0,
        // The backup may not be finished yet, so its ID is not looked up.
        Kind::Backup if let Ok(id) = reference.parse::<BackupId>() => id.0,
        Kind::Image => resolve::own_image(state, project, reference)?.id.0,
        Kind::Network | Kind::NetworkAcl => resolve::named_network(state, project, reference)?.id.0,
        Kind::Subnet => {
            let (network, subnet) = reference.split_once('/').unwrap_or(("", reference));
            let (_, subnet) = resolve::subnet(state, project, network, subnet)?;
            subnet.id.0
        }
        Kind::SecurityGroup => {
            resolve::security_group(state, project, "resource", reference)?
                .id
                .0
        }
        Kind::Address => {
            resolve::address(state, project, "resource", reference)?
                .id
                .0
        }
        Kind::Project => resolve::project_of(state, caller, reference)?.id.0,
        _ => {
            resolve::required(kind.word(), reference)?;
            let access = label::Access::for_kind(kind);
            let id = access.and_then(|access| (access.resolve)(state, project, reference));
            id.ok_or_else(|| status::not_found(kind, reference))?
        }
    })
}

/// Returns the project that owns a resource. A project owns itself, and need not be the caller's.
fn owner(caller: &Caller, kind: Kind, id: u64) -> nube_types::ProjectId {
    match kind {
        Kind::Project => nube_types::ProjectId(id),
        _ => caller.project,
    }
}

fn show(state: &State, caller: &Caller, kind: Kind, id: u64) -> Reply<v1::ResourceLabels> {
    let target = label::find(state, owner(caller, kind, id), kind, id);
    let target = target.map_err(|refusal| status::from_refusal(&refusal))?;
    Ok(Response::new(v1::ResourceLabels {
        kind: kind.word().to_owned(),
        id: target.id,
        labels: label::labels_of(state, kind, id).clone(),
        revision: target.revision,
    }))
}

fn check_removals(request: &v1::SetLabelsRequest) -> Result<(), Status> {
    let is_long = |key: &String| key.chars().nth(LABEL_KEY_CHARS_MAX).is_some();
    let is_key = |key: &String| !is_long(key) && !key.contains(char::is_control);
    if request.remove.len() > LABELS_MAX || !request.remove.iter().all(is_key) {
        let rule = format!(
            "at most {LABELS_MAX} keys of {LABEL_KEY_CHARS_MAX} characters, without control characters"
        );
        return Err(status::invalid("remove", rule));
    }
    match request
        .remove
        .iter()
        .find(|key| request.labels.contains_key(*key))
    {
        Some(key) => Err(status::invalid(
            "remove",
            format!("`{key}` is both set and removed"),
        )),
        None => Ok(()),
    }
}

#[tonic::async_trait]
impl LabelService for Service {
    async fn set_labels(
        &self,
        request: Request<v1::SetLabelsRequest>,
    ) -> Reply<v1::ResourceLabels> {
        let (permit, change) = mutate::take(request)?;
        let kind = kind(&change.kind)?;
        if kind == Kind::Project && permit.project_role != Some(AccessRole::Admin) {
            return Err(status::forbidden(
                "a project's labels need role `admin` in the project",
            ));
        }
        let labels = field::labels("labels", &change.labels)?;
        check_removals(&change)?;
        let set = |state: &State| {
            let id = find(state, &permit, kind, &change.resource)?;
            Ok(Command::SetLabels(SetLabels {
                project: owner(&permit, kind, id),
                kind,
                id,
                set: labels.clone(),
                remove: change.remove.clone(),
                if_revision: (change.if_revision != 0).then_some(change.if_revision),
            }))
        };
        let done = mutate(&self.context, &change, &permit, set).await?;
        let Outcome::Made(id) = done.outcome else {
            return Err(status::fault(
                "setting labels",
                &format!("{:?}", done.outcome),
            ));
        };
        show(&done.state, &permit, kind, id)
    }

    async fn get_labels(
        &self,
        request: Request<v1::GetLabelsRequest>,
    ) -> Reply<v1::ResourceLabels> {
        let (caller, message) = auth::take(request)?;
        let kind = kind(&message.kind)?;
        let state = self.context.read().await?;
        show(
            &state,
            &caller,
            kind,
            find(&state, &caller, kind, &message.resource)?,
        )
    }
}
