//! The tower layer that authorizes every call. It attaches the caller to the request, or responds
//! with an error.

use std::sync::Arc;
use std::task::{self, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use nube_state::State;
use nube_state::cluster::ca::{self, Stage};
use tonic::Status;
use tonic::body::Body;
use tonic::transport::server::TlsConnectInfo;
use tower::{Layer, Service};

use super::listener::Connection;
use super::revocation::RevocableBody;
use super::unread::drain;
use super::{connect, observe, revocation, width};
use crate::api::warning;
use crate::auth::identity;
use crate::auth::identity::Identity;
use crate::auth::{
    Caller, Credentials, Denied, Method, PROJECT_METADATA, Permit, Rule, SESSION_ENDED, Source,
    admit, session,
};
use crate::context::{Context, SharedContext};
use crate::wire::status;

/// The only method that an expired certificate may call.
const RENEWAL: &str = "/nube.v1.JoinService/RenewCertificate";

/// Over JSON, a key of the cluster may omit the project's header for these methods, and then gets
/// the project `default`. An empty header is refused.
const NEED_NO_EMPTY_PROJECT: [&str; 2] = [
    "/nube.v1.BillingService/GetBill",
    "/nube.v1.PersonService/Invite",
];

const GET_OPERATION: &str = "/nube.v1.OperationService/GetOperation";

/// The methods that a session may call without a quorum, so that the console can show its loss.
const WITHOUT_QUORUM: [&str; 2] = [
    "/nube.v1.AccessKeyService/WhoAmI",
    "/nube.v1.ClusterService/GetCluster",
];
/// How long these wait to learn of a logout. A shorter wait would miss one on a slow network.
const QUORUM_WAIT: Duration = Duration::from_secs(1);

/// These change a customer's account. Over JSON, a key of the cluster must name the project, because
/// the default would be the operator's own. `cloudctl` of earlier releases relies on that default.
const NEED_A_PROJECT: [&str; 10] = [
    "/nube.v1.BudgetService/AddCredit",
    "/nube.v1.BudgetService/RemovePayment",
    "/nube.v1.BudgetService/SetBudget",
    "/nube.v1.BudgetService/SetCharge",
    "/nube.v1.BudgetService/SetPrepaid",
    "/nube.v1.BudgetService/SetSleepAtLimit",
    "/nube.v1.BudgetService/SetSuspended",
    "/nube.v1.InvoiceService/SetBuyer",
    "/nube.v1.InvoiceService/SetVatRate",
    "/nube.v1.ProjectService/CloseProject",
];

#[derive(Clone)]
pub struct Authorize {
    pub context: SharedContext,
}

impl<S> Layer<S> for Authorize {
    type Service = Guard<S>;

    fn layer(&self, inner: S) -> Guard<S> {
        let context = Arc::clone(&self.context);
        Guard { context, inner }
    }
}

#[derive(Clone)]
pub struct Guard<S> {
    context: SharedContext,
    inner: S,
}

/// The identity that the layer attaches to a request.
enum Passed {
    Nobody,
    Process(Identity),
    Caller(Box<Caller>, Option<Permit>),
}

impl<S, B> Service<http::Request<B>> for Guard<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>> + Clone + Send + 'static,
    S::Future: Send,
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<tonic::codegen::StdError>,
{
    type Response = http::Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, context: &mut task::Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<B>) -> Self::Future {
        if !is_grpc(&request) {
            let refusal = wrong_port(&self.context);
            drain(Body::new(request.into_body()));
            return Box::pin(async { Ok(refusal) });
        }
        // Call the instance that `poll_ready` prepared, and keep the clone.
        let clone = self.inner.clone();
        let mut inner = std::mem::replace(&mut self.inner, clone);
        let context = Arc::clone(&self.context);
        let call = Call::from_request(&request, &self.context);
        if let Some((path, _)) = call.rule {
            request.extensions_mut().insert(Method(path));
            request.extensions_mut().insert(Source(call.source.clone()));
        }
        Box::pin(async move {
            let connection = call.connection.clone();
            let certificate = match &call.credentials {
                Credentials::Certificate(identity) => Some(identity.clone()),
                _ => None,
            };
            let decided = decide(&context, call).await;

            // Count the connection against its holder's limit.
            let holder = match &decided {
                // Calling a public method does not authenticate the connection.
                Ok(Passed::Nobody) => certificate.as_ref().map(Identity::actor),
                Ok(Passed::Process(identity)) => Some(identity.actor()),
                Ok(Passed::Caller(caller, _)) => Some(caller.actor.clone()),
                Err(_) => None,
            };
            if let (Some(connection), Some(holder)) = (&connection, &holder)
                && !connection.prove(holder)
            {
                return Ok(refuse(
                    Body::new(request.into_body()),
                    &status::too_many("connections"),
                ));
            }

            // Attach the identity and pass the call on. A caller's call also ends on revocation.
            match decided {
                Ok(Passed::Nobody) => return inner.call(width::limit(request)).await,
                Ok(Passed::Process(identity)) => {
                    observe::caller(&identity.actor());
                    request.extensions_mut().insert(identity);
                }
                Ok(Passed::Caller(caller, permit)) => {
                    observe::caller(&caller.actor);
                    let holds = revocation::holds(&context, &caller);
                    request.extensions_mut().insert(*caller);
                    certificate.map(|identity| request.extensions_mut().insert(identity));
                    permit.map(|permit| request.extensions_mut().insert(permit));
                    let request = width::limit(request)
                        .map(|body| RevocableBody::request(body, Arc::clone(&holds)));
                    let mut response = warning::attach(inner.call(request)).await?;
                    let state = context.views.now();
                    response.headers_mut().extend(controllers(&state));
                    response.headers_mut().extend(ca_header(&context, &state));
                    return Ok(response.map(|body| RevocableBody::response(body, holds)));
                }
                Err(status) => return Ok(refuse(Body::new(request.into_body()), &status)),
            }
            inner.call(request.map(Body::new)).await
        })
    }
}

