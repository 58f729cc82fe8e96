//! Tests of the control plane for usage, prices, budgets and invoices.

pub mod bill;
