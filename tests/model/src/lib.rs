//! Exhaustive model checks of small protocols. The simulator runs the whole control plane in a few
//! thousand random orders of events; a model runs one protocol in all orders, within stated bounds.
//!
//! `explore` is the model checker. `lease` models the protocol by which an instance is replaced on
//! another host, using the product's decision code.

pub mod explore;
pub mod lease;
