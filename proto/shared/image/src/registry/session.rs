//! Authenticated requests to one registry.
//!
//! ```text
//! GET ─► 401 with a challenge ─► token (with the login, or anonymous) ─► GET
//! ```

use std::cell::{Cell, RefCell};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use http_auth::ChallengeRef;
use serde::Deserialize;
use ureq::http::{Response, StatusCode, header};
use ureq::{Agent, Body, RequestBuilder, typestate::WithoutBody};

use super::reference::Reference;
use crate::download::{self, AttemptError, Timeouts};
use crate::error::{Error, Kind};
use crate::options::Login;

/// Accepted manifest types: Docker and OCI manifests, and their indexes.
const MANIFESTS: &str = "application/vnd.oci.image.index.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, \
    application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.v2+json";
/// A token is a few kilobytes.
const TOKEN_BYTES_MAX: u64 = 1 << 20;

pub struct Session {
    agent: Agent,
    is_plain: Cell<bool>,
    reference: Reference,
    login: Option<Login>,
    /// The `Authorization` header. Tokens expire after some minutes and are then requested again.
    authorization: RefCell<Option<String>>,
}

/// Servers send either field, and Docker Hub sends both.
#[derive(Deserialize)]
struct Token {
    token: Option<String>,
    access_token: Option<String>,
}

impl Session {
    pub fn new(
        reference: Reference,
        login: Option<Login>,
        is_plain: bool,
        timeouts: Timeouts,
    ) -> Result<Self, Error> {
        Ok(Self {
            agent: download::agent(!is_plain, Some(&reference.host), timeouts)?,
            is_plain: Cell::new(is_plain),
            reference,
            login,
            authorization: RefCell::default(),
        })
    }

    /// Requests a file of the image. `kind` is `manifests` or `blobs`, `which` a digest or a tag.
    pub fn get(
        &self,
        kind: &str,
        which: &str,
        customize: impl Fn(RequestBuilder<WithoutBody>) -> RequestBuilder<WithoutBody>,
    ) -> Result<Response<Body>, AttemptError> {
        let server = self.reference.server();
        let repository = &self.reference.repository;
        let send = || {
            let scheme = if self.is_plain.get() { "http" } else { "https" };
            let url = format!("{scheme}://{server}/v2/{repository}/{kind}/{which}");
            let request = self.agent.get(&url).header(header::ACCEPT, MANIFESTS);
            let request = match &*self.authorization.borrow() {
                Some(authorization) => request.header(header::AUTHORIZATION, authorization),
                None => request,
            };
            Ok::<_, AttemptError>(customize(request).call()?)
        };
        let mut response = send()?;
        // A TLS server answers plain HTTP with 400, so TLS is tried next. Loopback may use either.
        if response.status() == StatusCode::BAD_REQUEST && self.is_plain.replace(false) {
            response = send()?;
        }
        if response.status() == StatusCode::UNAUTHORIZED {
            let authorization = self.authorize(&response)?;
            self.authorization.replace(Some(authorization));
            response = send()?;
        }
        match response.status() {
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(self.refused().into()),
            StatusCode::NOT_FOUND => {
                let text = format!("the registry has no `{}`", self.reference);
                Err(Error::new(Kind::NotFound, text).into())
            }
            _ => Ok(response),
        }
    }

    /// Returns the `Authorization` header that answers the challenge of a 401 response.
    fn authorize(&self, refusal: &Response<Body>) -> Result<String, AttemptError> {
        let challenges = refusal.headers().get_all(header::WWW_AUTHENTICATE).iter();
        let challenges = challenges.filter_map(|challenge| challenge.to_str().ok());
        let challenges = challenges.filter_map(|text| http_auth::parse_challenges(text).ok());
        let challenges: Vec<ChallengeRef<'_>> = challenges.flatten().collect();
        let find_challenge = |scheme: &str| {
            let mut challenges = challenges.iter();
            challenges.find(|challenge| challenge.scheme.eq_ignore_ascii_case(scheme))
        };
        match (
            find_challenge("Bearer"),
            find_challenge("Basic"),
            &self.login,
        ) {
            (Some(challenge), _, _) => Ok(format!("Bearer {}", self.token(challenge)?)),
            (None, Some(_), Some(Login::Password { user, password })) => Ok(basic(user, password)),
            _ => Err(self.refused().into()),
        }
    }

    /// Gets a token from the registry's token server. Like Docker, it sends the login there, but
    /// never without TLS if the registry uses TLS.
    fn token(&self, challenge: &ChallengeRef<'_>) -> Result<String, AttemptError> {
        let parameter = |name: &str| {
            let mut parameters = challenge.params.iter();
            let parameter = parameters.find(|(key, _)| key.eq_ignore_ascii_case(name));
            parameter.map(|(_, value)| value.to_unescaped())
        };
        let server = parameter("realm").unwrap_or_default();
        let service = parameter("service").unwrap_or_default();
        let scope = format!("repository:{}:pull", self.reference.repository);
        let scope = parameter("scope").unwrap_or(scope);
        let mut response = match &self.login {
            Some(Login::Token(token)) => self.agent.post(&server).send_form([
                ("grant_type", "refresh_token"),
                ("client_id", "cloudctl"),
                ("service", &service),
                ("scope", &scope),
                ("refresh_token", token),
            ])?,
            login => {
                let request = self.agent.get(&server);
                let request = request.query("service", &service).query("scope", &scope);
                match login {
                    Some(Login::Password { user, password }) => {
                        let authorization = basic(user, password);
                        request
                            .header(header::AUTHORIZATION, authorization)
                            .call()?
                    }
                    _ => request.call()?,
                }
            }
        };
        match response.status().as_u16() {
            200 => {}
            status @ (408 | 429 | 500..=599) => {
                let text = format!("the token server answers {status}");
                return Err(AttemptError::Connection(text));
            }
            _ => return Err(self.refused().into()),
        }
        let text = download::text(&mut response, TOKEN_BYTES_MAX)?;
        // The parser's error could quote the token.
        let parsed = serde_json::from_slice::<Token>(&text).ok();
        let mut tokens = parsed
            .into_iter()
            .flat_map(|body| [body.token, body.access_token])
            .flatten();
        let token = tokens.find(|token| !token.is_empty()).ok_or_else(|| {
            let host = &self.reference.host;
            Error::failed(format!("{host}: the token server sent no token"))
        });
        Ok(token?)
    }

    fn refused(&self) -> Error {
        let Reference { host, .. } = &self.reference;
        let (who, hint) = match &self.login {
            Some(Login::Password { user, .. }) => (
                format!("`{user}`"),
                "see that the password is right, and that the user may read the image".to_owned(),
            ),
            Some(Login::Token(_)) => (
                "the login that is kept here".to_owned(),
                format!("`docker login {host}` makes a new one"),
            ),
            None => (
                "anybody without a login".to_owned(),
                format!(
                    "see that the name is right; `docker login {host}` keeps a login, and \
                     --login USER --password-file FILE gives one"
                ),
            ),
        };
        let text = format!("{host} does not give `{}` to {who}", self.reference);
        Error::new(Kind::Forbidden, text).hint(hint)
    }
}

fn basic(user: &str, password: &str) -> String {
    format!("Basic {}", BASE64.encode(format!("{user}:{password}")))
}
