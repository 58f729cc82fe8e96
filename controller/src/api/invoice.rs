//! The invoice service.

mod read;

use nube_billing::party::{self, Party, Seller};
use nube_proto::v1;
use nube_proto::v1::invoice_service_server::InvoiceService;
use nube_state::command::CreditInvoice;
use nube_state::{Command, Outcome, State};
use nube_types::Nanos;
use tonic::{Request, Response, Status};

use super::mutate::{self, Change, mutate};
use crate::archive::{Reader, with_reader};
use crate::auth::{self, Permit};
use crate::context::SharedContext;
use crate::wire::convert::invoice as convert;
use crate::wire::{field, status};

pub struct Service(pub SharedContext);

/// Accepts codes in any case, and VAT ids with the spaces and dots that they are printed with.
fn party(given: Option<&v1::Party>) -> Party {
    let given = given.cloned().unwrap_or_default();
    let code = |text: &str| text.replace([' ', '.', '-'], "").to_ascii_uppercase();
    Party {
        name: given.name.trim().to_owned(),
        street: given.street.trim().to_owned(),
        postal_code: given.postal_code.trim().to_owned(),
        city: given.city.trim().to_owned(),
        country: code(&given.country),
        vat_id: code(&given.vat_id),
        registration: given.registration.trim().to_owned(),
        email: given.email.trim().to_owned(),
    }
}

pub(super) fn broken((field, rule): party::Broken) -> Status {
    status::invalid(field, rule)
}

impl Service {
    async fn set<T: Sync>(
        &self,
        (permit, change): &(Permit, Change<T>),
        command: Command,
    ) -> Result<Response<v1::BillingDetails>, Status> {
        let done = mutate(&self.0, change, permit, |_| Ok(command.clone())).await?;
        Ok(Response::new(convert::details(&done.state, permit.project)))
    }
}

#[tonic::async_trait]
impl InvoiceService for Service {
    async fn list_invoices(
        &self,
        request: Request<v1::ListInvoicesRequest>,
    ) -> Result<Response<v1::ListInvoicesResponse>, Status> {
        let (caller, message) = auth::take(request)?;
        let only = caller.scope(message.all_projects)?;
        let work = move |reader: &mut Reader<'_>| read::list(reader.state, only, &message);
        let page = with_reader(&self.0, &caller, self.0.read().await?, work).await?;
        Ok(Response::new(page))
    }

    async fn get_invoice(
        &self,
        request: Request<v1::GetInvoiceRequest>,
    ) -> Result<Response<v1::Invoice>, Status> {
        let (caller, message) = auth::take(request)?;
        let own = caller.clone();
        let work = move |reader: &mut Reader<'_>| read::get(reader.state, &own, &message.invoice);
        let invoice = with_reader(&self.0, &caller, self.0.read().await?, work).await?;
        Ok(Response::new(invoice))
    }

    async fn export_invoice_usage(
        &self,
        request: Request<v1::ExportInvoiceUsageRequest>,
    ) -> Result<Response<v1::InvoiceUsage>, Status> {
        let (caller, message) = auth::take(request)?;
        let own = caller.clone();
        let work = move |reader: &mut Reader<'_>| read::export(reader, &own, &message);
        let page = with_reader(&self.0, &caller, self.0.read().await?, work).await?;
        Ok(Response::new(page))
    }

    async fn credit_invoice(
        &self,
        request: Request<v1::CreditInvoiceRequest>,
    ) -> Result<Response<v1::CreditInvoiceResponse>, Status> {
        let (permit, change) = mutate::take(request)?;
        let command = CreditInvoice {
            number: read::number(&change.number)?,
            amount: (change.amount_nanos != 0).then_some(Nanos(change.amount_nanos)),
            reason: change.reason.trim().to_owned(),
            reissue: change.reissue,
        };
        party::check_text("reason", &command.reason).map_err(broken)?;
        let credit = |_: &State| Ok(Command::CreditInvoice(command.clone()));
        let done = mutate(&self.0, &change, &permit, credit).await?;
        let Outcome::Made(first) = done.outcome else {
            return Err(status::fault("crediting", &format!("{:?}", done.outcome)));
        };
        let new = done.state.invoices.range_from(first);
        let new = new.take(1 + usize::from(change.reissue));
        let invoices = new.map(convert::issued).collect();
        Ok(Response::new(v1::CreditInvoiceResponse { invoices }))
    }

    async fn set_invoice_paid(
        &self,
        request: Request<v1::SetInvoicePaidRequest>,
    ) -> Result<Response<v1::Invoice>, Status> {
        let (permit, change) = mutate::take(request)?;
        let number = read::number(&change.number)?;
        let set = |_: &State| Ok(Command::SetInvoicePaid(number, change.paid));
        let done = mutate(&self.0, &change, &permit, set).await?;
        read::get(&done.state, &permit, &change.number).map(Response::new)
    }

    async fn close_month(
        &self,
        request: Request<v1::CloseMonthRequest>,
    ) -> Result<Response<v1::BillingDetails>, Status> {
        let taken = mutate::take(request)?;
        let month = field::month("month", &taken.1.month)?;
        self.set(&taken, Command::ConfirmMonth(month)).await
    }

    async fn get_billing_details(
        &self,
        request: Request<v1::GetBillingDetailsRequest>,
    ) -> Result<Response<v1::BillingDetails>, Status> {
        let project = auth::caller(&request)?.project;
        let state = self.0.read().await?;
        Ok(Response::new(convert::details(&state, project)))
    }

    async fn set_seller(
        &self,
        request: Request<v1::SetSellerRequest>,
    ) -> Result<Response<v1::BillingDetails>, Status> {
        let taken = mutate::take(request)?;
        let given = taken.1.seller.clone().unwrap_or_default();
        let seller = Seller {
            party: party(given.party.as_ref()),
            vat_basis_points: given.vat_basis_points,
            payment_days: given.payment_days,
            payment_terms: given.payment_terms.trim().to_owned(),
        };
        seller.check().map_err(broken)?;
        self.set(&taken, Command::SetSeller(seller.into())).await
    }

    async fn set_buyer(
        &self,
        request: Request<v1::SetBuyerRequest>,
    ) -> Result<Response<v1::BillingDetails>, Status> {
        let taken = mutate::take(request)?;
        let buyer = party(taken.1.buyer.as_ref());
        buyer.check().map_err(broken)?;
        let command = Command::SetBuyer(taken.0.project, buyer.into());
        self.set(&taken, command).await
    }

    async fn set_vat_rate(
        &self,
        request: Request<v1::SetVatRateRequest>,
    ) -> Result<Response<v1::BillingDetails>, Status> {
        let taken = mutate::take(request)?;
        let command = Command::SetVatRate(taken.0.project, taken.1.basis_points);
        self.set(&taken, command).await
    }
}
