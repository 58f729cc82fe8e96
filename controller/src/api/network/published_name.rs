//! The service for published names.

use nube_proto::v1;
use nube_proto::v1::published_name_service_server::PublishedNameService;
use nube_state::network::proxy;
use nube_state::network::published_name::{self, Choice, PublishName, PublishedName};
use nube_state::{Command, Kind, State, label};
use nube_types::{ProjectId, PublishedNameId, hostname};
use tonic::{Request, Response, Status};

use super::exposed_port::target;
use crate::api::mutate::{self, mutate};
use crate::api::warning;
use crate::auth;
use crate::context::{Context, SharedContext};
use crate::outbound::dns::Resolver;
use crate::reconcile::names::edge_name;
use crate::wire::convert::id_or_empty;
use crate::wire::convert::published_name::published_name as show;
use crate::wire::{Reply, field, page, status};

const PORT_DEFAULT: u32 = 80;

pub struct Service {
    pub context: SharedContext,
}

/// Finds a project's name by its id, its DNS name or its URL.
pub fn resolve<'a>(
    state: &'a State,
    project: ProjectId,
    reference: &str,
) -> Result<&'a PublishedName, Status> {
    let published = match reference.parse::<PublishedNameId>() {
        Ok(id) => state.published_names.get(&id),
        Err(_) => {
            let url = reference.trim().trim_end_matches('/');
            let without_port = url
                .rsplit_once(':')
                .filter(|(_, port)| port.parse::<u16>().is_ok());
            let name = hostname::parse(without_port.map_or(url, |(start, _)| start));
            published_name::find(
                state,
                &name.map_err(|rule| status::invalid("published_name", rule))?,
            )
        }
    };
    let own = published.filter(|published| published.project == project);
    own.ok_or_else(|| status::not_found(Kind::PublishedName, reference))
}

/// Refuses unless a TXT record proves that the domain is the project's. The result also names the
/// project that holds the domain now, if DNS no longer has that project's proof.
async fn prove(context: &Context, project: ProjectId, domain: &str) -> Result<Choice, Status> {
    let name = hostname::parse(domain).map_err(|rule| status::invalid("domain", rule))?;
    let state = context.read().await?;
    let refused = |refusal| status::from_refusal(&refusal);
    published_name::check_custom(&state, &name).map_err(refused)?;
    let settings = published_name::require_proxy(&state).map_err(refused)?;
    let (record, value) = context.secret.domain_proof(project, &name);
    let texts = Resolver::new(settings.resolver).await.texts(&record).await;
    let is_in_dns = |value: &str| texts.iter().flatten().any(|text| text.trim() == value);
    if !is_in_dns(&value) {
        let cause = texts
            .as_ref()
            .err()
            .map_or("DNS has no proof yet that it is yours", String::as_str);
        let text = format!(
            "domain `{name}`: {cause}; create the TXT record {record} with the value {value}, make {name} a \
             CNAME of {}, and publish it again",
            edge_name(settings)
        );
        return Err(status::precondition("DOMAIN_UNPROVEN", text));
    }
    let holder = published_name::find(&state, &name).map(|published| published.project);
    let displaced = holder.filter(|holder| {
        let (_, value) = context.secret.domain_proof(*holder, &name);
        !is_in_dns(&value)
    });
    Ok(Choice::Custom(name, displaced))
}

/// Decides between a name below the operator's domain and a domain of the project's own.
async fn choose(
    context: &Context,
    project: ProjectId,
    request: &v1::PublishNameRequest,
) -> Result<Choice, Status> {
    match (request.name.trim(), request.domain.trim()) {
        (name, "") if name.contains('.') => Err(status::invalid(
            "name",
            "it is only the first part of a name; give a whole one as the domain",
        )),
        (name, "") => {
            let first = field::optional(&name.to_ascii_lowercase(), |name| {
                field::host_name("name", name)
            })?;
            Ok(Choice::Shared(first))
        }
        ("", domain) => prove(context, project, domain).await,
        _ => Err(status::invalid(
            "name",
            "give either a name or a domain of your own",
        )),
    }
}

#[tonic::async_trait]
impl PublishedNameService for Service {
    async fn publish_name(
        &self,
        request: Request<v1::PublishNameRequest>,
    ) -> Reply<v1::PublishedName> {
        let (permit, change) = mutate::take(request)?;
        let change = change.reviewed_by(warning::review_published_name);
        if let Some(done) = mutate::remembered(&self.context, &change, &permit).await? {
            return done.show(PublishedNameId(done.digits()?), show);
        }
        let project = permit.project;
        let port = field::port(
            "port",
            if change.port == 0 {
                PORT_DEFAULT
            } else {
                change.port
            },
        )?;
        // A mistyped target is reported before DNS is asked.
        target(&self.context.views.now(), project, &change.target)?;
        let choice = choose(&self.context, project, &change).await?;
        let publish = |state: &State| {
            Ok(Command::PublishName(PublishName {
                project,
                id: PublishedNameId(rand::random()),
                target: target(state, project, &change.target)?,
                port,
                choice: choice.clone(),
                take: change.take,
            }))
        };
        let done = mutate(&self.context, &change, &permit, publish).await?;
        done.show(PublishedNameId(done.digits()?), show)
    }

    async fn get_published_name(
        &self,
        request: Request<v1::GetPublishedNameRequest>,
    ) -> Reply<v1::PublishedName> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let published = resolve(&state, caller.project, &message.published_name)?;
        Ok(Response::new(show(&state, published)))
    }

    async fn list_published_names(
        &self,
        request: Request<v1::ListPublishedNamesRequest>,
    ) -> Reply<v1::ListPublishedNamesResponse> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let names = published_name::owned_by(&state, (Kind::Project, caller.project.0));
        let names = names.filter(|published| {
            label::selects(&state, Kind::PublishedName, published.id.0, &message.labels)
        });
        let mut response: Response<v1::ListPublishedNamesResponse> = page::list(
            &message,
            &state,
            names,
            |published| published.id,
            |published| show(&state, published),
        )?;
        response.get_mut().domain =
            id_or_empty(proxy::settings(&state).map(|settings| &settings.domain));
        Ok(response)
    }

    async fn unpublish_name(
        &self,
        request: Request<v1::UnpublishNameRequest>,
    ) -> Reply<v1::UnpublishNameResponse> {
        let (permit, change) = mutate::take(request)?;
        let unpublish = |state: &State| {
            let published = resolve(state, permit.project, &change.published_name)?;
            Ok(Command::UnpublishName(permit.project, published.id))
        };
        mutate(&self.context, &change, &permit, unpublish).await?;
        Ok(Response::new(v1::UnpublishNameResponse {}))
    }
}
