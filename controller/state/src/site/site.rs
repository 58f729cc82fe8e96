//! The site: the name and address under which customers know the cluster, its mail server, its
//! identity provider and its certificate. The proposer has sealed every secret here.

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use nube_types::TimestampMs;

use crate::cluster::event::Note;
use crate::cluster::node::bounded;
use crate::network::proxy;
use crate::site::{mail, webhook};
use crate::table::Record;
use crate::{Kind, Outcome, Refusal, RoleBinding, State};

/// The index of the longest wait between two orders, two hours.
const FAILURES_COUNTED_MAX: u32 = 4;

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Site {
    #[n(0)]
    pub name: String,
    #[n(1)]
    pub support: String,
    /// The URL has the form `https://HOST[:PORT]`, or is empty.
    #[n(2)]
    pub url: String,
    /// The ACME directory, or empty.
    #[n(3)]
    pub acme: String,
    #[n(4)]
    pub mail: Option<MailServer>,
    #[n(5)]
    pub provider: Option<Provider>,
    /// The log index at which the logo was set, and the logo.
    #[n(6)]
    pub logo: Option<(u64, ByteVec)>,
    #[n(7)]
    pub acme_binding: Option<AcmeBinding>,
    /// The log index at which the heartbeat URL was set, and the URL.
    #[n(8)]
    pub heartbeat: Option<(u64, HeartbeatUrl)>,
}

/// The URL is sealed, because its path lets anyone report that the cluster is alive.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct HeartbeatUrl {
    #[n(0)]
    pub host: String,
    #[n(1)]
    pub sealed: ByteVec,
}

