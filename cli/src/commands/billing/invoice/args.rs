//! Arguments of `invoice`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use crate::args::parse_vat_rate;

#[derive(Debug, Subcommand)]
pub enum Invoice {
    /// List invoices and credit notes.
    #[command(visible_alias = "ls")]
    List {
        /// Only this month, as 2026-11.
        #[arg(long)]
        month: Option<String>,
        /// List the drafts of --month, or of the current month.
        #[arg(long)]
        drafts: bool,
        /// Of all projects, including deleted ones. Requires a cluster role.
        #[arg(long)]
        all_projects: bool,
        /// Only those of which something is still to be paid.
        #[arg(long)]
        unpaid: bool,
        /// Only those that are unpaid after their due date.
        #[arg(long)]
        overdue: bool,
    },
    /// Show an invoice, or the draft of the current month.
    Show {
        /// A number, a month as 2026-11, or `draft`.
        #[arg(default_value = "draft")]
        invoice: String,
    },
    Download(Download),
    Credit(Credit),
    /// Add a one-off charge to this month's invoice. Requires the cluster admin role.
    #[command(after_help = "Example: cloudctl invoice charge 50 Setup --project acme")]
    Charge {
        /// Without VAT. 0 removes the charge.
        #[arg(value_parser = crate::args::parse_amount, allow_negative_numbers = true)]
        amount: i64,
        /// Printed on the invoice. It replaces this month's charge of the same text.
        description: String,
    },
    /// Mark an invoice as paid.
    Paid {
        /// Number of the invoice.
        number: String,
        /// Remove the mark.
        #[arg(long)]
        undo: bool,
    },
    /// Close the months up to this one, although they are held back. See `cloudctl doctor`.
    ///
    /// Months normally close by themselves. Invoices cannot be changed afterwards.
    Close {
        /// A month that has ended, as 2026-11.
        month: String,
        /// Do not ask at a terminal.
        #[arg(short, long)]
        yes: bool,
    },
    Seller(Seller),
    Buyer(Buyer),
    /// Override the VAT rate of the project's future invoices.
    Vat {
        /// A percentage, 0 for no VAT, or `auto` to follow the countries of seller and buyer.
        #[arg(value_parser = parse_rate)]
        rate: Rate,
    },
    /// Set a month's exchange rate, for the VAT amount in the seller's national currency.
    ///
    /// A seller in the EU whose prices are in another currency needs one before each month closes.
    #[command(after_help = "Example: cloudctl invoice exchange-rate 2026-11 4.2512")]
    ExchangeRate {
        /// As 2026-11.
        month: String,
        /// What one unit of the prices' currency is worth in the national currency.
        #[arg(value_parser = nube_present::budget::parse_positive_amount)]
        rate: i64,
    },
    /// Set the number of the next invoice. After a restore, none is issued before.
    NextNumber {
        /// One above the last that was ever issued, as INV-000043. Without it, shows the number.
        number: Option<String>,
    },
}

/// Save an invoice as a file.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl invoice download INV-000042
  cloudctl invoice download 2026-11 --format ubl --file -")]
pub struct Download {
    /// A number, a month as 2026-11, or `draft`.
    pub invoice: String,
    #[arg(long, value_enum, default_value_t = Format::Pdf)]
    pub format: Format,
    /// Replaced if it exists; - for standard output. Default: named after the invoice.
    #[arg(long)]
    pub file: Option<PathBuf>,
    /// A TrueType or OpenType font for the PDF, instead of the built-in one.
    #[arg(long, value_name = "FILE")]
    pub font: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    Pdf,
    /// EN 16931 in UBL 2.1.
    Ubl,
    Json,
    Text,
    /// JSON with the usage and prices, to recompute the invoice offline.
    Usage,
}

/// Issue a credit note for an invoice. Requires the cluster admin role.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  cloudctl invoice credit INV-000042 --amount 5 --reason 'Outage on 3 November'
  cloudctl invoice credit INV-000042 --reissue --reason 'Wrong address'")]
pub struct Credit {
    /// Number of the invoice.
    pub number: String,
    /// Printed on the credit note.
    #[arg(long, value_name = "TEXT")]
    pub reason: String,
    /// Without VAT. Default: all that is not credited yet.
    #[arg(long, value_parser = crate::args::parse_positive_amount, allow_negative_numbers = true)]
    pub amount: Option<i64>,
    /// Also issue the invoice again, with today's seller, buyer and VAT. This works later too.
    #[arg(long, conflicts_with = "amount")]
    pub reissue: bool,
    /// Do not ask at a terminal before all of the invoice is credited.
    #[arg(short, long)]
    pub yes: bool,
}

/// Show or change the seller's details on future invoices.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  cloudctl invoice seller --name 'Example Hosting GmbH' --vat-id DE136695976 --vat 19 \\
    --street 'Beispielweg 1' --city Berlin --country DE")]
pub struct Seller {
    #[command(flatten)]
    pub party: Party,
    /// The standard VAT rate.
    #[arg(long, value_name = "PERCENT", value_parser = parse_vat_rate)]
    pub vat: Option<u32>,
    /// Days until an invoice is due, 0 to 365. [default: 14]
    #[arg(long, value_name = "N")]
    pub payment_days: Option<u32>,
    /// How to pay, such as a bank account.
    #[arg(long, value_name = "TEXT")]
    pub payment_terms: Option<String>,
    /// The account that invoices are paid to; '' removes it.
    #[arg(long)]
    pub iban: Option<String>,
}

/// Show or change the project's details on future invoices.
///
/// Details that lower VAT wait for a cluster admin's approval.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  cloudctl invoice buyer --name 'Example Sp. z o.o.' --city Łódź --country PL")]
pub struct Buyer {
    #[command(flatten)]
    pub party: Party,
    /// Accept the details that wait. Requires the cluster admin role.
    #[arg(long, conflicts_with = "reject")]
    pub approve: bool,
    /// Drop the details that wait.
    #[arg(long)]
    pub reject: bool,
}

// No doc comment: clap would show it instead of the subcommand's help.
#[derive(Debug, Default, PartialEq, Eq, Args)]
#[group(skip)]
pub struct Party {
    /// The legal name. Required the first time.
    #[arg(long)]
    pub name: Option<String>,
    /// Street and number.
    #[arg(long)]
    pub street: Option<String>,
    #[arg(long, value_name = "CODE")]
    pub postal_code: Option<String>,
    #[arg(long)]
    pub city: Option<String>,
    /// ISO 3166 code, such as PL. Required the first time.
    #[arg(long, value_name = "CODE")]
    pub country: Option<String>,
    /// With its country prefix; '' removes it.
    #[arg(long, value_name = "ID")]
    pub vat_id: Option<String>,
    /// Number in a trade register.
    #[arg(long, value_name = "ID")]
    pub registration: Option<String>,
    #[arg(long, value_name = "ADDRESS")]
    pub email: Option<String>,
    #[arg(long, value_name = "NUMBER")]
    pub phone: Option<String>,
    /// The Peppol participant, as 9930:DE136695976; '' removes it.
    #[arg(long, value_name = "SCHEME:ID")]
    pub endpoint: Option<String>,
}

/// In basis points; `None` for automatic.
#[derive(Debug, Clone, Copy)]
pub struct Rate(pub Option<u32>);

fn parse_rate(text: &str) -> Result<Rate, String> {
    match text.eq_ignore_ascii_case("auto") {
        true => Ok(Rate(None)),
        false => parse_vat_rate(text).map(|points| Rate(Some(points))),
    }
}
