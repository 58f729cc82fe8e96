//! Checks published names in DNS, and orders and renews their certificates. The challenge is
//! HTTP-01, which the proxy answers by itself from the thumbprint of the account's key.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::Context as _;
use instant_acme::{AuthorizationStatus, ChallengeType, Identifier, NewOrder};
use nube_state::network::proxy::{self, Account, Certificate, Proxy, Registration, Settings};
use nube_state::network::published_name::check::{CheckResult, RecordNameCheck};
use nube_state::network::published_name::claim::{self, NameClaim};
use nube_state::site::site;
use nube_state::{Command, State};
use nube_types::ProjectId;

use super::acme::{self, ORDER_MAX, RetryAfter};
use super::delivery::Queue;
use crate::context::{Context, SharedContext};
use crate::outbound::dns::Resolver;

/// The time that the edge gets to learn of a new account or its first name, and to start the proxy.
const SPREAD: Duration = Duration::from_secs(2);
/// A round looks at this many overdue names, which bounds its cost after an outage.
const CANDIDATES_MAX: usize = 256;
/// No published name can have this label, because their labels all contain a hyphen.
const PROBE_LABEL: &str = "edge";

/// Registers the ACME account that orders the certificates of all published names.
pub struct Registrations;

impl Queue for Registrations {
    type Item = Proxy;
    type Lane = ();
    const IN_FLIGHT_MAX: usize = 1;

    fn due(state: &State) -> Vec<&Proxy> {
        let uses_acme = proxy::settings(state).is_some_and(|settings| !settings.acme.is_empty());
        let is_due =
            |proxy: &&Proxy| uses_acme && proxy.account.is_none() && !proxy.is_paused(state.time);
        Vec::from_iter(proxy::current(state).filter(is_due))
    }

    fn lane(_: &Proxy) {}

    async fn attempt(context: &SharedContext, proxy: Proxy) -> Option<Command> {
        let directory = proxy.settings?.acme;
        let retry_after = RetryAfter::default();
        let result = match in_time(register(context, &directory, &retry_after)).await {
            Ok(account) => Registration::Done(account),
            Err(error) => Registration::Failed(
                format!("{directory}: {error:#}"),
                retry_after.load(Ordering::Relaxed),
            ),
        };
        Some(Command::RecordProxyAccount(directory, result))
    }
}

async fn in_time<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::time::timeout(ORDER_MAX, work)
        .await
        .context("the authority did not finish in time")?
}

async fn register(
    context: &Context,
    directory: &str,
    retry_after: &RetryAfter,
) -> anyhow::Result<Account> {
    let state = context.views.now();
    let site = site::current(&state);
    let builder = acme::builder(directory, retry_after).await?;
    let (account, credentials_sealed) = if site.acme == directory && site.acme_binding.is_some() {
        // A binding may register only one account, so the names share the site's.
        let sealed = site::certificate(&state).and_then(|stored| stored.account_sealed.clone());
        let sealed = sealed.context("the site has no account yet; see `cloudctl site show`")?;
        (acme::open(context, builder, &sealed).await?, sealed)
    } else {
        acme::register(context, builder, directory, None).await?
    };
    Ok(Account {
        credentials_sealed,
        thumbprint: account.key_thumbprint().to_owned(),
    })
}

/// Checks each published name that is due, and orders its certificate if it needs one.
pub struct Checks;

impl Queue for Checks {
    type Item = NameClaim;
    type Lane = ProjectId;
    const IN_FLIGHT_MAX: usize = 8;

    fn due(state: &State) -> Vec<&NameClaim> {
        claim::due(state).take(CANDIDATES_MAX).collect()
    }

    fn lane(claim: &NameClaim) -> ProjectId {
        claim.project
    }

