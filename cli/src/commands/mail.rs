//! The `mail` commands.

use clap::Subcommand;
use nube_client::Client;
use nube_client::error::Result;
use nube_proto::v1::{DiscardMailRequest, ListMailRequest, RetryMailRequest, TestMailRequest};

use super::App;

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
        mail: String,
    },
    /// Drop a message.
    Discard {
        /// Its id.
        mail: String,
    },
}

pub async fn run(app: &App, client: &Client, verb: Mail) -> Result<()> {
    let (out, request_id) = (&app.output, client.request_id());
    let queued = |_| "queued; `cloudctl mail list` shows it until it is delivered".to_owned();
    match verb {
        Mail::List => {
            let all = client.all("list mail", ListMailRequest::default()).await?;
            out.list(&all, &all.mail)
        }
        Mail::Test { email } => out.message(
            &client
                .call("mail", TestMailRequest { request_id, email })
                .await?,
            queued,
        ),
        Mail::Retry { mail } => out.message(
            &client
                .call("mail", RetryMailRequest { request_id, mail })
                .await?,
            queued,
        ),
        Mail::Discard { mail } => out.message(
            &client
                .call("mail", DiscardMailRequest { request_id, mail })
                .await?,
            |_| "discarded".to_owned(),
        ),
    }
}
