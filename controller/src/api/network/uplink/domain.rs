//! Validates the settings of the tenants' domain, and compares them with its host.

use std::net::{IpAddr, SocketAddr};

use nube_proto::v1::{self, HostProblem};
use nube_state::network::proxy::{self, Certificate, Settings};
use nube_state::site::site;
use nube_state::{Command, Kind, State};
use nube_types::{NodeId, hostname};
use reqwest::Url;
use tonic::Status;

use super::check::problem;
use crate::agents::links::{self, HostLinks};
use crate::api::site::site::settings::directory;
use crate::api::{resolve, warning};
use crate::context::Context;
use crate::outbound::dns::{self, Resolver};
use crate::reconcile::names::edge_name;
use crate::wire::{field, status};

const CHECK: &str = "domain";

fn domain_name(text: &str) -> Result<String, Status> {
    let text = text.trim();
    hostname::parse(text.strip_prefix("*.").unwrap_or(text))
        .map_err(|rule| status::invalid("name", rule))
}

fn only_host(state: &State) -> Result<NodeId, Status> {
    match Vec::from_iter(state.hosts().take(2))[..] {
        [only] => Ok(only.facts.id),
        _ => Err(status::invalid(
            "node",
            "name the host that the domain leads to; see `cloudctl node list`",
        )),
    }
}

fn address(name: &str, text: &str) -> Result<IpAddr, Status> {
    let rule = "an IP address such as 203.0.113.7, or nothing";
    text.trim()
        .trim_matches(['[', ']'])
        .parse()
        .map_err(|_| status::invalid(name, rule))
}

fn resolver(text: &str) -> Result<SocketAddr, Status> {
    let with_default_port = |_| Ok(SocketAddr::new(address("resolver", text)?, dns::PORT));
    text.trim().parse().or_else(with_default_port)
}

/// Validates the operator's certificate for all names below the domain, and encrypts its key.
fn wildcard(
    context: &Context,
    state: &State,
    settings: &Settings,
    chain: &str,
    key: &str,
) -> Result<Certificate, Status> {
    // One file often holds both the chain and the key.
    let key = if key.is_empty() { chain } else { key };
    let stored = crate::auth::tls::stored(
        &context.secret(),
        &edge_name(settings),
        chain,
        key,
        state.time,
    );
    stored.map_err(|error| status::invalid("certificate", error.to_string()))
}

/// Returns the port on loopback at which the proxy finds the console.
fn console_port(context: &Context, state: &State, https_port: u16) -> Result<u16, Status> {
    let url = Url::parse(&site::current(state).url)
        .ok()
        .filter(|url| url.domain().is_some());
    if url.and_then(|url| url.port_or_known_default()) != Some(https_port) {
        let rule = format!(
            "the site's URL needs a DNS name and the port {https_port}; set it with `cloudctl site set --url`"
        );
        return Err(status::invalid("share_console", rule));
    }
    let sockets = context
        .config
        .console_listen
        .iter()
        .filter_map(|text| text.parse::<SocketAddr>().ok());
    let mut on_loopback =
        sockets.filter(|socket| socket.ip().is_unspecified() || socket.ip().is_loopback());
    let socket = on_loopback.find(|socket| socket.port() != https_port);
    let rule = "the controller's `console_listen` needs another port that includes loopback, such as 0.0.0.0:8101";
    socket
        .map(|socket| socket.port())
        .ok_or_else(|| status::invalid("share_console", rule))
}

/// Returns the current settings with the request's changes.
fn merge(context: &Context, state: &State, request: &v1::SetDomain) -> Result<Settings, Status> {
    let domain = domain_name(&request.name)?;
    let named = request
        .node
        .as_deref()
        .map(|name| resolve::node(state, name))
        .transpose()?;
    let named = named.map(|node| node.facts.id);
    let mut settings = match proxy::settings(state) {
        Some(current) => current.clone(),
        None => Settings {
            domain: String::new(),
            edge: named.map_or_else(|| only_host(state), Ok)?,
            listen: None,
            http_port: 80,
            https_port: 443,
            acme: site::current(state).acme.clone(),
            wildcard: None,
            console_port: None,
            resolver: None,
        },
    };
    // The certificate of another domain is not valid for the new one.
    settings.wildcard.take_if(|_| settings.domain != domain);
    settings.domain = domain;
    settings.edge = named.unwrap_or(settings.edge);
    if let Some(text) = &request.listen {
        settings.listen = field::optional(text, |text| address("listen", text))?
            .filter(|address| !address.is_unspecified());
    }
    if let Some(port) = request.http_port {
        settings.http_port = field::port("http_port", port)?;
    }
    if let Some(port) = request.https_port {
        settings.https_port = field::port("https_port", port)?;
    }
    if let Some(text) = &request.acme {
        settings.acme = directory(text)?;
    }
    if let Some(text) = &request.resolver {
        settings.resolver = field::optional(text, resolver)?;
    }
    if let Some(chain) = &request.certificate {
        settings.wildcard = field::optional(chain, |chain| {
            wildcard(context, state, &settings, chain, &request.certificate_key)
        })?;
    }
    let shares_console = request
        .share_console
        .unwrap_or(settings.console_port.is_some());
    settings.console_port = shares_console
        .then(|| console_port(context, state, settings.https_port))
        .transpose()?;
    Ok(settings)
}

