//! The life of a form: show, preview, check its token, submit once, and keep what was typed.

use std::fmt::Display;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use nube_client::error::{Error, Exit, Result};

use crate::access::{is_same, random};
use crate::route::Call;
use crate::values::segment;
use crate::view::{self, Form, Page, Problem};
use crate::view::{Card, Tone};
use crate::visit::Visit;

/// The lifetime of the notice's cookie, which only has to outlast one redirect.
const NOTICE_SECONDS: u64 = 30;
/// A notice travels in a cookie, which holds at most 4 KiB, and percent-encoding can triple its size.
const NOTICE_BYTES_MAX: usize = 1_300;

/// What the browser gets after a successful action.
pub enum Done {
    /// Redirects to the path, and shows the notice there.
    Go { path: String, notice: String },
    /// Shows a page in the response itself, for a secret that is shown only once.
    Show(Box<Page>),
}

impl Done {
    pub fn go(path: impl Display, notice: impl Display) -> Self {
        Self::Go {
            path: path.to_string(),
            notice: notice.to_string(),
        }
    }

    pub fn created(path: impl Display, name: &str) -> Self {
        Self::go(path, format!("Created `{name}`."))
    }

    pub fn show(page: Page) -> Self {
        Self::Show(Box::new(page.fixed()))
    }
}

/// Serves one request for a form. A valid submission runs `submit`. Every other request shows the
/// form, with the problem if there is one, and with the request id for its next submission.
pub async fn run(visit: Visit, form: Call<Form>, submit: Call<Done>) -> Result<Response> {
    let submitted_id = visit.request_id();
    let expected_token = visit.form_token(&visit.link(&visit.path), &submitted_id);
    let has_valid_token = is_same(visit.values.get("_token"), &expected_token);
    let (status, problem, request_id) = if !visit.is_posted {
        (StatusCode::OK, None, random())
    } else if !has_valid_token {
        let text = "This form is from an earlier login, so nothing was changed. Check it, and submit it again.";
        (
            StatusCode::FORBIDDEN,
            Some(Problem::from_error(&Error::failed(text))),
            random(),
        )
    } else if visit.is_checked("_preview") {
        (StatusCode::OK, None, submitted_id)
    } else {
        match submit(visit.clone()).await {
            Ok(done) => return Ok(finish(&visit, done)),
            Err(error) if error.is_unauthenticated() => return Err(error),
            // The change may have been committed, and only the same id makes a retry safe.
            Err(error) if error.exit() == Exit::Unavailable => (
                view::status_of(&error),
                Some(Problem::from_error(&error)),
                submitted_id,
            ),
            Err(error) => (view::status_of(&error), Some(explain(&error)), random()),
        }
    };
    let page = form(visit.clone())
        .await?
        .page(&visit, &request_id, problem);
    Ok(view::respond(&visit, status, &page))
}

fn explain(error: &Error) -> Problem {
    match error.reason() {
        "REQUEST_ID_REUSED" => Problem::from_error(&Error::failed(
            "This form was already submitted with other values. Submit it again to make a second change.",
        )),
        _ => Problem::from_error(error),
    }
}

fn finish(visit: &Visit, done: Done) -> Response {
    match done {
        Done::Show(mut page) => {
            let warnings = visit.warnings.take().into_iter();
            page.cards.splice(
                ..0,
                warnings.map(|text| Card::untitled().note(Tone::Warning, text)),
            );
            view::respond(visit, StatusCode::OK, &page)
        }
        Done::Go { path, notice } => {
            let lines = std::iter::once(notice).chain(visit.warnings.take());
            let mut notice = Vec::from_iter(lines.map(|line| line.replace('\n', " "))).join("\n");
            notice.truncate(notice.floor_char_boundary(NOTICE_BYTES_MAX));
            let notice = segment(&notice).to_string();
            let cookie = visit.access.set_cookie("notice", &notice, NOTICE_SECONDS);
            (cookie, Redirect::to(&visit.link(&path))).into_response()
        }
    }
}
