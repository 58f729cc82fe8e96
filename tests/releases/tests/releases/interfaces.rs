//! Everything that a release offered to its clients is still offered.

use anyhow::{Result, ensure};
use nube_release_tests::cluster::{Cluster, isolated};
use nube_release_tests::fixture;
use nube_release_tests::interface::{Facts, cli, config, ec2, output, protobuf, routes};
use nube_release_tests::programs::Programs;

use crate::{FORMAT_1, VERSION_2, since};

/// Fails with each recorded fact of these kinds that does not hold.
fn check(kinds: &[&str], holds: impl Fn(&str, &str) -> Result<bool>) -> Result<()> {
    check_since(FORMAT_1, kinds, holds)
}

/// Like [`check`], for kinds that are recorded from the release `first` on.
fn check_since(
    first: &'static str,
    kinds: &[&str],
    holds: impl Fn(&str, &str) -> Result<bool>,
) -> Result<()> {
    let mut broken = Vec::new();
    for commit in since(first) {
        let recorded = fixture::interface(commit)?;
        for kind in kinds {
            let is_of_kind = |fact: &&String| fact.split(' ').next() == Some(kind);
            let facts: Vec<&String> = recorded.iter().filter(is_of_kind).collect();
            ensure!(!facts.is_empty(), "{commit} has no facts of kind {kind}");
            for fact in facts {
                if !holds(commit, fact)? {
                    broken.push(format!("{commit}: {fact}"));
                }
            }
        }
    }
    ensure!(broken.is_empty(), "no longer true:\n{}", broken.join("\n"));
    Ok(())
}

fn check_against(kind: &str, current: &Facts) -> Result<()> {
    check(&[kind], |_, fact| Ok(current.contains(fact)))
}

#[test]
fn protobuf_descriptors() -> Result<()> {
    let source = Programs::current()?.source;
    check_against("proto", &protobuf::facts(&source.join("proto"))?)
}

#[test]
#[ignore = "CI"]
fn configuration_keys() -> Result<()> {
    check_against("config", &config::facts(&Programs::current()?)?)
}

#[test]
#[ignore = "CI"]
fn commands_and_flags() -> Result<()> {
    let programs = Programs::current()?;
    for (fact, holds) in [
        ("cli cloudctl launch --name <>", true),
        ("cli cloudctl launch --no-such-flag", false),
        ("cli cloudctl launch --wait no-such-value", false),
        ("cli cloudctl node no-such-command", false),
        ("cli cloud-agent no-such-command", false),
        ("cli cloudctl node list (argument 1)", false),
    ] {
        assert_eq!(cli::is_accepted(&programs, fact)?, holds, "{fact}");
    }
    let current = cli::facts(&programs)?;
    check(&["cli"], |_, fact| {
        Ok(current.contains(fact) || cli::is_accepted(&programs, fact)?)
    })
}

#[test]
#[ignore = "CI"]
fn ec2_answers_and_http_routes() -> Result<()> {
    let test = |cluster: &mut Cluster| {
        let current = ec2::facts(cluster)?;
        check_since(VERSION_2, &["ec2"], |_, fact| Ok(current.contains(fact)))?;
        for absent in ["route GET /no-such-page", "route PUT /login"] {
            ensure!(!routes::is_served(cluster, absent)?, "{absent}");
        }
        check_since(VERSION_2, &["route"], |_, fact| {
            routes::is_served(cluster, fact)
        })
    };
    isolated(|| Cluster::new(Programs::current()?)?.check(test))
}

#[test]
#[ignore = "suite releases"]
fn exit_codes_json_csv_and_metrics() -> Result<()> {
    let populate = |cluster: &mut Cluster| fixture::populate(cluster, 3);
    let (current, _) = isolated(|| Cluster::new(Programs::current()?)?.check(populate))?;
    for code in [0, 1, 2, 3, 4, 5, 6, 7, 127, 255] {
        let prefix = format!("exit {code} cloudctl ");
        let is_provoked = current.iter().any(|fact| fact.starts_with(&prefix));
        ensure!(is_provoked, "no step of the scenario exits with {code}");
    }
    check(&["exit", "json", "csv", "metric"], |commit, fact| {
        Ok(match fact.starts_with("csv ") {
            // The second release added columns in the middle, and its order is the rule.
            true => output::has_columns(&current, fact, commit != FORMAT_1),
            false => current.contains(fact),
        })
    })
}
