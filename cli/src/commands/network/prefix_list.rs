//! The `prefix-list` commands.

use clap::Subcommand;
use nube_client::error::Result;
use nube_present::resource::network::prefix_list::entries;
use nube_proto::v1::{
    CreatePrefixListRequest, DeletePrefixListRequest, ListPrefixListsRequest,
    UpdatePrefixListRequest,
};

use crate::commands::App;
use crate::complete;

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Create a list. A rule refers to it as `list:NAME`.
    #[command(
        after_help = "Example: cloudctl prefix-list create offices 192.0.2.0/24 198.51.100.7"
    )]
    Create {
        /// Unique in the project.
        name: String,
        /// Ranges of one family, IPv4 or IPv6.
        #[arg(value_name = "RANGE", required = true)]
        ranges: Vec<String>,
    },
    /// List the project's prefix lists.
    #[command(visible_alias = "ls")]
    List(crate::args::Filter),
    /// Add or remove ranges. The rules that use the list follow at once.
    Update {
        /// Name or id.
        #[arg(add = complete::names("prefix_list"))]
        prefix_list: String,
        /// A range to add; repeat for several.
        #[arg(long, value_name = "RANGE")]
        add: Vec<String>,
        /// A range to remove; repeat for several.
        #[arg(long, value_name = "RANGE")]
        remove: Vec<String>,
    },
    /// Delete a list. Fails while a rule uses it.
    #[command(visible_alias = "rm")]
    Delete {
        /// Name or id.
        #[arg(add = complete::names("prefix_list"))]
        prefix_list: String,
    },
}

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    let request_id = client.request_id();
    match verb {
        Verb::Create { name, ranges } => {
            let request = CreatePrefixListRequest {
                request_id,
                name,
                entries: entries(&ranges.join(",")),
                ..Default::default()
            };
            app.output
                .row(&client.call("create prefix list", request).await?)
        }
        Verb::List(filter) => {
            let request = ListPrefixListsRequest {
                labels: filter.labels(),
                ..Default::default()
            };
            let response = client.all("list prefix lists", request).await?;
            app.output.list(&response, &response.prefix_lists)
        }
        Verb::Update {
            prefix_list,
            add,
            remove,
        } => {
            let request = UpdatePrefixListRequest {
                request_id,
                prefix_list,
                add: entries(&add.join(",")),
                remove: entries(&remove.join(",")).into_keys().collect(),
                ..Default::default()
            };
            app.output
                .row(&client.call("change prefix list", request).await?)
        }
        Verb::Delete { prefix_list } => {
            let text = format!("deleted prefix list {prefix_list}");
            let request = DeletePrefixListRequest {
                request_id,
                prefix_list,
            };
            let response = client.call("delete prefix list", request).await?;
            app.output.line(&response, &text)
        }
    }
}
