//! The operator's wildcard domain, and the edge whose proxy serves all published names.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use nube_types::ability::Ability;
use nube_types::retry::Backoff;
use nube_types::{NodeId, TimestampMs, hostname};

use crate::cluster::event::Note;
use crate::cluster::node::bounded;
use crate::cluster::version;
use crate::network::network;
use crate::network::published_name::{claim, options};
use crate::network::uplink::port_range::PortRange;
use crate::network::uplink::{self, Entry};
use crate::site::site;
use crate::table::Record;
use crate::{Kind, Node, Outcome, Refusal, State, resource};

/// The waits after failures. Let's Encrypt allows five failed validations of a name in an hour.
const ORDER_RETRIES: Backoff = Backoff::Steps(&[15, 120, 600, 1_800, 3_600, 6 * 3_600]);

/// The record stays after the domain is removed, so that an edge that was away learns of that.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct Proxy {
    #[n(0)]
    pub settings: Option<Settings>,
    #[n(1)]
    pub account: Option<Account>,
    #[n(2)]
    pub pause: Option<Pause>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Settings {
    #[n(0)]
    pub domain: String,
    #[n(1)]
    pub edge: NodeId,
    /// `None` stands for all of the edge's addresses.
    #[n(2)]
    pub listen: Option<IpAddr>,
    #[n(3)]
    pub http_port: u16,
    #[n(4)]
    pub https_port: u16,
    /// The ACME directory, or empty.
    #[n(5)]
    pub acme: String,
    #[n(6)]
    pub wildcard: Option<Certificate>,
    /// The port of the console on the edge, if the proxy passes the site's name through.
    #[n(7)]
    pub console_port: Option<u16>,
    /// `None` stands for the resolver of the leader's host.
    #[n(8)]
    pub resolver: Option<SocketAddr>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Certificate {
    /// The chain is in PEM.
    #[n(0)]
    pub chain: String,
    #[n(1)]
    pub key_sealed: ByteVec,
    /// The edge fetches the certificate again when this digest changes. It is never 0.
    #[n(2)]
    pub version: u64,
    /// A third of its life is left at this time.
    #[n(3)]
    pub renew_at: TimestampMs,
    #[n(4)]
    pub expires_at: TimestampMs,
}

/// The ACME account that orders the certificates of all names.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Account {
    #[n(0)]
    pub credentials_sealed: ByteVec,
    #[n(1)]
    pub thumbprint: String,
}

