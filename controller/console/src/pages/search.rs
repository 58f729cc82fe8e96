//! One search over everything that the caller may see. A role in the cluster searches all projects.

use std::collections::BTreeMap;

use nube_client::error::Result;
use nube_client::{Changes, News};
use nube_present::resource::identity::principal::title;
use nube_present::resource::network::exposed_port::public;
use nube_present::resource::summary;
use nube_present::text::capitalized;
use nube_proto::v1::change::Object;
use nube_proto::v1::{Change, ListPrincipalsRequest, Principal, WatchRequest};

use crate::route::Route;
use crate::sitemap::place_of;
use crate::view::{Card, Field, Page, Part, Table, Value, for_browser};
use crate::visit::{Role, Visit, base_of};

/// The kinds that have a page.
const KINDS: [&str; 20] = [
    "instance",
    "exposed_port",
    "published_name",
    "address",
    "load_balancer",
    "nat_gateway",
    "volume",
    "backup",
    "snapshot",
    "image",
    "network",
    "security_group",
    "prefix_list",
    "lab",
    "segment",
    "scaling_group",
    "launch_template",
    "ssh_key",
    "project",
    "node",
];

pub fn routes() -> Vec<Route> {
    vec![Route::page("/search", show)]
}

/// Returns everything that exists, which is the first message of a watch.
async fn everything(visit: &Visit) -> Result<Vec<Change>> {
    let request = WatchRequest {
        after_revision: 0,
        kinds: KINDS.map(str::to_owned).into(),
        all_projects: visit.has(Role::Operator),
    };
    Ok(match Changes::new(&visit.client, request).next().await? {
        News::Message(listing) => listing.changes,
        News::Compacted { .. } => Vec::new(),
    })
}

/// Returns the addresses by which somebody may know the resource.
fn addresses(object: &Object) -> Vec<String> {
    let mut addresses = match object {
        Object::Instance(instance) => {
            let own = [
                &instance.elastic_address,
                &instance.private_ip,
                &instance.ipv6,
            ]
            .map(String::clone);
            instance
                .exposed_ports
                .iter()
                .map(public)
                .chain(own)
                .collect()
        }
        Object::ExposedPort(port) => vec![public(port)],
        Object::Address(address) => vec![address.address.clone()],
        _ => Vec::new(),
    };
    addresses.retain(|address| !address.is_empty());
    addresses
}

/// Returns the text to look for. A pasted URL is reduced to its host and port.
fn term(typed: &str) -> String {
    let typed = typed.to_lowercase();
    match typed.split_once("://") {
        Some((_, rest)) => rest.split('/').next().unwrap_or(rest).to_owned(),
        None => typed,
    }
}

fn resource_row(
    visit: &Visit,
    change: &Change,
    term: &str,
    projects: &BTreeMap<&str, &str>,
) -> Option<Vec<Value>> {
    let object = change.object.as_ref()?;
    let (name, _) = summary(object);
    let addresses = addresses(object);
    let without_port = term.rsplit_once(':').map(|(address, _port)| address);
    let has_address = addresses
        .iter()
        .any(|address| address.contains(term) || Some(address.as_str()) == without_port);
    if !has_address && !name.to_lowercase().contains(term) && !change.id.contains(term) {
        return None;
    }

    let project = projects
        .get(change.project_id.as_str())
        .copied()
        .unwrap_or_default();
    let mut path = place_of(&change.kind, &change.id);
    if visit.has(Role::Operator) && !project.is_empty() && !path.starts_with("/p/") {
        path.insert_str(0, &base_of(project));
    }
    Some(vec![
        Value::link(name, path).detail(&change.id),
        capitalized(&for_browser(&change.kind.replace('_', " "))).into(),
        Value {
            chips: addresses,
            ..Value::default()
        },
        project_link(visit, project),
    ])
}

/// Returns a row for each project of a person or a service.
fn person_rows(visit: &Visit, principal: &Principal) -> Vec<Vec<Value>> {
    let row = |project: &str| {
        let members = if project.is_empty() {
            "/members".to_owned()
        } else {
            base_of(project) + "/members"
        };
        vec![
            Value::link(title(principal), members),
            "Member".into(),
            Value::default(),
            project_link(visit, project),
        ]
    };
    principal
        .roles
        .iter()
        .map(|role| row(&role.project_name))
        .collect()
}

fn project_link(visit: &Visit, project: &str) -> Value {
    match visit.has(Role::Operator) && !project.is_empty() {
        true => Value::link(project, place_of("customer", project)),
        false => project.into(),
    }
}

async fn rows(visit: &Visit, term: &str) -> Result<Vec<Vec<Value>>> {
    let changes = everything(visit).await?;
    let projects = BTreeMap::from_iter(changes.iter().filter_map(|change| match &change.object {
        Some(Object::Project(project)) => Some((project.id.as_str(), project.name.as_str())),
        _ => None,
    }));
    let resources = changes
        .iter()
        .filter_map(|change| resource_row(visit, change, term, &projects));

    let principals = visit
        .client
        .all("list members", ListPrincipalsRequest::default())
        .await?
        .principals;
    let is_wanted = |principal: &&Principal| {
        [&principal.name, &principal.email]
            .iter()
            .any(|text| text.to_lowercase().contains(term))
    };
    let people = principals
        .iter()
        .filter(is_wanted)
        .flat_map(|principal| person_rows(visit, principal));
    Ok(resources.chain(people).collect())
}

async fn show(visit: Visit) -> Result<Page> {
    let term = term(&visit.get("q"));
    let field = Field::text("q", "Name, id, address or e-mail address");
    let mut card = Card::untitled().with(Part::filter(&visit, [field]));
    if !term.is_empty() {
        let table = Table::new("Results", &["Name", "Kind", "Addresses", "Project"])
            .rows(rows(&visit, &term).await?);
        card = card.with(table.paged(&visit, "").or_empty(
            "Nothing matches",
            "Try a shorter part of the text.",
            None,
        ));
    }
    Ok(Page::new("Search").card(card))
}
