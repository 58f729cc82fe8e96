//! The connections to the mail server. Providers block an account that logs in often, so mails share
//! their connections, and a refused login stops all mails for a while.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use lettre::SmtpTransport;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::extension::ClientId;
use nube_state::State;
use nube_state::site::site::{self, MailServer};
use reqwest::Url;

use super::Failure;
use crate::context::Context;

/// The time limit of each step of an SMTP session.
const TIMEOUT: Duration = Duration::from_secs(30);
const LOGIN_PAUSE: Duration = Duration::from_secs(60);

struct Session {
    /// The settings that the transport was built with. A change of them starts a new session.
    server: MailServer,
    /// The transport keeps idle connections for a minute.
    transport: SmtpTransport,
    refused_at: Option<Instant>,
}

fn current() -> MutexGuard<'static, Option<Session>> {
    static SESSION: Mutex<Option<Session>> = Mutex::new(None);
    SESSION.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns whether the server has just refused a login with the current settings.
pub(super) fn is_paused(state: &State) -> bool {
    current().as_ref().is_some_and(|session| {
        site::current(state).mail.as_ref() == Some(&session.server)
            && session
                .refused_at
                .is_some_and(|at| at.elapsed() < LOGIN_PAUSE)
    })
}

/// Returns the transport, once it has a connection that is logged in.
pub(super) async fn open(
    context: &Context,
    server: &MailServer,
    hello_name: &str,
) -> Result<SmtpTransport, Failure> {
    let transport = transport(context, server, hello_name)?;
    let probe = transport.clone();
    let tested = tokio::task::spawn_blocking(move || probe.test_connection()).await?;
    let is_refused = tested.as_ref().is_err_and(|error| error.status().is_some());
    if let Some(session) = current()
        .as_mut()
        .filter(|session| session.server == *server)
    {
        session.refused_at = is_refused.then(Instant::now);
    }
    tested.map_err(|error| format!("{}: {error}", server.url))?;
    Ok(transport)
}

fn transport(
    context: &Context,
    server: &MailServer,
    hello_name: &str,
) -> Result<SmtpTransport, Failure> {
    let mut session = current();
    if let Some(session) = session.as_ref().filter(|session| session.server == *server) {
        return Ok(session.transport.clone());
    }
    let transport = build(context, server, hello_name)?;
    let earlier = session.replace(Session {
        server: server.clone(),
        transport: transport.clone(),
        refused_at: None,
    });
    // Closing its connections waits for the server.
    tokio::task::spawn_blocking(move || drop(earlier));
    Ok(transport)
}

fn build(
    context: &Context,
    server: &MailServer,
    hello_name: &str,
) -> Result<SmtpTransport, Failure> {
    let url = Url::parse(&server.url)?;
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let mut builder = match url.scheme() {
        "smtps" => SmtpTransport::relay(host)?,
        "smtp+plain" => SmtpTransport::builder_dangerous(host),
        _ => SmtpTransport::starttls_relay(host)?,
    };
    if let Some(port) = url.port() {
        builder = builder.port(port);
    }
    if !server.user.is_empty() {
        let password = context.secret().open_text(&server.password_sealed)?;
        builder = builder.credentials(Credentials::new(server.user.clone(), password));
    }
    Ok(builder
        .hello_name(ClientId::Domain(hello_name.to_owned()))
        .timeout(Some(TIMEOUT))
        .build())
}
