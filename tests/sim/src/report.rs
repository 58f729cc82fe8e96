//! Prints the summary, coverage and failures of a set of runs.

use std::process::Command;
use std::time::Duration;

use crate::marks::SOMETIMES;
use crate::scenario::Scenario;
use crate::simulate::{Failure, Total};

/// Failures are printed last, where they are noticed.
pub fn print(total: &Total, took: Duration) {
    sums(total, took);
    // A seed that failed counts only as a failure.
    if total.seeds > total.failures.len() as u64 {
        marks(total);
    }
    for failure in &total.failures {
        explain(failure);
    }
}

fn marks(total: &Total) {
    println!("\nfaults:");
    for (name, count) in total.marks.iter() {
        if let Some(name) = name.strip_prefix("fault: ") {
            println!("  {count:>8}  {name}");
        }
    }
    println!("\nsometimes:");
    for name in SOMETIMES {
        println!("  {:>8}  {name}", total.marks.count(name));
    }
    let never = SOMETIMES.iter().filter(|name| total.marks.count(name) == 0);
    let never: Vec<&str> = never.copied().collect();
    match never.is_empty() {
        true => println!("\nall of them were reached"),
        false => println!("\nnever reached by these seeds: {}", never.join("; ")),
    }
}

fn sums(total: &Total, took: Duration) {
    let hours = total.simulated_ms as f64 / 3_600_000.0;
    println!(
        "\n{} seeds in {:.0} s: {hours:.2} simulated cluster-hours, {} events, {} log entries, \
         {} writes and {} reads answered, {} writes with unknown outcome",
        total.seeds,
        took.as_secs_f64(),
        total.events,
        total.entries,
        total.writes,
        total.reads,
        total.unknown
    );
    if let Some((first, last)) = total.range {
        println!("lowest seed {first}, highest seed {last}");
    }
    println!(
        "{} seeds repeated in another process, fingerprints equal",
        total.again
    );
    let mut converged = total.converged_ms.clone();
    converged.sort_unstable();
    if let Some(worst) = converged.last() {
        let median = converged[converged.len() / 2];
        println!("converged after faults: median {median} ms, worst {worst} ms (limit 60000)");
    }
}

fn explain(failure: &Failure) {
    let Failure {
        seed,
        broken,
        shortest: (cut, short),
    } = failure;
    println!(
        "\n{} broken by seed {seed}: {}",
        broken.invariant, broken.text
    );
    println!("  the whole run:      cargo xtask sim --seed {seed}");
    println!("  the shortest found: cargo xtask sim --seed {seed}{cut}");
    let scenario = Scenario::draw(*seed, cut);
    let faults: Vec<&str> = scenario.faults.on().collect();
    let faults = match faults.is_empty() {
        true => "no faults at all".to_owned(),
        false => faults.join(", "),
    };
    println!(
        "  it takes {faults}; {} controllers, {} hosts, {} clients; it breaks after {} ms: {}",
        scenario.controllers, scenario.agents, scenario.clients, short.at_ms, short.text
    );
    for (ms, what, at) in &short.before {
        println!("  {ms:>8} ms  {what} ({at})");
    }
    println!(
        "  at commit {}: a seed may run differently at other commits",
        commit()
    );
}

fn commit() -> String {
    git(&["describe", "--always", "--dirty"]).unwrap_or_else(|| "unknown".to_owned())
}

pub fn head() -> Option<String> {
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output();
    let stdout = output.ok().filter(|out| out.status.success())?.stdout;
    Some(String::from_utf8(stdout).ok()?.trim().to_owned())
}
