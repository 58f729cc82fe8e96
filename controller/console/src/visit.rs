//! One request of a logged-in browser: what a page or action gets.

use std::fmt::Display;
use std::ops::Deref;
use std::sync::Arc;

use nube_client::Client;
use nube_client::error::{Error, Result};
use nube_proto::rpc::Paged;
use nube_proto::v1::{AccessRole, WhoAmIResponse};
use nube_types::Mib;

use crate::Access;
use crate::values::{Values, segment, with_query};
use crate::view::Button;

/// Rows on one page of a list.
pub const PAGE_SIZE: u32 = 50;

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
    /// Without `base`.
    pub path: String,
    pub parameters: Vec<(String, String)>,
    /// What the last action reported.
    pub notice: Option<String>,
    pub access: Arc<Access>,
    pub session: String,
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
    Member,
    Admin,
    Operator,
    ClusterAdmin,
}

impl Context {
    /// A `{name}` of the route's path.
    pub fn parameter(&self, name: &str) -> String {
        let found = self.parameters.iter().find(|it| it.0 == name);
        found.map(|it| it.1.clone()).unwrap_or_default()
    }

    /// A field of the form or query, trimmed; empty if absent.
    pub fn get(&self, name: &str) -> String {
        self.values.get(name).to_owned()
    }

    /// The checked choices of a field.
    pub fn all(&self, name: &str) -> Vec<String> {
        let given = self.values.all(name).filter(|it| !it.is_empty());
        given.map(str::to_owned).collect()
    }

    pub fn is_checked(&self, name: &str) -> bool {
        !self.values.get(name).is_empty()
    }

    /// `None` if the field is empty. The error is shown at the field.
    pub fn parse<T, E: Display>(
        &self,
        name: &str,
        parser: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<Option<T>> {
        let text = self.values.get(name);
        let parsed = (!text.is_empty()).then(|| parser(text)).transpose();
        parsed.map_err(|rule| {
            let shown: String = text.chars().take(60).collect();
            Error::invalid(
                name,
                format!("{} `{shown}`: {rule}", name.replace('_', " ")),
            )
        })
    }

    /// A whole number; `None` if the field is empty.
    pub fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>> {
        self.parse(name, |text| {
            text.parse().or(Err("not a whole number in range"))
        })
    }

    /// A bare number is GiB. 0 if the field is empty.
    pub fn size_mib(&self, name: &str) -> Result<u64> {
        let size = self.parse(name, |text| Mib::parse(text, Mib::GIB))?;
        Ok(size.map_or(0, |it| it.0))
    }

    /// Generated when the form was rendered, so that a repeated submission has one effect.
    pub fn request_id(&self) -> String {
        self.get("_request")
    }

    /// For an action that makes several mutations.
    pub fn request_id_of(&self, step: &str) -> String {
        let hash = blake3::hash(format!("{} {step}", self.request_id()).as_bytes());
        hash.to_hex().chars().take(32).collect()
    }

    /// Proves that this session was given the form for `path`.
    pub fn form_token(&self, path: &str, request_id: &str) -> String {
        form_token(&self.session, path, request_id)
    }

    /// A link within the page's project. A path that names a project is kept.
    pub fn link(&self, path: &str) -> String {
        match path {
            _ if path.starts_with("/p/") => path.to_owned(),
            "/" if !self.base.is_empty() => self.base.clone(),
            _ => format!("{}{path}", self.base),
        }
    }

    /// The page of a list that the URL asks for.
    pub async fn list<R: Paged>(&self, what: &str, mut request: R) -> Result<R::Response> {
        request.set_page(PAGE_SIZE, self.get("page"));
        self.client.call(what, request).await
    }

    /// The page of a whole list that the URL asks for, and the next page's token.
    pub fn cut<'a, T>(&self, all: &'a [T]) -> Result<(&'a [T], String)> {
        let start: usize = self.number("page")?.unwrap_or(0);
        let end = start.saturating_add(PAGE_SIZE as usize).min(all.len());
        let next = if end < all.len() {
            end.to_string()
        } else {
            String::new()
        };
        Ok((all.get(start..end).unwrap_or_default(), next))
    }

    /// This page with its filters, at another page token. `None` for an empty token.
    pub fn next_page(&self, token: &str) -> Option<String> {
        let filters = self.values.pairs().filter(|it| it.0 != "page");
        (!token.is_empty()).then(|| with_query(&self.path, filters.chain([("page", token)])))
    }

    pub fn has(&self, role: Role) -> bool {
        let (project, cluster) = (self.who.project_role(), self.who.cell_role());
        match role {
            Role::Member => matches!(project, AccessRole::Member | AccessRole::Admin),
            Role::Admin => project == AccessRole::Admin,
            Role::Operator => matches!(cluster, AccessRole::Operator | AccessRole::Admin),
            Role::ClusterAdmin => cluster == AccessRole::Admin,
        }
    }

    /// A button that is disabled, with the reason, for a caller without the role.
    pub fn button(&self, role: Role, label: impl Display, path: impl Display) -> Button {
        let needed = match role {
            Role::Member => "Needs the member role in this project",
            Role::Admin => "Needs the admin role in this project",
            Role::Operator => "Needs the operator role in the cluster",
            Role::ClusterAdmin => "Needs the admin role in the cluster",
        };
        Button::new(label, path).disabled_if(!self.has(role), needed)
    }
}

pub fn form_token(session: &str, path: &str, request_id: &str) -> String {
    let key = blake3::derive_key("nube console form token v1", session.as_bytes());
    let message = format!("{path} {request_id}");
    blake3::keyed_hash(&key, message.as_bytes()).to_string()
}

/// The prefix of a project's pages.
pub fn base_of(project: &str) -> String {
    format!("/p/{}", segment(project))
}
