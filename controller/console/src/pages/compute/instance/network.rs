//! An instance's addresses and firewall, and whether the internet reaches it.

use std::collections::BTreeSet;

use nube_client::error::{Error, Result};
use nube_present::resource::network::exposed_port::{is_blocked, path_from_internet, public};
use nube_present::resource::network::published_name as names;
use nube_present::view::View;
use nube_proto::v1::DesiredState;
use nube_proto::v1::ExplainPathRequest;
use nube_proto::v1::PublishedName;
use nube_proto::v1::{ExposedPort, Instance, SecurityRule, TrafficDirection};

use super::{action, command, fetch, frame, get, path, titled_form};
use crate::action::Done;
use crate::pages::network::exposed_port;
use crate::pages::network::published_name;
use crate::pages::network::security_group::{self, public as public_ports};
use crate::route::Route;
use crate::sitemap::place_of;
use crate::values::with_query;
use crate::view::for_browser;
use crate::view::{Button, Card, Command, Field, Form, Page, Part, Table, Tone, Value};
use crate::visit::Visit;

/// The facts that the Network tab shows, and the Overview tab leaves out.
pub const FACTS: [&str; 10] = [
    "address",
    "network",
    "ipv6",
    "elastic",
    "names",
    "exposed",
    "depends on",
    "groups",
    "internet",
    "mac",
];
/// The card lists no more ports than this, because the state of each costs a call to the API.
const CHECKED_PORTS_MAX: usize = 16;
/// Below this port, only HTTP and HTTPS get a link. From here on, web applications are common.
const APPLICATION_PORT_MIN: u32 = 1024;
/// The ports of remote desktops and databases, which a browser cannot use.
const NO_WEB_PORTS: [u32; 6] = [3306, 3389, 5432, 5900, 6379, 27017];

pub fn routes() -> Vec<Route> {
    vec![
        Route::page("/instances/{id}/network", show),
        Route::action("/instances/{id}/open", open_form, open),
    ]
}

/// Returns the link for a browser, if the port probably serves a website.
fn url(way_in: &ExposedPort) -> Option<String> {
    let scheme = match way_in.port {
        _ if way_in.protocol != "tcp" => return None,
        443 | 8443 => "https",
        80 => "http",
        port if port >= APPLICATION_PORT_MIN && !NO_WEB_PORTS.contains(&port) => "http",
        _ => return None,
    };
    Some(format!("{scheme}://{}", public(way_in)))
}

/// Returns the exposed ports, and those that the firewall opens on the instance's own public address.
fn reachable_ports(instance: &Instance, rules: &[SecurityRule]) -> Vec<ExposedPort> {
    let open = BTreeSet::from_iter(rules.iter().filter_map(public_ports::opened_by));
    let own = open
        .into_iter()
        .filter(|_| !instance.elastic_address.is_empty())
        .map(|port| ExposedPort {
            protocol: port.protocol.to_owned(),
            port: port.number.into(),
            public_address: instance.elastic_address.clone(),
            public_port: port.number.into(),
            ..Default::default()
        });
    instance.exposed_ports.iter().cloned().chain(own).collect()
}

/// A link or an address by which the internet reaches one of the instance's ports.
struct WayIn {
    address: Value,
    protocol: String,
    port: u32,
    path_request: ExplainPathRequest,
    /// The state of a published name that does not work yet, which replaces the badge `open`.
    trouble: Option<Value>,
}

impl From<&ExposedPort> for WayIn {
    fn from(exposed: &ExposedPort) -> Self {
        let address = match url(exposed) {
            Some(url) => Value {
                url: Some(url.clone()),
                ..url.into()
            },
            None => Value::code(public(exposed)),
        };
        Self {
            address,
            protocol: exposed.protocol.clone(),
            port: exposed.port,
            path_request: path_from_internet(exposed),
            trouble: None,
        }
    }
}

impl From<&PublishedName> for WayIn {
    fn from(published: &PublishedName) -> Self {
        let state = names::state(published);
        Self {
            address: published_name::link(published),
            protocol: "tcp".to_owned(),
            port: published.port,
            path_request: names::path_from_internet(published),
            trouble: (state.tone != Some(Tone::Good)).then(|| Value::from_view(state)),
        }
    }
}

/// Returns whether the rule opens the port to addresses, as opposed to another security group.
fn admits_some(rule: &SecurityRule, way_in: &WayIn) -> bool {
    let is_for_addresses = rule.direction() == TrafficDirection::Ingress && rule.group.is_empty();
    is_for_addresses
        && rule.protocol == way_in.protocol
        && (rule.port_min..=rule.port_max).contains(&way_in.port)
}

async fn way_in_row(
    visit: &Visit,
    instance: &Instance,
    rules: &[SecurityRule],
    way_in: WayIn,
) -> Result<Vec<Value>> {
    let explained = visit
        .client
        .call("explain path", way_in.path_request.clone())
        .await?;
    let port = format!("{}/{}", way_in.port, way_in.protocol);
    let mut buttons = Vec::new();
    let state = if is_blocked(&explained) && rules.iter().any(|rule| admits_some(rule, &way_in)) {
        Value::badge("restricted", Tone::Neutral).detail("to some addresses")
    } else if is_blocked(&explained) {
        let open = with_query("/open", [("ports", port.as_str())]);
        buttons.push(action(visit, instance, "Open the firewall", &open));
        Value::badge("blocked", Tone::Bad)
    } else if explained.passes {
        way_in
            .trouble
            .unwrap_or_else(|| Value::badge("open", Tone::Good))
    } else {
        let failed = explained.steps.iter().find(|step| !step.passes);
        Value::badge("unreachable", Tone::Neutral)
            .detail(for_browser(failed.map_or("", |step| &step.detail)))
    };
    Ok(vec![
        way_in.address,
        port.into(),
        state,
        Value::buttons(buttons),
    ])
}

