//! Turns a browser's cookie into a client of the API.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::http::request::Parts;
use axum::http::{HeaderMap, header};
use nube_client::error::{Error, Result};
use nube_client::{Client, InProcess};

/// The time limit of one call with its retries. It is long enough to cover an election.
pub const CALL_MAX: Duration = Duration::from_secs(15);

pub enum Access {
    /// In a controller: the cookie is a session token. Each request must carry [`Services`].
    Sessions,
    Loopback(Box<Loopback>),
}

/// A request extension: the controller's services, as called from the browser's address.
#[derive(Clone)]
pub struct Services(pub InProcess);

/// `cloudctl web`: one browser acts with the user's own credentials.
pub struct Loopback {
    client: Client,
    port: u16,
    secret: Mutex<Secret>,
}

enum Secret {
    /// The token of the login URL. Other users may see the URL as a process argument, so the
    /// token works only once.
    Token(String),
    Cookie(String),
    LoggedOut,
}

/// Returns 16 random bytes in hexadecimal.
pub fn random() -> String {
    hex::encode(rand::random::<[u8; 16]>())
}

/// Compares two secrets in constant time.
pub fn is_same(a: &str, b: &str) -> bool {
    blake3::hash(a.as_bytes()) == blake3::hash(b.as_bytes())
}

pub fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let lines = headers.get_all(header::COOKIE).iter();
    // Another program on this host may have set a cookie that is not ASCII.
    let pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    pairs
        .filter_map(|pair| std::str::from_utf8(pair).ok()?.trim().split_once('='))
        .find_map(|(key, value)| (key == name).then_some(value))
}

impl Loopback {
    /// Returns the access for `cloudctl web`, and the URL that logs one browser in.
    pub fn new(client: Client, port: u16) -> (Self, String) {
        let token = random();
        let url = format!("http://127.0.0.1:{port}/login?token={token}");
        let secret = Mutex::new(Secret::Token(token));
        (
            Self {
                client,
                port,
                secret,
            },
            url,
        )
    }

    fn secret(&self) -> MutexGuard<'_, Secret> {
        self.secret.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Exchanges the token for the cookie's value.
    pub(crate) fn redeem(&self, token: &str) -> Option<String> {
        let mut secret = self.secret();
        matches!(&*secret, Secret::Token(expected) if is_same(expected, token)).then(|| {
            let cookie = random();
            *secret = Secret::Cookie(cookie.clone());
            cookie
        })
    }

    pub(crate) fn log_out(&self) {
        *self.secret() = Secret::LoggedOut;
    }

    fn accepts(&self, cookie: &str) -> bool {
        matches!(&*self.secret(), Secret::Cookie(expected) if is_same(expected, cookie))
    }
}

impl Access {
    /// Returns the name of a cookie. On loopback it includes the port, because browsers would
    /// otherwise share the cookie between two `cloudctl web` processes.
    pub(crate) fn cookie_name(&self, purpose: &str) -> String {
        match self {
            Self::Sessions => format!("__Host-nube-{purpose}"),
            Self::Loopback(loopback) => format!("nube-{purpose}-{}", loopback.port),
        }
    }

    /// Returns a `Set-Cookie` header.
    pub(crate) fn set_cookie(
        &self,
        purpose: &str,
        value: &str,
        seconds: u64,
    ) -> [(&str, String); 1] {
        let secure = match self {
            Self::Sessions => "; Secure",
            Self::Loopback(_) => "",
        };
        let name = self.cookie_name(purpose);
        let rest = format!("Path=/; Max-Age={seconds}; HttpOnly; SameSite=Lax{secure}");
        [("set-cookie", format!("{name}={value}; {rest}"))]
    }

    /// Returns the session cookie's value, unless the session is known to be over.
    pub(crate) fn session<'a>(&self, request: &'a Parts) -> Option<&'a str> {
        let session = cookie(&request.headers, &self.cookie_name("session"));
        session.filter(|session| self.is_open(session))
    }

    /// Returns false after a logout from `cloudctl web`. The API checks every other session.
    pub(crate) fn is_open(&self, session: &str) -> bool {
        match self {
            Self::Sessions => {
                !session.is_empty() && session.bytes().all(|byte| byte.is_ascii_graphic())
            }
            Self::Loopback(loopback) => loopback.accepts(session),
        }
    }

    /// Returns a client that acts with `token`. On loopback, the user's credentials apply instead.
    pub(crate) fn client(&self, request: &Parts, token: &str) -> Result<Client> {
        match (self, request.extensions.get::<Services>()) {
            (Self::Loopback(loopback), _) => Ok(loopback.client.clone()),
            (Self::Sessions, Some(Services(services))) => {
                Client::in_process(services.clone(), token, CALL_MAX)
            }
            (Self::Sessions, None) => Err(Error::failed("the listener provides no services")),
        }
    }

    /// Returns the console's origin under this `Host`. On loopback, it returns `None` for any name
    /// but the local one, which stops DNS rebinding.
    pub(crate) fn origin(&self, host: &str) -> Option<String> {
        let name = host.rsplit_once(':').map_or(host, |(name, _)| name);
        match self {
            Self::Sessions => Some(format!("https://{host}")),
            Self::Loopback(_) => {
                matches!(name, "127.0.0.1" | "localhost").then(|| format!("http://{host}"))
            }
        }
    }
}
