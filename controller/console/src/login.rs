//! Login and logout. A form whose login has expired travels through the login page in hidden
//! fields, and is then shown again.

use std::sync::Arc;

use askama::Template;
use axum::extract::{Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Redirect, Response};
use nube_client::error::{Error, Result};
use nube_proto::v1::{CreateSessionRequest, CreateSessionResponse, EndSessionRequest};

use crate::Access;
use crate::access::{is_same, random};
use crate::values::Values;
use crate::view::{self, Problem};
use crate::visit::form_token;

const LOOPBACK_SECONDS: u64 = 12 * 3600;

/// The request to continue with after a login or a failure.
#[derive(Default)]
pub struct Asked {
    pub url: String,
    /// The fields of a submitted form.
    pub kept: Vec<(String, String)>,
}

impl Asked {
    pub fn of(request: &Parts, values: &Values) -> Self {
        let url = request.uri.path_and_query().map(|it| it.as_str());
        let mut asked = Self::with(url.unwrap_or_default(), values);
        if request.method != Method::POST {
            asked.kept.clear();
        }
        asked
    }

    fn with(url: &str, values: &Values) -> Self {
        let is_local = url.starts_with('/')
            && !url.starts_with("//")
            && url.bytes().all(|it| it.is_ascii_graphic() && it != b'\\');
        let kept = values
            .pairs()
            .filter(|it| !matches!(it.0, "_key" | "_next"));
        Self {
            url: if is_local { url } else { "/" }.to_owned(),
            kept: kept
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        }
    }
}

#[derive(Template)]
#[template(path = "login.html")]
struct Login<'a> {
    asked: &'a Asked,
    problem: Option<Problem>,
}

pub fn ask(access: &Access, asked: &Asked) -> Response {
    let status = StatusCode::UNAUTHORIZED;
    match access {
        Access::Sessions => view::html(
            status,
            &Login {
                asked,
                problem: None,
            },
        ),
        Access::Loopback(_) => {
            let text = "The link of `cloudctl web` works once, and only while its credentials are valid. Run `cloudctl web` again for a new one.";
            view::plain(status, "Not logged in", text)
        }
    }
}

pub async fn show(State(access): State<Arc<Access>>, request: Parts) -> Response {
    let asked = Asked::with("/", &Values::default());
    let Access::Loopback(own) = &*access else {
        return view::html(
            StatusCode::OK,
            &Login {
                asked: &asked,
                problem: None,
            },
        );
    };
    let query = Values::parse(request.uri.query().unwrap_or_default().as_bytes());
    match own.redeem(query.get("token")) {
        Some(session) => {
            let cookie = access.set_cookie("session", &session, LOOPBACK_SECONDS);
            (cookie, Redirect::to("/")).into_response()
        }
        None if access.session(&request).is_some() => Redirect::to("/").into_response(),
        None => ask(&access, &asked),
    }
}

pub async fn submit(State(access): State<Arc<Access>>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let values = match Values::read(body).await {
        Ok(values) => values,
        Err(refusal) => return *refusal,
    };
    let asked = Asked::with(values.get("_next"), &values);
    if matches!(*access, Access::Loopback(_)) {
        return ask(&access, &asked);
    }
    match open(&access, &parts, values.get("_key")).await {
        Ok(session) => {
            let cookie = access.set_cookie("session", &session.token, session.ttl_seconds);
            // 307 repeats the POST. Its token is the old session's, so the form is only shown.
            let next = match asked.kept.is_empty() {
                true => Redirect::to(&asked.url),
                false => Redirect::temporary(&asked.url),
            };
            (cookie, next).into_response()
        }
        Err(error) => {
            let mut problem = Problem::of(&error);
            if error.is_unauthenticated() {
                problem.next_step =
                    "Paste another key, or ask an admin of your project for one.".into();
            }
            let problem = Some(problem);
            view::html(
                view::status_of(&error),
                &Login {
                    asked: &asked,
                    problem,
                },
            )
        }
    }
}

async fn open(access: &Access, request: &Parts, pasted: &str) -> Result<CreateSessionResponse> {
    let key = key_in(pasted).ok_or_else(|| {
        Error::usage("That text contains no access key, which starts with `nube1.ak-`.")
            .hint("Paste the key, or choose your credentials file.")
    })?;
    let client = access.client(request, key)?;
    client.call("log in", CreateSessionRequest {}).await
}

/// Finds the key in a credentials file, a shell line, or by itself.
fn key_in(text: &str) -> Option<&str> {
    let is_part = |it: char| it.is_ascii_alphanumeric() || "._-".contains(it);
    let mut words = text.split(|it| !is_part(it));
    words
        .find(|it| it.starts_with("nube1.ak-"))
        .map(|it| it.trim_end_matches('.'))
}

pub async fn leave(State(access): State<Arc<Access>>, request: Request) -> Response {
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
        match end(&access, &parts, session).await {
            Err(error) if !error.is_unauthenticated() => {
                return view::failure(None, &error, &Asked::of(&parts, &values));
            }
            _ => {}
        }
    }
    (access.set_cookie("session", "", 0), Redirect::to("/login")).into_response()
}

async fn end(access: &Access, request: &Parts, session: &str) -> Result<()> {
    if let Access::Loopback(own) = access {
        own.log_out();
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
        let next = |url| Asked::with(url, &Values::default()).url;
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
