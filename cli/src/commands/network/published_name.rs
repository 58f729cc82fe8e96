//! `publish` and `unpublish`.

use std::time::Duration;

use clap::Args;
use nube_client::Client;
use nube_client::error::{Error, Exit, Result};
use nube_client::wait::Waiter;
use nube_proto::v1::{
    GetPublishedNameRequest, ListPublishedNamesRequest, PublishNameRequest, PublishedName,
    PublishedNameState, UnpublishNameRequest,
};

use crate::args::parse_port;
use crate::commands::App;
use crate::complete;
use crate::output::progress::Progress;

/// A certificate authority normally needs a few seconds, but other names may be ahead in the queue.
const CERTIFICATE_WAIT_MAX: Duration = Duration::from_secs(120);

/// Give a web server a name with HTTPS, and print its URL.
///
/// The operator's proxy ends HTTPS, and passes each request to the port as plain HTTP. The
/// instance's security groups must allow that port for the clients' addresses. A request wakes a
/// sleeping instance. Without arguments, lists the published names.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl publish web 8080
  cloudctl publish web 8080 --domain www.example.org")]
pub struct Publish {
    /// Name or id of an instance, or else of a load balancer.
    #[arg(add = complete::names("instance"))]
    target: Option<String>,
    /// The port that serves plain HTTP. Default: 80.
    #[arg(value_parser = parse_port)]
    port: Option<u32>,
    /// The first part of NAME-PROJECT.DOMAIN. Default: the target's name.
    #[arg(long, requires = "target")]
    name: Option<String>,
    /// A domain of your own. The first try prints the DNS records that it needs.
    #[arg(long, requires = "target", conflicts_with = "name")]
    domain: Option<String>,
    /// Take the name from another target or port of this project.
    #[arg(long = "move", requires = "target")]
    take: bool,
    /// Return before the name has its certificate.
    #[arg(long, requires = "target")]
    no_wait: bool,
}

/// Give up a name, and cut its connections. No other project gets it for 30 days.
#[derive(Debug, Args)]
pub struct Unpublish {
    /// DNS name, URL or id.
    #[arg(add = complete::names("published_name"))]
    name: String,
}

pub async fn publish(app: &App, args: Publish) -> Result<()> {
    let client = app.client()?;
    let Some(target) = args.target else {
        let response = client
            .all("list published names", ListPublishedNamesRequest::default())
            .await?;
        return app.output.list(&response, &response.published_names);
    };
    let request = PublishNameRequest {
        request_id: client.request_id(),
        target,
        port: args.port.unwrap_or_default(),
        name: args.name.unwrap_or_default(),
        domain: args.domain.unwrap_or_default(),
        take: args.take,
        ..Default::default()
    };
    let mut published = client.call("publish", request).await?;
    if !args.no_wait {
        published = wait_for_certificate(&client, published).await?;
    }
    app.output.line(&published, &published.url)
}

async fn wait_for_certificate(
    client: &Client,
    mut published: PublishedName,
) -> Result<PublishedName> {
    let progress = Progress::new();
    let track = progress.track(&published.name);
    let mut waiter = Waiter::new(CERTIFICATE_WAIT_MAX);
    while published.state() == PublishedNameState::AwaitingCertificate {
        track.doing("waiting for its certificate");
        if !published.problem.is_empty() || !waiter.again().await {
            let text = format!(
                "`{}` is published, but has no certificate yet",
                published.name
            );
            let error = Error::new(Exit::Unavailable, text)
                .hint("the cluster keeps trying; `cloudctl publish` shows the state");
            return Err(if published.problem.is_empty() {
                error
            } else {
                error.detail(published.problem)
            });
        }
        let request = GetPublishedNameRequest {
            published_name: published.id,
        };
        published = client.call("show published name", request).await?;
    }
    Ok(published)
}

pub async fn unpublish(app: &App, Unpublish { name }: Unpublish) -> Result<()> {
    let client = app.client()?;
    let text = format!("{name} is no longer published");
    let request = UnpublishNameRequest {
        request_id: client.request_id(),
        published_name: name,
    };
    let response = client.call("unpublish", request).await?;
    app.output.line(&response, &text)
}
