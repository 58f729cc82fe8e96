//! The tests of rating and of statements.

mod property;
mod rate;
mod statement;
mod traffic;
mod vat_id;
mod verify;
