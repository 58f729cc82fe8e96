//! `invoice seller`, `buyer` and `vat`: the details of future invoices.

use nube_client::Client;
use nube_client::error::Result;
use nube_present::text::percent;
use nube_proto::v1::invoice_service_client::InvoiceServiceClient as Service;
use nube_proto::v1::{
    BillingDetails, GetBillingDetailsRequest, Party, Seller, SetBuyerRequest, SetSellerRequest,
    SetVatRateRequest, VatCategory,
};

use crate::commands::App;
use crate::commands::invoice::args;
use crate::output::table::Fields;

const PAYMENT_DAYS: u32 = 14;

pub async fn get(client: &Client) -> Result<BillingDetails> {
    let request = GetBillingDetailsRequest {};
    call!(client, "invoice", Service.get_billing_details(request))
}

fn merged(old: Option<Party>, new: args::Party) -> Option<Party> {
    let old = old.unwrap_or_default();
    Some(Party {
        name: new.name.unwrap_or(old.name),
        street: new.street.unwrap_or(old.street),
        postal_code: new.postal_code.unwrap_or(old.postal_code),
        city: new.city.unwrap_or(old.city),
        country: new.country.unwrap_or(old.country),
        vat_id: new.vat_id.unwrap_or(old.vat_id),
        registration: new.registration.unwrap_or(old.registration),
        email: new.email.unwrap_or(old.email),
    })
}

pub async fn seller(app: &App, client: &Client, new: args::Seller) -> Result<()> {
    let mut details = get(client).await?;
    let has_terms = new.vat.or(new.payment_days).is_some() || new.payment_terms.is_some();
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
            }),
        };
        details = call!(client, "seller", Service.set_seller(request))?;
    }
    app.output.message(&details, |_| view(&details))
}

pub async fn buyer(app: &App, client: &Client, new: args::Party) -> Result<()> {
    let mut details = get(client).await?;
    if new != args::Party::default() {
        let request = SetBuyerRequest {
            request_id: client.request_id(),
            buyer: merged(details.buyer, new),
        };
        details = call!(client, "buyer", Service.set_buyer(request))?;
    }
    app.output.message(&details, |_| view(&details))
}

pub async fn vat(app: &App, client: &Client, basis_points: Option<u32>) -> Result<()> {
    let request = SetVatRateRequest {
        request_id: client.request_id(),
        basis_points,
    };
    let details = call!(client, "vat", Service.set_vat_rate(request))?;
    app.output.message(&details, |_| view(&details))
}

fn add_party(fields: &mut Fields, role: &'static str, party: Option<&Party>) {
    let Some(party) = party else {
        return fields.add(
            role,
            format!("not set; see `cloudctl invoice {role} --help`"),
        );
    };
    fields.add(role, &party.name);
    fields.add("", &party.street);
    let place = format!("{} {} {}", party.postal_code, party.city, party.country);
    for line in [
        place.trim(),
        &party.vat_id,
        &party.registration,
        &party.email,
    ] {
        fields.add("", line);
    }
}

fn view(details: &BillingDetails) -> String {
    let (mut fields, seller) = (Fields::default(), details.seller.as_ref());
    add_party(
        &mut fields,
        "seller",
        seller.and_then(|it| it.party.as_ref()),
    );
    if let Some(seller) = seller {
        fields.add("standard VAT", percent(seller.vat_basis_points));
        fields.add("payment", format!("within {} days", seller.payment_days));
        fields.add("", &seller.payment_terms);
    }
    add_party(&mut fields, "buyer", details.buyer.as_ref());
    let vat = match details.vat_category() {
        VatCategory::Standard => percent(details.vat_basis_points),
        VatCategory::ReverseCharge => "reverse charge".to_owned(),
        VatCategory::NotSubject | VatCategory::Unspecified => "none".to_owned(),
    };
    fields.add("buyer's VAT", vat);
    fields.render()
}
