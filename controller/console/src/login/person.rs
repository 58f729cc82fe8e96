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

use super::{Asked, Step, page, profile};
use crate::values::{Values, segment, with_query};
use crate::visit::base_of;
use crate::{Access, access, route, view};

const ATTEMPT_SECONDS: u64 = 600;

struct Guest {
    access: Arc<Access>,
    request: Parts,
    query: Values,
    form: Values,
}

type Handler = for<'a> fn(&'a Guest) -> BoxFuture<'a, Result<Response>>;

pub fn routes() -> Router<Arc<Access>> {
    let with = |handler: Handler| move |State(access), request| serve(access, request, handler);
    let (link, reset) = (with(|it| it.link().boxed()), with(|it| it.reset().boxed()));
    Router::new()
        .route("/login/link", get(link).post(link))
        .route("/login/reset", get(reset).post(reset))
        .route("/login/provider", get(with(|it| it.begin().boxed())))
        .route("/login/callback", get(with(|it| it.finish().boxed())))
        .route("/login/terminal", post(with(|it| it.terminal().boxed())))
        .route("/logo", get(logo))
}

async fn serve(access: Arc<Access>, request: Request, handler: Handler) -> Response {
    if matches!(*access, Access::Loopback(_)) {
        return route::not_found().await;
    }
    let (request, body) = request.into_parts();
    // Only a POST has passed the limit on large forms.
    let form = match Values::read(if request.method == Method::POST {
        body
    } else {
        Default::default()
    })
    .await
    {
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
            (&Asked::with(url, &Values::default()), &self.form),
            error,
        )
        .await
    }

    fn enter(&self, login: &Login, url: &str) -> Response {
        let cookie = self
            .access
            .set_cookie("session", &login.token, login.ttl_seconds);
        (
            cookie,
            Redirect::to(&Asked::with(url, &Values::default()).url),
        )
            .into_response()
    }

    /// Mail filters open links, so only a POST uses one up.
    async fn link(&self) -> Result<Response> {
        let (client, token) = (self.client()?, self.query.get("token"));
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
                Ok(login) => return Ok(self.enter(&login, &base_of(&login.project_name))),
                Err(refusal) => error = Some(refusal),
            }
        }
        Ok(self
            .show(
                Step::Link(link),
                &with_query("/login/link", [("token", token)]),
                error,
            )
            .await)
    }

    async fn reset(&self) -> Result<Response> {
        if self.request.method != Method::POST {
            return Ok(self.show(Step::Reset, "/", None).await);
        }
        let request = RequestResetRequest {
            email: self.form.get("_email").into(),
        };
        let error = self.client()?.call("reset", request).await.err();
        Ok(self
            .show(
                if error.is_some() {
                    Step::Reset
                } else {
                    Step::ResetSent
                },
                "/",
                error,
            )
            .await)
    }

    async fn begin(&self) -> Result<Response> {
        let request = BeginProviderLoginRequest {};
        let begun = self.client()?.call("log in", request).await?;
        let next: String = self.query.get("next").chars().take(300).collect();
        let kept = format!("attempt={}&next={}", begun.attempt, segment(&next));
        Ok((
            self.access.set_cookie("attempt", &kept, ATTEMPT_SECONDS),
            Redirect::to(&begun.url),
        )
            .into_response())
    }

    async fn finish(&self) -> Result<Response> {
        if self.query.get("code").is_empty() {
            // Anyone can write this URL, so it must not put a sentence on the page.
            let code: String = self
                .query
                .get("error")
                .chars()
                .take_while(|it| it.is_ascii_lowercase() || *it == '_')
                .take(30)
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
        Ok(self.enter(
            &self.client()?.call("log in", request).await?,
            kept.get("next"),
        ))
    }

    /// For `cloudctl login URL`, which knows neither the API's address nor its CA yet.
    async fn terminal(&self) -> Result<Response> {
        let request = LogInTerminalRequest {
            secret: self.form.get("secret").into(),
        };
        Ok(match self.client()?.call("log in", request).await {
            Ok(it) => serde_json::json!({"endpoints": it.controllers, "project": it.project_name, "token": it.token, "ca": it.ca}).to_string().into_response(),
            Err(error) if error.reason() == "NOT_APPROVED" => StatusCode::ACCEPTED.into_response(),
            Err(error) => view::status_of(&error).into_response(),
        })
    }
}
