//! The pages for usage, prices, budgets and invoices.

pub(crate) mod bill;
pub(crate) mod budget;
pub(crate) mod customer;
pub(crate) mod invoice;
pub(crate) mod party;
pub mod payment;
pub(crate) mod price;
pub(crate) mod sales;
