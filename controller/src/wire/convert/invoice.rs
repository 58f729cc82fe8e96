//! Converts invoices and their parties.

use nube_billing::code;
use nube_billing::invoice::{Document, Line};
use nube_billing::party::{Party, Vat};
use nube_billing::statement::Charge;
use nube_proto::v1;
use nube_state::invoice::Invoice;
use nube_state::{State, account, books, closing};
use nube_types::ProjectId;

use super::billing::{nanos, unit};

fn party(party: &Party) -> v1::Party {
    v1::Party {
        name: party.name.clone(),
        street: party.street.clone(),
        postal_code: party.postal_code.clone(),
        city: party.city.clone(),
        country: party.country.clone(),
        vat_id: party.vat_id.clone(),
        registration: party.registration.clone(),
        email: party.email.clone(),
    }
}

fn category(vat: Vat) -> v1::VatCategory {
    match vat {
        Vat::Standard(_) => v1::VatCategory::Standard,
        Vat::ReverseCharge => v1::VatCategory::ReverseCharge,
        Vat::NotSubject => v1::VatCategory::NotSubject,
    }
}

fn line(line: &Line) -> v1::InvoiceLine {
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
            (message.quantity, message.price_nanos) = (*quantity, nanos(*price));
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
    };
    message.set_kind(kind);
    message
}

pub fn draft(document: &Document) -> v1::Invoice {
    let (seller, corrects) = (document.seller.as_ref(), document.corrects.as_ref());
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
            .map(|it| it.payment_terms.clone())
            .unwrap_or_default(),
        lines: document.lines.iter().map(line).collect(),
        net_nanos: document.net().0,
        vat_category: category(document.vat).into(),
        vat_basis_points: document.vat.basis_points(),
        vat_nanos: document.tax().0,
        gross_nanos: document.gross().0,
        prepaid_nanos: document.prepaid.0,
        due_nanos: document.due().0,
        corrects: corrects.map(|it| it.of.to_string()).unwrap_or_default(),
        reason: corrects.map(|it| it.reason.clone()).unwrap_or_default(),
        ..v1::Invoice::default()
    }
}

pub fn issued(invoice: &Invoice) -> v1::Invoice {
    let document = &invoice.document;
    let kind = match document.is_credit_note() {
        true => v1::InvoiceKind::CreditNote,
        false => v1::InvoiceKind::Invoice,
    };
    v1::Invoice {
        number: document.number.to_string(),
        kind: kind.into(),
        previous_hash: hex::encode(document.previous_hash),
        hash: hex::encode(invoice.hash),
        paid_at_ms: invoice.paid_at.map_or(0, |time| time.0),
        credited_nanos: invoice.credited.0,
        ..draft(document)
    }
}

pub fn details(state: &State, project: ProjectId) -> v1::BillingDetails {
    let account = account::of(state, project);
    let vat = account.vat(state);
    v1::BillingDetails {
        seller: books::of(state).seller.as_ref().map(|seller| v1::Seller {
            party: Some(party(&seller.party)),
            vat_basis_points: seller.vat_basis_points,
            payment_days: seller.payment_days,
            payment_terms: seller.payment_terms.clone(),
        }),
        buyer: account.buyer.as_deref().map(party),
        vat_category: category(vat).into(),
        vat_basis_points: vat.basis_points(),
        open_month: books::first_uninvoiced(state, project).to_string(),
        closing_blocked: closing::blocked(state, 0).unwrap_or_default(),
    }
}
