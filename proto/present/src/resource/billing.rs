//! The views of usage, prices, budgets and invoices.

pub mod account;
pub mod invoice;
pub mod payment;
