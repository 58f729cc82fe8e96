//! Billing details of the customer and of the seller, and how to pay.

use nube_client::error::Result;
use nube_present::text::{countries, country, percent};
use nube_proto::v1::{
    BillingDetails, GetBillingDetailsRequest, ListInvoicesRequest, Party, Seller, SetBuyerRequest,
    SetSellerRequest,
};
use nube_types::amount::parse_basis_points;

use super::bill::cost;
use super::budget;
use crate::action::Done;
use crate::pages::cluster::controller::require_operator;
use crate::route::Route;
use crate::sitemap::Menu;
use crate::view::{Card, Choice, Command, Field, Form, Page, Part, Table, Tone};
use crate::visit::{Role, Visit};

const PATH: &str = "/bill/payment";

/// A detail's field name, its label, its flag, and the function that finds it in a party.
type Detail = (
    &'static str,
    &'static str,
    &'static str,
    fn(&mut Party) -> &mut String,
);

const DETAILS: [Detail; 10] = [
    ("name", "Name or company", "--name", |party| &mut party.name),
    ("street", "Street and number", "--street", |party| {
        &mut party.street
    }),
    ("postal_code", "Postal code", "--postal-code", |party| {
        &mut party.postal_code
    }),
    ("city", "City", "--city", |party| &mut party.city),
    ("country", "Country", "--country", |party| {
        &mut party.country
    }),
    ("vat_id", "VAT ID", "--vat-id", |party| &mut party.vat_id),
    ("email", "E-mail for invoices", "--email", |party| {
        &mut party.email
    }),
    ("phone", "Phone", "--phone", |party| &mut party.phone),
    (
        "registration",
        "Trade register",
        "--registration",
        |party| &mut party.registration,
    ),
    ("endpoint", "Peppol ID", "--endpoint", |party| {
        &mut party.endpoint
    }),
];

pub fn routes() -> Vec<Route> {
    vec![
        Route::page(PATH, show)
            .menu(Menu::Billing, 40, "Payment")
            .offered_if(|visit| !visit.is_in_child()),
        Route::action("/bill/details", buyer_form, set_buyer),
        Route::action("/site/seller", seller_form, set_seller),
    ]
}

pub async fn get(visit: &Visit) -> Result<BillingDetails> {
    let request = GetBillingDetailsRequest {};
    visit.client.call("billing details", request).await
}

pub fn facts(party: Option<Party>) -> Part {
    let Some(mut party) = party else {
        return Part::text("No name and address are set.");
    };
    party.country = country(&party.country).to_owned();
    Part::facts(DETAILS.map(|(_, label, _, value_in)| (label, value_in(&mut party).into())))
}

async fn show(visit: Visit) -> Result<Page> {
    let request = ListInvoicesRequest {
        unpaid: true,
        ..Default::default()
    };
    let unpaid = visit.client.all("list invoices", request);
    let (details, budget, unpaid) = tokio::try_join!(get(&visit), budget::get(&visit), unpaid)?;
    let mut billing = Card::new("Billing details")
        .half()
        .button(
            visit
                .button(Role::Admin, "Edit", "/bill/details")
                .disabled_if(visit.is_in_child(), "The parent project pays"),
        )
        .with(facts(details.buyer));
    if details.pending_buyer.is_some() {
        billing = billing.note(
            Tone::Warning,
            "Your new details lower VAT, so they apply once the operator has approved them.",
        );
    }
    let instructions = match budget.prepaid {
        true => format!(
            "You pay in advance, and your balance is {}. Send any amount with the reference `{}`. It is added when it has arrived.",
            cost(budget.balance_nanos, &budget.currency),
            visit.who.project_name
        ),
        false => "You get an invoice after each month. Use its number as the payment's reference."
            .to_owned(),
    };
    let seller = details.seller.unwrap_or_default();
    let site = visit.who.site.clone().unwrap_or_default();
    let payee = [
        ("Pay to", seller.party.unwrap_or_default().name),
        ("IBAN", seller.iban),
        ("Terms", seller.payment_terms),
        ("Questions", site.support),
    ];
    let table =
        Table::from_views("Unpaid invoices", &unpaid.invoices).or(Part::text("Nothing is due."));
    Ok(Page::new("Payment")
        .card(
            Card::new("How to pay")
                .half()
                .with(Part::text(instructions))
                .with(Part::details(payee)),
        )
        .card(billing)
        .card(Card::new("Unpaid invoices").with(table))
        .card(super::payment::card(&visit).await?)
        .command(Command::new("invoice buyer"))
        .watch(&["event"]))
}