/// A time in which the authority is not asked, because it is down or has asked for a wait.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Pause {
    #[n(0)]
    pub until: TimestampMs,
    #[n(1)]
    pub cause: String,
    /// The number of pauses since the authority last answered.
    #[n(2)]
    pub count: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Registration {
    #[n(0)]
    Done(#[n(0)] Account),
    /// The cause, and the seconds that the authority has asked to wait.
    #[n(1)]
    Failed(#[n(0)] String, #[n(1)] u32),
}

impl Record for Proxy {
    type Key = u32;

    fn key(&self) -> u32 {
        0
    }
}

impl Proxy {
    pub fn is_paused(&self, now: TimestampMs) -> bool {
        self.pause.as_ref().is_some_and(|pause| now < pause.until)
    }
}

impl Settings {
    /// Returns whether a name gets a certificate of its own.
    pub fn orders_for(&self, is_custom: bool) -> bool {
        !self.acme.is_empty() && (is_custom || self.wildcard.is_none())
    }

    pub fn uses_tls(&self) -> bool {
        !self.acme.is_empty() || self.wildcard.is_some() || self.console_port.is_some()
    }

    /// Returns the ports on which the proxy listens.
    pub fn ports(&self) -> impl Iterator<Item = u16> {
        let https = self.uses_tls().then_some(self.https_port);
        [self.http_port].into_iter().chain(https)
    }

    /// Refuses a range whose exposed ports would take the proxy's traffic.
    pub(crate) fn check_range(&self, range: &PortRange) -> Result<(), Refusal> {
        let address = IpAddr::V4(range.ports.address.into());
        let shares_address = range.node == self.edge
            && !range.is_pooled
            && self.listen.is_none_or(|listen| listen == address);
        match self
            .ports()
            .find(|port| shares_address && range.ports.has(*port))
        {
            None => Ok(()),
            Some(port) => {
                let why =
                    format!("and the proxy for names both need port {port}; choose other ports");
                Err(uplink::in_use(range.ports, why))
            }
        }
    }
}

pub fn current(state: &State) -> Option<&Proxy> {
    state.proxy.get(&0)
}

/// Returns `None` if the cluster offers no names.
pub fn settings(state: &State) -> Option<&Settings> {
    current(state)?.settings.as_ref()
}

/// Returns the sockets at which guests reach the proxy. Every network carries them to its hosts.
pub fn sockets_for_guests(state: &State) -> BTreeSet<SocketAddr> {
    let Some(settings) = settings(state).filter(|_| version::current(state) >= version::V4) else {
        return BTreeSet::new();
    };
    let surveyed = uplink::current(state).survey.hosts.get(&settings.edge);
    let addresses = match settings.listen {
        Some(address) => BTreeSet::from([address]),
        None => surveyed
            .map(|host| host.addresses.clone())
            .unwrap_or_default(),
    };
    let outward = addresses
        .into_iter()
        .filter(|address| !address.is_loopback());
    outward
        .flat_map(|address| {
            settings
                .ports()
                .map(move |port| SocketAddr::new(address, port))
        })
        .collect()
}

/// Sends every network to its hosts again, if [`sockets_for_guests`] differs from `before`.
pub(crate) fn follow_sockets(state: &mut State, before: &BTreeSet<SocketAddr>) {
    if sockets_for_guests(state) != *before {
        for id in Vec::from_iter(state.networks.iter().map(|network| network.id)) {
            network::touch(state, id);
        }
    }
}

/// Returns when to try again after this many earlier failures.
pub(crate) fn retry_at(now: TimestampMs, failures: u32, asked_seconds: u32) -> TimestampMs {
    let pause_ms = ORDER_RETRIES
        .pause_ms(failures)
        .max(u64::from(asked_seconds) * 1000);
    TimestampMs(now.0.saturating_add(pause_ms))
}

/// Refuses if the tenants' domain and the console's name contain each other, because a tenant's
/// site could then set cookies for the console.
pub(crate) fn check_apart(field: &str, domain: &str, console: Option<&str>) -> Result<(), Refusal> {
    let console = console.unwrap_or_default();
    let overlaps = hostname::is_within(domain, console) || hostname::is_within(console, domain);
    // The console of a trial cluster has its own port, and its cookies are for one host only.
    if console.is_empty() || domain == "localhost" || !overlaps {
        return Ok(());
    }
    let rule = format!(
        "the tenants' domain {domain} and the console's name {console} must not contain each other; \
         use two such as apps.example.org and cloud.example.org"
    );
    Err(Refusal::invalid(field, rule))
}

fn check(state: &State, settings: &Settings) -> Result<(), Refusal> {
    if !hostname::is_canonical(&settings.domain) {
        return Err(Refusal::invalid("name", "a DNS name in lower case"));
    }
    check_apart("name", &settings.domain, site::current(state).domain())?;
    if settings.http_port == 0 || [0, settings.http_port].contains(&settings.https_port) {
        return Err(Refusal::invalid(
            "https_port",
            "HTTP and HTTPS need two different ports",
        ));
    }
    uplink::check_edge(state, settings.edge)?;
    let edge: &Node = resource::get(state, &settings.edge)?;
    if !edge.can(Ability::ServesNames) {
        let why = "has an agent older than 0.4.0; upgrade it first";
        return Err(Refusal::conflict(Kind::Node, &edge.facts.name, why));
    }
    options::check_edge(state, edge)?;
    let mut ranges = uplink::current(state).port_ranges.iter();
    ranges.try_for_each(|range| settings.check_range(range))
}

/// Replaces the settings. The domain can change or be removed only while no name is published.
pub(crate) fn set(state: &mut State, new: Option<Box<Settings>>) -> Result<Outcome, Refusal> {
    let new = new.map(|settings| *settings);
    if let Some(settings) = &new {
        check(state, settings)?;
    }
    let mut proxy = current(state).cloned().unwrap_or_default();
    let old = std::mem::replace(&mut proxy.settings, new.clone());
    if let Some(old) = &old
        && new.as_ref().is_none_or(|new| new.domain != old.domain)
        && !state.published_names.is_empty()
    {
        let count = state.published_names.len();
        let why = format!("has published names ({count}); have them unpublished first");
        return Err(uplink::in_use(&old.domain, why));
    }
    let directory = |settings: Option<Settings>| settings.map(|settings| settings.acme);
    let has_new_authority = directory(old) != directory(new);
    proxy.account.take_if(|_| has_new_authority);
    proxy.pause = None;
    let sockets = sockets_for_guests(state);
    state.proxy.put(proxy);
    follow_sockets(state, &sockets);
    claim::reschedule_all(state, has_new_authority);
    for (network, _) in Vec::from_iter(uplink::users(state, Entry::Proxy)) {
        network::touch(state, network);
    }
    Ok(Outcome::Done)
}

/// Stops all orders for a while.
pub(crate) fn pause(state: &mut State, cause: &str, asked_seconds: u32) {
    let now = state.time;
    state.proxy.update(&0, |proxy| {
        // Several orders were under way, and each of them reports the same outage.
        let is_known = proxy.is_paused(now);
        let earlier = proxy.pause.take();
        let count = earlier.as_ref().map_or(0, |pause| pause.count) + u32::from(!is_known);
        let until = retry_at(now, count.saturating_sub(1), asked_seconds);
        proxy.pause = Some(Pause {
            until: earlier.map_or(until, |pause| pause.until.max(until)),
            cause: bounded(cause),
            count,
        });
    });
}

pub(crate) fn record_registration(
    state: &mut State,
    directory: String,
    result: Registration,
) -> Result<Outcome, Refusal> {
    if settings(state).is_none_or(|settings| settings.acme != directory) {
        return Err(Refusal::invalid(
            "acme",
            "it was changed during the registration",
        ));
    }
    match result {
        Registration::Done(account) => {
            state.proxy.update(&0, |proxy| {
                proxy.account = Some(account);
                proxy.pause = None;
            });
        }
        Registration::Failed(cause, asked_seconds) => pause(state, &cause, asked_seconds),
    }
    Ok(Outcome::Done)
}

pub(crate) fn note_set(_: &State, settings: Option<Box<Settings>>) -> Note {
    match settings {
        Some(settings) => {
            Note::new("uplink.set_domain", Kind::Uplink, "", "").detail(settings.domain)
        }
        None => Note::new("uplink.remove_domain", Kind::Uplink, "", ""),
    }
}
