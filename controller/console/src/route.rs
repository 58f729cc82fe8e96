//! Binds the functions of `pages` to URLs, and authenticates their requests. Each route also exists
//! under `/p/PROJECT`, so that two tabs can show two projects.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{FromRequestParts, RawPathParams, Request, State};
use axum::http::request::Parts;
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, on};
use futures::FutureExt;
use futures::future::BoxFuture;
use nube_client::error::{Error, Exit, Result};
use nube_proto::v1::WhoAmIRequest;

use crate::action::{self, Done};
use crate::sitemap::{Menu, Tab};
use crate::values::Values;
use crate::view::{self, Form, Page};
use crate::visit::{Context, Visit, base_of};
use crate::visit::{Role, Warnings};
use crate::{Access, access, login};

pub type Call<T> = Arc<dyn Fn(Visit) -> BoxFuture<'static, Result<T>> + Send + Sync>;
type VariantFn<V, F> = fn(Visit, V) -> F;
type Handler = Arc<dyn Fn(Visit, Request) -> BoxFuture<'static, Result<Response>> + Send + Sync>;

pub struct Route {
    path: &'static str,
    methods: MethodFilter,
    handler: Handler,
    takes_attachment: bool,
    /// The page's place in the menu.
    pub tab: Option<Tab>,
    /// Kinds of resources, and the path of a link to one. `{id}` stands for its id.
    pub places: Vec<(&'static str, String)>,
}

/// A file that the browser saves.
pub struct Download {
    pub name: String,
    pub content_type: &'static str,
    pub bytes: Vec<u8>,
}

fn boxed<T, F>(function: fn(Visit) -> F) -> Call<T>
where
    F: Future<Output = Result<T>> + Send + 'static,
{
    Arc::new(move |visit| function(visit).boxed())
}

impl Route {
    fn new(path: &'static str, methods: MethodFilter, handler: Handler) -> Self {
        Self {
            path,
            methods,
            handler,
            takes_attachment: false,
            tab: None,
            places: Vec::new(),
        }
    }

