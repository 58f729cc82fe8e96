//! A project's webhooks: list, create, test and delete.

use nube_client::error::{Error, Exit, Result};
use nube_proto::v1::{
    CreateWebhookRequest, DeleteWebhookRequest, ListWebhooksRequest, TestWebhookRequest, Webhook,
};

use crate::action::Done;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Button, Card, Command, Field, Form, Page, Part, Table, Tone};
use crate::visit::{Role, Visit};

const PATH: &str = "/webhooks";

#[derive(Clone, Copy)]
enum Change {
    Test,
    Delete,
}

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(PATH, list)
            .menu(Menu::Access, 40, "Webhooks")
            .needs(Role::Admin),
        Route::action("/webhooks/create", create_form, create),
        Route::variant("/webhooks/{id}/test", Change::Test, (change_form, change)),
        Route::variant(
            "/webhooks/{id}/delete",
            Change::Delete,
            (change_form, change),
        ),
    ]
}

async fn all(visit: &Visit) -> Result<Vec<Webhook>> {
    Ok(visit
        .client
        .call("list webhooks", ListWebhooksRequest {})
        .await?
        .webhooks)
}

async fn list(visit: Visit) -> Result<Page> {
    let buttons = |webhook: &Webhook| {
        [("Test", "test"), ("Delete", "delete")]
            .map(|(label, verb)| Button::new(label, format!("{PATH}/{}/{verb}", webhook.id)))
    };
    let table = Table::with_actions("Webhooks", &all(&visit).await?, buttons).paged(&visit, "");
    let create = Button::new("Create a webhook", "/webhooks/create");
    Ok(Page::new("Webhooks")
        .summary("Signed messages to your URL about budgets, invoices and servers that are down.")
        .list(
            table,
            create,
            "No webhooks yet",
            "Create one to notify a chat or a program.",
        )
        .command(Command::new("webhook list"))
        .every(10))
}

async fn create_form(_: Visit) -> Result<Form> {
    let url = Field::text("url", "URL")
        .required()
        .example("https://example.com/nube")
        .argument();
    Ok(
        Form::new("Create a webhook", "Create webhook", "webhook create")
            .parent("Webhooks", PATH)
            .field(Field::new_name("alerts"))
            .field(url),
    )
}

async fn create(visit: Visit) -> Result<Done> {
    let request = CreateWebhookRequest {
        request_id: visit.request_id(),
        name: visit.get("name"),
        url: visit.get("url"),
        all_projects: false,
    };
    let webhook = visit.client.call("create webhook", request).await?;
    let card = Card::new("Secret")
        .note(
            Tone::Warning,
            "Copy the secret now. It verifies the messages, and is not shown again.",
        )
        .with(Part::code("Secret", webhook.secret));
    Ok(Done::show(
        Page::new(webhook.name).parent("Webhooks", PATH).card(card),
    ))
}

async fn change_form(visit: Visit, change: Change) -> Result<Form> {
    let webhook = all(&visit)
        .await?
        .into_iter()
        .find(|webhook| webhook.id == visit.parameter("id"));
    let name = webhook
        .ok_or_else(|| Error::new(Exit::NotFound, "This webhook does not exist."))?
        .name;
    let form = |label, verb| {
        Form::new(
            format!("{label} webhook {name}"),
            label,
            Command::new(verb).argument(&name),
        )
        .parent("Webhooks", PATH)
    };
    Ok(match change {
        Change::Test => {
            form("Test", "webhook test").summary("It gets a message of the type `webhook.test`.")
        }
        Change::Delete => form("Delete", "webhook delete")
            .warning("Messages that it has not received yet are lost.")
            .danger(),
    })
}

async fn change(visit: Visit, change: Change) -> Result<Done> {
    let request_id = visit.request_id();
    let webhook = visit.parameter("id");
    Ok(match change {
        Change::Test => {
            visit
                .client
                .call(
                    "test webhook",
                    TestWebhookRequest {
                        request_id,
                        webhook,
                    },
                )
                .await?;
            Done::go(
                PATH,
                "The message is on its way. The list shows the result.",
            )
        }
        Change::Delete => {
            visit
                .client
                .call(
                    "delete webhook",
                    DeleteWebhookRequest {
                        request_id,
                        webhook,
                    },
                )
                .await?;
            Done::go(PATH, "Deleted the webhook.")
        }
    })
}
