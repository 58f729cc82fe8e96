//! Arguments of `price`.

use std::path::PathBuf;

use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub enum Price {
    /// Print the current prices as a file that `apply` reads.
    #[command(after_help = "Example: cloudctl price show > book.toml")]
    Show,
    /// Change prices, now or later. Earlier usage keeps its price.
    #[command(after_help = "Examples:
  cloudctl price apply book.toml --dry-run
  cloudctl price apply book.toml --effective 2027-03-01")]
    Apply {
        /// The edited output of `price show`, or - for standard input.
        file: PathBuf,
        /// `now`, or a UTC date or time. Default: the file's `effective`, else now.
        #[arg(long, value_name = "WHEN", value_parser = nube_present::price_book::parse_effective)]
        effective: Option<u64>,
        /// Only show what each project would pay more or less in a month.
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove the price changes that have not started yet.
    Cancel,
}
