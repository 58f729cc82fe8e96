//! The pages that a person uses before a login: links, resets, single sign-on and terminals.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use futures::FutureExt;
use futures::future::BoxFuture;
use nube_client::Client;
use nube_client::error::{Error, Result};
use nube_proto::v1::{
    AcceptLinkRequest, BeginProviderLoginRequest, FinishProviderLoginRequest, GetLinkRequest,
    LogInTerminalRequest, Login, RequestResetRequest,
};

use super::{PendingRequest, Step, page, profile};
use crate::values::{Values, segment, with_query};
use crate::visit::base_of;
use crate::{Access, access, route, view};

/// The lifetime of the cookie that remembers a login at the identity provider.
const ATTEMPT_SECONDS: u64 = 600;
/// The URL to return to travels in a cookie, whose size is limited.
const NEXT_URL_CHARS_MAX: usize = 300;
const ERROR_CODE_CHARS_MAX: usize = 30;

/// A request from a browser that need not be logged in.
struct Guest {
    access: Arc<Access>,
    request: Parts,
    query: Values,
    form: Values,
}

type Handler = for<'a> fn(&'a Guest) -> BoxFuture<'a, Result<Response>>;

pub fn routes() -> Router<Arc<Access>> {
    let with = |handler: Handler| move |State(access), request| serve(access, request, handler);
    let link = with(|guest| guest.open_link().boxed());
    let reset = with(|guest| guest.request_reset().boxed());
    Router::new()
        .route("/login/link", get(link).post(link))
        .route("/login/reset", get(reset).post(reset))
        .route(
            "/login/provider",
            get(with(|guest| guest.begin_provider_login().boxed())),
        )
        .route(
            "/login/callback",
            get(with(|guest| guest.finish_provider_login().boxed())),
        )
        .route(
            "/login/terminal",
            post(with(|guest| guest.log_in_terminal().boxed())),
        )
        .route("/logo", get(logo))
}

async fn serve(access: Arc<Access>, request: Request, handler: Handler) -> Response {
    if matches!(*access, Access::Loopback(_)) {
        return route::not_found().await;
    }
    let (request, body) = request.into_parts();
    // Only a POST has passed the limit on large forms, so any other body is ignored.
    let body = if request.method == Method::POST {
        body
    } else {
        Default::default()
    };
    let form = match Values::read(body).await {
        Ok(values) => values,
        Err(refusal) => return *refusal,
    };
    let query = Values::parse(request.uri.query().unwrap_or_default().as_bytes());
    let guest = Guest {
        access,
        request,
        query,
        form,
    };
    match handler(&guest).await {
        Ok(response) => response,
        Err(error) => guest.show(Step::Password, "/", Some(error)).await,
    }
}

async fn logo(State(access): State<Arc<Access>>, request: Parts) -> Response {
    match profile(&access, &request, true).await {
        Ok(site) => (
            [
                ("content-type", "image/png"),
                ("cache-control", "max-age=86400"),
            ],
            site.logo,
        )
            .into_response(),
        Err(error) => view::status_of(&error).into_response(),
    }
}

impl Guest {
    fn client(&self) -> Result<Client> {
        self.access.client(&self.request, "")
    }

    async fn show(&self, step: Step, url: &str, error: Option<Error>) -> Response {
        page(
            (&self.access, &self.request),
            step,
            (&PendingRequest::with(url, &Values::default()), &self.form),
            error,
        )
        .await
    }

    /// Sets the session's cookie, and redirects to `url` if that is on this site.
    fn start_session(&self, login: &Login, url: &str) -> Response {
        let cookie = self
            .access
            .set_cookie("session", &login.token, login.ttl_seconds);
        (
            cookie,
            Redirect::to(&PendingRequest::with(url, &Values::default()).url),
        )
            .into_response()
    }

    /// Shows the form behind a mailed link, and accepts the link on a POST. A GET must not use
    /// the link up, because mail filters open links.
    async fn open_link(&self) -> Result<Response> {
        let client = self.client()?;
        let token = self.query.get("token");
        let request = GetLinkRequest {
            token: token.into(),
        };
        let link = client.call("open link", request).await?;
        let mut error = None;
        if self.request.method == Method::POST {
            let request = AcceptLinkRequest {
                token: token.into(),
                password: self.form.raw("_password").into(),
                code: self.form.get("_code").into(),
                email: self.form.get("_email").into(),
            };
            match client.call("log in", request).await {
                Ok(login) => return Ok(self.start_session(&login, &base_of(&login.project_name))),
                Err(refusal) => error = Some(refusal),
            }
        }
        let url = with_query("/login/link", [("token", token)]);
        Ok(self.show(Step::Link(link), &url, error).await)
    }

    async fn request_reset(&self) -> Result<Response> {
        if self.request.method != Method::POST {
            return Ok(self.show(Step::Reset, "/", None).await);
        }
        let request = RequestResetRequest {
            email: self.form.get("_email").into(),
        };
        let error = self.client()?.call("reset", request).await.err();
        let step = if error.is_some() {
            Step::Reset
        } else {
            Step::ResetSent
        };
        Ok(self.show(step, "/", error).await)
    }

    /// Redirects to the identity provider.
    async fn begin_provider_login(&self) -> Result<Response> {
        let request = BeginProviderLoginRequest {};
        let attempt = self.client()?.call("log in", request).await?;
        let next_url: String = self
            .query
            .get("next")
            .chars()
            .take(NEXT_URL_CHARS_MAX)
            .collect();
        let kept = format!("attempt={}&next={}", attempt.attempt, segment(&next_url));
        Ok((
            self.access.set_cookie("attempt", &kept, ATTEMPT_SECONDS),
            Redirect::to(&attempt.url),
        )
            .into_response())
    }

    /// Handles the browser's return from the identity provider.
    async fn finish_provider_login(&self) -> Result<Response> {
        if self.query.get("code").is_empty() {
            // Anyone can write this URL, so it must not put a sentence on the page.
            let code: String = self
                .query
                .get("error")
                .chars()
                .take_while(|letter| letter.is_ascii_lowercase() || *letter == '_')
                .take(ERROR_CODE_CHARS_MAX)
                .collect();
            return Err(Error::failed(format!(
                "The identity provider did not log you in (`{code}`)."
            )));
        }
        let kept = access::cookie(&self.request.headers, &self.access.cookie_name("attempt"));
        let kept = Values::parse(kept.unwrap_or_default().as_bytes());
        let request = FinishProviderLoginRequest {
            attempt: kept.get("attempt").into(),
            state: self.query.get("state").into(),
            code: self.query.get("code").into(),
        };
        let login = self.client()?.call("log in", request).await?;
        Ok(self.start_session(&login, kept.get("next")))
    }

    /// Serves `cloudctl login URL`, which knows neither the API's address nor its CA yet.
    async fn log_in_terminal(&self) -> Result<Response> {
        let request = LogInTerminalRequest {
            secret: self.form.get("secret").into(),
        };
        Ok(match self.client()?.call("log in", request).await {
            Ok(login) => {
                let credentials = serde_json::json!({
                    "endpoints": login.controllers,
                    "project": login.project_name,
                    "token": login.token,
                    "ca": login.ca,
                });
                credentials.to_string().into_response()
            }
            Err(error) if error.reason() == "NOT_APPROVED" => StatusCode::ACCEPTED.into_response(),
            Err(error) => view::status_of(&error).into_response(),
        })
    }
}