/// Adds a field for each of `DETAILS`, which starts with the party's value.
fn with_fields(form: Form, party: Option<Party>) -> Form {
    let mut party = party.unwrap_or_default();
    DETAILS
        .into_iter()
        .fold(form, |form, (name, label, flag, value_in)| {
            let field = match name {
                "name" | "street" | "city" => Field::text(name, label).required(),
                "country" => {
                    // A stored country without a name, even an empty one, must remain a choice.
                    let unnamed = (country(&party.country) == party.country)
                        .then(|| Choice::plain(&party.country));
                    Field::select(name, label, unnamed)
                        .choices(countries().map(|(code, name)| Choice::new(code, name)))
                        .required()
                }
                "phone" | "registration" | "endpoint" => Field::text(name, label).advanced(),
                _ => Field::text(name, label),
            };
            form.field(field.initially(value_in(&mut party)).flag(flag))
        })
}

fn submitted_party(visit: &Visit) -> Result<Option<Party>> {
    let mut party = Party::default();
    for (name, _, _, value_in) in DETAILS {
        *value_in(&mut party) = visit.get(name);
    }
    party.email = visit
        .parse("email", nube_types::email::parse)?
        .unwrap_or_default();
    Ok(Some(party))
}

async fn buyer_form(visit: Visit) -> Result<Form> {
    let details = get(&visit).await?;
    let form = Form::new("Billing details", "Save", "invoice buyer")
        .parent("Payment", PATH)
        .summary(
            "For your next invoices. Without an e-mail address, they go to the project's admins.",
        );
    Ok(with_fields(form, details.pending_buyer.or(details.buyer)))
}

async fn set_buyer(visit: Visit) -> Result<Done> {
    let request = SetBuyerRequest {
        request_id: visit.request_id(),
        buyer: submitted_party(&visit)?,
        discard_pending: false,
    };
    visit.client.call("billing details", request).await?;
    Ok(Done::go(PATH, "Saved."))
}

async fn seller_form(visit: Visit) -> Result<Form> {
    require_operator(&visit).await?;
    let seller = get(&visit).await?.seller.unwrap_or(Seller {
        payment_days: 14,
        ..Default::default()
    });
    let form = Form::new("The seller", "Save", "invoice seller")
        .summary("Your details on future invoices.")
        .parent("Site and mail", "/site");
    Ok(with_fields(form, seller.party)
        .field(
            Field::text("vat_basis_points", "VAT rate")
                .initially(percent(seller.vat_basis_points))
                .flag("--vat"),
        )
        .field(
            Field::text("payment_days", "Days to pay")
                .initially(seller.payment_days)
                .flag("--payment-days"),
        )
        .field(
            Field::text("iban", "IBAN")
                .initially(seller.iban)
                .flag("--iban"),
        )
        .field(
            Field::text("payment_terms", "Other ways to pay")
                .initially(seller.payment_terms)
                .flag("--payment-terms"),
        ))
}

async fn set_seller(visit: Visit) -> Result<Done> {
    let seller = Seller {
        party: submitted_party(&visit)?,
        vat_basis_points: visit
            .parse("vat_basis_points", parse_basis_points)?
            .unwrap_or(0),
        payment_days: visit.number("payment_days")?.unwrap_or(0),
        payment_terms: visit.get("payment_terms"),
        iban: visit.get("iban"),
    };
    let notice = format!("Saved, with {} VAT.", percent(seller.vat_basis_points));
    let request = SetSellerRequest {
        request_id: visit.request_id(),
        seller: Some(seller),
    };
    visit.client.call("seller", request).await?;
    Ok(Done::go("/site", notice))
}
