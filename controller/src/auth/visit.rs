//! Tickets for published names that require a login. The proxy verifies them by itself, and its agent
//! asks from time to time which of the visits have lost their access.
//!
//! ```text
//! visit  = NAME-KIND_REVISION-ID-LOGIN-END
//! LOGIN  = a number, or for a session ID_ISSUED_EXPIRY
//! ticket = VISIT.DEADLINE.MAC
//! ```
//!
//! `END` and `DEADLINE` are Unix seconds, and the other numbers are hexadecimal. The MAC is
//! HMAC-SHA256 of what precedes its dot, in capital hexadecimal digits. `agent/src/proxy/login.cfg`
//! reads this format, and a visit must fit a key of the table `visits` in `haproxy.cfg` beside it.

use nube_state::identity::session::Session;
use nube_state::network::published_name::PublishedName;
use nube_state::{AccessRole, State};
use nube_types::limits::{NAME_TICKET_SECONDS, NAME_VISIT_HOURS};
use nube_types::{AccessKeyId, PrincipalId, PublishedNameId, TimestampMs};
use ring::hmac;

use super::secret::Secret;
use super::{Caller, Credentials, Rule};

const HOUR_SECONDS: u64 = 3_600;

/// The credentials on which a visit depends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visitor {
    Login(PrincipalId, u64),
    /// The visit also ends with the session, if one stands for the key.
    Key(AccessKeyId, Option<Session>),
    /// The number of an operator's certificate.
    Certificate(u64),
}

impl Visitor {
    pub fn from_caller(caller: &Caller) -> Option<Self> {
        let login = caller.principal.zip(caller.login);
        login
            .map(|(person, login)| Self::Login(person, login))
            .or(caller.access_key.map(|key| Self::Key(key, caller.session)))
            .or(caller.certificate.map(Self::Certificate))
    }

    /// Returns whether these credentials are valid, and have the role `member` in the name's project.
    pub fn may_open(self, state: &State, name: &PublishedName) -> bool {
        let credentials = match self {
            Self::Login(person, login) => Credentials::Login(person, login),
            Self::Key(id, session) => match (state.access_keys.get(&id), session) {
                (Some(key), Some(session)) => Credentials::Session(id, key.secret_hash, session),
                (Some(key), None) => Credentials::Token(id, key.secret_hash),
                (None, _) => return false,
            },
            Self::Certificate(number) => {
                return nube_state::cluster::operator::is_valid(state, number);
            }
        };
        let rule = Rule::Project(AccessRole::Member);
        let project = name.project.to_string();
        super::check(state, rule, &credentials, Some(&project), None).is_ok()
    }

    /// Returns the visitor's part of a visit. The proxy refuses an ended visit for good, so the text
    /// has the revision of the visitor's roles, and a role that returns begins another visit.
    pub(super) fn text(self, state: &State) -> String {
        let principal = match self {
            Self::Login(person, _) => Some(person),
            Self::Key(key, _) => state.access_keys.get(&key).map(|key| key.principal),
            Self::Certificate(_) => None,
        };
        let principal = principal.and_then(|id| state.principals.get(&id));
        let revision = principal.map_or(0, |principal| principal.revision);
        let (kind, id, login) = match self {
            Self::Login(person, login) => ("login", person.0, format!("{login:x}")),
            Self::Key(key, Some(session)) => ("session", key.0, session_text(session)),
            Self::Key(key, None) => ("key", key.0, "0".to_owned()),
            Self::Certificate(number) => ("operator", number, "0".to_owned()),
        };
        format!("{kind}_{revision:x}-{id:x}-{login}")
    }
}

/// Returns the key of the MAC. It depends on the cluster's id, because a restored cluster has the same
/// secret and lacks the revocations since its backup.
pub fn key(secret: &Secret, state: &State) -> [u8; 32] {
    let cluster_id = state.cluster.map(|cluster| cluster.id).unwrap_or_default();
    secret.derive("visit", &cluster_id)
}

pub fn ticket(secret: &Secret, state: &State, name: &PublishedName, visitor: Visitor) -> String {
    let now = state.time.seconds();
    // A visit ends at a full hour, so a visitor's tickets cannot fill the proxy's list of visits.
    let end = (now / HOUR_SECONDS + NAME_VISIT_HOURS) * HOUR_SECONDS;
    let deadline = now + NAME_TICKET_SECONDS;
    let signed = format!("{:x}-{}-{end}.{deadline}", name.id.0, visitor.text(state));
    let key = hmac::Key::new(hmac::HMAC_SHA256, &key(secret, state));
    let mac = hex::encode_upper(hmac::sign(&key, signed.as_bytes()));
    format!("{signed}.{mac}")
}

fn number(digits: &str) -> Option<u64> {
    u64::from_str_radix(digits, 16).ok()
}

fn session_text(session: Session) -> String {
    format!(
        "{:x}_{:x}_{:x}",
        session.id, session.issued, session.expires_at.0
    )
}

fn parse_session(text: &str) -> Option<Session> {
    let [id, issued, expires_at] = Vec::from_iter(text.split('_'))[..] else {
        return None;
    };
    Some(Session {
        id: number(id)?,
        issued: number(issued)?,
        expires_at: TimestampMs(number(expires_at)?),
    })
}

fn parse(visit: &str) -> Option<(PublishedNameId, Visitor)> {
    let [name, kind, id, login, _end] = Vec::from_iter(visit.split('-'))[..] else {
        return None;
    };
    let (kind, _revision) = kind.split_once('_')?;
    let visitor = match kind {
        "login" => Visitor::Login(PrincipalId(number(id)?), number(login)?),
        "session" => Visitor::Key(AccessKeyId(number(id)?), Some(parse_session(login)?)),
        "key" => Visitor::Key(AccessKeyId(number(id)?), None),
        "operator" => Visitor::Certificate(number(id)?),
        _ => return None,
    };
    Some((PublishedNameId(number(name)?), visitor))
}

/// Returns whether the visitor would still get a ticket.
pub fn is_still_valid(state: &State, visit: &str) -> bool {
    parse(visit).is_some_and(|(name, visitor)| {
        let name = state.published_names.get(&name);
        name.is_some_and(|name| visitor.may_open(state, name))
    })
}