/// Returns why the edge cannot run the proxy with these settings.
fn conflict(state: &State, edge: &HostLinks<'_>, settings: &Settings) -> Option<String> {
    let name = &edge.node.facts.name;
    let sockets = edge
        .report
        .listening
        .iter()
        .filter_map(|text| text.parse::<SocketAddr>().ok());
    let sockets = Vec::from_iter(sockets);
    let is_listening = |address: Option<IpAddr>, port| {
        let overlaps = |socket: &SocketAddr| {
            socket.ip().is_unspecified() || address.is_none_or(|address| address == socket.ip())
        };
        sockets
            .iter()
            .any(|socket| socket.port() == port && overlaps(socket))
    };
    let current = proxy::settings(state).filter(|current| current.edge == settings.edge);
    // A port is no conflict if the proxy has it already, or takes it over from the console.
    let is_handed_over = |port| {
        current.is_some_and(|current| current.ports().any(|held| held == port))
            || (port == settings.https_port && settings.console_port.is_some())
    };
    if let Some(port) = settings
        .ports()
        .find(|port| is_listening(settings.listen, *port) && !is_handed_over(*port))
    {
        return Some(format!(
            "host `{name}` listens on port {port} already; stop that program, or add --share-console if it is the console"
        ));
    }
    if settings
        .console_port
        .is_some_and(|port| !is_listening(None, port))
    {
        return Some(format!(
            "host `{name}` runs no console; share it only with a host that has a controller"
        ));
    }
    let foreign = settings
        .listen
        .filter(|listen| !listen.is_loopback() && edge.addresses().all(|(own, _)| own != *listen));
    foreign.map(|listen| {
        format!("host `{name}` does not have the address {listen}; see `cloudctl uplink suggest`")
    })
}

/// Builds the command that sets the domain, unless the settings conflict with the edge host.
pub(super) async fn set(
    context: &Context,
    state: &State,
    request: &v1::SetDomain,
) -> Result<Command, Status> {
    let settings = merge(context, state, request)?;
    // Only the edge must answer, because a failed host may be the reason for the change.
    let hosts = links::ask_all(context, state, false).await;
    let edge = hosts
        .iter()
        .flatten()
        .find(|host| host.node.facts.id == settings.edge);
    if let Some(conflict) = edge.and_then(|edge| conflict(state, edge, &settings)) {
        return Err(status::precondition("HOST_CONFLICT", conflict));
    }
    if settings.acme.is_empty() && settings.wildcard.is_none() && !is_local(&settings) {
        warning::add(
            "names are served as plain HTTP; add --acme letsencrypt or --certificate for HTTPS",
        );
    }
    Ok(Command::SetProxy(Some(Box::new(settings))))
}

pub(super) fn remove(state: &State, name: &str) -> Result<Command, Status> {
    let name = domain_name(name)?;
    match proxy::settings(state) {
        Some(settings) if settings.domain == name => Ok(Command::SetProxy(None)),
        _ => Err(status::not_found(Kind::Uplink, &name)),
    }
}

/// Returns whether the proxy listens on loopback. Only clients on the edge itself reach it then, and
/// they need no DNS record.
fn is_local(settings: &Settings) -> bool {
    settings.listen.is_some_and(|address| address.is_loopback())
}

/// Returns a problem if the domain has no wildcard record.
pub(super) async fn dns_problem(state: &State) -> Option<HostProblem> {
    let settings = proxy::settings(state).filter(|settings| !is_local(settings))?;
    let resolver = Resolver::new(settings.resolver).await;
    let cause = match resolver.addresses(&edge_name(settings)).await {
        Ok(addresses) if addresses.is_empty() => {
            format!("*.{} has no address in DNS", settings.domain)
        }
        Ok(_) => return None,
        Err(cause) => cause,
    };
    Some(problem(
        CHECK,
        cause,
        "create A and AAAA records for it with the addresses of the proxy's host",
    ))
}
