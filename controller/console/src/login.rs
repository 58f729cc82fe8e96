//! Login and logout. A form whose login has expired travels through the login page in hidden
//! fields, and is then shown again.

pub mod person;

use std::sync::Arc;

use askama::Template;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use nube_client::error::{Error, Result};
use nube_proto::v1::{
    CreateSessionRequest, EndSessionRequest, GetSiteProfileRequest, Link, LogInRequest, SiteProfile,
};

use crate::Access;
use crate::access::{is_same, random};
use crate::values::{Values, with_query};
use crate::view::{self, Problem};
use crate::visit::form_token;

/// The lifetime of the session cookie of `cloudctl web`.
const LOOPBACK_SECONDS: u64 = 12 * 3600;

/// The request to continue with after a login or a failure.
#[derive(Default)]
pub struct PendingRequest {
    pub url: String,
    /// The fields of a submitted form.
    pub kept: Vec<(String, String)>,
}

impl PendingRequest {
    pub fn from_request(request: &Parts, values: &Values) -> Self {
        let url = request.uri.path_and_query().map(|path| path.as_str());
        let mut pending = Self::with(url.unwrap_or_default(), values);
        if request.method != Method::POST {
            pending.kept.clear();
        }
        pending
    }

    /// Replaces a URL of another site with `/`, and leaves out the login's fields and all secrets.
    fn with(url: &str, values: &Values) -> Self {
        let is_local = url.starts_with('/')
            && !url.starts_with("//")
            && url
                .bytes()
                .all(|byte| byte.is_ascii_graphic() && byte != b'\\');
        let kept = values.pairs().filter(|(name, _)| {
            let is_login_field = matches!(*name, "_key" | "_next" | "_email" | "_code");
            let is_secret = *name == "client_secret" || name.ends_with("password");
            !is_login_field && !is_secret
        });
        Self {
            url: if is_local { url } else { "/" }.to_owned(),
            kept: kept
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        }
    }
}

enum Step {
    Password,
    Reset,
    ResetSent,
    Link(Link),
}

#[derive(Template)]
#[template(path = "login.html")]
struct Login<'a> {
    site: SiteProfile,
    step: Step,
    asked: &'a PendingRequest,
    values: &'a Values,
    problem: Option<Problem>,
}

impl Login<'_> {
    fn provider_link(&self) -> String {
        with_query("/login/provider", [("next", self.asked.url.as_str())])
    }
}

async fn profile(access: &Access, request: &Parts, with_logo: bool) -> Result<SiteProfile> {
    access
        .client(request, "")?
        .call("show site", GetSiteProfileRequest { with_logo })
        .await
}

/// Renders one step of the login page, with the error of the last attempt if there was one.
async fn page(
    (access, request): (&Access, &Parts),
    step: Step,
    (pending, values): (&PendingRequest, &Values),
    error: Option<Error>,
) -> Response {
    // Without its name and logo, the page still works.
    let site = profile(access, request, false)
        .await
        .unwrap_or_else(|_| view::default_site());
    let mut problem = error.as_ref().map(Problem::from_error);
    // The API's advice for a failed authentication is replaced with one that fits this page.
    let is_unauthenticated = error.as_ref().is_some_and(Error::is_unauthenticated);
    if let Some(problem) = problem.as_mut().filter(|_| is_unauthenticated) {
        let has_key = !values.get("_key").is_empty();
        problem.next_step = if has_key {
            "Paste another key, or ask an admin of your project for one."
        } else {
            ""
        }
        .into();
    }
    view::html(
        error.as_ref().map_or(StatusCode::OK, view::status_of),
        &Login {
            site,
            step,
            asked: pending,
            values,
            problem,
        },
    )
}

/// Returns the login page before anything is typed.
async fn blank(access: &Access, request: &Parts, pending: &PendingRequest) -> Response {
    let values = Values::default();
    page((access, request), Step::Password, (pending, &values), None).await
}

/// Answers a request that has no valid session with status 401, and asks for a login.
pub async fn require_login(access: &Access, request: &Parts, pending: &PendingRequest) -> Response {
    let status = StatusCode::UNAUTHORIZED;
    match access {
        Access::Sessions => (status, blank(access, request, pending).await).into_response(),
        Access::Loopback(_) => {
            let text = "The link of `cloudctl web` works once, and only while its credentials are valid. Run `cloudctl web` again for a new one.";
            view::plain(status, "Not logged in", text)
        }
    }
}

