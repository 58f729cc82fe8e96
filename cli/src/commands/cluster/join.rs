//! `join`: exchanges a token for a directory that `cloud-controller` or `cloud-agent` can start
//! from. The key is saved first, so that a retry after a lost response uses the same key. The
//! configuration is written last, so its presence means that the directory is complete.

pub mod again;
pub mod args;
mod files;
mod service;
mod token;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nube_proto::v1::join_service_client::JoinServiceClient;
use nube_proto::v1::{JoinRequest, JoinResponse};
use nube_tls::KeyRequest;
use tonic::{Code, Status};

use self::args::Join;
use self::files::{CONFIG_AGENT, CONFIG_CONTROLLER};
pub use self::token::Token;
use super::system;
use crate::commands::App;
use nube_client::error::{Context, Error, Exit, Result};
use nube_client::wait::Waiter;
use nube_present::text::shell_word;

/// Joining is rare and may wait for an election.
const DEADLINE: Duration = Duration::from_secs(60);
const ATTEMPT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(500);

pub async fn run(app: &App, mut args: Join) -> Result<()> {
    let token = Token::read(&args.token)?;
    if args.as_controller && args.address.is_none() {
        let own_ip = system::address_towards(&args.controllers)?;
        args.address = Some(SocketAddr::new(own_ip, system::PORT).to_string());
    }
    if args.again {
        let dir = app.global.dir.clone();
        args.joined_as = again::joined_name(&dir.unwrap_or_else(|| system::Service::Agent.dir()))?;
    }
    let Some(dir) = &app.global.dir else {
        return service::run(app, args, &token).await;
    };
    let dir = std::path::absolute(dir).context(format!("`{}`", dir.display()))?;
    let (answer, config) = if args.again {
        // Without a unit, the operator restarts the agent.
        let stop = |has_new_id: bool| {
            if has_new_id {
                again::end_old_identity(&dir.join(CONFIG_AGENT));
            }
            Ok(())
        };
        again::enroll_again(app, &dir, &args, &token, stop).await?
    } else {
        refuse_joined(&dir)?;
        enroll(app, &dir, &args, &token).await?
    };
    let start = start_line(&dir, args.address.is_some());
    let mut text = format!(
        "Joined as {}. Start it with:\n  {start}\n",
        describe_member(&answer)
    );
    if args.again {
        text += "If its agent runs, end that first, because it has the old key. In a trial cluster, \
                 `cloudctl up` then starts it.\n";
    }
    app.output.value(&json(&answer, &config, &start), |_| text)
}

fn refuse_joined(dir: &Path) -> Result<()> {
    for name in [CONFIG_CONTROLLER, CONFIG_AGENT] {
        if dir.join(name).exists() {
            let text = format!("`{}` has joined already: it holds {name}", dir.display());
            let hint = "every member and host has a directory of its own; a removed host joins with --again";
            return Err(Error::failed(text).hint(hint));
        }
    }
    Ok(())
}

/// Redeems the token and writes the directory. Also returns the path of the configuration.
pub async fn enroll(
    app: &App,
    dir: &Path,
    args: &Join,
    token: &Token,
) -> Result<(JoinResponse, PathBuf)> {
    crate::files::private_dir(dir)?;
    let key = files::key(dir)?;
    let deadline = app.global.timeout.unwrap_or(DEADLINE);
    let answer = redeem_token(args, token, &key, deadline).await?;
    let config = files::write(dir, args, &answer)?;
    Ok((answer, config))
}

fn json(answer: &JoinResponse, config: &Path, start: &str) -> serde_json::Value {
    serde_json::json!({
        "cluster_id": answer.cluster_id,
        "name": answer.name,
        "node_id": answer.node_id,
        "member_id": answer.member_id.to_string(),
        "config": config.display().to_string(),
        "start": start,
    })
}

fn describe_member(answer: &JoinResponse) -> String {
    match answer.member_id {
        0 => format!("host {} ({})", answer.name, answer.node_id),
        id => format!("controller {} (member {id})", answer.name),
    }
}

