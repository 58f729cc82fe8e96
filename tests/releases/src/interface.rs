//! The interface of a version as a set of facts, one per line. Every fact about a release
//! must also hold for the current version, so additions pass and nothing else does.

pub mod cli;
pub mod config;
pub mod ec2;
pub mod metrics;
pub mod output;
pub mod protobuf;
pub mod routes;

use std::collections::BTreeSet;

use anyhow::Result;

use crate::programs::Programs;

/// The first word of each is its kind, such as `proto` or `exit`.
pub type Facts = BTreeSet<String>;

/// The facts that need no running cluster. The scenario collects the others.
pub fn declared(programs: &Programs) -> Result<Facts> {
    let mut facts = protobuf::facts(&programs.source.join("proto"))?;
    facts.extend(cli::facts(programs)?);
    facts.extend(config::facts(programs)?);
    Ok(facts)
}
