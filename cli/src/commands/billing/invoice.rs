//! The `invoice` commands.

pub mod args;
mod details;

use std::path::PathBuf;

use nube_client::Client;
use nube_client::error::{Context, Error, Result};
use nube_present::text::{escape, time};
use nube_present::{invoice as document, json};
use nube_proto::v1::{
    BillingDetails, CloseMonthRequest, CreditInvoiceRequest, ExportInvoiceUsageRequest,
    GetInvoiceRequest, Invoice, InvoiceKind, InvoiceUsage, ListInvoicesRequest,
    ListInvoicesResponse, SetChargeRequest, SetInvoicePaidRequest,
};

use self::args::{Credit, Download, Format, Invoice as Verb};
pub use self::details::get as details;
use crate::args::Confirm;
use crate::commands::App;
use crate::{confirm, files};

pub async fn run(app: &App, verb: Verb) -> Result<()> {
    let client = app.client()?;
    let request_id = client.request_id();
    match verb {
        Verb::List {
            month,
            drafts,
            all_projects,
            unpaid,
            overdue,
        } => {
            let mut response =
                list(&client, month.unwrap_or_default(), drafts, all_projects).await?;
            response.invoices.retain(|invoice| {
                let (_, is_paid) = document::status(invoice);
                (!unpaid || is_paid == Some(false)) && (!overdue || invoice.overdue)
            });
            print_list(app, &response)
        }
        Verb::Charge {
            amount,
            description,
        } => charge(app, &client, amount, description).await,
        Verb::Show { invoice } => {
            let invoice = get(&client, invoice).await?;
            app.output.message(&invoice, |_| show(&invoice))
        }
        Verb::Download(args) => download(&client, args).await,
        Verb::Credit(args) => credit(app, &client, args).await,
        Verb::Paid { number, undo } => {
            let request = SetInvoicePaidRequest {
                request_id,
                number,
                paid: !undo,
            };
            let invoice = client.call("invoice", request).await?;
            app.output.row(&invoice)
        }
        Verb::Close { month, yes } => close(app, &client, month, Confirm { yes }).await,
        Verb::Seller(args) => details::seller(app, &client, args).await,
        Verb::Buyer(args) => details::buyer(app, &client, args).await,
        Verb::Vat { rate } => details::vat(app, &client, rate.0).await,
        Verb::ExchangeRate { month, rate } => {
            details::exchange_rate(app, &client, month, rate).await
        }
        Verb::NextNumber { number } => details::next_number(app, &client, number).await,
    }
}

pub async fn list(
    client: &Client,
    month: String,
    drafts: bool,
    all_projects: bool,
) -> Result<ListInvoicesResponse> {
    let request = ListInvoicesRequest {
        month,
        drafts,
        all_projects,
        ..ListInvoicesRequest::default()
    };
    client.all("list invoices", request).await
}

async fn get(client: &Client, invoice: String) -> Result<Invoice> {
    let request = GetInvoiceRequest { invoice };
    let hint = |error: Error| match error.subject() {
        Some(subject) if subject.kind == "invoice" => error.hint("see `cloudctl invoice list`"),
        _ => error,
    };
    client.call("invoice", request).await.map_err(hint)
}

async fn credit(app: &App, client: &Client, args: Credit) -> Result<()> {
    if args.amount.is_none() && !args.reissue {
        let effect = "This credits all that is left of the invoice, which cannot be undone. --amount \
                      credits a part, and --reissue replaces it.";
        confirm::ask_at_terminal(Confirm { yes: args.yes }, effect, &args.number)?;
    }
    let request = CreditInvoiceRequest {
        request_id: client.request_id(),
        number: args.number,
        amount_nanos: args.amount.unwrap_or_default(),
        reason: args.reason,
        reissue: args.reissue,
    };
    let response = client.call("credit", request).await?;
    app.output.list(&response, &response.invoices)
}

async fn close(app: &App, client: &Client, month: String, yes: Confirm) -> Result<()> {
    if let Some(text) = closing_obstacle(&details::get(client).await?, &month) {
        crate::output::progress::warn(&text);
    }
    // The confirmation is needed even without a warning, because only one cause is ever known.
    let effect = "This issues the invoices even if usage, addresses or exchange rates are missing, \
                  which cannot be undone.";
    confirm::ask_at_terminal(yes, effect, &month)?;
    let text =
        format!("the months up to {month} are closing; see `cloudctl invoice list --all-projects`");
    let request_id = client.request_id();
    let request = CloseMonthRequest { request_id, month };
    let details = client.call("invoice", request).await?;
    app.output.line(&details, &text)
}