fn start_line(dir: &Path, controller: bool) -> String {
    let (program, config) = match controller {
        true => ("cloud-controller", CONFIG_CONTROLLER),
        false => ("cloud-agent", CONFIG_AGENT),
    };
    let path = shell_word(&dir.join(config).display().to_string());
    format!("{program} run --config {path}")
}

/// Tries the controllers in turn until one responds.
async fn redeem_token(
    args: &Join,
    token: &Token,
    key: &KeyRequest,
    deadline: Duration,
) -> Result<JoinResponse> {
    let mut waiter = Waiter::new(deadline).every(PAUSE);
    loop {
        let mut last_failure = String::new();
        for controller in &args.controllers {
            let attempt = tokio::time::timeout(ATTEMPT, attempt(controller, args, token, key));
            match attempt.await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(Failed::Final(error))) => return Err(error),
                Ok(Err(Failed::Retry(why))) => last_failure = format!("{controller}: {why}"),
                Err(_) => last_failure = format!("{controller}: no answer in time"),
            }
        }
        if !waiter.again().await {
            return Err(
                Error::new(Exit::Unavailable, "join: no controller answered")
                    .detail(last_failure)
                    .hint("repeat the same command: the token stays yours until it expires"),
            );
        }
    }
}

enum Failed {
    Final(Error),
    Retry(String),
}

async fn attempt(
    controller: &str,
    args: &Join,
    token: &Token,
    key: &KeyRequest,
) -> Result<JoinResponse, Failed> {
    let endpoint = nube_tls::pin::endpoint(controller).map_err(|error| {
        Failed::Final(Error::usage(format!("--controller {controller}: {error}")))
    })?;
    let channel = nube_tls::pin::connect(&endpoint, token.fingerprint).await;
    let channel = channel.map_err(|error| not_reached(controller, &error))?;
    let request = JoinRequest {
        token: token.text.clone(),
        certificate_signing_request: key.der.clone().into(),
        address: args.address.clone().unwrap_or_default(),
        joined_as: args.joined_as.clone().unwrap_or_default(),
    };
    let answer = JoinServiceClient::new(channel).join(request).await;
    answer
        .map(tonic::Response::into_inner)
        .map_err(|status| refused(&status))
}

/// A certificate from another CA is a final error; other connection failures are retried.
fn not_reached(controller: &str, error: &nube_tls::Error) -> Failed {
    // The innermost cause has the most specific message.
    let mut text = error.to_string();
    let mut next = std::error::Error::source(error);
    while let Some(cause) = next {
        text = cause.to_string();
        next = cause.source();
    }
    if text.contains("invalid peer certificate") {
        let error = Error::failed(format!(
            "join: {controller} does not belong to the cluster that issued this token"
        ));
        return Failed::Final(
            error
                .detail(text)
                .hint("compare the addresses; nothing was sent"),
        );
    }
    Failed::Retry(text)
}

fn refused(status: &Status) -> Failed {
    match status.code() {
        Code::Unavailable | Code::DeadlineExceeded | Code::Unknown | Code::Cancelled => {
            Failed::Retry(status.message().to_owned())
        }
        Code::Unauthenticated => {
            Failed::Final(Error::failed(format!("join: {}", status.message())).hint(
                "tokens work once, for ten minutes and for one role (--address is for \
                 controllers): make a new one with `cloudctl node add` or `cluster add`",
            ))
        }
        _ => Failed::Final(Error::from_status("join", status)),
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn the_start_line_survives_a_shell() {
        let line = start_line(Path::new("/srv/my cloud's"), true);
        assert_eq!(
            line,
            "cloud-controller run --config '/srv/my cloud'\\''s/controller.toml'"
        );
        let line = start_line(Path::new("/srv/host-1"), false);
        assert_eq!(line, "cloud-agent run --config /srv/host-1/agent.toml");
    }

    #[test]
    fn only_what_may_change_is_tried_again() {
        let retried = |code| matches!(refused(&Status::new(code, "x")), Failed::Retry(_));
        assert!(retried(Code::Unavailable) && retried(Code::DeadlineExceeded));
        for code in [
            Code::Unauthenticated,
            Code::InvalidArgument,
            Code::ResourceExhausted,
        ] {
            assert!(!retried(code), "{code:?}");
        }
    }
}
