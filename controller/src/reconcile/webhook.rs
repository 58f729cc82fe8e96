//! The leader sends webhooks' messages, at least once each. A webhook has one request in flight, so
//! a receiver that hangs delays only its own messages.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nube_billing::rfc3339;
use nube_state::webhook::{self, Delivery, Notice, RecordDelivery};
use nube_state::{Command, State, account, books, member};
use nube_types::limits::{TICK_MS, WEBHOOK_URL_BYTES_MAX};
use nube_types::net::{IpPrefix, is_public};
use reqwest::Url;
use ring::hmac;
use serde_json::json;
use tokio::task::JoinSet;

use super::{leading_term, propose};
use crate::context::{Context, SharedContext};

const TIMEOUT: Duration = Duration::from_secs(10);
const IN_FLIGHT_MAX: usize = 128;

pub async fn run(context: SharedContext) {
    let (mut sending, mut busy) = (JoinSet::new(), BTreeSet::new());
    loop {
        tokio::select! {
            () = tokio::time::sleep(Duration::from_millis(TICK_MS)) => {}
            Some(Ok(webhook)) = sending.join_next() => drop(busy.remove(&webhook)),
        }
        let Some(term) = leading_term(&context) else {
            continue;
        };
        let state = context.views.now();
        for delivery in webhook::due(&state) {
            let key = delivery.key;
            if busy.len() >= IN_FLIGHT_MAX || !busy.insert(key.0) {
                continue;
            }
            let (context, message) = (Arc::clone(&context), message(&context, &state, delivery));
            sending.spawn(async move {
                let sent = tokio::time::timeout(TIMEOUT, send(message)).await;
                let late = |_| Err(format!("no response within {} s", TIMEOUT.as_secs()));
                let error = sent.unwrap_or_else(late).err();
                let record = Command::RecordDelivery(RecordDelivery { key, error });
                if propose(&context, term, record).await.is_err() {
                    // The message is still due, and must not be sent again at once.
                    tokio::time::sleep(TIMEOUT).await;
                }
                key.0
            });
        }
    }
}

struct Message {
    url: String,
    targets: Targets,
    key: [u8; 32],
    /// The same in every attempt.
    id: String,
    body: String,
}

fn message(context: &Context, state: &State, delivery: &Delivery) -> Message {
    let (webhook, (project, (index, position))) = delivery.key;
    let (kind, mut data) = payload(state, &delivery.notice);
    data["project_id"] = project.to_string().into();
    data["project_name"] = account::project_name(state, project).into();
    data["currency"] = state.prices.currency.as_str().into();
    let body = json!({ "type": kind, "timestamp": rfc3339(delivery.created_at), "data": data });
    let url = state.webhooks.get(&webhook).map(|it| it.spec.url.clone());
    Message {
        url: url.unwrap_or_default(),
        targets: Targets::of(state),
        key: context.secret.webhook_key(webhook.1),
        id: format!("msg_{}_{index}_{position}", webhook.1.hex()),
        body: body.to_string(),
    }
}

/// Amounts are decimal strings.
fn payload(state: &State, notice: &Notice) -> (&'static str, serde_json::Value) {
    match notice {
        Notice::Threshold {
            month,
            threshold,
            monthly,
            spent,
        } => {
            let data = json!({
                "month": month.to_string(),
                "percent": threshold.percent,
                "action": threshold.action.word(),
                "budget": monthly.text(2),
                "spent": spent.text(2),
            });
            ("budget.threshold", data)
        }
        Notice::Invoice(number) => {
            let mut data = json!({ "number": number.to_string() });
            if let Some(document) = state.invoices.get(&number.0).map(|it| &it.document) {
                data["month"] = document.month.to_string().into();
                data["credit_note"] = document.is_credit_note().into();
                data["gross"] = document.gross().text(2).into();
                data["due"] = document.due().text(2).into();
            }
            ("invoice.issued", data)
        }
        Notice::CreditExhausted => ("credit.exhausted", json!({})),
        Notice::Test => ("webhook.test", json!({})),
    }
}

fn signature(key: &[u8], id: &str, timestamp: u64, body: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    let tag = hmac::sign(&key, format!("{id}.{timestamp}.{body}").as_bytes());
    format!("v1,{}", STANDARD.encode(tag))
}

/// The error is the rule.
pub fn parse_url(text: &str) -> Result<Url, String> {
    let is_http = |url: &Url| ["http", "https"].contains(&url.scheme());
    let is_short = |url: &Url| url.as_str().len() <= WEBHOOK_URL_BYTES_MAX;
    let url = Some(text).filter(|text| text.len() <= WEBHOOK_URL_BYTES_MAX);
    let url = url.and_then(|text| Url::parse(text).ok());
    url.filter(is_http).filter(is_short).ok_or_else(|| {
        format!("a URL such as https://example.com/hook, of at most {WEBHOOK_URL_BYTES_MAX} bytes")
    })
}

/// The host of a URL, if it is an address.
pub fn literal(url: &Url) -> Option<IpAddr> {
    url.host_str()?.trim_matches(['[', ']']).parse().ok()
}

/// Where webhooks may send to: public addresses other than the cluster's own, and what the operator
/// has allowed.
pub struct Targets {
    allowed: Vec<IpPrefix>,
    own: BTreeSet<IpAddr>,
    /// The controllers' addresses that are names, with their ports.
    names: BTreeSet<String>,
}