    /// Answers GET with any response.
    pub fn raw<F>(
        path: &'static str,
        handler: impl Fn(Visit, Parts) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Response>> + Send + 'static,
    {
        let handler: Handler =
            Arc::new(move |visit, request| handler(visit, request.into_parts().0).boxed());
        Self::new(path, MethodFilter::GET, handler)
    }

    /// Takes a file by PUT, with the other fields in the query.
    pub fn upload<F>(path: &'static str, receive: fn(Visit, Body) -> F) -> Self
    where
        F: Future<Output = Result<Response>> + Send + 'static,
    {
        let handler: Handler =
            Arc::new(move |visit, request| receive(visit, request.into_body()).boxed());
        Self::new(path, MethodFilter::PUT, handler)
    }

    pub fn page<F>(path: &'static str, page: fn(Visit) -> F) -> Self
    where
        F: Future<Output = Result<Page>> + Send + 'static,
    {
        Self::from_page(path, boxed(page))
    }

    fn from_page(path: &'static str, page: Call<Page>) -> Self {
        Self::raw(path, move |visit, _| {
            page(visit.clone()).map(move |page| Ok(view::respond(&visit, StatusCode::OK, &page?)))
        })
    }

    /// GET shows the form. POST runs `submit`, and shows the form again after an error.
    pub fn action<F, S>(path: &'static str, form: fn(Visit) -> F, submit: fn(Visit) -> S) -> Self
    where
        F: Future<Output = Result<Form>> + Send + 'static,
        S: Future<Output = Result<Done>> + Send + 'static,
    {
        Self::from_action(path, boxed(form), boxed(submit))
    }

    /// Binds one of several actions that share their functions and differ in `variant`.
    pub fn variant<V: Copy + Send + Sync + 'static, F, S>(
        path: &'static str,
        variant: V,
        (form, submit): (VariantFn<V, F>, VariantFn<V, S>),
    ) -> Self
    where
        F: Future<Output = Result<Form>> + Send + 'static,
        S: Future<Output = Result<Done>> + Send + 'static,
    {
        let form = Arc::new(move |visit| form(visit, variant).boxed());
        Self::from_action(
            path,
            form,
            Arc::new(move |visit| submit(visit, variant).boxed()),
        )
    }

    fn from_action(path: &'static str, form: Call<Form>, submit: Call<Done>) -> Self {
        let run = move |visit, _| action::run(visit, Arc::clone(&form), Arc::clone(&submit));
        Self {
            methods: MethodFilter::GET.or(MethodFilter::POST),
            ..Self::raw(path, run)
        }
    }

    pub fn download<F>(path: &'static str, file: fn(Visit) -> F) -> Self
    where
        F: Future<Output = Result<Download>> + Send + 'static,
    {
        Self::raw(path, move |visit, _| {
            file(visit).map(|result| result.map(attachment))
        })
    }

    /// Makes the page a tab of a menu entry. Lower positions come first.
    pub fn menu(mut self, menu: Menu, position: u16, label: &'static str) -> Self {
        self.tab = Some(Tab {
            menu,
            position,
            label,
            path: self.path,
            role: None,
            is_offered: |_| true,
        });
        self
    }

    /// Shows the page's tab only to callers with this role.
    pub fn needs(mut self, role: Role) -> Self {
        if let Some(tab) = &mut self.tab {
            tab.role = Some(role);
        }
        self
    }

    /// Shows the page's tab only where the condition holds.
    pub fn offered_if(mut self, condition: fn(&Visit) -> bool) -> Self {
        if let Some(tab) = &mut self.tab {
            tab.is_offered = condition;
        }
        self
    }

    /// Gives the route's form room for the file of a [`view::Control::Attachment`].
    pub fn with_attachment(self) -> Self {
        Self {
            takes_attachment: true,
            ..self
        }
    }

    /// Links to resources of this kind lead here.
    pub fn shows(mut self, kind: &'static str) -> Self {
        self.places.push((kind, self.path.to_owned()));
        self
    }

    /// Like [`Self::shows`], for a kind whose id names a project: links lead into that project.
    pub fn shows_project(mut self, kind: &'static str) -> Self {
        let path = format!("/p/{{id}}{}", self.path.trim_end_matches('/'));
        self.places.push((kind, path));
        self
    }

    /// Registers the route twice: at its path, and at the same path below `/p/PROJECT`.
    pub fn add_to(self, router: Router<Arc<Access>>) -> Router<Arc<Access>> {
        let handler = self.handler;
        let serve = move |State(access), request| {
            serve(access, request, Arc::clone(&handler), self.takes_attachment)
        };
        let served = on(self.methods, serve);
        let in_project = format!("/p/{{in_project}}{}", self.path.trim_end_matches('/'));
        router
            .route(self.path, served.clone())
            .route(&in_project, served)
    }
}

fn attachment(file: Download) -> Response {
    saved_as(&file.name, file.content_type, file.bytes.into())
}

/// Returns a response that the browser saves under this name, and never shows.
pub fn saved_as(name: &str, content_type: &str, body: Body) -> Response {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    let name = name.replace(|letter| !is_plain(letter), "_");
    let headers = [
        (header::CONTENT_TYPE, content_type.to_owned()),
        (
            header::CONTENT_DISPOSITION,
            format!("attachment; filename=\"{name}\""),
        ),
    ];
    (headers, body).into_response()
}

/// Reads the request's fields, authenticates it and runs its handler. Without a valid session,
/// the response asks for a login.
async fn serve(
    access: Arc<Access>,
    request: Request,
    handler: Handler,
    takes_attachment: bool,
) -> Response {
    let (mut parts, mut body) = request.into_parts();
    let values = match parts.method {
        Method::POST => {
            match Values::read_form(std::mem::take(&mut body), takes_attachment).await {
                Ok(values) => values,
                Err(refusal) => return *refusal,
            }
        }
        _ => Values::parse(parts.uri.query().unwrap_or_default().as_bytes()),
    };
    let pending = login::PendingRequest::from_request(&parts, &values);
    let visit = match authenticate(&access, &mut parts, values).await {
        Ok(Some(visit)) => visit,
        Ok(None) => return login::require_login(&access, &parts, &pending).await,
        Err(error) if error.is_unauthenticated() => {
            return login::require_login(&access, &parts, &pending).await;
        }
        Err(error) => return view::failure(None, &error, &pending),
    };
    match handler(visit.clone(), Request::from_parts(parts.clone(), body)).await {
        Ok(response) => response,
        Err(error) if error.is_unauthenticated() => {
            login::require_login(&access, &parts, &pending).await
        }
        Err(error) => view::failure(Some(&visit), &error, &pending),
    }
}

/// Asks the API who the caller is, and collects what a page needs to know about the request.
/// Returns `None` if the request has no session.
async fn authenticate(
    access: &Arc<Access>,
    parts: &mut Parts,
    values: Values,
) -> Result<Option<Visit>> {
    let Some(session) = access.session(parts).map(str::to_owned) else {
        return Ok(None);
    };

    // The URL names a project if it starts with `/p/PROJECT`.
    let invalid_address = || Error::new(Exit::NotFound, "This address is not valid.");
    let parameters = RawPathParams::from_request_parts(parts, &()).await;
    let parameters = parameters.map_err(|_| invalid_address())?;
    let project = parameters
        .iter()
        .find(|(name, value)| *name == "in_project" && !value.is_empty())
        .map(|(_, value)| value);

    // This call fails if the session is no longer valid.
    let client = access.client(parts, &session)?;
    let client = client.in_project(project).map_err(|_| invalid_address())?;
    let warnings = Warnings::default();
    let collected = warnings.clone();
    let client = client.on_warning(move |text| collected.add(text));
    let who = client.call("log in", WhoAmIRequest {}).await?;

    let to_owned_pair = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
    Ok(Some(Visit(Arc::new(Context {
        client,
        who,
        values,
        is_posted: parts.method == Method::POST,
        base: project.map(base_of).unwrap_or_default(),
        path: path_without_project(parts.uri.path(), project.is_some()),
        parameters: parameters.iter().map(to_owned_pair).collect(),
        notice: pending_notice(access, parts),
        zone: zone(parts),
        warnings,
        access: Arc::clone(access),
        session,
    }))))
}

/// Returns `/instances` for `/p/web/instances`, and `/` for `/p/web`.
fn path_without_project(path: &str, has_project: bool) -> String {
    let mut rest = path.strip_prefix('/').unwrap_or_default();
    if has_project {
        let project_and_rest = rest.strip_prefix("p/").unwrap_or_default();
        rest = project_and_rest
            .split_once('/')
            .map_or("", |(_project, rest)| rest);
    }
    format!("/{rest}")
}

/// Returns the time zone that the script has put in a cookie.
fn zone(parts: &Parts) -> jiff::tz::TimeZone {
    let named = access::cookie(&parts.headers, "nube-zone")
        .and_then(|name| jiff::tz::TimeZone::get(name).ok());
    named.unwrap_or(jiff::tz::TimeZone::UTC)
}

/// Returns the notice that the last action left in a cookie.
fn pending_notice(access: &Access, parts: &Parts) -> Option<String> {
    // A refresh by the script must not use up a notice that is meant for another tab.
    if parts.headers.contains_key("nube-refresh") {
        return None;
    }
    let encoded = access::cookie(&parts.headers, &access.cookie_name("notice"))?;
    let decoded = percent_encoding::percent_decode_str(encoded).decode_utf8_lossy();
    Some(decoded.into_owned())
}

pub async fn not_found() -> Response {
    let text = "There is no page at this address.";
    view::plain(StatusCode::NOT_FOUND, "Page not found", text)
}

#[cfg(test)]
mod test;
