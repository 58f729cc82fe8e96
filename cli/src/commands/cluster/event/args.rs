//! Arguments of `events`, `why`, `explain` and `watch`.

use clap::Args;
use clap::builder::PossibleValuesParser;
use nube_proto::WATCHED;

use crate::complete;

/// List events: who changed what, when and why, newest last.
///
/// There is one event for each mutation, written in the same log entry, and one for each change of
/// an instance's state.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl events
  cloudctl events web
  cloudctl events --actor user/alice --all-projects -o json
  cloudctl events -f")]
pub struct Events {
    /// Only events about this resource: its id, or its name if it still exists.
    #[arg(value_name = "NAME", add = complete::names("instance"))]
    pub resource: Option<String>,

    /// Include all projects and cluster-wide events. Requires the cluster operator or admin role.
    #[arg(long)]
    pub all_projects: bool,

    /// Only events by this actor, such as user/alice or agent/n-00c0ffee00c0ffee.
    #[arg(long, value_name = "ACTOR")]
    pub actor: Option<String>,

    /// Number of recent events to show, 1 to 100000.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 50)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub last: u32,

    /// Keep printing new events.
    #[arg(short, long)]
    pub follow: bool,
}

/// Show the history of an instance.
///
/// Shows who launched it and when, where it was placed and why, and each state change with its
/// reason, newest last. A deleted instance can be found by name while its events are retained.
#[derive(Debug, Args)]
pub struct Why {
    /// Name or id of the instance.
    #[arg(value_name = "NAME", add = complete::names("instance"))]
    pub instance: String,
}

/// Explain why an instance was placed on its host.
///
/// Shows how the scheduler rated the hosts at launch. Operators see host names and capacity
/// details; tenants see host-1, host-2, …
#[derive(Debug, Args)]
pub struct Explain {
    /// Name or id of the instance.
    #[arg(value_name = "NAME", add = complete::names("instance"))]
    pub instance: String,
}

/// Stream changes, one per line.
///
/// Starts with the current state, or after the given revision. If the connection is lost, the
/// stream resumes at another controller without gaps or duplicates. If the missed changes are no
/// longer retained, the command reports that and lists everything again. `-o json` prints one JSON
/// document per line, with all changes of one revision.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl watch
  cloudctl watch instance node --all-projects
  cloudctl watch --after 1042 -o json")]
pub struct Watch {
    /// Only these resource kinds. Default: all that you may read.
    #[arg(value_name = "KIND", value_parser = PossibleValuesParser::new(WATCHED))]
    pub kinds: Vec<String>,

    /// Only changes after this revision.
    #[arg(
        long,
        value_name = "REVISION",
        default_value_t = 0,
        hide_default_value = true
    )]
    pub after: u64,

    /// Include all projects and cluster-wide resources. Requires the cluster operator or admin
    /// role.
    #[arg(long)]
    pub all_projects: bool,
}
