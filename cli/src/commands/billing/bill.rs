//! The `bill` commands.

pub mod args;
mod report;
mod view;

use nube_client::Client;
use nube_client::error::{Exit, Result};
use nube_present::text::escape;
use nube_proto::v1::{
    Bill, ExplainBillLineRequest, GetBillRequest, GetBudgetRequest, ListUsageRequest,
};

use self::args::{Bill as Args, BillVerb};
use crate::commands::App;
use crate::output;

/// Returns the exit code, which is 1 if `verify` finds a difference.
pub async fn run(app: &App, args: Args) -> Result<u8> {
    let client = app.client()?;
    match args.verb {
        None => {
            let query = args.query;
            let request = GetBillRequest {
                from_day: query.from.unwrap_or_default(),
                to_day: query.to.unwrap_or_default(),
                instance: query.instance.unwrap_or_default(),
            };
            let is_whole_month = request == GetBillRequest::default();
            let bill = get(&client, request).await?;
            let csv = || view::bill_csv(&bill, query.by);
            let table = |style| view::bill(style, &bill, query.by);
            app.output.spreadsheet(&bill, csv, table)?;
            if is_whole_month && app.output.for_people() {
                print_children_spending(app, &client).await?;
            }
        }
        Some(BillVerb::Explain { line }) => explain(app, &client, line).await?,
        Some(BillVerb::Report(args)) => report::report(app, &client, args).await?,
        Some(BillVerb::Export {
            month,
            all_projects,
        }) => report::export(&client, month, all_projects).await?,
        Some(BillVerb::Feed {
            cursor,
            all_projects,
        }) => {
            report::feed(app, &client, cursor.unwrap_or_default(), all_projects).await?;
        }
        Some(BillVerb::Verify) => return verify(app, &client).await,
        Some(BillVerb::Usage) => {
            let usage = client
                .all("bill usage", ListUsageRequest::default())
                .await?;
            let csv = || view::usage_csv(&usage);
            let table = |style| view::usage(style, &usage);
            app.output.spreadsheet(&usage, csv, table)?;
        }
    }
    Ok(0)
}

/// The bill has only the project's own usage, but its invoice also has that of its children.
async fn print_children_spending(app: &App, client: &Client) -> Result<()> {
    let budget = match client.call("bill", GetBudgetRequest {}).await {
        // A controller without budgets has no child projects either.
        Err(error) if error.is_unimplemented() => return Ok(()),
        answer => answer?,
    };
    if budget.children_spent_nanos == 0 {
        return Ok(());
    }
    output::print(&format!(
        "child projects spent another {} {}; see `cloudctl child list`",
        app.output.style().money(budget.children_spent_nanos),
        escape(&budget.currency)
    ))
}

/// An empty request returns the current month so far.
pub async fn get(client: &Client, request: GetBillRequest) -> Result<Bill> {
    client.call("bill", request).await
}

async fn explain(app: &App, client: &Client, line_id: String) -> Result<()> {
    let request = ExplainBillLineRequest { line_id };
    let explanation = client.call("bill explain", request).await?;
    app.output
        .message(&explanation, |style| view::explanation(style, &explanation))
}

async fn verify(app: &App, client: &Client) -> Result<u8> {
    let verdict = nube_client::bill::verify(client).await?;
    app.output
        .message(&verdict, |_| view::verification(&verdict))?;
    if verdict.exact {
        return Ok(0);
    }
    if !app.output.for_people() {
        output::progress::warn("the bill is not exact");
    }
    Ok(Exit::Failed.code())
}
