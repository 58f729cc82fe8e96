//! Arguments of `bill`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use nube_present::bill::parse_month;
use nube_proto::v1::ReportGrouping;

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
  cloudctl bill report --by label:team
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
    Report(Report),
    /// Print a month's costs as FOCUS 1.2 CSV, including discounts and VAT.
    #[command(after_help = "Example: cloudctl bill export --month 2026-11 > focus.csv")]
    Export {
        /// As 2026-11. Default: the current month.
        #[arg(long, value_parser = parse_month)]
        month: Option<jiff::civil::Date>,
        /// Of all projects. Requires a cluster role.
        #[arg(long)]
        all_projects: bool,
    },
    /// Print the next final bill lines as JSON, with the cursor for the next call.
    ///
    /// A day's lines are final about an hour after it ends. Repeat the call while `more` is true.
    Feed {
        /// From the previous call. Default: the start of the ledger.
        #[arg(long)]
        cursor: Option<String>,
        /// Of all projects. Requires a cluster role.
        #[arg(long)]
        all_projects: bool,
    },
}

/// Show costs by type, project, label or day, with a chart and a forecast.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl bill report --by label:team
  cloudctl bill report --by project --all-projects --svg costs.svg")]
pub struct Report {
    /// type, project, day, or label:KEY.
    #[arg(long, value_name = "GROUP", default_value = "type", value_parser = parse_grouping)]
    pub by: (ReportGrouping, String),
    /// First UTC day, as 2026-11-01. Default: the first of this month.
    #[arg(long, value_name = "DAY", value_parser = parse_day)]
    pub from: Option<String>,
    /// Last UTC day, inclusive. Default: today.
    #[arg(long, value_name = "DAY", value_parser = parse_day)]
    pub to: Option<String>,
    /// Of all projects, including deleted ones. Requires a cluster role.
    #[arg(long)]
    pub all_projects: bool,
    /// Write the chart to this file instead; - for standard output.
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
}

fn parse_grouping(text: &str) -> Result<(ReportGrouping, String), String> {
    let (word, key) = text.split_once([':', '=']).unwrap_or((text, ""));
    let grouping = match (word, key.is_empty()) {
        ("type", true) => ReportGrouping::Type,
        ("project", true) => ReportGrouping::Project,
        ("day", true) => ReportGrouping::Day,
        ("label", false) => ReportGrouping::Label,
        _ => return Err("type, project, day, or label:KEY as in label:team".to_owned()),
    };
    Ok((grouping, key.to_owned()))
}

fn parse_day(text: &str) -> Result<String, String> {
    text.parse::<jiff::civil::Date>()
        .map(|day| day.to_string())
        .map_err(|_| "a day has the form 2026-11-22".to_owned())
}
