//! Customers, for the owner: their money, and what the owner does about it.

use nube_client::error::{Error, Result};
use nube_present::budget::parse_positive_amount;
use nube_present::resource::billing::account::select;
use nube_present::resource::identity::principal::Member;
use nube_present::text::money;
use nube_present::view::View;
use nube_proto::v1::{
    AccessRole, AddCreditRequest, CreateProjectRequest, ListAccountsRequest, ListAccountsResponse,
    Party, SetBuyerRequest, SetChargeRequest, SetPrepaidRequest, SetSuspendedRequest,
};
use nube_proto::v1::{ListInstancesRequest, ListPrincipalsRequest};
use nube_types::Nanos;

use super::bill::cost;
use super::{party, payment, sales};
use crate::action::Done;
use crate::pages::cluster::controller::require_operator;
use crate::pages::identity::class::child;
use crate::pages::identity::leaving;
use crate::pages::identity::project;
use crate::pages::identity::project_member;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{
    Button, Card, Command, Control, Field, Form, Page, Part, Table, Tile, Tone, Value,
};
use crate::visit::{Role, Visit};

const LIST: &str = "/customers";
/// The page of one customer, who is the project in the URL.
const CUSTOMER: &str = "/customer";

#[derive(Clone, Copy)]
enum Change {
    Credit,
    TakeBack,
    Charge,
    Prepaid(bool),
    Suspended(bool),
    Approved(bool),
}

pub fn routes() -> Vec<Route> {
    let changes = [
        ("/customer/credit", Change::Credit),
        ("/customer/take-back", Change::TakeBack),
        ("/customer/charge", Change::Charge),
        ("/customer/prepaid", Change::Prepaid(true)),
        ("/customer/postpaid", Change::Prepaid(false)),
        ("/customer/suspend", Change::Suspended(true)),
        ("/customer/resume", Change::Suspended(false)),
        ("/customer/approve", Change::Approved(true)),
        ("/customer/reject", Change::Approved(false)),
    ];
    let mut routes = vec![
        Route::page(LIST, list).menu(Menu::Business, 10, "Customers"),
        Route::page(CUSTOMER, show).shows_project("customer"),
        Route::action("/customers/invite", invite_form, invite),
    ];
    routes.extend(
        changes.map(|(path, variant)| Route::variant(path, variant, (change_form, change))),
    );
    routes
}

/// Returns the account of a project, or all accounts for an empty id.
pub async fn accounts(visit: &Visit, project_id: &str) -> Result<ListAccountsResponse> {
    let request = ListAccountsRequest {
        project_id: project_id.to_owned(),
        all_projects: true,
        ..Default::default()
    };
    visit.client.all("list customers", request).await
}

pub fn totals(list: &ListAccountsResponse) -> Part {
    let total = |amounts: Vec<i64>| {
        let nanos = amounts.into_iter().fold(0_i64, i64::saturating_add);
        Value::from(cost(nanos, &list.currency))
    };
    let accounts = || list.accounts.iter();
    let balance = total(accounts().map(|account| account.balance_nanos).collect());
    let open = total(accounts().map(|account| account.open_nanos).collect());
    let overdue = total(accounts().map(|account| account.overdue_nanos).collect());
    Part::Tiles(vec![
        Tile::new("Balance", balance.detail("Credit less uninvoiced usage")),
        Tile::new("Unpaid invoices", open),
        Tile::new("Overdue", overdue),
    ])
}

async fn list(visit: Visit) -> Result<Page> {
    let mut list = accounts(&visit, "").await?;
    select(&mut list.accounts, &visit.get("search"));
    let table = Table::from_views("Customers", &list.accounts)
        .paged_in_order(&visit, "")
        .or(Part::text("No customer matches."));
    Ok(Page::new("Customers")
        .summary(format!(
            "Each customer is a project. Amounts are in {}.",
            list.currency
        ))
        .button(
            visit
                .button(Role::ClusterAdmin, "Invite a customer", "/customers/invite")
                .primary(),
        )
        .card(Card::untitled().with(totals(&list)))
        .card(
            Card::untitled()
                .with(Part::filter(&visit, [Field::text("search", "Search")]))
                .with(table),
        )
        .command(Command::new("customer list").option("--search", visit.get("search")))
        .every(60))
}

