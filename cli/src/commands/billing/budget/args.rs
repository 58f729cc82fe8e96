//! Arguments of `budget` and `credit`.

use clap::{Args, Subcommand};

use crate::args::{parse_percent, parse_positive_amount};
use crate::commands::identity::child::args::AtLimit;

#[derive(Debug, Subcommand)]
pub enum Budget {
    /// Show the budget, this month's spending and the forecast.
    Show,
    Set(Set),
    /// Choose what instances do at a hard limit of the budget or the credit.
    ///
    /// An instance whose memory cannot be saved stops in either case.
    #[command(after_help = "Example: cloudctl budget at-limit sleep")]
    AtLimit {
        /// What they do.
        action: AtLimit,
    },
    /// Remove the budget, which also lifts its limits.
    #[command(visible_alias = "rm")]
    Delete,
}

/// Set the project's monthly budget. Thresholds that you do not name stay; a new budget without any
/// warns at 80% and 100%.
///
/// It counts charges after discounts and without VAT. A threshold that this month has already
/// reached acts at once.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl budget set --monthly 50
  cloudctl budget set --monthly 50 --warn 50,80 --refuse 90 --stop 100")]
pub struct Set {
    /// Per UTC calendar month, in the cluster's currency.
    #[arg(long, value_name = "AMOUNT", value_parser = parse_positive_amount)]
    #[arg(allow_negative_numbers = true)]
    pub monthly: i64,
    /// Record an event and call the webhooks at these percentages.
    #[arg(long, value_name = "PERCENT", value_delimiter = ',', value_parser = parse_percent)]
    pub warn: Vec<u32>,
    /// Refuse starts and new resources from this percentage on.
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    #[arg(num_args = 0..=1, default_missing_value = "100")]
    pub refuse: Option<u32>,
    /// Stop all instances at this percentage. Their disks are kept.
    #[arg(long, value_name = "PERCENT", value_parser = parse_percent)]
    #[arg(num_args = 0..=1, default_missing_value = "100")]
    pub stop: Option<u32>,
    /// Remove the threshold that refuses.
    #[arg(long, conflicts_with = "refuse")]
    pub no_refuse: bool,
    /// Remove the threshold that stops.
    #[arg(long, conflicts_with = "stop")]
    pub no_stop: bool,
}

#[derive(Debug, Subcommand)]
pub enum Credit {
    /// Show the project's credit and its live balance.
    Show,
    /// Add credit to the project. Requires the cluster admin role.
    #[command(
        after_help = "Example: cloudctl credit add 100 --project acme --note 'transfer 4711'"
    )]
    Add(Amount),
    /// Take unused credit back. Requires the cluster admin role.
    Remove {
        #[command(flatten)]
        amount: Amount,
        /// Take it from a deleted project, by the id in `credit list`.
        #[arg(long, value_name = "ID")]
        deleted_project: Option<String>,
    },
    /// List what was added to the project's credit or taken back, newest first.
    Payments,
    /// Reverse a payment that was entered by mistake. Requires the cluster admin role.
    Undo {
        /// Its number in `credit payments`.
        number: u64,
    },
    /// List the credit of all projects, including deleted ones. Requires a cluster role.
    #[command(visible_alias = "ls")]
    List,
    /// Set whether the project's instances stop when its balance reaches zero.
    Prepaid {
        #[arg(value_parser = ["on", "off"])]
        mode: String,
    },
}

// No doc comment: clap would show it instead of the subcommand's help.
#[derive(Debug, Args)]
pub struct Amount {
    /// In the cluster's currency.
    #[arg(value_parser = parse_positive_amount, allow_negative_numbers = true)]
    pub amount: i64,
    /// A gift, which reduces invoices before VAT. Otherwise it is a payment, including VAT.
    #[arg(long)]
    pub granted: bool,
    /// Such as a payment reference. The project's members see it.
    #[arg(long, value_name = "TEXT")]
    pub note: Option<String>,
}
