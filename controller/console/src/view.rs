//! What a page is made of. Pages only fill in these types; the templates write all markup and
//! escape all text.

mod advice;
mod field;
mod form;
mod frame;
mod mark;
mod page;
mod part;
mod resource;
mod table;

use askama::Template;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse, Response};
use nube_client::error::{Error, Exit};
use nube_present::text::capitalized;
pub use nube_present::view::Heading;

pub use self::advice::for_browser;
pub use self::field::{Choice, Control, Field};
pub use self::form::{Command, Filled, Form};
pub use self::frame::respond;
pub use self::mark::system_mark;
pub use self::page::{Button, Card, Page};
pub use self::part::{Meter, Part, Tile, Tone, Value, class};
pub use self::table::Table;
use crate::login::PendingRequest;
use crate::visit::Visit;

/// The interval at which the page that reports an outage is refreshed.
const OUTAGE_REFRESH_SECONDS: u32 = 5;

/// An error as people read it.
#[derive(Debug, Clone, Default)]
pub struct Problem {
    pub lines: Vec<String>,
    pub next_step: String,
    /// The field that it is about, if any.
    pub field: String,
}

impl Problem {
    pub fn from_error(error: &Error) -> Self {
        let mut lines = Vec::from_iter(error.lines().map(for_browser));
        // The reader has just asked for the action, so the error need not name it.
        if let Some((first, cause)) = lines.first_mut().zip(error.cause()) {
            let rule = cause
                .strip_prefix(&format!("{}: ", error.field()))
                .map(for_browser);
            *first = match rule {
                Some(rule) => format!("{}: {rule}", capitalized(&words_of_field(error.field()))),
                None => capitalized(&for_browser(cause)),
            };
        }
        Self {
            lines,
            next_step: for_browser(error.next_step().unwrap_or_default()),
            field: error.field().to_owned(),
        }
    }

    /// Shortens the error for its place beside one of these fields, and suggests a valid name.
    fn at_one_of(mut self, fields: &[Field]) -> Self {
        let Some(field) = fields.iter().find(|field| field.name == self.field) else {
            return self;
        };
        if let Some(first) = self.lines.first_mut()
            && let Some(rule) =
                first.strip_prefix(&format!("{}: ", capitalized(&words_of_field(field.name))))
        {
            *first = rule.to_owned();
        }
        let suggestion = advice::name_like(field.value());
        if field.name == "name" && !suggestion.is_empty() && suggestion != field.value() {
            self.next_step = format!("Try `{suggestion}`.");
        }
        self
    }
}

/// Returns the name of a field without its unit, because people type other units than the API's.
pub fn words_of_field(name: &str) -> String {
    let units = ["_nanos", "_mib", "_ms", "_at", "_seconds"];
    units
        .iter()
        .fold(name, |name, unit| name.trim_end_matches(unit))
        .replace('_', " ")
}

/// Splits text at backticks, which messages use for names and commands. True marks such a part.
pub fn spans(text: &str) -> impl Iterator<Item = (bool, &str)> {
    let parts = text.split('`').enumerate();
    parts.map(|(index, part)| (index % 2 == 1, part))
}

/// A page without navigation, for a caller who is not known.
#[derive(Template)]
#[template(path = "plain.html")]
struct Plain<'a> {
    title: &'a str,
    problem: Problem,
    asked: &'a PendingRequest,
}

/// Returns the URL of the site's logo, or else of Nube's.
pub fn logo(site: &nube_proto::v1::SiteProfile) -> String {
    match site.logo_etag.as_str() {
        "" => crate::assets::url("icon.svg").to_string(),
        etag => format!("/logo?v={etag}"),
    }
}

/// Returns the site of a controller that names none.
pub fn default_site() -> nube_proto::v1::SiteProfile {
    nube_proto::v1::SiteProfile {
        name: "Nube".to_owned(),
        ..Default::default()
    }
}

pub fn html(status: StatusCode, template: &impl Template) -> Response {
    match template.render() {
        Ok(text) => (status, Html(text)).into_response(),
        Err(error) => {
            tracing::error!(%error, "a console page could not be rendered");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

pub fn plain(status: StatusCode, title: &str, text: &str) -> Response {
    let problem = Problem::from_error(&Error::failed(text));
    without_frame(status, title, problem, &PendingRequest::default())
}

fn without_frame(
    status: StatusCode,
    title: &str,
    problem: Problem,
    pending: &PendingRequest,
) -> Response {
    let page = Plain {
        title,
        problem,
        asked: pending,
    };
    html(status, &page)
}

pub fn status_of(error: &Error) -> StatusCode {
    match error.exit() {
        Exit::Forbidden if error.is_unauthenticated() => StatusCode::UNAUTHORIZED,
        Exit::Forbidden => StatusCode::FORBIDDEN,
        Exit::NotFound => StatusCode::NOT_FOUND,
        Exit::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Exit::Conflict => StatusCode::CONFLICT,
        Exit::Failed | Exit::Usage | Exit::NoCapacity => StatusCode::UNPROCESSABLE_ENTITY,
    }
}

/// Returns the page that reports an error. If a form was submitted, the page keeps its fields and
/// has a button that sends them again.
pub fn failure(visit: Option<&Visit>, error: &Error, pending: &PendingRequest) -> Response {
    let title = match error.exit() {
        Exit::Forbidden => "Not permitted",
        Exit::NotFound => "Not found",
        Exit::Unavailable => "The cluster does not answer",
        _ => "That did not work",
    };
    let status = status_of(error);
    let problem = Problem::from_error(error);
    match visit.filter(|_| pending.kept.is_empty()) {
        Some(visit) => {
            let page = Page::new(title).card(Card::untitled().with(Part::Problem(problem)));
            // An outage usually ends by itself, so its page refreshes.
            let page = if error.exit() == Exit::Unavailable {
                page.every(OUTAGE_REFRESH_SECONDS)
            } else {
                page.fixed()
            };
            respond(visit, status, &page)
        }
        None => without_frame(status, title, problem, pending),
    }
}
