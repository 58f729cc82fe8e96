//! What all customers have, for the owner: invoices and instances.

use std::collections::BTreeMap;

use nube_client::error::{Error, Result};
use nube_present::budget::parse_positive_amount;
use nube_present::{invoice, spreadsheet};
use nube_proto::v1::{
    CreditInvoiceRequest, Invoice, InvoiceKind, ListInstancesRequest, ListInvoicesRequest,
    ListProjectsRequest, SetInvoicePaidRequest,
};

use crate::action::Done;
use crate::pages::cluster::controller::require_operator;
use crate::route::{Download, Route};
use crate::sitemap::Menu;
use crate::values::with_query;
use crate::view::{Button, Card, Choice, Command, Field, Form, Page, Part, Table, Value};
use crate::visit::{Role, Visit};

const PATH: &str = "/invoices";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(PATH, list).menu(Menu::Business, 20, "Invoices"),
        Route::page("/all-instances", instances).menu(Menu::Business, 30, "All servers"),
        Route::download("/invoices/csv", csv),
        Route::variant("/invoices/{id}/paid", true, (paid_form, set_paid)),
        Route::variant("/invoices/{id}/unpaid", false, (paid_form, set_paid)),
        Route::action("/invoices/{id}/credit", credit_form, credit),
    ]
}

/// Returns the invoices that the URL's filters select, newest first.
pub async fn fetch(visit: &Visit, all_projects: bool) -> Result<Vec<Invoice>> {
    let request = ListInvoicesRequest {
        all_projects,
        month: visit.get("month"),
        unpaid: visit.is_checked("only"),
        ..Default::default()
    };
    let invoices = visit.client.all("list invoices", request).await?.invoices;
    Ok(invoices
        .into_iter()
        .rev()
        .filter(|invoice| invoice.overdue || visit.get("only") != "overdue")
        .collect())
}

pub fn table(visit: &Visit, invoices: &[Invoice]) -> Part {
    let actions = |invoice: &Invoice| {
        let button = |label: &str, verb: &str| {
            let path = format!("{PATH}/{}/{verb}", invoice.number);
            visit.button(Role::ClusterAdmin, label, path)
        };
        let mut buttons = Vec::new();
        if invoice.open_nanos() > 0 {
            buttons.push(button("Mark paid", "paid"));
        }
        if invoice.paid_at_ms > 0 {
            buttons.push(button("Mark unpaid", "unpaid"));
        }
        if invoice.kind() == InvoiceKind::Invoice {
            buttons.push(button("Credit note", "credit"));
        }
        Value::buttons(buttons)
    };
    let table = Table::from_views("Invoices", invoices)
        .column(
            "Customer",
            invoices
                .iter()
                .map(|invoice| Value::from(&invoice.project_name)),
        )
        .column("Actions", invoices.iter().map(actions));
    let none = Part::text("No invoices to show. They are issued after each month.");
    table.paged_in_order(visit, "").or(none)
}

async fn list(visit: Visit) -> Result<Page> {
    let month = visit.get("month");
    let only = visit.get("only");
    let states = [
        Choice::new("", "All"),
        Choice::new("unpaid", "Unpaid"),
        Choice::new("overdue", "Overdue"),
    ];
    let filter = Part::filter(
        &visit,
        [
            Field::select("only", "Show", states),
            Field::text("month", "Month").example("YYYY-MM"),
        ],
    );
    let table = table(&visit, &fetch(&visit, true).await?);
    let command = Command::new("invoice list --all-projects")
        .option("--month", &month)
        .switch("--unpaid", only == "unpaid")
        .switch("--overdue", only == "overdue");
    Ok(Page::new("Invoices")
        .summary("Of all customers, newest first.")
        .button(Button::new(
            "Download CSV",
            with_query("/invoices/csv", [("month", &*month), ("only", &*only)]),
        ))
        .card(Card::untitled().with(filter).with(table))
        .command(command))
}