    async fn attempt(context: &SharedContext, claim: NameClaim) -> Option<Command> {
        let proxy = proxy::current(&context.views.now())?.clone();
        let settings = proxy.settings.as_ref()?;
        let resolver = Resolver::new(settings.resolver).await;
        let (is_proven, result) = match has_proof(context, &resolver, &claim).await {
            Ok(true) => (
                Some(true),
                renew_if_due(context, &resolver, &proxy, settings, &claim).await,
            ),
            Ok(false) => {
                let (record, value) = context.secret().domain_proof(claim.project, &claim.name);
                let cause = format!(
                    "the TXT record {record} with the value {value} is gone; create it again"
                );
                (Some(false), CheckResult::NotOrdered(cause))
            }
            Err(cause) => (None, CheckResult::NotOrdered(cause)),
        };
        let id = claim.published?;
        Some(Command::RecordNameCheck(Box::new(RecordNameCheck {
            id,
            is_proven,
            result,
        })))
    }
}

/// Returns whether DNS has the TXT record which proves that the project owns the name. A name below
/// the operator's domain needs no proof.
async fn has_proof(
    context: &Context,
    resolver: &Resolver,
    claim: &NameClaim,
) -> Result<bool, String> {
    if !claim.is_custom {
        return Ok(true);
    }
    let secret = context.secret();
    let (record, _) = secret.domain_proof(claim.project, &claim.name);
    let texts = resolver.texts(&record).await?;
    Ok(secret.has_domain_proof(claim.project, &claim.name, &texts))
}

/// Returns a name that leads to the proxy.
pub fn edge_name(settings: &Settings) -> String {
    format!("{PROBE_LABEL}.{}", settings.domain)
}

/// Fails unless the name leads to the proxy. This comes before an order, because the authority
/// limits the number of failed validations.
async fn check_addresses(
    resolver: &Resolver,
    settings: &Settings,
    name: &str,
) -> Result<(), String> {
    let edge_name = edge_name(settings);
    let (edge, own) = tokio::try_join!(resolver.addresses(&edge_name), resolver.addresses(name))?;
    if edge.is_empty() {
        return Err(format!(
            "*.{} has no address in DNS; ask the operator",
            settings.domain
        ));
    }
    if own.is_empty() || !own.is_subset(&edge) {
        let addresses = Vec::from_iter(edge.iter().map(ToString::to_string)).join(" and ");
        return Err(format!(
            "it does not lead here; make it a CNAME of {edge_name}, or give it only {addresses}"
        ));
    }
    Ok(())
}

async fn renew_if_due(
    context: &Context,
    resolver: &Resolver,
    proxy: &Proxy,
    settings: &Settings,
    claim: &NameClaim,
) -> CheckResult {
    let now = context.views.now().time;
    let Some(order_at) = claim.order_at(settings) else {
        return CheckResult::Passed;
    };
    let account = proxy.account.as_ref().filter(|_| !proxy.is_paused(now));
    if order_at <= now && account.is_none() {
        return CheckResult::Postponed;
    }
    if let Err(cause) = check_addresses(resolver, settings, &claim.name).await {
        return CheckResult::NotOrdered(cause);
    }
    let Some(account) = account.filter(|_| order_at <= now) else {
        return CheckResult::Passed;
    };
    let retry_after = RetryAfter::default();
    match in_time(order(context, settings, account, &claim.name, &retry_after)).await {
        Ok(certificate) => CheckResult::Issued(certificate),
        Err(error) => failure(&error, claim, retry_after.load(Ordering::Relaxed)),
    }
}

/// Decides whether a failed order concerns this name alone, or all orders.
fn failure(error: &anyhow::Error, claim: &NameClaim, asked_seconds: u32) -> CheckResult {
    let cause = format!("{error:#}");
    let problem = match error.downcast_ref::<instant_acme::Error>() {
        Some(instant_acme::Error::Api(problem)) => problem,
        Some(instant_acme::Error::Timeout(_)) | None => {
            return CheckResult::Refused(cause, asked_seconds);
        }
        Some(_unreachable) => return CheckResult::AuthorityUnavailable(cause, asked_seconds),
    };
    let kind = problem.r#type.as_deref().unwrap_or_default();
    // A tenant can use up the limits of a domain of their own, which must not stop other orders.
    let is_about_name = cause.contains(&claim.name);
    // The limits on certificates exempt renewals and other domains, so they do not stop those either.
    let limits_all = kind.ends_with(":rateLimited")
        && !claim.is_custom
        && !is_about_name
        && !cause.contains("too many certificates");
    // A failed validation has the same kind, and its text can quote a tenant's name or server.
    let is_deactivated =
        kind.ends_with(":unauthorized") && cause.contains("deactivated") && !is_about_name;
    if kind.ends_with(":accountDoesNotExist") || is_deactivated {
        CheckResult::AccountLost
    } else if limits_all || problem.status.is_some_and(|status| status >= 500) {
        CheckResult::AuthorityUnavailable(cause, asked_seconds)
    } else {
        CheckResult::Refused(cause, asked_seconds)
    }
}

