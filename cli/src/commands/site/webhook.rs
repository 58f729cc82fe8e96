//! The `webhook` commands.

pub mod args;

use nube_client::error::Result;
use nube_present::text::escape;
use nube_proto::v1::{
    AllowWebhookNetworksRequest, CreateWebhookRequest, DeleteWebhookRequest, ListWebhooksRequest,
    TestWebhookRequest,
};

use self::args::Webhook as Verb;
use crate::commands::App;
use crate::output::table::{details, list};

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    let request_id = client.request_id();
    let response = match verb {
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
            let created = client.call("create webhook", request).await?;
            let note =
                "The secret is not shown again. Your receiver needs it to check signatures.\n";
            return app
                .output
                .message(&created, |style| details(style, &created) + note);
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
            let text = format!("deleted webhook {webhook}");
            let request = DeleteWebhookRequest {
                request_id,
                webhook,
            };
            let done = client.call("delete webhook", request).await?;
            return app.output.line(&done, &text);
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
    let allowed = match escape(&response.allowed_networks.join(", ")) {
        networks if networks.is_empty() => networks,
        networks => format!("\nallowed internal networks: {networks}\n"),
    };
    app.output.message(&response, |style| {
        list(style, &response.webhooks) + &allowed
    })
}