/// Returns the card with the public addresses and ports, each with its link and its state.
pub async fn internet(visit: &Visit, instance: &Instance) -> Result<Card> {
    let groups = security_group::of_instance(visit, instance).await?;
    let rules = Vec::from_iter(groups.into_iter().flat_map(|group| group.rules));
    let mut rows = Vec::new();
    if instance.desired_state() != DesiredState::Deleted {
        let mut ways_in = Vec::from_iter(instance.published_names.iter().map(WayIn::from));
        ways_in.extend(reachable_ports(instance, &rules).iter().map(WayIn::from));
        for way_in in ways_in.into_iter().take(CHECKED_PORTS_MAX) {
            rows.push(way_in_row(visit, instance, &rules, way_in).await?);
        }
    }
    let none = Part::text(match instance.elastic_address.as_str() {
        "" => "It has no public IPv4 address and no exposed port. A web server needs port 80."
            .to_owned(),
        address => format!(
            "Its public address is `{address}`. The Network tab shows what its firewall lets in."
        ),
    });
    let table = Table::new(
        "Public ports",
        &["Public address", "Port", "State", "Actions"],
    )
    .rows(rows);
    let mut card = Card::new("Reachable from the internet");
    if published_name::domain(visit).await?.is_some() {
        card = card.button(published_name::button(visit, &instance.name));
    }
    Ok(card
        .button(exposed_port::button(visit, &instance.name))
        .with(table.or(none)))
}

async fn firewall(visit: &Visit, instance: &Instance) -> Result<Card> {
    let known = security_group::first_groups(visit).await?;
    let mut rules = Vec::<SecurityRule>::new();
    let mut sources = Vec::new();
    for group in security_group::of_instance(visit, instance).await? {
        let named = security_group::named_rules(&group, &known).into_iter();
        for rule in named.filter(|rule| rule.direction() == TrafficDirection::Ingress) {
            rules.push(rule);
            sources.push(Value::link(
                &group.name,
                place_of("security_group", &group.id),
            ));
        }
    }
    let table =
        Table::from_views("Inbound rules", &rules).column("Security group", sources.into_iter());
    Ok(Card::new("Firewall")
        .button(action(visit, instance, "Open ports", "/open"))
        .button(Button::new("All security groups", "/firewall"))
        .with(Part::text(
            "These rules let traffic in. All other inbound traffic is dropped.",
        ))
        .with(table.or(Part::text("There is none."))))
}

async fn show(visit: Visit) -> Result<Page> {
    let instance = get(&visit).await?;
    let addresses = Card::new("Addresses")
        .button(Button::new("Exposed ports", "/exposed-ports"))
        .button(Button::new("Public addresses", "/addresses"))
        .with(instance.details().take(&FACTS));
    let mut page = frame(&visit, &instance)
        .card(internet(&visit, &instance).await?)
        .card(firewall(&visit, &instance).await?)
        .card(addresses);
    page.cards
        .extend(crate::pages::network::segment::card_of(&visit, &instance).await?);
    Ok(page.command(command("show", &instance)).watch(&[
        "security_group",
        "exposed_port",
        "published_name",
        "address",
    ]))
}

async fn open_form(visit: Visit) -> Result<Form> {
    let instance = get(&visit).await?;
    // An invalid list is ignored here, because the submission reports it.
    let ports = public_ports::parse(&visit.get("ports")).unwrap_or_default();
    let group = if ports.is_empty() {
        "GROUP".to_owned()
    } else {
        public_ports::group_name(&ports)
    };
    let command = Command::new("security-group attach")
        .argument(&instance.name)
        .argument(group);
    let field = Field::text("ports", "Ports")
        .required()
        .example("80, 443")
        .help("For UDP, write `53/udp`.");
    Ok(titled_form(&instance, "Open the firewall of", "Open the firewall", command)
        .summary("Anybody can then connect to these ports, if they are exposed or the server has a public address.")
        .field(field))
}

/// Opens the firewall for a new exposed port or name, if its form asks for that.
pub async fn open_if_checked(visit: &Visit, instance: &str, port: &str) {
    if !visit.is_checked("open") {
        return;
    }
    // The only warning so far is that the firewall blocks the port, which is about to change.
    visit.warnings.take();
    // The port or name exists by now, so a failure is only a warning.
    if let Err(error) = open_ports(visit, instance, port).await {
        visit
            .warnings
            .add_error("the firewall was not opened", &error);
    }
}

async fn open_ports(visit: &Visit, instance: &str, ports: &str) -> Result<()> {
    let ports = public_ports::parse(ports).map_err(|rule| Error::invalid("ports", rule))?;
    if ports.is_empty() {
        return Err(Error::invalid("ports", "Enter a port, such as 80."));
    }
    public_ports::open(visit, &fetch(visit, instance.to_owned()).await?, &ports).await
}

async fn open(visit: Visit) -> Result<Done> {
    let instance = get(&visit).await?;
    open_ports(&visit, &instance.id, &visit.get("ports")).await?;
    Ok(Done::go(
        path(&instance, "/network"),
        "The firewall lets this traffic in now.",
    ))
}
