//! End-to-end tests of usage, prices, budgets and invoices.

pub mod accounting;
pub mod budget;
pub mod tenant_rules;
