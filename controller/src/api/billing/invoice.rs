//! The invoice service.

mod read;

use nube_billing::party::{self, Party, Seller};
use nube_proto::v1;
use nube_proto::v1::invoice_service_server::InvoiceService;
use nube_state::billing::{account, books};
use nube_state::cluster::version;
use nube_state::command::CreditInvoice;
use nube_state::{Command, Kind, Outcome, State};
use nube_types::Nanos;
use tonic::{Request, Response, Status};

use crate::api::mutate::{self, Change, mutate};
use crate::api::warning;
use crate::archive::{Reader, with_reader};
use crate::auth::{self, Caller, Permit};
use crate::context::SharedContext;
use crate::wire::convert::invoice as convert;
use crate::wire::{Reply, field, status};

pub struct Service {
    pub context: SharedContext,
}

/// Normalizes a country code, VAT ID or IBAN to upper case without spaces, dots or hyphens.
fn normalize_code(text: &str) -> String {
    text.replace([' ', '\u{a0}', '.', '-'], "")
        .to_ascii_uppercase()
}

fn party(given: Option<&v1::Party>) -> Party {
    let given = given.cloned().unwrap_or_default();
    Party {
        name: given.name.trim().to_owned(),
        street: given.street.trim().to_owned(),
        postal_code: given.postal_code.trim().to_owned(),
        city: given.city.trim().to_owned(),
        country: normalize_code(&given.country),
        vat_id: normalize_code(&given.vat_id),
        registration: given.registration.trim().to_owned(),
        email: given.email.trim().to_owned(),
        endpoint: given.endpoint.trim().to_owned(),
        phone: given.phone.trim().to_owned(),
    }
}

/// Validates a VAT ID unless it is unchanged, so that a stored one never blocks other changes.
fn check_vat_id(state: &State, new: &Party, old: Option<&Party>) -> Result<(), Status> {
    let is_kept = old.is_some_and(|old| (&old.vat_id, &old.country) == (&new.vat_id, &new.country));
    match is_kept || version::current(state) < version::ACCOUNTING {
        true => Ok(()),
        false => new.check_vat_id().map_err(broken),
    }
}

/// Builds the command for new buyer details. A cluster admin sets them, and others request them.
fn set_buyer(
    state: &State,
    permit: &Permit,
    request: &v1::SetBuyerRequest,
) -> Result<Command, Status> {
    let project = permit.project;
    if request.discard_pending {
        return Ok(Command::RequestBuyer(project, None));
    }
    let buyer = party(request.buyer.as_ref());
    buyer.check().map_err(broken)?;
    if !buyer.email.is_empty() {
        // Invoices are mailed only to an address that this accepts.
        field::email("email", &buyer.email)?;
    }
    check_vat_id(
        state,
        &buyer,
        account::get_or_default(state, project).buyer.as_deref(),
    )?;
    // The operator's own projects may have the seller's details.
    if permit.is_cluster_admin() || version::current(state) < version::ACCOUNTING {
        return Ok(Command::SetBuyer(project, buyer.into()));
    }
    let seller = books::current(state).seller.as_ref();
    if seller.is_some_and(|seller| !buyer.vat_id.is_empty() && seller.party.vat_id == buyer.vat_id)
    {
        let rule = format!("`{}` is the seller's; give your own, or none", buyer.vat_id);
        return Err(status::invalid("vat_id", rule));
    }
    Ok(Command::RequestBuyer(project, Some(buyer.into())))
}

pub(crate) fn broken((field, rule): party::Broken) -> Status {
    status::invalid(field, rule)
}

fn details(state: &State, caller: &Caller) -> Reply<v1::BillingDetails> {
    let details = convert::details(state, caller.project, caller.is_operator());
    Ok(Response::new(details))
}

impl Service {
    async fn set<T: Sync>(
        &self,
        permit: &Permit,
        change: &Change<T>,
        command: impl Fn(&State) -> Result<Command, Status> + Send + Sync,
    ) -> Reply<v1::BillingDetails> {
        let done = mutate(&self.context, change, permit, command).await?;
        details(&done.state, permit)
    }
}

#[tonic::async_trait]
impl InvoiceService for Service {
    async fn list_invoices(
        &self,
        request: Request<v1::ListInvoicesRequest>,
    ) -> Reply<v1::ListInvoicesResponse> {
        let (caller, message) = auth::take(request)?;
        let only = caller.scope(message.all_projects)?;
        let work = move |reader: &mut Reader<'_>| read::list(reader, only, &message);
        with_reader(&self.context, &caller, self.context.read().await?, work).await
    }

    async fn get_invoice(&self, request: Request<v1::GetInvoiceRequest>) -> Reply<v1::Invoice> {
        let (caller, message) = auth::take(request)?;
        let reading_caller = caller.clone();
        let work =
            move |reader: &mut Reader<'_>| read::get(reader, &reading_caller, &message.invoice);
        with_reader(&self.context, &caller, self.context.read().await?, work).await
    }

    async fn export_invoice_usage(
        &self,
        request: Request<v1::ExportInvoiceUsageRequest>,
    ) -> Reply<v1::InvoiceUsage> {
        let (caller, message) = auth::take(request)?;
        let reading_caller = caller.clone();
        let work = move |reader: &mut Reader<'_>| read::export(reader, &reading_caller, &message);
        with_reader(&self.context, &caller, self.context.read().await?, work).await
    }

