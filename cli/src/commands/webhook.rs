//! The `webhook` commands.

pub mod args;

use nube_client::error::Result;
use nube_present::text::{escape, time};
use nube_proto::v1::{
    AllowWebhookNetworksRequest, CreateWebhookRequest, DeleteWebhookRequest, ListWebhooksRequest,
    ListWebhooksResponse, TestWebhookRequest, Webhook,
};

use self::args::Webhook as Verb;
use super::App;
use crate::output::table::{Fields, Style, Table, Tone, Value};

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    app.output.refuse_csv()?;
    let client = app.client()?;
    let request_id = client.request_id();
    let all = match verb {
        Verb::Create {
            name,
            url,
            all_projects,
        } => {
            let request = CreateWebhookRequest {
                request_id,
                name,
                url,
                all_projects,
            };
            let made = client.call("create webhook", request).await?;
            return app.output.message(&made, |_| created(&made));
        }
        Verb::Test { webhook } => {
            let request = TestWebhookRequest {
                request_id,
                webhook,
            };
            let done = client.call("test webhook", request).await?;
            let text = "queued; `cloudctl webhook list` shows the result";
            return app.output.message(&done, |_| text.to_owned());
        }
        Verb::Delete { webhook } => {
            let text = format!("deleted webhook {}", escape(&webhook));
            let request = DeleteWebhookRequest {
                request_id,
                webhook,
            };
            let done = client.call("delete webhook", request).await?;
            return app.output.message(&done, |_| text);
        }
        Verb::List => client.call("list webhooks", ListWebhooksRequest {}).await?,
        Verb::Allow { networks, .. } => {
            let request = AllowWebhookNetworksRequest {
                request_id,
                networks,
            };
            client.call("webhook", request).await?
        }
    };
    app.output.message(&all, |style| table(style, &all))
}

fn created(webhook: &Webhook) -> String {
    let mut fields = Fields::default();
    fields.add("name", &webhook.name);
    fields.add("id", &webhook.id);
    fields.add("url", &webhook.url);
    fields.add("secret", &webhook.secret);
    fields.render() + "The secret is not shown again. Your receiver needs it to check signatures.\n"
}

fn table(style: Style, all: &ListWebhooksResponse) -> String {
    let header = ["NAME", "FOR", "URL", ">PENDING", "RESULT", "+TRIED", "+ID"];
    let mut table = Table::new(style, &header);
    for webhook in &all.webhooks {
        let is_shared = webhook.project_id.is_empty();
        table.row([
            webhook.name.as_str().into(),
            if is_shared { "all" } else { "project" }.into(),
            webhook.url.as_str().into(),
            webhook.pending.to_string().into(),
            match (webhook.last_attempt_ms, webhook.last_error.as_str()) {
                (0, _) => "-".into(),
                (_, "") => Value::new("delivered", Tone::Good),
                (_, error) => Value::new(error, Tone::Bad),
            },
            time(webhook.last_attempt_ms).into(),
            webhook.id.as_str().into(),
        ]);
    }
    let mut text = table.render_or("no webhooks; `cloudctl webhook create NAME URL` adds one");
    if !all.allowed_networks.is_empty() {
        let networks = escape(&all.allowed_networks.join(", "));
        text += &format!("\nallowed internal networks: {networks}\n");
    }
    text
}
