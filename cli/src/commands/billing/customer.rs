//! The `customer` commands.

use clap::Subcommand;
use nube_client::Client;
use nube_client::error::Result;
use nube_present::resource::billing::account::select;
use nube_proto::v1::{ListAccountsRequest, SetSuspendedRequest};

use crate::commands::App;

#[derive(Debug, Subcommand)]
pub enum Customer {
    /// List projects with their balance and unpaid invoices, debtors first.
    #[command(visible_alias = "ls")]
    List {
        /// Only those whose name or legal name contains this text.
        #[arg(long, value_name = "TEXT")]
        search: Option<String>,
    },
    /// Stop a project's instances, and refuse starts and new resources. Disks stay, and are billed.
    Suspend {
        /// The project's name or id.
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        name: String,
        /// The customer sees it.
        #[arg(long, value_name = "TEXT")]
        reason: String,
    },
    /// End a suspension. The customer can start the instances again.
    Resume {
        /// The project's name or id.
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        name: String,
    },
}

pub async fn run(app: &App, client: &Client, verb: Customer) -> Result<()> {
    let (name, reason, past_tense) = match verb {
        Customer::Suspend { name, reason } => (name, Some(reason), "suspended"),
        Customer::Resume { name } => (name, None, "resumed"),
        Customer::List { search } => {
            let request = ListAccountsRequest {
                all_projects: true,
                ..Default::default()
            };
            let mut response = client.all("list customers", request).await?;
            select(&mut response.accounts, &search.unwrap_or_default());
            return app.output.list(&response, &response.accounts);
        }
    };
    let request = SetSuspendedRequest {
        request_id: client.request_id(),
        suspended: Some(reason.is_some()),
        reason: reason.unwrap_or_default(),
    };
    let budget = client
        .in_project(Some(&name))?
        .call("customer", request)
        .await?;
    app.output
        .message(&budget, |_| format!("{past_tense} {name}"))
}
