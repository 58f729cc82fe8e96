//! `invoice seller`, `buyer`, `vat`, `exchange-rate` and `next-number`: the details of future invoices.

use nube_client::Client;
use nube_client::error::{Error, Result};
use nube_present::invoice::lacking_by_default;
use nube_present::text::{money, percent};
use nube_proto::v1::{
    BillingDetails, GetBillingDetailsRequest, Party, Seller, SetBuyerRequest,
    SetExchangeRateRequest, SetNextInvoiceNumberRequest, SetSellerRequest, SetVatRateRequest,
    VatCategory,
};

use crate::commands::App;
use crate::commands::billing::invoice::args;
use crate::output::progress::warn;
use crate::output::table::{Fields, lines};

const PAYMENT_DAYS: u32 = 14;

pub async fn get(client: &Client) -> Result<BillingDetails> {
    let request = GetBillingDetailsRequest {};
    client.call("invoice", request).await
}

/// Applies the given options to a party, and warns if the default PDF font lacks its characters.
fn merged(old: Option<Party>, new: args::Party) -> Option<Party> {
    let old = old.unwrap_or_default();
    let party = Party {
        name: new.name.unwrap_or(old.name),
        street: new.street.unwrap_or(old.street),
        postal_code: new.postal_code.unwrap_or(old.postal_code),
        city: new.city.unwrap_or(old.city),
        country: new.country.unwrap_or(old.country),
        vat_id: new.vat_id.unwrap_or(old.vat_id),
        registration: new.registration.unwrap_or(old.registration),
        email: new.email.unwrap_or(old.email),
        endpoint: new.endpoint.unwrap_or(old.endpoint),
        phone: new.phone.unwrap_or(old.phone),
    };
    let lacking = lacking_by_default(&[&*party.name, &party.street, &party.city].concat());
    if !lacking.is_empty() {
        warn(&format!(
            "PDFs need an installed font with `{lacking}`, such as fonts-noto-cjk; for the console, \
             on the controllers"
        ));
    }
    Some(party)
}

pub async fn seller(app: &App, client: &Client, new: args::Seller) -> Result<()> {
    let mut details = get(client).await?;
    let has_terms =
        new.vat.or(new.payment_days).is_some() || new.payment_terms.is_some() || new.iban.is_some();
    if has_terms || new.party != args::Party::default() {
        let old = details.seller.unwrap_or(Seller {
            payment_days: PAYMENT_DAYS,
            ..Seller::default()
        });
        let request = SetSellerRequest {
            request_id: client.request_id(),
            seller: Some(Seller {
                party: merged(old.party, new.party),
                vat_basis_points: new.vat.unwrap_or(old.vat_basis_points),
                payment_days: new.payment_days.unwrap_or(old.payment_days),
                payment_terms: new.payment_terms.unwrap_or(old.payment_terms),
                iban: new.iban.unwrap_or(old.iban),
            }),
        };
        details = client.call("seller", request).await?;
        if !details.seller_problem.is_empty() {
            warn(&details.seller_problem);
        }
    }
    app.output.message(&details, |_| view(&details))
}

pub async fn buyer(app: &App, client: &Client, args: args::Buyer) -> Result<()> {
    let mut details = get(client).await?;
    if (args.approve || args.reject) && details.pending_buyer.is_none() {
        let error = Error::failed("no details of this project wait for approval");
        return Err(error.hint("`cloudctl credit list` shows the projects that have some"));
    }
    if args.approve || args.reject || args.party != args::Party::default() {
        // Without --approve, a cluster admin's change must not let the waiting details through.
        // Only cluster roles get the next number, so its presence identifies one.
        let is_admin = !details.next_number.is_empty();
        let pending = details.pending_buyer.filter(|_| args.approve || !is_admin);
        let request = SetBuyerRequest {
            request_id: client.request_id(),
            buyer: merged(pending.or(details.buyer), args.party),
            discard_pending: args.reject,
        };
        details = client.call("buyer", request).await?;
    }
    app.output.message(&details, |_| view(&details))
}

pub async fn exchange_rate(
    app: &App,
    client: &Client,
    month: String,
    rate_nanos: i64,
) -> Result<()> {
    let request = SetExchangeRateRequest {
        request_id: client.request_id(),
        month: month.clone(),
        rate_nanos,
    };
    let details = client.call("exchange rate", request).await?;
    let rate = money(rate_nanos, 2);
    let currency = &details.tax_currency;
    let text = format!("the rate of {month} is {rate} {currency}");
    app.output.line(&details, &text)
}

pub async fn next_number(app: &App, client: &Client, number: Option<String>) -> Result<()> {
    let details = match number {
        None => get(client).await?,
        Some(number) => {
            let request_id = client.request_id();
            let request = SetNextInvoiceNumberRequest { request_id, number };
            client.call("next number", request).await?
        }
    };
    let text = match (details.next_number.as_str(), details.awaits_number) {
        ("", _) => "only cluster roles see the next number".to_owned(),
        (number, true) => {
            format!("the next number is unknown since the restore: {number} or higher")
        }
        (number, false) => format!("the next invoice is {number}"),
    };
    app.output.line(&details, &text)
}

pub async fn vat(app: &App, client: &Client, basis_points: Option<u32>) -> Result<()> {
    let request = SetVatRateRequest {
        request_id: client.request_id(),
        basis_points,
    };
    let details = client.call("vat", request).await?;
    app.output.message(&details, |_| view(&details))
}

fn with_party(fields: Fields, role: &'static str, party: Option<&Party>) -> Fields {
    let Some(party) = party else {
        let hint = format!("not set; see `cloudctl invoice {role} --help`");
        return fields.with(role, hint);
    };
    let place = format!("{} {} {}", party.postal_code, party.city, party.country);
    fields
        .with(role, &party.name)
        .with("", &party.street)
        .with("", place.trim())
        .with("", &party.vat_id)
        .with("", &party.registration)
        .with("", &party.email)
        .with("", &party.phone)
        .with("", &party.endpoint)
}

fn view(details: &BillingDetails) -> String {
    let seller = details.seller.as_ref();
    let party = seller.and_then(|seller| seller.party.as_ref());
    let mut fields = with_party(Fields::default(), "seller", party);
    if let Some(seller) = seller {
        fields = fields
            .with("standard VAT", percent(seller.vat_basis_points))
            .with("payment", format!("within {} days", seller.payment_days))
            .with("", &seller.payment_terms)
            .with("", &seller.iban);
    }
    fields = with_party(fields, "buyer", details.buyer.as_ref());
    let vat = match details.vat_category() {
        VatCategory::Standard => percent(details.vat_basis_points),
        VatCategory::ReverseCharge => "reverse charge".to_owned(),
        VatCategory::NotSubject | VatCategory::Unspecified => "none".to_owned(),
    };
    fields = fields.with("buyer's VAT", vat);
    if let Some(pending) = &details.pending_buyer {
        fields = with_party(fields, "awaits approval", Some(pending));
    }
    if !details.tax_currency.is_empty() {
        let rate = match details.exchange_rate_nanos {
            0 => "not set".to_owned(),
            nanos => money(nanos, 2),
        };
        let month = &details.open_month;
        let currency = &details.tax_currency;
        fields = fields.with("exchange rate", format!("{currency} in {month}: {rate}"));
    }
    lines(fields)
}
