//! Arguments of `webhook`.

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum Webhook {
    /// Send signed messages about thresholds and invoices to a URL. Prints the secret once.
    #[command(after_help = "Example: cloudctl webhook create alerts https://example.com/nube")]
    Create {
        /// Unique in the project.
        name: String,
        /// An http or https URL.
        url: String,
        /// Receive the messages of all projects. Requires the cluster admin role.
        #[arg(long)]
        all_projects: bool,
    },
    /// List webhooks with their pending messages and last errors.
    #[command(visible_alias = "ls")]
    List,
    /// Queue a test message.
    Test {
        /// Name or id.
        webhook: String,
    },
    /// Delete a webhook and its pending messages.
    #[command(visible_alias = "rm")]
    Delete {
        /// Name or id.
        webhook: String,
    },
    /// Set the internal networks that any project's webhooks may reach.
    #[command(after_help = "Example: cloudctl webhook allow 10.0.5.0/24")]
    Allow {
        /// They replace the current list.
        #[arg(value_name = "CIDR", required_unless_present = "none")]
        networks: Vec<String>,
        /// Allow no internal network.
        #[arg(long, conflicts_with = "networks")]
        none: bool,
    },
}