async fn show(visit: Visit) -> Result<Page> {
    let list = accounts(&visit, &visit.who.project_id).await?;
    let details = party::get(&visit).await?;
    let account = list.accounts.first().cloned().unwrap_or_default();
    let button =
        |(label, verb)| visit.button(Role::ClusterAdmin, label, format!("{CUSTOMER}/{verb}"));
    let mut funds = Card::new("Money")
        .button(button(("Add credit", "credit")))
        .button(button(("Take credit back", "take-back")))
        .button(button(("Add a charge", "charge")))
        .button(button(if account.prepaid {
            ("End prepayment", "postpaid")
        } else {
            ("Require prepayment", "prepaid")
        }))
        .with(totals(&list));
    if !account.suspension.is_empty() {
        funds = funds.note(Tone::Bad, format!("Suspended: {}", account.suspension));
    }
    let mut page = Page::new(&account.project_name)
        .parent("Customers", LIST)
        .status(Value::from_view(account.summary()))
        .button(Button::new("This month's draft", "/bill/invoices/draft"))
        .button(button(if account.suspension.is_empty() {
            ("Suspend", "suspend")
        } else {
            ("Resume", "resume")
        }))
        .button(leaving::button(&visit, "Remove the customer"))
        .card(funds)
        .card(payment::card(&visit).await?)
        .card(
            Card::new("Billing details")
                .half()
                .with(party::facts(details.buyer)),
        );
    if details.pending_buyer.is_some() {
        page = page.card(
            Card::new("New details that lower VAT")
                .half()
                .button(button(("Approve", "approve")))
                .button(button(("Reject", "reject")))
                .with(party::facts(details.pending_buyer)),
        );
    }
    let invoices = sales::table(&visit, &sales::fetch(&visit, false).await?);
    page.cards.extend(holdings(&visit).await?);
    Ok(page
        .card(Card::new("Invoices").with(invoices))
        .command(Command::new("credit show"))
        .watch(&["event"]))
}

/// Returns the cards with the customer's people, servers, quota and children.
async fn holdings(visit: &Visit) -> Result<[Card; 4]> {
    let (principals, project, instances) = tokio::try_join!(
        visit
            .client
            .all("list members", ListPrincipalsRequest::default()),
        project::get(visit, String::new()),
        visit.page_of("list servers", ListInstancesRequest::default()),
    )?;
    let members = Member::all(&principals.principals, &project.id);
    let people = Table::from_views("People", &members)
        .or(Part::text("Nobody has accepted an invitation yet."));
    let servers =
        Table::from_views("Servers", &instances.instances).or(Part::text("There is none."));
    Ok([
        Card::new("People")
            .half()
            .button(Button::new("Members", "/members"))
            .with(people),
        Card::new("Servers")
            .button(Button::new("All servers", "/instances"))
            .with(servers),
        Card::new("Quota")
            .button(project::quota_button(visit, &project))
            .with(project::meters(&project)),
        child::allowance_card(visit, &project),
    ])
}

async fn invite_form(visit: Visit) -> Result<Form> {
    require_operator(&visit).await?;
    Ok(Form::new("Invite a customer", "Invite", "invite")
        .summary("The customer gets a new project with the default quota, and becomes its admin.")
        .parent("Customers", LIST)
        .field(project_member::email_field())
        .field(
            Field::text("name", "Name of the project")
                .required()
                .example("acme")
                .flag("--new-project"),
        ))
}

async fn invite(visit: Visit) -> Result<Done> {
    nube_types::email::parse(&visit.get("email")).map_err(|rule| Error::invalid("email", rule))?;
    let request = CreateProjectRequest {
        request_id: visit.request_id_of("project"),
        name: visit.get("name"),
        ..Default::default()
    };
    let project = visit.client.call("create project", request).await?;
    let sent = project_member::send_invitation(
        &visit,
        &project.id,
        AccessRole::Admin,
        ("Customers", LIST),
    )
    .await;
    sent.map_err(|error| {
        error.hint("The project was created. Invite its admin on its page Members.")
    })
}

/// Returns a hash of the details, so that an approval covers only the ones that were shown.
fn etag(party: Option<&Party>) -> String {
    blake3::hash(format!("{party:?}").as_bytes()).to_string()
}

fn amount_field() -> Field {
    Field::text("amount_nanos", "Amount")
        .required()
        .example("50")
        .argument()
}

/// Adds the fields of a credit. The preview repeats the amount with its cents, so that 2000 is not
/// taken for 20.00.
fn with_credit_fields(visit: &Visit, mut form: Form) -> Form {
    if let Ok(nanos) = parse_positive_amount(&visit.get("amount_nanos")) {
        form = form.preview(Part::Tiles(vec![Tile::new("Amount", money(nanos, 2))]));
    }
    form.field(amount_field())
        .field(Field::checkbox("granted", "It is a gift, not a payment").flag("--granted"))
        .field(
            Field::text("note", "Note")
                .help("The customer sees it.")
                .flag("--note"),
        )
}

fn with_charge_fields(form: Form) -> Form {
    let description = Field::text("description", "Description")
        .required()
        .example("Setup");
    form.field(amount_field()).field(description.argument())
}

fn reason_field() -> Field {
    Field::text("reason", "Reason")
        .required()
        .help("The customer sees it.")
        .flag("--reason")
}