/// The header from which clients learn of new and removed controllers.
fn controllers(state: &State) -> Option<(http::HeaderName, http::HeaderValue)> {
    let members = nube_state::cluster::member::present(state).map(|member| member.address.as_str());
    let list = members.collect::<Vec<_>>().join(",").try_into().ok()?;
    Some((
        http::HeaderName::from_static(nube_proto::CONTROLLERS_METADATA),
        list,
    ))
}

/// The header from which clients learn of a new CA. After a leak they must not, because the old CA
/// vouches for the connection.
fn ca_header(context: &Context, state: &State) -> Option<(http::HeaderName, http::HeaderValue)> {
    ca::last(state)
        .filter(|rotation| !rotation.is_after_leak && rotation.stage != Stage::Controllers)?;
    let authority = context.tls.authorities().now();
    let fingerprints = Vec::from_iter(authority.for_clients().map(|ca| ca.fingerprint()));
    Some((
        http::HeaderName::from_static(nube_proto::CA_METADATA),
        fingerprints.join(",").try_into().ok()?,
    ))
}

fn is_grpc<B>(request: &http::Request<B>) -> bool {
    let content_type = request.headers().get(http::header::CONTENT_TYPE);
    match content_type {
        Some(value) => value.as_bytes().starts_with(b"application/grpc"),
        None => request.method() == http::Method::POST,
    }
}

/// Returns the answer to `curl` or a browser, which would not show a gRPC status.
fn wrong_port(context: &Context) -> http::Response<Body> {
    let place = context
        .config
        .console_url()
        .unwrap_or_else(|| "the web console's port, which is off on this controller".to_owned());
    let status = status::invalid(
        "content-type",
        format!("this port serves only gRPC; send JSON to {place}"),
    );
    connect::refusal(http::StatusCode::UNSUPPORTED_MEDIA_TYPE, &status).map(Body::new)
}

fn refuse(rest: Body, status: &Status) -> http::Response<Body> {
    drain(rest);
    status.clone().into_http()
}

