//! The options for an instance's behavior, which `launch` and `update` share.

use clap::Args;
use nube_proto::v1::InstanceBehavior;

// A doc comment here would replace the command's help in clap.
#[derive(Debug, Args)]
pub struct Behavior {
    /// Whether the metadata service needs a token. optional allows IMDSv1, and with it, a program
    /// that fetches untrusted URLs can leak the user-data. Default: required.
    #[arg(long, value_parser = ["required", "optional"])]
    metadata_tokens: Option<String>,
    /// Hop limit of the metadata service, 1 to 64. Containers in the guest need 2. Default: 1.
    #[arg(long, value_name = "N")]
    metadata_hops: Option<u32>,
    /// What happens when the guest powers itself off. Default: stop.
    #[arg(long, value_parser = ["stop", "delete"])]
    on_shutdown: Option<String>,
}

impl Behavior {
    /// Returns the options as the API takes them, or `None` if none is given.
    pub fn message(&self) -> Option<InstanceBehavior> {
        let behavior = InstanceBehavior {
            metadata_without_token: self
                .metadata_tokens
                .as_ref()
                .map(|tokens| tokens == "optional"),
            metadata_hop_limit: self.metadata_hops,
            delete_on_shutdown: self.on_shutdown.as_ref().map(|action| action == "delete"),
        };
        (behavior != InstanceBehavior::default()).then_some(behavior)
    }
}