async fn csv(visit: Visit) -> Result<Download> {
    let bytes = spreadsheet::csv(invoice::spreadsheet(&fetch(&visit, true).await?))
        .map_err(Error::failed)?;
    // Without the byte order mark, Excel does not read the file as UTF-8.
    Ok(Download {
        name: "invoices.csv".to_owned(),
        content_type: "text/csv; charset=utf-8",
        bytes: ["\u{feff}".as_bytes(), &bytes].concat(),
    })
}

async fn form(visit: &Visit, label: &str, subcommand: &'static str) -> Result<Form> {
    require_operator(visit).await?;
    let invoice = super::invoice::get(visit).await?;
    let summary = format!(
        "{} {} for {} in {}.",
        invoice::rounded(&invoice, invoice.gross_nanos),
        invoice.currency,
        invoice.project_name,
        invoice.month
    );
    Ok(Form::new(
        format!("{label}: {}", invoice.number),
        label,
        Command::new(subcommand).argument(&invoice.number),
    )
    .summary(summary)
    .parent("Invoices", PATH))
}

async fn paid_form(visit: Visit, paid: bool) -> Result<Form> {
    let (label, subcommand) = if paid {
        ("Mark paid", "invoice paid")
    } else {
        ("Mark unpaid", "invoice paid --undo")
    };
    form(&visit, label, subcommand).await
}

async fn set_paid(visit: Visit, paid: bool) -> Result<Done> {
    let request = SetInvoicePaidRequest {
        request_id: visit.request_id(),
        number: visit.parameter("id"),
        paid,
    };
    let invoice = visit.client.call("invoice", request).await?;
    let (status, _) = invoice::status(&invoice);
    Ok(Done::go(PATH, format!("{} is {status}.", invoice.number)))
}

async fn credit_form(visit: Visit) -> Result<Form> {
    Ok(form(&visit, "Issue a credit note", "invoice credit")
        .await?
        .danger()
        .field(
            Field::text("reason", "Reason")
                .required()
                .help("Printed on the credit note, which cannot be undone.")
                .flag("--reason"),
        )
        .field(
            Field::text("amount_nanos", "Amount without VAT")
                .help("Empty credits all that is left.")
                .flag("--amount"),
        )
        .field(
            Field::checkbox("reissue", "Issue the invoice again, with today's details")
                .flag("--reissue"),
        ))
}

async fn credit(visit: Visit) -> Result<Done> {
    let amount_nanos = visit
        .parse("amount_nanos", parse_positive_amount)?
        .unwrap_or(0);
    let request = CreditInvoiceRequest {
        request_id: visit.request_id(),
        number: visit.parameter("id"),
        amount_nanos,
        reason: visit.get("reason"),
        reissue: visit.is_checked("reissue"),
    };
    let issued = visit.client.call("credit invoice", request).await?.invoices;
    Ok(Done::go(
        PATH,
        format!(
            "Issued {}.",
            Vec::from_iter(issued.into_iter().map(|invoice| invoice.number)).join(" and ")
        ),
    ))
}

async fn instances(visit: Visit) -> Result<Page> {
    let request = ListInstancesRequest {
        all_projects: true,
        search: visit.get("search"),
        ..Default::default()
    };
    let list = visit.list("list", request).await?;
    let request = ListProjectsRequest::default();
    let projects = visit.client.all("list projects", request).await?.projects;
    let names = BTreeMap::from_iter(projects.iter().map(|project| (&project.id, &project.name)));
    let owners = list.instances.iter().map(|instance| {
        let project_id = &instance.project_id;
        let name = names.get(project_id).copied().unwrap_or(project_id);
        Value::link(name, "/customer")
    });
    let table = Table::from_views("All servers", &list.instances)
        .column("Customer", owners)
        .in_projects(
            list.instances
                .iter()
                .map(|instance| instance.project_id.as_str()),
        )
        .paged(&visit, &list.next_page_token)
        .or(Part::text("No server matches."));
    let filter = Part::filter(
        &visit,
        [Field::text("search", "Search").example("Name, id or address")],
    );
    Ok(Page::new("All servers")
        .card(Card::untitled().with(filter).with(table))
        .command(Command::new("list --all-projects").option("--search", visit.get("search")))
        .every(30))
}
