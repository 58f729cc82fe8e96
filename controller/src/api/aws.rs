//! The service for the operator's settings for AWS tools.

use std::collections::BTreeMap;

use nube_proto::v1;
use nube_proto::v1::aws_service_server::AwsService;
use nube_state::aws::{self, AwsSettings};
use nube_state::{Command, State, account};
use nube_types::label::AWS_PREFIX;
use nube_types::limits::AWS_ALIASES_MAX;
use nube_types::{Labels, ProjectId};
use tonic::{Request, Response, Status};

use super::mutate::{self, mutate};
use super::{instance_type, resolve};
use crate::context::SharedContext;
use crate::wire::{Reply, field, status};

pub struct Service {
    pub context: SharedContext,
}

type Aliases = BTreeMap<String, String>;

fn show(state: &State) -> Response<v1::AwsSettings> {
    let it = aws::of(state);
    Response::new(v1::AwsSettings {
        zones: it.zones,
        owners: it.owners,
        images: it.images,
        lists_zone_aliases: it.lists_zone_aliases,
        public_default_subnets: it.public_default_subnets,
        public_domain: it.public_domain,
    })
}

/// `target` checks an alias, and resolves what it stands for.
fn aliases(
    name: &str,
    all: &Aliases,
    target: impl Fn(&String, &String) -> Result<String, Status>,
) -> Result<Aliases, Status> {
    if all.len() > AWS_ALIASES_MAX {
        return Err(status::invalid(name, format!("at most {AWS_ALIASES_MAX}")));
    }
    let each = all.iter().map(|(alias, named)| {
        let alias = field::printable(name, alias, 255)?;
        let named = if named.is_empty() {
            String::new()
        } else {
            target(&alias, named)?
        };
        Ok((alias, named))
    });
    each.collect()
}

/// Whether a configuration may have taken the names of zones from their list.
fn zones_are_in_use(state: &State) -> bool {
    let is_from_tool = |it: &Labels| it.keys().any(|key| key.starts_with(AWS_PREFIX));
    state.subnets.iter().any(|it| it.zone.is_some())
        || state
            .instances
            .iter()
            .any(|it| it.holds_place() && is_from_tool(&it.labels))
        || state
            .labels
            .iter()
            .any(|it| it.kind.takes_zone() && is_from_tool(&it.labels))
}

fn command(state: &State, project: ProjectId, asked: &v1::AwsSettings) -> Result<Command, Status> {
    let known = instance_type::zones(state);
    let zones = aliases("zones", &asked.zones, |alias, zone| {
        field::host_name("zones", alias)?;
        if alias.len() > 1 && known.contains(alias) {
            return Err(status::invalid(
                "zones",
                format!("`{alias}` is the name of a zone; choose another"),
            ));
        }
        known
            .contains(zone)
            .then(|| zone.clone())
            .ok_or_else(|| status::not_found("zone", zone))
    })?;
    let owners = aliases("owners", &asked.owners, |alias, named| {
        if field::name("owners", alias)?.as_str() == "self" {
            return Err(status::invalid("owners", "`self` always means the caller"));
        }
        Ok(resolve::project(state, named)?.id.to_string())
    })?;
    let images = aliases("images", &asked.images, |alias, named| {
        if !alias.starts_with('/') {
            return Err(status::invalid(
                "images",
                format!("`{alias}` must be an SSM path, which starts with /"),
            ));
        }
        let image = resolve::image(state, project, named)?;
        let name = format!(
            "{}/{}",
            account::project_name(state, image.spec.project),
            image.name()
        );
        let is_exact = named.contains('@') || *named == image.id.to_string();
        Ok(if is_exact {
            format!("{name}@{}", image.spec.version)
        } else {
            name
        })
    })?;
    let domain = asked
        .public_domain
        .as_ref()
        .map(|it| it.trim().trim_matches('.').to_ascii_lowercase());
    for label in field::printable("public_domain", domain.as_deref().unwrap_or_default(), 200)?
        .split_terminator('.')
    {
        field::host_name("public_domain", label)?;
    }
    let is_first = !zones.is_empty() && aws::of(state).lists_zone_aliases.is_none();
    Ok(Command::UpdateAwsSettings(AwsSettings {
        zones,
        owners,
        images,
        lists_zone_aliases: asked
            .lists_zone_aliases
            .or_else(|| is_first.then(|| !zones_are_in_use(state))),
        public_default_subnets: asked.public_default_subnets,
        public_domain: domain,
    }))
}

#[tonic::async_trait]
impl AwsService for Service {
    async fn get_aws_settings(
        &self,
        _: Request<v1::GetAwsSettingsRequest>,
    ) -> Reply<v1::AwsSettings> {
        Ok(show(&*self.context.read().await?))
    }

    async fn update_aws_settings(
        &self,
        request: Request<v1::UpdateAwsSettingsRequest>,
    ) -> Reply<v1::AwsSettings> {
        let (permit, change) = mutate::take(request)?;
        let asked = change.settings.clone().unwrap_or_default();
        self.context.read().await?;
        let update = |state: &State| command(state, permit.project, &asked);
        Ok(show(
            &mutate(&self.context, &change, &permit, update).await?.state,
        ))
    }
}
