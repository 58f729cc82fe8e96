//! The steps of ACME that the site's certificate and those of published names have in common.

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
    Account, AccountBuilder, BodyWrapper, BytesResponse, ExternalAccountKey, HttpClient,
    NewAccount, Order, OrderStatus, RetryPolicy,
};
use minicbor::bytes::ByteVec;
use nube_state::site::site::AcmeBinding;
use reqwest::Url;

use crate::context::Context;
use crate::outbound;
use crate::wire::convert;

/// The longest time that one order or registration may take.
pub const ORDER_MAX: Duration = Duration::from_secs(180);
/// The longest rate limit of Let's Encrypt. A longer wait could let the certificate expire.
const WAIT_SECONDS_MAX: u64 = 7 * 86_400;

/// Returns a client of the authority at `directory`. It writes to `retry_after` at each refusal.
pub async fn builder(directory: &str, retry_after: &RetryAfter) -> anyhow::Result<AccountBuilder> {
    let client = outbound::client(&Url::parse(directory)?, None)
        .await
        .map_err(anyhow::Error::msg)?;
    Ok(Account::builder_with_http(Box::new(Http {
        client,
        retry_after: Arc::clone(retry_after),
    })))
}

/// Opens the account whose credentials [`register`] has returned.
pub async fn open(
    context: &Context,
    builder: AccountBuilder,
    credentials_sealed: &[u8],
) -> anyhow::Result<Account> {
    let text = context
        .secret()
        .open_text(credentials_sealed)
        .map_err(anyhow::Error::msg)?;
    Ok(builder
        .from_credentials(serde_json::from_str(&text)?)
        .await?)
}

/// Returns a new account, and its sealed credentials.
pub async fn register(
    context: &Context,
    builder: AccountBuilder,
    directory: &str,
    binding: Option<&AcmeBinding>,
) -> anyhow::Result<(Account, ByteVec)> {
    let request = NewAccount {
        contact: &[],
        terms_of_service_agreed: true,
        only_return_existing: false,
    };
    let binding = binding
        .map(|binding| external_key(context, binding))
        .transpose()?;
    let (account, credentials) = builder
        .create(&request, directory.to_owned(), binding.as_ref())
        .await?;
    Ok((
        account,
        context
            .secret()
            .seal_text(&serde_json::to_string(&credentials)?),
    ))
}

fn external_key(context: &Context, binding: &AcmeBinding) -> anyhow::Result<ExternalAccountKey> {
    let encoded = context
        .secret()
        .open_text(&binding.hmac_key_sealed)
        .map_err(anyhow::Error::msg)?;
    Ok(ExternalAccountKey::new(
        binding.key_id.clone(),
        &URL_SAFE_NO_PAD.decode(encoded)?,
    ))
}

/// Waits for the validation of an order, and returns the chain and its key. If the validation
/// fails, the error's text starts with `failed`.
pub async fn finish(order: &mut Order, failed: &str) -> anyhow::Result<(String, String)> {
    let failed = || failed.to_owned();
    let retry_policy = RetryPolicy::new().timeout(ORDER_MAX / 2);
    if order.poll_ready(&retry_policy).await.with_context(failed)? != OrderStatus::Ready {
        // The authority reports the cause in the challenge that has failed.
        let mut authorizations = order.authorizations();
        let mut authorization = authorizations.next().await.with_context(failed)??;
        let mut challenges = authorization.refresh().await?.challenges.iter();
        let cause = challenges.find_map(|challenge| challenge.error.as_ref());
        anyhow::bail!("{}: {}", failed(), convert::id_or_empty(cause));
    }
    let key = order.finalize().await?;
    let chain = order.poll_certificate(&retry_policy).await?;
    // TLS must be able to use the certificate before it is stored.
    crate::auth::tls::certified(&chain, &key)?;
    Ok((chain, key))
}

/// The ACME library's HTTP client. The library's own would be a second HTTP stack.
struct Http {
    client: reqwest::Client,
    retry_after: RetryAfter,
}

/// The seconds that the authority's last refusal asked to wait, or 0. The ACME library does not
/// pass that header on.
pub type RetryAfter = Arc<AtomicU32>;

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
