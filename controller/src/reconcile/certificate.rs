//! Orders and renews the site's certificate through ACME. The challenge is TLS-ALPN-01, which needs
//! no port besides the console's. It goes through the log, so that any controller can answer it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures::future::BoxFuture;
use http_body_util::BodyExt;
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, ChallengeType, ExternalAccountKey,
    HttpClient, Identifier, NewAccount, NewOrder, OrderStatus, RetryPolicy,
};
use nube_state::cluster::version;
use nube_state::site::site::{self, OrderStep, RecordOrder, Site};
use nube_state::{Command, Outcome, State};
use reqwest::Url;

use super::delivery::Queue;
use super::{leading_term, propose};
use crate::context::{Context, SharedContext};
use crate::outbound;
use crate::wire::convert;

const ORDER_MAX: Duration = Duration::from_secs(180);
/// The time that followers get to apply a challenge and to open their port.
const SPREAD: Duration = Duration::from_secs(2);
/// The longest rate limit of Let's Encrypt. A longer wait could let the certificate expire.
const WAIT_SECONDS_MAX: u64 = 7 * 86_400;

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
    let client = outbound::client(&Url::parse(&site.acme)?, None)
        .await
        .map_err(anyhow::Error::msg)?;
    let builder = Account::builder_with_http(Box::new(Http {
        client,
        retry_after: Arc::clone(retry_after),
    }));
    // Register again if the last problem shows that the authority lost or deactivated the account.
    let stored = site::certificate(&context.views.now())
        .filter(|certificate| {
            !["accountDoesNotExist", "deactivated"]
                .iter()
                .any(|word| certificate.problem.contains(word))
        })
        .and_then(|certificate| certificate.account_sealed.clone());
    if let Some(sealed) = stored {
        let text = context
            .secret
            .open_text(&sealed)
            .map_err(anyhow::Error::msg)?;
        return Ok(builder
            .from_credentials(serde_json::from_str(&text)?)
            .await?);
    }
    let new = NewAccount {
        contact: &[],
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let binding = site
        .acme_binding
        .as_ref()
        .map(|binding| external_key(context, binding))
        .transpose()?;
    let (account, credentials) = builder
        .create(&new, site.acme.clone(), binding.as_ref())
        .await?;
    let sealed = context
        .secret
        .seal_text(&serde_json::to_string(&credentials)?);
    record(context, site, OrderStep::Registered(sealed)).await?;
    Ok(account)
}

fn external_key(
    context: &Context,
    binding: &site::AcmeBinding,
) -> anyhow::Result<ExternalAccountKey> {
    let encoded = context
        .secret
        .open_text(&binding.hmac_key_sealed)
        .map_err(anyhow::Error::msg)?;
    Ok(ExternalAccountKey::new(
        binding.key_id.clone(),
        &URL_SAFE_NO_PAD.decode(encoded)?,
    ))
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

    // Wait for the validation. If it fails, the challenge has the cause.
    let retry_policy = RetryPolicy::new().timeout(ORDER_MAX / 2);
    let failed = || {
        format!("the authority could not validate {name}, whose port 443 must lead to a controller")
    };
    if order.poll_ready(&retry_policy).await.with_context(failed)? != OrderStatus::Ready {
        let mut authorizations = order.authorizations();
        let mut authorization = authorizations.next().await.with_context(failed)??;
        let cause = authorization
            .refresh()
            .await?
            .challenges
            .iter()
            .find_map(|challenge| challenge.error.as_ref());
        anyhow::bail!("{}: {}", failed(), convert::id_or_empty(cause));
    }

    // Fetch the certificate, and check that TLS can use it before it is stored.
    let key = order.finalize().await?;
    let chain = order.poll_certificate(&retry_policy).await?;
    crate::auth::tls::certified(&chain, &key)?;
    Ok(OrderStep::Issued(chain, context.secret.seal_text(&key)))
}

/// The ACME library's HTTP client. The library's own would be a second HTTP stack.
struct Http {
    client: reqwest::Client,
    retry_after: RetryAfter,
}

/// The seconds that the authority's last refusal asked to wait, or 0. The library drops them.
type RetryAfter = Arc<AtomicU32>;

/// Parses `Retry-After`, which is a number of seconds or a date, up to `WAIT_SECONDS_MAX`.
fn seconds_to_wait(headers: &http::HeaderMap, now: SystemTime) -> Option<u32> {
    let value = headers
        .get(http::header::RETRY_AFTER)?
        .to_str()
        .ok()?
        .trim();
    let seconds = match value.parse() {
        Ok(seconds) => seconds,
        Err(_) => httpdate::parse_http_date(value)
            .ok()?
            .duration_since(now)
            .ok()?
            .as_secs(),
    };
    u32::try_from(seconds.min(WAIT_SECONDS_MAX)).ok()
}

impl HttpClient for Http {
    fn request(
        &self,
        request: http::Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let client = self.client.clone();
        let retry_after = Arc::clone(&self.retry_after);
        let (head, body) = request.into_parts();
        let failed = |cause: String| instant_acme::Error::Other(cause.into());
        Box::pin(async move {
            let body = body
                .collect()
                .await
                .map_err(|error| failed(error.to_string()))?
                .to_bytes();
            let request = client
                .request(head.method, head.uri.to_string())
                .headers(head.headers)
                .body(body);
            let response = request
                .send()
                .await
                .map_err(outbound::cause)
                .map_err(failed)?;
            if !response.status().is_success() {
                let seconds = seconds_to_wait(response.headers(), SystemTime::now());
                retry_after.store(seconds.unwrap_or(0), Ordering::Relaxed);
            }
            let (mut parts, ()) = http::Response::new(()).into_parts();
            parts.status = response.status();
            parts.headers = response.headers().clone();
            let body = Box::new(Bytes::from(outbound::body(response).await.map_err(failed)?));
            Ok(BytesResponse { parts, body })
        })
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn retry_after_is_seconds_or_a_date() {
        let wait = |value: &'static str| {
            let header = (
                http::header::RETRY_AFTER,
                http::HeaderValue::from_static(value),
            );
            seconds_to_wait(&[header].into_iter().collect(), SystemTime::UNIX_EPOCH)
        };
        assert_eq!(wait("10800"), Some(10_800));
        assert_eq!(wait("Thu, 01 Jan 1970 03:00:00 GMT"), Some(10_800));
        assert_eq!(wait("99999999999"), Some(7 * 86_400));
        assert_eq!(wait("soon"), None);
    }
}