async fn order(
    context: &Context,
    settings: &Settings,
    account: &Account,
    name: &str,
    retry_after: &RetryAfter,
) -> anyhow::Result<Certificate> {
    let builder = acme::builder(&settings.acme, retry_after).await?;
    let account = acme::open(context, builder, &account.credentials_sealed).await?;
    let mut order = account
        .new_order(&NewOrder::new(&[Identifier::Dns(name.to_owned())]))
        .await?;
    let mut authorizations = order.authorizations();
    while let Some(mut authorization) = authorizations.next().await.transpose()? {
        if authorization.status == AuthorizationStatus::Pending {
            let challenge = authorization.challenge(ChallengeType::Http01);
            let mut challenge = challenge.context("the authority offers no HTTP-01 challenge")?;
            tokio::time::sleep(SPREAD).await;
            challenge.set_ready().await?;
        }
    }
    let failed = "the authority could not validate the name, whose port 80 must lead to the proxy";
    let (chain, key) = acme::finish(&mut order, failed).await?;
    crate::auth::tls::stored(
        &context.secret(),
        name,
        &chain,
        &key,
        context.views.now().time,
    )
}

#[cfg(test)]
mod test {
    use nube_types::TimestampMs;

    use super::*;

    fn claim(name: &str, is_custom: bool) -> NameClaim {
        NameClaim {
            name: name.to_owned(),
            project: ProjectId(1),
            is_custom,
            claimed_at: TimestampMs(0),
            published: None,
            due_at: None,
            certificate: None,
            problem: String::new(),
            failures: 0,
            refused_at: None,
            unproven_since: None,
            is_suspended: false,
        }
    }

    fn refusal(kind: &str, status: u16, detail: &str) -> anyhow::Result<anyhow::Error> {
        let kind = format!("urn:ietf:params:acme:error:{kind}");
        let problem = serde_json::json!({"type": kind, "detail": detail, "status": status});
        Ok(instant_acme::Error::Api(serde_json::from_value(problem)?).into())
    }

    fn rate_limit(detail: &str) -> anyhow::Result<anyhow::Error> {
        refusal("rateLimited", 429, detail)
    }

    #[test]
    fn a_tenants_name_cannot_make_the_account_look_deactivated() -> anyhow::Result<()> {
        let claim = claim("www.deactivated.example", true);
        let is_lost = |error| matches!(failure(&error, &claim, 0), CheckResult::AccountLost);
        let of_account = "Account is not valid, has status \"deactivated\"";
        assert!(is_lost(refusal("unauthorized", 403, of_account)?));
        let of_name = "Invalid response from http://www.deactivated.example/";
        assert!(!is_lost(refusal("unauthorized", 403, of_name)?));
        assert!(!is_lost(rate_limit("too many for deactivated.example")?));
        Ok(())
    }

    #[test]
    fn only_a_limit_of_the_account_stops_all_orders() -> anyhow::Result<()> {
        let shared = claim("web-shop.apps.example.org", false);
        let of_account = rate_limit("too many new orders (300) from this account")?;
        assert!(matches!(
            failure(&of_account, &shared, 900),
            CheckResult::AuthorityUnavailable(_, 900)
        ));
        for detail in [
            "too many certificates (50) already issued for \"example.org\"",
            "too many certificates (5) already issued for this exact set of identifiers",
            "too many failed authorizations for web-shop.apps.example.org",
        ] {
            let result = failure(&rate_limit(detail)?, &shared, 900);
            assert!(matches!(result, CheckResult::Refused(_, 900)), "{detail}");
        }
        Ok(())
    }
}