    async fn credit_invoice(
        &self,
        request: Request<v1::CreditInvoiceRequest>,
    ) -> Reply<v1::CreditInvoiceResponse> {
        let (permit, change) = mutate::take(request)?;
        let command = CreditInvoice {
            number: read::number(&change.number)?,
            amount: (change.amount_nanos != 0).then_some(Nanos(change.amount_nanos)),
            reason: change.reason.trim().to_owned(),
            reissue: change.reissue,
        };
        party::check_text("reason", &command.reason).map_err(broken)?;
        let credit = |_: &State| Ok(Command::CreditInvoice(command.clone()));
        let done = mutate(&self.context, &change, &permit, credit).await?;
        let Outcome::Made(first) = done.outcome else {
            return Err(done.unexpected("crediting"));
        };
        // The outcome is the first new number. A reissued invoice directly follows its credit note.
        let note = done.state.invoices.get(&first);
        let has_both = change.reissue && note.is_some_and(|note| note.document.is_credit_note());
        let count = if has_both { 2 } else { 1 };
        let new = done.state.invoices.range_from(first).take(count);
        let invoices = new
            .map(|invoice| convert::issued(&done.state, invoice))
            .collect();
        Ok(Response::new(v1::CreditInvoiceResponse { invoices }))
    }

    async fn set_invoice_paid(
        &self,
        request: Request<v1::SetInvoicePaidRequest>,
    ) -> Reply<v1::Invoice> {
        let (permit, change) = mutate::take(request)?;
        let number = read::number(&change.number)?;
        let set = |_: &State| Ok(Command::SetInvoicePaid(number, change.paid));
        let done = mutate(&self.context, &change, &permit, set).await?;
        let invoice = done.state.invoices.get(&number.0);
        let invoice = invoice.ok_or_else(|| status::not_found(Kind::Invoice, &change.number))?;
        Ok(Response::new(convert::issued(&done.state, invoice)))
    }

    async fn close_month(
        &self,
        request: Request<v1::CloseMonthRequest>,
    ) -> Reply<v1::BillingDetails> {
        let (permit, change) = mutate::take(request)?;
        let month = field::month("month", &change.month)?;
        self.set(&permit, &change, |_| Ok(Command::ConfirmMonth(month)))
            .await
    }

    async fn get_billing_details(
        &self,
        request: Request<v1::GetBillingDetailsRequest>,
    ) -> Reply<v1::BillingDetails> {
        let caller = auth::caller(&request)?;
        let state = self.context.read().await?;
        details(&state, &caller)
    }

    async fn set_seller(
        &self,
        request: Request<v1::SetSellerRequest>,
    ) -> Reply<v1::BillingDetails> {
        let (permit, change) = mutate::take(request)?;
        let given = change.seller.clone().unwrap_or_default();
        let seller = Seller {
            party: party(given.party.as_ref()),
            vat_basis_points: given.vat_basis_points,
            payment_days: given.payment_days,
            payment_terms: given.payment_terms.trim().to_owned(),
            iban: normalize_code(&given.iban),
        };
        seller.check().map_err(broken)?;
        let set = |state: &State| {
            let old = books::current(state).seller.as_ref();
            check_vat_id(state, &seller.party, old.map(|seller| &seller.party))?;
            Ok(Command::SetSeller(seller.clone().into()))
        };
        self.set(&permit, &change, set).await
    }

    async fn set_buyer(&self, request: Request<v1::SetBuyerRequest>) -> Reply<v1::BillingDetails> {
        let (permit, change) = mutate::take(request)?;
        let details = self
            .set(&permit, &change, |state| set_buyer(state, &permit, &change))
            .await?;
        if details.get_ref().pending_buyer.is_some() {
            warning::add(
                "these details lower VAT, so they apply once the operator has approved them",
            );
        }
        Ok(details)
    }

    async fn set_vat_rate(
        &self,
        request: Request<v1::SetVatRateRequest>,
    ) -> Reply<v1::BillingDetails> {
        let (permit, change) = mutate::take(request)?;
        let command = Command::SetVatRate(permit.project, change.basis_points);
        self.set(&permit, &change, |_| Ok(command.clone())).await
    }

    async fn set_exchange_rate(
        &self,
        request: Request<v1::SetExchangeRateRequest>,
    ) -> Reply<v1::BillingDetails> {
        let (permit, change) = mutate::take(request)?;
        let month = field::month("month", &change.month)?;
        let rate = Nanos(change.rate_nanos);
        self.set(&permit, &change, |_| {
            Ok(Command::SetExchangeRate(month, rate))
        })
        .await
    }

    async fn set_next_invoice_number(
        &self,
        request: Request<v1::SetNextInvoiceNumberRequest>,
    ) -> Reply<v1::BillingDetails> {
        let (permit, change) = mutate::take(request)?;
        let number = read::number(&change.number)?;
        self.set(&permit, &change, |_| {
            Ok(Command::SetNextInvoiceNumber(number))
        })
        .await
    }
}