/// Returns a warning if something keeps the months up to `last` from closing.
fn closing_obstacle(details: &BillingDetails, last: &str) -> Option<String> {
    let open = details.open_month.as_str();
    let cause = &details.closing_blocked;
    (open <= last && !cause.is_empty()).then(|| format!("{open} is held back: {cause}"))
}

async fn usage(client: &Client, invoice: String) -> Result<InvoiceUsage> {
    let page = async |page_token| {
        let invoice = invoice.clone();
        let request = ExportInvoiceUsageRequest {
            invoice,
            page_token,
        };
        client.call("invoice", request).await
    };
    let mut response = page(String::new()).await?;
    while !response.next_page_token.is_empty() {
        let next = page(response.next_page_token).await?;
        response.intervals.extend(next.intervals);
        response.traffic.extend(next.traffic);
        response.children.extend(next.children);
        response.next_page_token = next.next_page_token;
    }
    Ok(response)
}

async fn download(client: &Client, args: Download) -> Result<()> {
    // The payment and credit fields change later. Without them, an invoice has constant bytes.
    let invoice = Invoice {
        paid_at_ms: 0,
        credited_nanos: 0,
        open_nanos: None,
        overdue: false,
        ..get(client, args.invoice.clone()).await?
    };
    let (bytes, ending) = match args.format {
        Format::Pdf => {
            let read =
                |path: &PathBuf| std::fs::read(path).context(format!("`{}`", path.display()));
            let font = args.font.as_ref().map(read).transpose()?;
            (
                nube_report::invoice::pdf(invoice.clone(), font).await?,
                ".pdf",
            )
        }
        Format::Ubl => (
            document::ubl(&invoice).map_err(Error::failed)?.into(),
            ".xml",
        ),
        Format::Json => ((json::json(&invoice)? + "\n").into(), ".json"),
        Format::Text => (document::text(&invoice).into(), ".txt"),
        Format::Usage if invoice.kind() == InvoiceKind::Draft => {
            let error = Error::failed(format!("{} is not invoiced yet", escape(&invoice.month)));
            return Err(error.hint("`cloudctl bill usage` lists the usage so far"));
        }
        Format::Usage => {
            let usage = usage(client, invoice.number.clone()).await?;
            ((json::json(&usage)? + "\n").into(), "-usage.json")
        }
    };
    let name = document::file_name(&invoice) + ending;
    files::save(&args.file.unwrap_or_else(|| name.into()), &bytes)
}

fn show(invoice: &Invoice) -> String {
    let mut text = document::text(invoice);
    if invoice.paid_at_ms > 0 {
        text += &format!("\nmarked as paid at {}\n", time(invoice.paid_at_ms));
    }
    if invoice.credited_nanos > 0 {
        let credited = document::rounded(invoice, invoice.credited_nanos);
        text += &format!("\ncredited since: {credited} without VAT\n");
    }
    if let (status, Some(false)) = document::status(invoice) {
        text += &format!("\n{}\n", escape(&status));
    }
    text
}

fn print_list(app: &App, response: &ListInvoicesResponse) -> Result<()> {
    let table = |style| crate::output::table::list(style, &response.invoices);
    app.output.spreadsheet(
        response,
        || document::spreadsheet(&response.invoices),
        table,
    )
}

async fn charge(app: &App, client: &Client, amount_nanos: i64, description: String) -> Result<()> {
    let request = SetChargeRequest {
        request_id: client.request_id(),
        description,
        amount_nanos,
    };
    client.call("charge", request).await?;
    let draft = get(client, "draft".to_owned()).await?;
    app.output.message(&draft, |_| show(&draft))
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn closing_names_the_hold_of_a_month_that_it_covers() {
        let mut details = BillingDetails {
            open_month: "2026-11".to_owned(),
            ..BillingDetails::default()
        };
        assert_eq!(closing_obstacle(&details, "2026-11"), None);
        details.closing_blocked = "no rate".to_owned();
        let held = Some("2026-11 is held back: no rate");
        for (last, text) in [("2026-10", None), ("2026-11", held), ("2027-01", held)] {
            assert_eq!(closing_obstacle(&details, last).as_deref(), text);
        }
    }
}
