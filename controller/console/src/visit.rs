//! One request of a logged-in browser: what a page or action gets.

use std::fmt::Display;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::{Mutex, PoisonError};

use jiff::tz::TimeZone;
use nube_client::Client;
use nube_client::error::{Error, Result};
use nube_present::resource::identity::child::parse_future;
use nube_present::text::capitalized;
use nube_proto::rpc::Paged;
use nube_proto::v1::{AccessRole, WhoAmIResponse};
use nube_types::Mib;

use crate::Access;
use crate::values::{Values, segment, with_query};
use crate::view::Button;
use crate::view::for_browser;

/// The number of rows on one page of a list.
pub const PAGE_SIZE: u32 = 50;
/// A list of up to this many rows is always read whole, so that it can be sorted by name. Doing that
/// for a longer one would slow down every view of it.
const SHORT_LIST_ROWS_MAX: u32 = 200;
/// The longest part of an invalid value that its error quotes.
const QUOTED_CHARS_MAX: usize = 60;
const REQUEST_ID_HEX_DIGITS: usize = 32;

#[derive(Clone)]
pub struct Visit(pub Arc<Context>);

pub struct Context {
    /// Acts as the caller, in the page's project.
    pub client: Client,
    pub who: WhoAmIResponse,
    /// The body of a POST, otherwise the query.
    pub values: Values,
    /// Whether `values` is a submitted form.
    pub is_posted: bool,
    /// `/p/PROJECT` if the URL names a project.
    pub base: String,
    /// The URL's path, without `base`.
    pub path: String,
    pub parameters: Vec<(String, String)>,
    /// What the last action reported. Each line after the first is a warning.
    pub notice: Option<String>,
    /// The browser's time zone, or UTC if its script has not named one.
    pub zone: TimeZone,
    pub warnings: Warnings,
    pub access: Arc<Access>,
    pub session: String,
}

/// The warnings of this request's calls that are not shown yet.
#[derive(Clone, Default)]
pub struct Warnings(Arc<Mutex<Vec<String>>>);

impl Warnings {
    pub fn add(&self, text: String) {
        let mut warnings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !warnings.contains(&text) {
            warnings.push(text);
        }
    }

    /// Reports a step that has failed after the action's main change.
    pub fn add_error(&self, step: &str, error: &Error) {
        self.add(format!(
            "{step}: {}",
            error.lines().next().unwrap_or_default()
        ));
    }

    /// Removes the warnings, and returns them as sentences for a browser.
    pub fn take(&self) -> Vec<String> {
        let mut warnings = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let sentence = |text: String| capitalized(&for_browser(&text)) + ".";
        warnings.drain(..).map(sentence).collect()
    }
}

impl Deref for Visit {
    type Target = Context;

    fn deref(&self) -> &Context {
        &self.0
    }
}

/// The role that the API will ask for. It only decides whether a button is offered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A member, or an assistant in a student's project.
    MemberOrAssistant,
    /// An admin, or an assistant in the parent of a class.
    Staff,
    Member,
    Admin,
    Operator,
    ClusterAdmin,
}

impl Context {
    /// Returns the value of a `{name}` in the route's path.
    pub fn parameter(&self, name: &str) -> String {
        let parameter = self.parameters.iter().find(|(key, _)| key == name);
        parameter
            .map(|(_, value)| value.clone())
            .unwrap_or_default()
    }

    /// Returns a field of the form or query, trimmed. An absent field is empty.
    pub fn get(&self, name: &str) -> String {
        self.values.get(name).to_owned()
    }

    /// Returns the checked choices of a field.
    pub fn all(&self, name: &str) -> Vec<String> {
        let given = self.values.all(name).filter(|choice| !choice.is_empty());
        given.map(str::to_owned).collect()
    }

    pub fn is_checked(&self, name: &str) -> bool {
        !self.values.get(name).is_empty()
    }

