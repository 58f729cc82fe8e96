//! The service for published names.

use std::time::Duration;

use nube_proto::agent::v1::NameTarget;
use nube_proto::agent::v1::open_stream::Kind as StreamKind;
use nube_proto::v1;
use nube_proto::v1::published_name_service_server::PublishedNameService;
use nube_state::network::proxy;
use nube_state::network::published_name::options::{OptionsChange, ServerProtocol};
use nube_state::network::published_name::{self, Choice, PublishName, PublishedName};
use nube_state::{Command, Kind, State, label};
use nube_types::ability::Ability;
use nube_types::{InstanceId, ProjectId, PublishedNameId, hostname};
use tonic::{Request, Response, Status};

use super::exposed_port::target;
use crate::api::mutate::{self, mutate};
use crate::api::warning;
use crate::auth;
use crate::auth::visit::{self, Visitor};
use crate::context::{Context, SharedContext};
use crate::outbound::dns::Resolver;
use crate::reconcile::names::edge_name;
use crate::wire::convert::id_or_empty;
use crate::wire::convert::published_name::published_name as show;
use crate::wire::{Reply, field, page, status};

const PORT_DEFAULT: u16 = 80;
/// Clients give a call up after ten seconds.
const PROXY_WAIT: Duration = Duration::from_secs(5);
/// With a longer path, the link would exceed what browsers and the proxy accept.
const PATH_BYTES_MAX: usize = 8 << 10;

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

/// Validates a domain of a project's own, and returns it with the DNS records that it needs.
fn domain_records(
    context: &Context,
    state: &State,
    project: ProjectId,
    domain: &str,
) -> Result<(String, v1::DomainRecords), Status> {
    let name = hostname::parse(domain).map_err(|rule| status::invalid("domain", rule))?;
    let refused = |refusal| status::from_refusal(&refusal);
    published_name::check_custom(state, &name).map_err(refused)?;
    let settings = published_name::require_proxy(state).map_err(refused)?;
    let (txt_name, txt_value) = context.secret().domain_proof(project, &name);
    let records = v1::DomainRecords {
        txt_name,
        txt_value,
        cname_target: edge_name(settings),
    };
    Ok((name, records))
}

