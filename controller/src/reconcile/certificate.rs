//! Orders and renews the site's certificate through ACME. The challenge is TLS-ALPN-01, which needs
//! no port besides the console's. It goes through the log, so that any controller can answer it.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context as _;
use instant_acme::{Account, AuthorizationStatus, ChallengeType, Identifier, NewOrder};
use nube_state::cluster::version;
use nube_state::site::site::{self, OrderStep, RecordOrder, Site};
use nube_state::{Command, Outcome, State};
use reqwest::Url;

use super::acme::{self, ORDER_MAX, RetryAfter};
use super::delivery::Queue;
use super::{leading_term, propose};
use crate::context::{Context, SharedContext};
use crate::wire::convert;

/// The time that followers get to apply a challenge and to open their port.
const SPREAD: Duration = Duration::from_secs(2);

pub struct Orders;

impl Queue for Orders {
    type Item = Site;
    type Lane = ();
    const IN_FLIGHT_MAX: usize = 1;

    fn due(state: &State) -> Vec<&Site> {
        let site = site::current(state);
        let now_s = crate::time::wall().seconds();
        let certificate = site::certificate(state);
        let retry_at = certificate.and_then(|certificate| certificate.retry_at);
        let may_retry = retry_at.is_none_or(|at| at <= state.time);
        let is_outdated = certificate.is_some_and(|certificate| certificate.is_outdated);
        let needs_renewal = || convert::site::renewal_s(state).is_none_or(|at| at <= now_s);
        let is_due = !site.acme.is_empty() && may_retry && (is_outdated || needs_renewal());
        Vec::from_iter(is_due.then_some(site))
    }

    fn lane(_: &Site) {}

    async fn attempt(context: &SharedContext, site: Site) -> Option<Command> {
        let retry_after = RetryAfter::default();
        let step = match tokio::time::timeout(ORDER_MAX, order(context, &site, &retry_after)).await
        {
            Ok(Ok(issued)) => issued,
            Ok(Err(error)) => {
                let can_postpone = version::current(&context.views.now()) >= version::V3;
                match retry_after.load(Ordering::Relaxed) {
                    seconds @ 1.. if can_postpone => {
                        OrderStep::Postponed(format!("{error:#}"), seconds)
                    }
                    _ => OrderStep::Failed(format!("{error:#}")),
                }
            }
            Err(_late) => {
                OrderStep::Failed(format!("{} did not finish the order in time", site.acme))
            }
        };
        Some(command(&site, step))
    }
}

fn command(site: &Site, step: OrderStep) -> Command {
    Command::RecordOrder(RecordOrder {
        url: site.url.clone(),
        acme: site.acme.clone(),
        step,
    })
}

async fn record(context: &Context, site: &Site, step: OrderStep) -> anyhow::Result<()> {
    let term = leading_term(context).context("the leader has changed")?;
    match propose(context, term, command(site, step)).await? {
        Outcome::Refused(refusal) => Err(refusal.into()),
        _ => Ok(()),
    }
}

/// Returns the stored ACME account, or registers a new one.
async fn account(
    context: &Context,
    site: &Site,
    retry_after: &RetryAfter,
) -> anyhow::Result<Account> {
    let builder = acme::builder(&site.acme, retry_after).await?;
    // Register again if the last problem shows that the authority lost or deactivated the account.
    let stored = site::certificate(&context.views.now())
        .filter(|certificate| {
            !["accountDoesNotExist", "deactivated"]
                .iter()
                .any(|word| certificate.problem.contains(word))
        })
        .and_then(|certificate| certificate.account_sealed.clone());
    if let Some(sealed) = stored {
        return acme::open(context, builder, &sealed).await;
    }
    let (account, sealed) =
        acme::register(context, builder, &site.acme, site.acme_binding.as_ref()).await?;
    record(context, site, OrderStep::Registered(sealed)).await?;
    Ok(account)
}

/// Runs one order to its end, and returns the step that stores the certificate and its sealed key.
async fn order(
    context: &Context,
    site: &Site,
    retry_after: &RetryAfter,
) -> anyhow::Result<OrderStep> {
    let name = Url::parse(&site.url)?
        .domain()
        .context("the site's URL has no DNS name")?
        .to_owned();
    let account = account(context, site, retry_after)
        .await
        .with_context(|| site.acme.clone())?;
    let mut order = account
        .new_order(&NewOrder::new(&[Identifier::Dns(name.clone())]))
        .await?;

    // Publish each challenge through the log before the authority is asked to validate it.
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Pending {
            let mut challenge = authorization
                .challenge(ChallengeType::TlsAlpn01)
                .context("the authority offers no TLS-ALPN-01 challenge")?;
            let digest = challenge.key_authorization().digest().as_ref().try_into()?;
            record(context, site, OrderStep::Challenged(digest)).await?;
            tokio::time::sleep(SPREAD).await;
            challenge.set_ready().await?;
        }
    }

    let failed = format!(
        "the authority could not validate {name}, whose port 443 must lead to a controller"
    );
    let (chain, key) = acme::finish(&mut order, &failed).await?;
    Ok(OrderStep::Issued(chain, context.secret().seal_text(&key)))
}