async fn change_form(visit: Visit, change: Change) -> Result<Form> {
    require_operator(&visit).await?;
    let name = &visit.who.project_name;
    let form = |label, command, summary| {
        Form::new(format!("{label}: {name}"), label, command)
            .summary(summary)
            .parent(name, CUSTOMER)
    };
    Ok(match change {
        Change::Credit => {
            let summary = "A payment includes VAT. Future invoices use the credit.";
            with_credit_fields(
                &visit,
                form("Add credit", Command::new("credit add"), summary),
            )
        }
        Change::TakeBack => {
            let summary = "This lowers the unused credit, as after a refund.";
            let command = Command::new("credit remove");
            with_credit_fields(&visit, form("Take credit back", command, summary))
        }
        Change::Charge => {
            let summary = "It appears on this month's invoice, plus VAT. The same description \
                           replaces a charge, and the amount 0 removes it.";
            with_charge_fields(form(
                "Add a charge",
                Command::new("invoice charge"),
                summary,
            ))
        }
        Change::Prepaid(true) => {
            let summary = "Servers stop when the balance reaches zero, so add credit first.";
            let command = Command::new("credit prepaid on");
            form("Require prepayment", command, summary)
        }
        Change::Prepaid(false) => {
            let summary = "Servers keep running without credit.";
            let command = Command::new("credit prepaid off");
            form("End prepayment", command, summary)
        }
        Change::Suspended(true) => {
            let summary = "All servers stop, and nothing can be started or created. Disks are \
                           kept and billed.";
            let command = Command::new("customer suspend").argument(name);
            form("Suspend", command, summary)
                .field(reason_field())
                .danger()
        }
        Change::Suspended(false) => {
            let command = Command::new("customer resume").argument(name);
            let summary = "The customer can start the servers again.";
            form("Resume", command, summary)
        }
        Change::Approved(false) => {
            let command = Command::new("invoice buyer --reject");
            form("Reject", command, "The earlier details stay.")
        }
        Change::Approved(true) => {
            let command = Command::new("invoice buyer --approve");
            let form = form(
                "Approve",
                command,
                "Check the VAT ID and the address first.",
            );
            with_pending_buyer(&visit, form).await?
        }
    })
}

/// Adds the billing details that wait for approval. Their etag keeps a later edit from being approved
/// unseen.
async fn with_pending_buyer(visit: &Visit, form: Form) -> Result<Form> {
    let pending = party::get(visit).await?.pending_buyer;
    let version = Field::new(Control::Hidden, "etag", "").initially(etag(pending.as_ref()));
    Ok(form.field(version).note(party::facts(pending)))
}

async fn change(visit: Visit, change: Change) -> Result<Done> {
    let client = &visit.client;
    let request_id = visit.request_id();
    let required = || Error::invalid("amount_nanos", "An amount is required.");
    let mut notice = "Saved.".to_owned();
    match change {
        Change::Credit | Change::TakeBack => {
            let (sign, verb) = match change {
                Change::Credit => (1, "Added"),
                _ => (-1, "Took back"),
            };
            let amount_nanos = visit
                .parse("amount_nanos", parse_positive_amount)?
                .ok_or_else(required)?;
            let request = AddCreditRequest {
                request_id,
                amount_nanos: sign * amount_nanos,
                granted: visit.is_checked("granted"),
                note: visit.get("note"),
                ..Default::default()
            };
            let currency = client.call("add credit", request).await?.currency;
            notice = format!("{verb} {} {currency}.", money(amount_nanos, 2));
        }
        Change::Charge => {
            let Nanos(amount_nanos) = visit
                .parse("amount_nanos", Nanos::parse)?
                .ok_or_else(required)?;
            let request = SetChargeRequest {
                request_id,
                amount_nanos,
                description: visit.get("description"),
            };
            let currency = client.call("charge", request).await?.currency;
            notice = format!("The charge is {} {currency}.", money(amount_nanos, 2));
        }
        Change::Prepaid(prepaid) => {
            let request = SetPrepaidRequest {
                request_id,
                prepaid,
            };
            client.call("prepayment", request).await?;
        }
        Change::Suspended(is_suspended) => {
            let request = SetSuspendedRequest {
                request_id,
                suspended: Some(is_suspended),
                reason: visit.get("reason"),
            };
            client.call("suspend", request).await?;
        }
        Change::Approved(is_approved) => review_details(&visit, is_approved).await?,
    }
    Ok(Done::go(CUSTOMER, notice))
}

/// Approves or rejects the customer's pending billing details.
async fn review_details(visit: &Visit, is_approved: bool) -> Result<()> {
    let details = party::get(visit).await?;
    // An approval submits the pending details as the customer's own. A rejection submits none.
    let buyer = details
        .pending_buyer
        .or(details.buyer)
        .filter(|_| is_approved);
    if is_approved && etag(buyer.as_ref()) != visit.get("etag") {
        return Err(Error::failed(
            "The customer has changed the details meanwhile. Cancel, and review them again.",
        ));
    }
    let request = SetBuyerRequest {
        request_id: visit.request_id(),
        buyer,
        discard_pending: !is_approved,
    };
    visit
        .client
        .call("billing details", request)
        .await
        .map(drop)
}
