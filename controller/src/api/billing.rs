//! The API's handlers for usage, prices, budgets and invoices.

pub mod bill;
pub(crate) mod budget;
pub mod invoice;
pub mod price;
pub(crate) mod quote;
