//! The `mail` commands.

use clap::Subcommand;
use nube_client::Client;
use nube_client::error::{Exit, Result};
use nube_proto::v1::{DiscardMailRequest, ListMailRequest, RetryMailRequest, TestMailRequest};

use crate::commands::App;

#[derive(Debug, Subcommand)]
pub enum Mail {
    /// List the mail that waits or is undeliverable, with the cause.
    #[command(visible_alias = "ls")]
    List,
    /// Queue a test message.
    Test {
        /// The recipient.
        email: String,
    },
    /// Send a message again, to the addresses that its project has now.
    Retry {
        /// Its id.
        #[arg(required_unless_present = "all")]
        mail: Option<String>,
        /// Every message that has failed.
        #[arg(long, conflicts_with = "mail")]
        all: bool,
    },
    /// Drop a message.
    Discard {
        /// Its id.
        mail: String,
    },
}

pub async fn run(app: &App, client: &Client, verb: Mail) -> Result<()> {
    let out = &app.output;
    let request_id = client.request_id();
    let queued = "queued; `cloudctl mail list` shows it until it is delivered";
    match verb {
        Mail::List => {
            let response = client.all("list mail", ListMailRequest::default()).await?;
            out.list(&response, &response.mail)
        }
        Mail::Test { email } => {
            let request = TestMailRequest { request_id, email };
            out.line(&client.call("mail", request).await?, queued)
        }
        Mail::Retry { mail: None, .. } => retry_all(app, client).await,
        Mail::Retry {
            mail: Some(mail), ..
        } => {
            let request = RetryMailRequest { request_id, mail };
            out.line(&client.call("mail", request).await?, queued)
        }
        Mail::Discard { mail } => {
            let request = DiscardMailRequest { request_id, mail };
            out.line(&client.call("mail", request).await?, "discarded")
        }
    }
}

async fn retry_all(app: &App, client: &Client) -> Result<()> {
    let mut failed = client.all("list mail", ListMailRequest::default()).await?;
    failed.mail.retain(|mail| mail.failures > 0);
    client.allow_mutations(failed.mail.len())?;
    for mail in &failed.mail {
        let request = RetryMailRequest {
            request_id: client.request_id(),
            mail: mail.id.clone(),
        };
        match client.call("mail", request).await {
            // It was delivered in the meantime.
            Err(error) if error.exit() == Exit::NotFound => {}
            result => drop(result?),
        }
    }
    let count = nube_present::text::plural(failed.mail.len(), "message");
    app.output.line(&failed, &format!("queued {count} again"))
}
