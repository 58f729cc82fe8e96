//! Converts invoices and their parties.

use nube_billing::code;
use nube_billing::invoice::{Document, Line};
use nube_billing::party::{Party, Vat};
use nube_billing::statement::Charge;
use nube_proto::v1;
use nube_state::State;
use nube_state::billing::invoice::{self, Invoice, numbering, vat};
use nube_state::billing::{account, books, closing};

use super::billing::{nanos, unit};

pub fn party(party: &Party) -> v1::Party {
    v1::Party {
        name: party.name.clone(),
        street: party.street.clone(),
        postal_code: party.postal_code.clone(),
        city: party.city.clone(),
        country: party.country.clone(),
        vat_id: party.vat_id.clone(),
        registration: party.registration.clone(),
        email: party.email.clone(),
        endpoint: party.endpoint.clone(),
        phone: party.phone.clone(),
    }
}

fn category(vat: Vat) -> v1::VatCategory {
    match vat {
        Vat::Standard(_) => v1::VatCategory::Standard,
        Vat::ReverseCharge => v1::VatCategory::ReverseCharge,
        Vat::NotSubject => v1::VatCategory::NotSubject,
    }
}

fn line(document: &Document, line: &Line) -> v1::InvoiceLine {
    use v1::InvoiceLineKind as Kind;
    let mut message = v1::InvoiceLine {
        exact_nanos: line.item.exact.0,
        amount_nanos: line.amount.0,
        ..v1::InvoiceLine::default()
    };
    let kind = match &line.item.charge {
        Charge::Usage {
            resource,
            price,
            quantity,
        } => {
            message.resource.clone_from(resource);
            message.set_unit(unit(resource));
            message.description = super::id_or_empty(
                document
                    .types
                    .as_ref()
                    .and_then(|types| types.get(resource)),
            );
            message.quantity = *quantity;
            message.price_nanos = nanos(*price);
            Kind::Usage
        }
        Charge::MonthlyCap(resource) => {
            message.resource.clone_from(resource);
            Kind::MonthlyCap
        }
        Charge::Discount(points) => {
            message.basis_points = *points;
            Kind::Discount
        }
        Charge::SpendingLimit => Kind::SpendingLimit,
        Charge::GrantedCredit => Kind::GrantedCredit,
        Charge::Correction => Kind::Correction,
        Charge::Child { project, name } => {
            message.resource = project.to_string();
            message.description.clone_from(name);
            Kind::Child
        }
        Charge::OneOff(text) => {
            message.description.clone_from(text);
            Kind::Charge
        }
    };
    message.set_kind(kind);
    message
}

pub fn draft(document: &Document) -> v1::Invoice {
    let seller = document.seller.as_ref();
    let corrects = document.corrects.as_ref();
    let rate = document.exchange_rate.as_ref();
    v1::Invoice {
        kind: v1::InvoiceKind::Draft.into(),
        project_id: document.project.to_string(),
        project_name: document.project_name.clone(),
        month: document.month.to_string(),
        first_day: document.month.first_day().to_string(),
        last_day: document.month.last_day().to_string(),
        issue_day: document.issued.to_string(),
        due_day: document.due_day().to_string(),
        currency: document.currency.clone(),
        decimals: code::decimals(&document.currency),
        seller: seller.map(|seller| party(&seller.party)),
        buyer: document.buyer.as_deref().map(party),
        payment_terms: seller
            .map(|seller| seller.payment_terms.clone())
            .unwrap_or_default(),
        lines: document
            .lines
            .iter()
            .map(|charge| line(document, charge))
            .collect(),
        wording: document.types.is_some().into(),
        net_nanos: document.net().0,
        vat_category: category(document.vat).into(),
        vat_basis_points: document.vat.basis_points(),
        vat_nanos: document.tax().0,
        gross_nanos: document.gross().0,
        prepaid_nanos: document.prepaid.0,
        due_nanos: document.due().0,
        corrects: corrects
            .map(|correction| correction.of.to_string())
            .unwrap_or_default(),
        reason: corrects
            .map(|correction| correction.reason.clone())
            .unwrap_or_default(),
        iban: seller.map(|seller| seller.iban.clone()).unwrap_or_default(),
        tax_currency: rate
            .map(|exchange| exchange.currency.clone())
            .unwrap_or_default(),
        exchange_rate_nanos: rate.map_or(0, |exchange| exchange.rate.0),
        national_vat_nanos: document.national_tax().map_or(0, |tax| tax.0),
        ..v1::Invoice::default()
    }
}

pub fn issued(state: &State, invoice: &Invoice) -> v1::Invoice {
    let document = &invoice.document;
    let kind = match document.is_credit_note() {
        true => v1::InvoiceKind::CreditNote,
        false => v1::InvoiceKind::Invoice,
    };
    v1::Invoice {
        open_nanos: Some(invoice::open(state, invoice).0),
        overdue: invoice::overdue(state, invoice).0 > 0,
        follows: super::id_or_empty(document.follows),
        number: document.number.to_string(),
        kind: kind.into(),
        previous_hash: hex::encode(document.previous_hash),
        hash: hex::encode(invoice.hash),
        paid_at_ms: invoice.paid_at.map_or(0, |time| time.0),
        credited_nanos: invoice.credited.0,
        ..draft(document)
    }
}

pub fn details(
    state: &State,
    project: nube_types::ProjectId,
    is_operator: bool,
) -> v1::BillingDetails {
    let account = account::get_or_default(state, project);
    let open_month = books::first_uninvoiced(state, project);
    let seller_problem = books::current(state).seller.as_deref().and_then(|seller| {
        let invalid = seller.party.check_vat_id().err().map(|(_, rule)| rule);
        vat::seller_problem(seller).map(str::to_owned).or(invalid)
    });
    let treatment = account.vat(state);
    v1::BillingDetails {
        seller: books::current(state)
            .seller
            .as_ref()
            .map(|seller| v1::Seller {
                party: Some(party(&seller.party)),
                vat_basis_points: seller.vat_basis_points,
                payment_days: seller.payment_days,
                payment_terms: seller.payment_terms.clone(),
                iban: seller.iban.clone(),
            }),
        buyer: account.buyer.as_deref().map(party),
        vat_category: category(treatment).into(),
        vat_basis_points: treatment.basis_points(),
        open_month: open_month.to_string(),
        closing_blocked: closing::blocked(state, 0).unwrap_or_default(),
        pending_buyer: account.pending_buyer.as_deref().map(party),
        tax_currency: vat::tax_currency(state).unwrap_or_default().to_owned(),
        exchange_rate_nanos: vat::exchange_rate(state, open_month)
            .map_or(0, |exchange| exchange.rate.0),
        seller_problem: seller_problem.unwrap_or_default(),
        next_number: super::id_or_empty(is_operator.then(|| numbering::next(state))),
        awaits_number: is_operator && numbering::is_awaited(state),
    }
}
