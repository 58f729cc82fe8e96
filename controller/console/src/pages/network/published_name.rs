//! Published names, which the console calls web addresses: list, publish and unpublish.

use nube_client::error::Result;
use nube_proto::v1::{
    GetPublishedNameRequest, ListPublishedNamesRequest, PublishNameRequest, PublishedName,
    UnpublishNameRequest,
};
use nube_types::InstanceId;

use crate::action::Done;
use crate::pages::compute::instance;
use crate::pages::label;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Button, Command, Field, Form, Page, Table, Value};
use crate::visit::{Role, Visit};

const TITLE: &str = "Web addresses";
const LIST: &str = "/names";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(LIST, list)
            .menu(Menu::Networking, 15, TITLE)
            .shows("published_name"),
        Route::action("/names/create", publish_form, publish),
        Route::action("/names/{id}/unpublish", unpublish_form, unpublish),
    ]
}

pub fn button(visit: &Visit, target: &str) -> Button {
    visit.button(
        Role::Member,
        "Add a web address",
        format!("{LIST}/create?target={target}"),
    )
}

pub fn link(published: &PublishedName) -> Value {
    Value {
        url: Some(published.url.clone()),
        ..Value::from(&published.url)
    }
}

/// Returns the operator's domain, or `None` if the cluster offers no names.
pub async fn domain(visit: &Visit) -> Result<Option<String>> {
    let request = ListPublishedNamesRequest {
        page_size: 1,
        ..Default::default()
    };
    let list = visit.client.call("list published names", request).await?;
    Ok(Some(list.domain).filter(|domain| !domain.is_empty()))
}

async fn list(visit: Visit) -> Result<Page> {
    let list = visit
        .list("list published names", ListPublishedNamesRequest::default())
        .await?;
    let actions = |published: &PublishedName| {
        vec![
            visit.button(
                Role::Member,
                "Remove",
                format!("{LIST}/{}/unpublish", published.id),
            ),
            label::button(&visit, "published_name", &published.id),
        ]
    };
    let next = match list.domain.as_str() {
        "" => "The operator has not set up a domain. Expose a port instead.",
        _ => "Add one, so that browsers reach a web server by name.",
    };
    let table = Table::with_actions(TITLE, &list.published_names, actions)
        .first_column("Web address", list.published_names.iter().map(link))
        .paged(&visit, &list.next_page_token);
    Ok(Page::new(TITLE)
        .summary("Names for web servers and load balancers. The firewall must allow their ports.")
        .list(table, button(&visit, ""), "No web addresses yet", next)
        .command(Command::new("publish"))
        .watch(&["published_name", "instance"]))
}

async fn publish_form(visit: Visit) -> Result<Form> {
    let domain = domain(&visit).await?.unwrap_or_else(|| "DOMAIN".to_owned());
    let port = Field::text("port", "Port")
        .required()
        .initially(80)
        .help("Where the server answers plain HTTP. Certificates are provided for you.");
    let name = Field::text("name", "Name").help(format!(
        "The first part of `NAME-PROJECT.{domain}`. Empty for the server's name."
    ));
    let own_domain = Field::text("domain", "Or a domain of your own")
        .example("www.example.org")
        .help("Submit the form once to see the DNS records that it needs.");
    let take = Field::checkbox(
        "take",
        "Move the name here, if it leads to another server or port",
    );
    Ok(Form::new("Add a web address", "Add web address", "publish")
        .summary("It costs nothing beyond its traffic, and stays the same when the server moves.")
        .parent(TITLE, LIST)
        .field(
            Field::text("target", "Server or load balancer")
                .required()
                .example("web")
                .argument(),
        )
        .field(port.argument())
        .field(name.flag("--name"))
        .field(own_domain.flag("--domain"))
        .field(
            Field::checkbox(
                "open",
                "Open the server's firewall on this port, to everybody",
            )
            .initially("on"),
        )
        .field(take.flag("--move").advanced()))
}

async fn publish(visit: Visit) -> Result<Done> {
    let request = PublishNameRequest {
        request_id: visit.request_id(),
        target: visit.get("target"),
        port: visit
            .parse("port", nube_types::port::parse)?
            .unwrap_or_default()
            .into(),
        name: visit.get("name"),
        domain: visit.get("domain"),
        take: visit.is_checked("take"),
        ..Default::default()
    };
    let published = visit.client.call("publish", request).await?;
    let notice = format!(
        "`{}` leads to port {} of `{}`.",
        published.url, published.port, published.target_name
    );
    if !published.target_id.starts_with(InstanceId::PREFIX) {
        return Ok(Done::go(LIST, notice));
    }
    instance::network::open_if_checked(&visit, &published.target_id, &published.port.to_string())
        .await;
    Ok(Done::go(
        format!("/instances/{}/network", published.target_id),
        notice,
    ))
}

async fn unpublish_form(visit: Visit) -> Result<Form> {
    let request = GetPublishedNameRequest {
        published_name: visit.parameter("id"),
    };
    let published = visit.client.call("show published name", request).await?;
    let command = Command::new("unpublish").argument(&published.name);
    Ok(Form::new(
        format!("Remove {}", published.name),
        "Remove web address",
        command,
    )
    .parent(TITLE, LIST)
    .warning("Its connections are cut. After 30 days, another project may get the name.")
    .danger())
}

async fn unpublish(visit: Visit) -> Result<Done> {
    let request = UnpublishNameRequest {
        request_id: visit.request_id(),
        published_name: visit.parameter("id"),
    };
    visit.client.call("unpublish", request).await?;
    Ok(Done::go(LIST, "The web address is removed."))
}
