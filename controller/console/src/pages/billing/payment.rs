//! A project's payments, and the removal of a wrong one.

use nube_client::error::{Error, Exit, Result};
use nube_present::text::{minute, money};
use nube_proto::v1::{ListPaymentsRequest, Payment, RemovePaymentRequest};

use crate::action::Done;
use crate::route::Route;
use crate::view::{Button, Card, Command, Form, Part, Table};
use crate::visit::{Role, Visit};

pub fn routes() -> Vec<Route> {
    vec![Route::action(
        "/customer/payments/{id}/remove",
        remove_form,
        remove,
    )]
}

async fn list(visit: &Visit) -> Result<Vec<Payment>> {
    match visit
        .client
        .call("list payments", ListPaymentsRequest {})
        .await
    {
        // A controller of 0.3.0 records no payments.
        Err(error) if error.is_unimplemented() => Ok(Vec::new()),
        response => Ok(response?.payments),
    }
}

/// Returns the card with the project's payments. A cluster admin also gets buttons to remove them.
pub async fn card(visit: &Visit) -> Result<Card> {
    let payments = list(visit).await?;
    let removal = |payment: &Payment| {
        let path = format!("/customer/payments/{}/remove", payment.number);
        (payment.removed_at_ms == 0).then(|| Button::new("Remove", path))
    };
    let table = match visit.has(Role::ClusterAdmin) {
        true => Table::with_actions("Payments", &payments, removal),
        false => Table::from_views("Payments", &payments),
    };
    Ok(Card::new("Payments in advance").with(table.or(Part::text("None is recorded."))))
}

async fn find(visit: &Visit) -> Result<Payment> {
    let mut payments = list(visit).await?.into_iter();
    let payment = payments.find(|payment| payment.number.to_string() == visit.parameter("id"));
    payment.ok_or_else(|| Error::new(Exit::NotFound, "There is no such payment."))
}

async fn remove_form(visit: Visit) -> Result<Form> {
    let payment = find(&visit).await?;
    let command = Command::new("credit undo").argument(payment.number);
    Ok(Form::new("Remove a payment", "Remove", command)
        .summary(format!(
            "This reverses the {} {} of {}, and tells the customer by mail.",
            money(payment.amount_nanos, 2),
            payment.currency,
            minute(payment.recorded_at_ms)
        ))
        .parent(&visit.who.project_name, "/customer")
        .danger())
}

async fn remove(visit: Visit) -> Result<Done> {
    let request = RemovePaymentRequest {
        request_id: visit.request_id(),
        number: find(&visit).await?.number,
    };
    visit.client.call("remove payment", request).await?;
    Ok(Done::go("/customer", "Removed the payment."))
}