/// The credentials with which some authorities tie an ACME account to their customer.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct AcmeBinding {
    #[n(0)]
    pub key_id: String,
    /// The key as base64url text, sealed with the cluster secret.
    #[n(1)]
    pub hmac_key_sealed: ByteVec,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct MailServer {
    #[n(0)]
    pub url: String,
    #[n(1)]
    pub from: String,
    #[n(2)]
    pub user: String,
    #[n(3)]
    pub password_sealed: ByteVec,
    #[n(4)]
    pub reminds: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Provider {
    #[n(0)]
    pub issuer: String,
    #[n(1)]
    pub client_id: String,
    #[n(2)]
    pub secret_sealed: ByteVec,
    #[n(3)]
    pub groups_claim: String,
    /// The role that each group gives.
    #[n(4)]
    pub roles: Vec<(String, RoleBinding)>,
    #[n(5)]
    pub check_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Setting {
    #[n(0)]
    Name(#[n(0)] String),
    #[n(1)]
    Support(#[n(0)] String),
    #[n(2)]
    Url(#[n(0)] String),
    #[n(3)]
    Acme(#[n(0)] String),
    #[n(4)]
    Mail(#[n(0)] Option<MailServer>),
    #[n(5)]
    Provider(#[n(0)] Option<Provider>),
    #[n(6)]
    Logo(#[n(0)] ByteVec),
    /// In a command, the binding follows the directory that it belongs to.
    #[n(7)]
    AcmeBinding(#[n(0)] AcmeBinding),
    #[n(8)]
    Heartbeat(#[n(0)] Option<HeartbeatUrl>),
}

/// What the leader has done with the site's ACME directory, for the site's URL.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Certificate {
    #[n(0)]
    pub account_sealed: Option<ByteVec>,
    /// The digest with which every controller answers the current challenge.
    #[n(1)]
    pub challenge: Option<[u8; 32]>,
    /// The chain in PEM, and its sealed key.
    #[n(2)]
    pub issued: Option<(String, ByteVec)>,
    #[n(3)]
    pub problem: String,
    #[n(4)]
    pub failures: u32,
    #[n(5)]
    pub retry_at: Option<TimestampMs>,
    /// The directory has changed since `issued` was ordered.
    #[cbor(n(6), skip_if = "std::ops::Not::not")]
    pub is_outdated: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum OrderStep {
    #[n(0)]
    Registered(#[n(0)] ByteVec),
    #[n(1)]
    Challenged(#[n(0)] [u8; 32]),
    #[n(2)]
    Issued(#[n(0)] String, #[n(1)] ByteVec),
    #[n(3)]
    Failed(#[n(0)] String),
    /// The order has failed, and the authority has asked to wait for this many seconds.
    #[n(4)]
    Postponed(#[n(0)] String, #[n(1)] u32),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct RecordOrder {
    /// The settings that the order was made for.
    #[n(0)]
    pub url: String,
    #[n(1)]
    pub acme: String,
    #[n(2)]
    pub step: OrderStep,
}

impl Record for Site {
    type Key = u32;

    fn key(&self) -> u32 {
        0
    }
}

impl Record for Certificate {
    type Key = u32;

    fn key(&self) -> u32 {
        0
    }
}

impl Site {
    /// Returns the URL without its scheme and port. With ACME, it is not an IP address.
    pub fn domain(&self) -> Option<&str> {
        self.url
            .trim_start_matches("https://")
            .split(':')
            .next()
            .filter(|name| !name.is_empty())
    }

    /// Returns the name under which customers know the site.
    pub fn title(&self) -> &str {
        if self.name.is_empty() {
            "Nube"
        } else {
            &self.name
        }
    }
}

/// Returns the site's settings, or the defaults if none were stored.
pub fn current(state: &State) -> &Site {
    static DEFAULTS: Site = Site {
        name: String::new(),
        support: String::new(),
        url: String::new(),
        acme: String::new(),
        mail: None,
        provider: None,
        logo: None,
        acme_binding: None,
        heartbeat: None,
    };
    state.site.get(&0).unwrap_or(&DEFAULTS)
}

/// Returns whether the heartbeat URL has come from a backup. A trial restore that called it would
/// hide an outage of the real cluster.
pub fn is_heartbeat_paused(state: &State) -> bool {
    let heartbeat = current(state).heartbeat.as_ref();
    heartbeat.is_some_and(|(set_at, _)| state.was_restored_since(*set_at))
}

pub fn certificate(state: &State) -> Option<&Certificate> {
    state.certificate.get(&0)
}

pub(crate) fn update(state: &mut State, settings: Vec<Setting>) -> Result<Outcome, Refusal> {
    let old = current(state);
    let mut site = old.clone();
    let retries_order = settings
        .iter()
        .any(|setting| matches!(setting, Setting::Acme(_)));
    for setting in settings {
        match setting {
            Setting::Name(name) => site.name = name,
            Setting::Support(support) => site.support = support,
            Setting::Url(url) => site.url = url,
            Setting::Acme(directory) => {
                site.acme_binding.take_if(|_| directory != site.acme);
                site.acme = directory;
            }
            Setting::AcmeBinding(binding) => site.acme_binding = Some(binding),
            Setting::Mail(server) => site.mail = server,
            Setting::Provider(provider) => site.provider = provider,
            Setting::Heartbeat(url) => site.heartbeat = url.map(|url| (state.index, url)),
            Setting::Logo(logo) => site.logo = (!logo.is_empty()).then_some((state.index, logo)),
        }
    }
    if site.url.is_empty() && (!site.acme.is_empty() || site.provider.is_some()) {
        let rule = "ACME and an identity provider need the site's address; set it first";
        return Err(Refusal::invalid("url", rule));
    }
    if let Some(proxy) = proxy::settings(state) {
        proxy::check_apart("url", &proxy.domain, site.domain())?;
    }
    let has_new_server = site.mail != old.mail;
    // A certificate is dropped with its domain. After a change of the directory, it serves until a
    // new one is issued.
    if site.acme.is_empty() || site.domain() != old.domain() {
        state.certificate.remove(&0);
    } else if site.acme != old.acme {
        state.certificate.update(&0, |certificate| {
            *certificate = Certificate {
                issued: certificate.issued.take(),
                is_outdated: true,
                ..Certificate::default()
            };
        });
    } else if retries_order || site.url != old.url {
        state
            .certificate
            .update(&0, |certificate| certificate.retry_at = None);
    }
    if has_new_server {
        mail::retry_failed(state);
    }
    state.site.put(site);
    Ok(Outcome::Done)
}

pub(crate) fn record_order(state: &mut State, command: &RecordOrder) -> Result<Outcome, Refusal> {
    if (&command.url, &command.acme) != (&current(state).url, &current(state).acme) {
        return Err(Refusal::invalid("acme", "it was changed during the order"));
    }
    let mut record = certificate(state).cloned().unwrap_or_default();
    let note = |action| Note::new(action, Kind::Site, "", &command.url);
    record.challenge = None;
    match command.step.clone() {
        OrderStep::Registered(account) => record.account_sealed = Some(account),
        OrderStep::Challenged(digest) => record.challenge = Some(digest),
        OrderStep::Issued(chain, key) => {
            record.issued = Some((chain, key));
            record.problem = String::new();
            record.failures = 0;
            record.is_outdated = false;
            record.retry_at = webhook::next_attempt(state.time, 0);
            state.notes.push(note("site.certificate"));
        }
        OrderStep::Failed(problem) | OrderStep::Postponed(problem, _) => {
            record.retry_at =
                webhook::next_attempt(state.time, record.failures.min(FAILURES_COUNTED_MAX));
            if let OrderStep::Postponed(_, seconds) = command.step {
                let earliest_retry_ms = state.time.0.saturating_add(u64::from(seconds) * 1000);
                record.retry_at = record.retry_at.max(Some(TimestampMs(earliest_retry_ms)));
            }
            record.problem = bounded(&problem);
            record.failures = record.failures.saturating_add(1);
            state
                .notes
                .push(note("site.certificate_failed").detail(problem));
        }
    }
    state.certificate.put(record);
    Ok(Outcome::Done)
}

/// Records a refused login as an event, and nothing else. The proposer limits their rate.
pub(crate) fn refuse_login(state: &mut State, cause: String) -> Result<Outcome, Refusal> {
    state
        .notes
        .push(Note::new("site.login_refused", Kind::Site, "", "login").detail(cause));
    Ok(Outcome::Done)
}

pub(crate) fn note_update(state: &State, settings: Vec<Setting>) -> Note {
    let names = settings.iter().map(|setting| match setting {
        Setting::Name(_) => "name",
        Setting::Support(_) => "support",
        Setting::Url(_) => "url",
        Setting::AcmeBinding(_) => "acme binding",
        Setting::Acme(_) => "acme",
        Setting::Mail(_) => "mail",
        Setting::Provider(_) => "provider",
        Setting::Logo(_) => "logo",
        Setting::Heartbeat(_) => "heartbeat",
    });
    Note::new("site.update", Kind::Site, "", current(state).title())
        .detail(Vec::from_iter(names).join(", "))
}