    /// Parses a field, or returns `None` if it is empty. The error is shown at the field.
    pub fn parse<T, E: Display>(
        &self,
        name: &str,
        parser: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>> {
        let text = self.values.get(name);
        let parsed = (!text.is_empty()).then(|| parser(text)).transpose();
        parsed.map_err(|rule| {
            let quoted: String = text.chars().take(QUOTED_CHARS_MAX).collect();
            let words = crate::view::words_of_field(name);
            Error::invalid(name, format!("{words} `{quoted}`: {rule}"))
        })
    }

    /// Parses a time after `after_ms` in the reader's zone, or returns `None` if the field is empty.
    pub fn future_time(&self, name: &str, after_ms: u64) -> Result<Option<u64>> {
        self.parse(name, |text| parse_future(text, after_ms, &self.zone))
    }

    /// Parses a whole number, or returns `None` if the field is empty.
    pub fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>> {
        self.parse(name, |text| {
            text.parse().or(Err("not a whole number in range"))
        })
    }

    /// Parses a size, in which a bare number is GiB. An empty field gives 0.
    pub fn size_mib(&self, name: &str) -> Result<u64> {
        let size = self.parse(name, |text| Mib::parse(text, Mib::GIB))?;
        Ok(size.map_or(0, |size| size.0))
    }

    /// Returns the form's own request id, so that a repeated submission has one effect.
    pub fn request_id(&self) -> String {
        self.get("_request")
    }

    /// Returns the request id for one step of an action that makes several mutations.
    pub fn request_id_of(&self, step: &str) -> String {
        let hash = blake3::hash(format!("{} {step}", self.request_id()).as_bytes());
        hash.to_hex().chars().take(REQUEST_ID_HEX_DIGITS).collect()
    }

    /// Proves that this session was given the form for `path`.
    pub fn form_token(&self, path: &str, request_id: &str) -> String {
        form_token(&self.session, path, request_id)
    }

    /// Refuses an upload that does not come from this session's form at `path`.
    pub fn check_upload_token(&self, path: &str) -> Result<()> {
        let token = self.form_token(&self.link(path), &self.request_id());
        match crate::access::is_same(&self.get("_token"), &token) {
            true => Ok(()),
            false => Err(Error::failed(
                "This form is from an earlier login. Reload the page.",
            )),
        }
    }

    /// Returns a link within the page's project. A path that names a project is kept.
    pub fn link(&self, path: &str) -> String {
        match path {
            _ if path.starts_with("/p/") => path.to_owned(),
            "/" if !self.base.is_empty() => self.base.clone(),
            _ => format!("{}{path}", self.base),
        }
    }

    /// Fetches a list for [`crate::view::Table::paged`]: all of it if it is short, or must be sorted
    /// or searched, and otherwise the page that the URL asks for.
    pub async fn list<R: Paged>(&self, operation: &str, mut request: R) -> Result<R::Response> {
        if self.is_checked("sort") || self.is_checked("find") {
            return self.client.all(operation, request).await;
        }
        if !self.is_checked("page") {
            request.set_page(SHORT_LIST_ROWS_MAX, String::new());
            let mut list = self.client.call(operation, request.clone()).await?;
            let (_, next_page_token) = R::page(&mut list);
            if next_page_token.is_empty() {
                return Ok(list);
            }
        }
        self.page_of(operation, request).await
    }

    /// Fetches the page of a list that the URL asks for.
    pub async fn page_of<R: Paged>(&self, operation: &str, mut request: R) -> Result<R::Response> {
        request.set_page(PAGE_SIZE, self.get("page"));
        self.client.call(operation, request).await
    }

    /// Returns this page's URL with one parameter changed. It starts at the list's first row, unless
    /// that parameter says otherwise.
    pub fn url_with(&self, name: &str, value: &str) -> String {
        let kept = self
            .values
            .pairs()
            .filter(|(key, _)| ![name, "page", "skip"].contains(key));
        with_query(&self.path, kept.chain([(name, value)]))
    }

    /// Returns whether the project has a parent, which pays for it and sets its limits.
    pub fn is_in_child(&self) -> bool {
        !self.who.parent_name.is_empty()
    }

    /// Returns whether the caller may see nothing here but the classes in which they assist.
    pub fn only_assists(&self) -> bool {
        self.who.project_role() == AccessRole::Assistant
    }

    pub fn has(&self, role: Role) -> bool {
        let project = self.who.project_role();
        let cluster = self.who.cell_role();
        match role {
            Role::MemberOrAssistant => {
                self.has(Role::Member) || (self.who.assists && self.is_in_child())
            }
            Role::Staff => self.has(Role::Admin) || (self.who.assists && !self.is_in_child()),
            Role::Member => matches!(project, AccessRole::Member | AccessRole::Admin),
            Role::Admin => project == AccessRole::Admin,
            Role::Operator => matches!(cluster, AccessRole::Operator | AccessRole::Admin),
            Role::ClusterAdmin => cluster == AccessRole::Admin,
        }
    }

    /// Returns a button that is disabled, with the reason, for a caller without the role.
    pub fn button(&self, role: Role, label: impl Display, path: impl Display) -> Button {
        let needed = match role {
            Role::Member | Role::MemberOrAssistant => "Needs the member role in this project",
            Role::Admin | Role::Staff => "Needs the admin role in this project",
            Role::Operator => "Needs the operator role in the cluster",
            Role::ClusterAdmin => "Needs the admin role in the cluster",
        };
        Button::new(label, path).disabled_if(!self.has(role), needed)
    }
}

/// Returns the token against cross-site request forgery: a MAC of the form's path and request id,
/// keyed by the session.
pub fn form_token(session: &str, path: &str, request_id: &str) -> String {
    let key = blake3::derive_key("nube console form token v1", session.as_bytes());
    let message = format!("{path} {request_id}");
    blake3::keyed_hash(&key, message.as_bytes()).to_string()
}

/// Returns the path prefix of a project's pages.
pub fn base_of(project: &str) -> String {
    format!("/p/{}", segment(project))
}

pub fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().unsigned_abs()
}