/// Refuses unless a TXT record proves that the domain is the project's. The result also names the
/// project that holds the domain now, if DNS no longer has that project's proof.
async fn prove(context: &Context, project: ProjectId, domain: &str) -> Result<Choice, Status> {
    let state = context.read().await?;
    let (name, records) = domain_records(context, &state, project, domain)?;
    let (record, value) = (records.txt_name, records.txt_value);
    let resolver = proxy::settings(&state).and_then(|settings| settings.resolver);
    let texts = Resolver::new(resolver).await.texts(&record).await;
    let values = texts.as_deref().unwrap_or_default();
    let is_proven = |project| context.secret().has_domain_proof(project, &name, values);
    if !is_proven(project) {
        let cause = texts
            .as_ref()
            .err()
            .map_or("DNS has no proof yet that it is yours", String::as_str);
        let text = format!(
            "domain `{name}`: {cause}; create the TXT record {record} with the value {value}, make {name} a \
             CNAME of {}, and publish it again. DNS may remember for up to an hour that a record \
             was missing",
            records.cname_target
        );
        return Err(status::precondition("DOMAIN_UNPROVEN", text));
    }
    let holder = published_name::find(&state, &name).map(|published| published.project);
    let displaced = holder.filter(|holder| !is_proven(*holder));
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

fn options(request: &v1::PublishNameRequest) -> Result<Option<OptionsChange>, Status> {
    let protocol = match v1::ServerProtocol::try_from(request.server_protocol) {
        Ok(v1::ServerProtocol::Unspecified) => None,
        Ok(v1::ServerProtocol::Http) => Some(ServerProtocol::Http),
        Ok(v1::ServerProtocol::Https) => Some(ServerProtocol::Https),
        Ok(v1::ServerProtocol::Http2) => Some(ServerProtocol::Http2),
        Err(_) => return Err(status::invalid("server_protocol", "http, https or http2")),
    };
    let change = OptionsChange {
        requires_login: request.require_login,
        has_affinity: request.affinity,
        protocol,
    };
    Ok(Some(change).filter(|change| *change != OptionsChange::default()))
}

/// Waits until the proxy serves a name that is ready, and warns if it does not.
async fn wait_for_proxy(context: &Context, published: &v1::PublishedName) {
    let state = context.views.now();
    // The name of a dry run is in no state.
    let stored = published_name::find(&state, &published.name);
    let is_due = published.state() == v1::PublishedNameState::Ready
        && stored.is_some_and(|stored| stored.revision >= published.revision);
    let edge = proxy::settings(&state).and_then(|settings| state.nodes.get(&settings.edge));
    let Some(edge) = edge.filter(|edge| is_due && edge.can(Ability::ServesNameOptions)) else {
        return;
    };
    let place = (edge.facts.id, ProjectId(0), InstanceId(0));
    let target = StreamKind::Name(NameTarget {
        name: published.name.clone(),
        revision: published.revision,
    });
    if let Err(status) = context.agents.ask::<()>(place, target, PROXY_WAIT).await {
        tracing::debug!(name = published.name, %status, "the proxy has not confirmed a name");
        warning::add(
            "the proxy has not confirmed the name yet; if it stays down, ask the operator",
        );
    }
}

/// Validates the path and query at which a link ends.
fn link_path(path: &str) -> Result<&str, Status> {
    let is_plain = path.bytes().all(|byte| byte.is_ascii_graphic());
    match path {
        "" => Ok("/"),
        _ if path.starts_with('/') && is_plain && path.len() <= PATH_BYTES_MAX => Ok(path),
        _ => Err(status::invalid(
            "path",
            format!(
                "a URL's path that starts with `/`, of at most {PATH_BYTES_MAX} ASCII characters"
            ),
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
        let given_port = (change.port != 0)
            .then(|| field::port("port", change.port))
            .transpose()?;
        let options = options(&change)?;
        // A mistyped target is reported before DNS is asked.
        target(&self.context.views.now(), project, &change.target)?;
        let choice = choose(&self.context, project, &change).await?;
        let publish = |state: &State| {
            let target = target(state, project, &change.target)?;
            // A request that only changes options means the port that the target is published on.
            let mut names = published_name::owned_by(state, target.key());
            let present_port = match (names.next(), names.next()) {
                (Some(only), None) if options.is_some() && !change.take => Some(only.port),
                _ => None,
            };
            Ok(Command::PublishName(PublishName {
                project,
                id: PublishedNameId(rand::random()),
                target,
                port: given_port.or(present_port).unwrap_or(PORT_DEFAULT),
                choice: choice.clone(),
                take: change.take,
                options,
            }))
        };
        let done = mutate(&self.context, &change, &permit, publish).await?;
        let published = done.show(PublishedNameId(done.digits()?), show)?;
        wait_for_proxy(&self.context, published.get_ref()).await;
        Ok(published)
    }

    async fn get_domain_records(
        &self,
        request: Request<v1::GetDomainRecordsRequest>,
    ) -> Reply<v1::DomainRecords> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let (_, records) = domain_records(&self.context, &state, caller.project, &message.domain)?;
        Ok(Response::new(records))
    }

    async fn get_name_link(&self, request: Request<v1::GetNameLinkRequest>) -> Reply<v1::NameLink> {
        let (caller, message) = auth::take(request)?;
        let name = hostname::parse(&message.name).map_err(|rule| status::invalid("name", rule))?;
        let path = link_path(&message.path)?;
        let state = self.context.read().await?;
        let admitted = published_name::find(&state, &name)
            .zip(Visitor::from_caller(&caller))
            .filter(|(published, visitor)| visitor.may_open(&state, published));
        let Some((published, visitor)) = admitted else {
            return Err(status::forbidden(&format!(
                "`{name}` is open only to members of its project; ask one of its admins for that role"
            )));
        };
        let mut url = show(&state, published).url;
        if published.options().requires_login {
            let ticket = visit::ticket(&self.context.secret(), &state, published, visitor);
            url += &format!("/.nube/login/{ticket}");
        }
        Ok(Response::new(v1::NameLink { url: url + path }))
    }

    async fn get_published_name(
        &self,
        request: Request<v1::GetPublishedNameRequest>,
    ) -> Reply<v1::PublishedName> {
        let (caller, message) = auth::take(request)?;
        let state = self.context.read().await?;
        let published = resolve(&state, caller.project, &message.published_name)?;
        let published = show(&state, published);
        if message.wait_for_proxy {
            wait_for_proxy(&self.context, &published).await;
        }
        Ok(Response::new(published))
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
