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
    let queued = "queued; `cloudctl mail list` shows it until it is delivered";
    match verb {
        Mail::List => {
            let all = client.all("list mail", ListMailRequest::default()).await?;
            out.list(&all, &all.mail)
        }
        Mail::Test { email } => {
            let request = TestMailRequest { request_id, email };
            out.line(&client.call("mail", request).await?, queued)
        }
        Mail::Retry { mail } => {
            let request = RetryMailRequest { request_id, mail };
            out.line(&client.call("mail", request).await?, queued)
        }
        Mail::Discard { mail } => {
            let request = DiscardMailRequest { request_id, mail };
            out.line(&client.call("mail", request).await?, "discarded")
        }
    }
}