/// Serves `GET /login`: the login page, or on loopback the redemption of the URL's token.
pub async fn show(State(access): State<Arc<Access>>, request: Parts) -> Response {
    let pending = PendingRequest::with("/", &Values::default());
    let Access::Loopback(loopback) = &*access else {
        return blank(&access, &request, &pending).await;
    };
    let query = Values::parse(request.uri.query().unwrap_or_default().as_bytes());
    match loopback.redeem(query.get("token")) {
        Some(session) => {
            let cookie = access.set_cookie("session", &session, LOOPBACK_SECONDS);
            (cookie, Redirect::to("/")).into_response()
        }
        None if access.session(&request).is_some() => Redirect::to("/").into_response(),
        None => require_login(&access, &request, &pending).await,
    }
}

pub async fn submit(State(access): State<Arc<Access>>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let values = match Values::read(body).await {
        Ok(values) => values,
        Err(refusal) => return *refusal,
    };
    let pending = PendingRequest::with(values.get("_next"), &values);
    if matches!(*access, Access::Loopback(_)) {
        return require_login(&access, &parts, &pending).await;
    }
    match create_session(&access, &parts, &values).await {
        Ok((token, seconds)) => {
            let cookie = access.set_cookie("session", &token, seconds);
            // 307 repeats the POST. Its token is the old session's, so the form is only shown.
            let next = match pending.kept.is_empty() {
                true => Redirect::to(&pending.url),
                false => Redirect::temporary(&pending.url),
            };
            (cookie, next).into_response()
        }
        Err(error) => {
            page(
                (&access, &parts),
                Step::Password,
                (&pending, &values),
                Some(error),
            )
            .await
        }
    }
}

/// Logs in with the form's access key, or else with its e-mail address and password. Returns the
/// session's token and its lifetime in seconds.
async fn create_session(
    access: &Access,
    request: &Parts,
    values: &Values,
) -> Result<(String, u64)> {
    if values.get("_key").is_empty() {
        let login_request = LogInRequest {
            email: values.get("_email").into(),
            password: values.raw("_password").into(),
            code: values.get("_code").into(),
        };
        let login = access
            .client(request, "")?
            .call("log in", login_request)
            .await?;
        return Ok((login.token, login.ttl_seconds));
    }
    let key = key_in(values.get("_key")).ok_or_else(|| {
        Error::usage("That text contains no access key, which starts with `nube1.ak-`.")
            .hint("Paste the key, or choose your credentials file.")
    })?;
    let client = access.client(request, key)?;
    let session = client.call("log in", CreateSessionRequest {}).await?;
    Ok((session.token, session.ttl_seconds))
}

/// Finds the key in a credentials file, a shell line, or by itself.
fn key_in(text: &str) -> Option<&str> {
    let is_part = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
    let mut words = text.split(|letter| !is_part(letter));
    words
        .find(|word| word.starts_with("nube1.ak-"))
        .map(|word| word.trim_end_matches('.'))
}

pub async fn log_out(State(access): State<Arc<Access>>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let values = match Values::read(body).await {
        Ok(values) => values,
        Err(refusal) => return *refusal,
    };
    if let Some(session) = access.session(&parts) {
        if !is_same(values.get("_token"), &form_token(session, "/logout", "")) {
            let text = "That page was from an earlier login. Open the console, and log out there.";
            return view::plain(StatusCode::FORBIDDEN, "Still logged in", text);
        }
        match end_session(&access, &parts, session).await {
            Err(error) if !error.is_unauthenticated() => {
                return view::failure(None, &error, &PendingRequest::from_request(&parts, &values));
            }
            _ => {}
        }
    }
    (access.set_cookie("session", "", 0), Redirect::to("/login")).into_response()
}

async fn end_session(access: &Access, request: &Parts, session: &str) -> Result<()> {
    if let Access::Loopback(loopback) = access {
        loopback.log_out();
        return Ok(());
    }
    let client = access.client(request, session)?;
    let request = EndSessionRequest {
        request_id: random(),
    };
    client.call("log out", request).await.map(drop)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_key_is_found_as_people_paste_it() {
        let key = "nube1.ak-0123456789abcdef.a_B-9";
        for text in [
            "KEY",
            " KEY\n",
            "token = \"KEY\"\n",
            "Bearer KEY",
            "It is KEY.",
        ] {
            assert_eq!(key_in(&text.replace("KEY", key)), Some(key), "{text}");
        }
        assert_eq!(key_in("ak-0123456789abcdef"), None);
    }

    #[test]
    fn a_login_never_leads_to_another_site() {
        let next = |url| PendingRequest::with(url, &Values::default()).url;
        for url in [
            "//example.org",
            "/\\example.org",
            "https://example.org",
            "/\t/example.org",
            "",
        ] {
            assert_eq!(next(url), "/");
        }
        assert_eq!(next("/instances?search=a"), "/instances?search=a");
    }
}
