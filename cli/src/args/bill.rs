//! Arguments of `bill`.

use clap::{Args, Subcommand, ValueEnum};

/// Show usage and its cost so far.
///
/// Resources that are still in use are counted up to the time of the response.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
#[command(after_help = "Examples:
  cloudctl bill
  cloudctl bill --by day --from 2026-11-01 --to 2026-11-30
  cloudctl bill --instance web --by line
  cloudctl bill -o csv > bill.csv
  cloudctl bill explain i-00c0ffee00c0ffee/2026-11-22/n1.micro/v1
  cloudctl bill verify")]
pub struct Bill {
    #[command(subcommand)]
    pub verb: Option<BillVerb>,

    #[command(flatten)]
    pub query: Query,
}

/// Filters and grouping of the bill.
#[derive(Debug, Args)]
pub struct Query {
    /// First UTC day, as 2026-11-01. Default: the first of this month.
    #[arg(long, value_name = "DAY", value_parser = parse_day)]
    pub from: Option<String>,

    /// Last UTC day, inclusive. Default: today.
    #[arg(long, value_name = "DAY", value_parser = parse_day)]
    pub to: Option<String>,

    /// Only this instance, name or id.
    #[arg(long, value_name = "NAME", add = crate::complete::names("instance"))]
    pub instance: Option<String>,

    /// One row per instance, per UTC day, or per line of the bill.
    #[arg(long, value_enum, default_value_t)]
    pub by: By,
}

/// Grouping of table rows. JSON and YAML output always contains the individual lines.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum By {
    #[default]
    Instance,
    Day,
    Line,
}

/// Inspect and verify the bill.
#[derive(Debug, Subcommand)]
pub enum BillVerb {
    /// Show the usage intervals, log indexes, price and rounding behind one line.
    Explain {
        /// Id of the line, from `cloudctl bill --by line`.
        #[arg(value_name = "LINE")]
        line: String,
    },
    /// Replay the log and compare it with the ledger. Exits with 1 if they differ.
    Verify,
    /// List the usage ledger, with one row per run of an instance.
    Usage,
}

fn parse_day(text: &str) -> Result<String, String> {
    text.parse::<jiff::civil::Date>()
        .map(|day| day.to_string())
        .map_err(|_| "a day has the form 2026-11-22".to_owned())
}