impl Targets {
    pub fn of(state: &State) -> Self {
        let hosts = state.hosts().filter_map(|it| it.facts.overlay_address);
        let mut own: BTreeSet<_> = hosts.map(|it| IpAddr::V4(it.into())).collect();
        let mut names = BTreeSet::new();
        for address in member::present(state).flat_map(|it| [&*it.address, it.for_agents()]) {
            match address.parse::<SocketAddr>() {
                Ok(address) => own.insert(address.ip().to_canonical()),
                Err(_) => names.insert(address.to_owned()),
            };
        }
        let allowed = books::of(state).webhook_networks.clone();
        Self {
            allowed,
            own,
            names,
        }
    }

    async fn resolve_names(&mut self) {
        for name in &self.names {
            // A controller whose name does not resolve is unreachable for the cluster too.
            let found = tokio::net::lookup_host(name).await.into_iter().flatten();
            self.own.extend(found.map(|it| it.ip().to_canonical()));
        }
    }

    /// The error does not name the address, which may come from the operator's internal DNS.
    pub fn check(&self, address: IpAddr) -> Result<(), String> {
        let address = address.to_canonical();
        let is_outside = is_public(address) && !self.own.contains(&address) && !is_local(address);
        if is_outside || self.allowed.iter().any(|network| network.has(address)) {
            return Ok(());
        }
        let rule = "its host is in an internal network; a cluster admin can allow that with \
                    `cloudctl webhook allow`";
        Err(rule.to_owned())
    }
}

/// Whether this machine has the address: the kernel would then send from it. No packet is sent.
fn is_local(address: IpAddr) -> bool {
    let source = || {
        let any = if address.is_ipv4() {
            "0.0.0.0:0"
        } else {
            "[::]:0"
        };
        let socket = std::net::UdpSocket::bind(any)?;
        socket.connect((address, 9))?;
        socket.local_addr()
    };
    source().is_ok_and(|it| it.ip() == address)
}

async fn resolve(url: &Url, mut targets: Targets) -> Result<Vec<SocketAddr>, String> {
    targets.resolve_names().await;
    let (host, port) = (url.host_str(), url.port_or_known_default());
    let (host, port) = (host.unwrap_or_default(), port.unwrap_or_default());
    let addresses = match literal(url) {
        Some(address) => vec![SocketAddr::new(address, port)],
        None => {
            let found = tokio::net::lookup_host((host, port)).await;
            let found = found.map_err(|error| format!("resolving {host}: {error}"))?;
            found.collect()
        }
    };
    let checked = |it: SocketAddr| targets.check(it.ip()).map(|()| it);
    let (good, bad): (Vec<_>, Vec<_>) = addresses.into_iter().map(checked).partition(Result::is_ok);
    if good.is_empty() { bad } else { good }
        .into_iter()
        .collect()
}

async fn send(message: Message) -> Result<(), String> {
    let url = parse_url(&message.url)?;
    // The client connects to the addresses that were checked, so DNS cannot change them later.
    let addresses = resolve(&url, message.targets).await?;
    let builder = match url.scheme() {
        // A host without CA certificates can still call these.
        "http" => reqwest::Client::builder().tls_certs_only([]),
        _ => reqwest::Client::builder(),
    };
    let client = builder
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .resolve_to_addrs(url.host_str().unwrap_or_default(), &addresses)
        .user_agent(concat!("nube/", env!("CARGO_PKG_VERSION")))
        .build();
    // Receivers compare it with their own wall clock.
    let timestamp = crate::time::wall().seconds();
    let signature = signature(&message.key, &message.id, timestamp, &message.body);
    let request = client
        .map_err(cause)?
        .post(url)
        .header("content-type", "application/json")
        .header("webhook-id", message.id)
        .header("webhook-timestamp", timestamp)
        .header("webhook-signature", signature)
        .body(message.body);
    let status = request.send().await.map_err(cause)?.status();
    match status.is_success() {
        true => Ok(()),
        false => Err(format!("HTTP {status}")),
    }
}

/// The innermost cause, which does not repeat the URL.
fn cause(error: reqwest::Error) -> String {
    let error = anyhow::Error::new(error.without_url());
    error.root_cause().to_string()
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn internal_hosts_need_the_operators_consent_in_any_spelling() {
        let targets = Targets {
            allowed: vec!["10.0.5.0/24".parse().expect("a range")],
            own: ["198.51.100.7".parse().expect("an address")].into(),
            names: BTreeSet::new(),
        };
        assert!(is_local([127, 0, 0, 1].into()));
        let check = |text| {
            let address = literal(&parse_url(text).expect(text)).expect(text);
            targets.check(address).is_ok()
        };
        for url in [
            "http://198.51.100.7:22/",
            "http://[::ffff:198.51.100.7]/",
            "http://127.0.0.1/",
            "http://2130706433/",
            "http://0x7f.1/",
            "http://[::ffff:10.0.6.1]/",
            "http://user@[::1]:8080/",
        ] {
            assert!(!check(url), "{url}");
        }
        assert!(check("http://10.0.5.9/") && check("https://198.51.100.8/"));
        for bad in ["", "example.com", "file:///etc/passwd", "ftp://example.com"] {
            assert!(parse_url(bad).is_err(), "{bad}");
        }
    }
}
