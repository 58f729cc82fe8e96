//! Follows the site's ACME settings on every controller: presents its certificate and challenge,
//! and serves the console on the port of its URL.

use std::time::Duration;

use nube_state::network::proxy;
use nube_state::site::site::{self, Certificate};
use reqwest::Url;
use tokio::time::Instant;

use super::console;
use super::listener::Limits;
use crate::auth::tls::{FromAcme, Tls, certified};
use crate::context::{Context, SharedContext};

const EVERY: Duration = Duration::from_millis(500);
/// The time before binding again to a port that another program had.
const BIND_AGAIN: Duration = Duration::from_secs(60);

pub async fn follow(context: SharedContext, tls: Tls, limits: Option<Limits>) {
    let mut presented = None;
    let mut served = None;
    let mut tried_port = None;
    let mut tried_at = Instant::now();
    loop {
        let state = context.views.now();
        let url = Url::parse(&site::current(&state).url)
            .ok()
            .filter(|_| !site::current(&state).acme.is_empty());
        let certificate = site::certificate(&state).cloned();
        let is_behind_proxy =
            proxy::settings(&state).is_some_and(|proxy| proxy.console_port.is_some());
        drop(state);
        if certificate != presented {
            let name = url.as_ref().and_then(Url::host_str).unwrap_or_default();
            match load(&context, name, certificate.clone().unwrap_or_default()) {
                Ok(loaded) => tls.present(loaded),
                Err(error) => tracing::error!("the site's certificate cannot be used: {error:#}"),
            }
            presented = certificate;
        }

        // Bind when the port changes, and from time to time while nothing is bound.
        let port = url
            .as_ref()
            .and_then(Url::port_or_known_default)
            .filter(|_| !is_behind_proxy);
        let should_retry = served.is_none() && tried_at.elapsed() > BIND_AGAIN;
        if let Some(limits) = limits
            && (port != tried_port || should_retry)
        {
            tried_port = port;
            tried_at = Instant::now();
            let addresses = port
                .map(|port| addresses(&context, port))
                .unwrap_or_default();
            let started =
                console::start(&context, &addresses, &tls.console_acceptor(), limits).await;
            served = started.unwrap_or_else(|error| {
                tracing::error!("the console cannot be served on the site's port: {error}");
                None
            });
        }
        tokio::time::sleep(EVERY).await;
    }
}

/// The hosts of `console_listen` with this port, unless it has the port already.
fn addresses(context: &Context, port: u16) -> Vec<String> {
    let configured = || {
        context
            .config
            .console_listen
            .iter()
            .filter_map(|address| address.rsplit_once(':'))
    };
    let is_new = configured().all(|(_, configured_port)| configured_port.parse() != Ok(port));
    configured()
        .filter(|_| is_new)
        .map(|(host, _)| format!("{host}:{port}"))
        .collect()
}

fn load(context: &Context, name: &str, certificate: Certificate) -> anyhow::Result<FromAcme> {
    let issued = certificate.issued.map(|(chain, key)| {
        certified(
            &chain,
            &context
                .secret()
                .open_text(&key)
                .map_err(anyhow::Error::msg)?,
        )
    });
    Ok(FromAcme {
        issued: issued.transpose()?,
        answer: certificate
            .challenge
            .map(|digest| FromAcme::answer(name, &digest))
            .transpose()?,
    })
}