/// The inputs of the authorization decision.
struct Call {
    rule: Option<(&'static str, Rule)>,
    credentials: Credentials,
    project: Option<String>,
    is_over_json: bool,
    source: Option<String>,
    connection: Option<Connection>,
}

impl Call {
    fn from_request<B>(request: &http::Request<B>, context: &Context) -> Self {
        let text = |name: &str| {
            let value = request.headers().get(name)?;
            Some(String::from_utf8_lossy(value.as_bytes()).into_owned())
        };
        let info = request.extensions().get::<TlsConnectInfo<Connection>>();
        let certificate = info.and_then(|info| {
            let parse = || {
                let chain = info.peer_certs()?;
                Some(Identity {
                    signer: context.tls.authorities().now().signer(chain.first()?),
                    ..identity::from_chain(&chain, &context.config.cluster_id)?
                })
            };
            info.get_ref().identity(parse)
        });
        let credentials = match (text("authorization"), certificate) {
            // Set only in process, after a signature was verified.
            _ if let Some(signed) = request.extensions().get::<Credentials>() => signed.clone(),
            (Some(header), _) => {
                session::from_header(&context.secret(), &context.config.cluster_id, &header)
                    .unwrap_or_else(|| Credentials::from_header(&header))
            }
            (None, Some(identity)) => Credentials::Certificate(identity),
            (None, None) => Credentials::None,
        };
        let connection = info.map(|info| info.get_ref().clone());
        let remote = connection.as_ref().map(Connection::remote);
        Self {
            rule: Rule::for_path(request.uri().path()),
            credentials,
            project: text(PROJECT_METADATA),
            is_over_json: request.extensions().get::<connect::OverJson>().is_some(),
            source: remote.map(|address| address.ip().to_string()),
            connection,
        }
    }
}

/// Authenticates, authorizes and rate-limits a call.
async fn decide(context: &Context, call: Call) -> Result<Passed, Status> {
    let (path, rule) = call.rule.ok_or_else(|| Denied::NoMethod.status())?;
    let rates = &context.rates;
    let credentials = &call.credentials;
    if let Credentials::Certificate(identity) = credentials
        && identity.is_expired()
        && path != RENEWAL
    {
        return Err(status::unauthenticated("this certificate has expired"));
    }
    let by_address = || match credentials {
        Credentials::Certificate(_) => Ok(()),
        _ => rates.of_address(call.source.as_deref()),
    };

    // Public methods and those of agents and controllers need no state.
    match (rule, credentials) {
        (Rule::Anyone, _) => {
            by_address().map_err(status::too_fast)?;
            return Ok(Passed::Nobody);
        }
        (Rule::Process(roles), Credentials::Certificate(identity))
            if roles.contains(&identity.role) =>
        {
            return Ok(Passed::Process(identity.clone()));
        }
        _ => {}
    }

    // Decide on the local view. If its denial may be stale, decide again on a current one.
    let admit_on = |state: &State| {
        let project = call.project.as_deref();
        match admit(state, rule, credentials, project, call.source.clone()) {
            // The operation that closes a project outlasts it.
            Err(Denied::NoProject(_)) if path == GET_OPERATION => {
                admit(state, rule, credentials, None, call.source.clone())
            }
            admitted => admitted,
        }
    };
    let mut checked = admit_on(&context.views.now());
    if checked
        .as_ref()
        .is_err_and(|denied| may_be_stale(denied, credentials))
    {
        by_address().map_err(status::too_fast)?;
        checked = admit_on(&*context.read().await?);
    }
    let (mut caller, mut permit) = checked.map_err(|denied| denied.status())?;
    rates.of_caller(&caller).map_err(status::too_fast)?;
    if call.is_over_json && caller.is_operator() && lacks_project(path, call.project.as_deref()) {
        let rule =
            "this header is missing or empty; set it to the name or ID of the project to change";
        return Err(status::invalid(PROJECT_METADATA, rule));
    }
    if caller.can_log_out() {
        // Another controller may just have acknowledged the logout.
        if WITHOUT_QUORUM.contains(&path) {
            let _ = tokio::time::timeout(QUORUM_WAIT, context.read()).await;
        } else {
            context.read().await?;
        }
        (caller, permit) = admit_on(&context.views.now()).map_err(|denied| denied.status())?;
    }
    Ok(Passed::Caller(Box::new(caller), permit))
}

/// Returns whether the call would change the project `default` by mistake. An empty header comes from
/// a program's unset variable.
fn lacks_project(path: &str, project: Option<&str>) -> bool {
    match project {
        None => NEED_A_PROJECT.contains(&path),
        Some("") => NEED_A_PROJECT.contains(&path) || NEED_NO_EMPTY_PROJECT.contains(&path),
        Some(_) => false,
    }
}

/// Whether the denial may be due to a stale view: this controller may lag behind the one that
/// created the key or the project.
fn may_be_stale(denied: &Denied, credentials: &Credentials) -> bool {
    match denied {
        Denied::Unauthenticated(text) => match credentials {
            Credentials::Token(..) | Credentials::Login(..) => true,
            Credentials::Session(..) => *text != SESSION_ENDED,
            _ => false,
        },
        Denied::NoProject(_) | Denied::Forbidden(_) | Denied::NotReady => {
            *credentials != Credentials::None
        }
        Denied::NoMethod => false,
    }
}
