//! The runner behind `tests/run`. It asks cargo for the workspace's test programs, selects their
//! tests by [level](level), and runs several at a time, the longest first.
//!
//! However a run ends, the runner removes the clusters that its tests have left.

mod durations;
mod job;
mod level;
mod plan;
mod program;
mod results;
mod schedule;
mod signals;
mod supervise;

use std::cmp::Reverse;
use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use nube_harness::{TestDir, remove_abandoned};

use crate::durations::Durations;
use crate::job::{Job, Outcome, Surroundings};
use crate::plan::{Plan, Selection};
use crate::results::Results;
use crate::schedule::Schedule;

#[derive(Parser)]
#[command(about = "Runs the workspace's tests; start it through tests/run")]
struct Args {
    #[command(flatten)]
    selection: Selection,
    /// Stop after this many minutes, and start no test that is known to need longer
    #[arg(long)]
    minutes: Option<u32>,
    /// Leave out the tests that have passed on this commit
    #[arg(long = "continue")]
    continues: bool,
    /// Plan for this many processor cores; 0 runs one test at a time [default: all]
    #[arg(long)]
    cores: Option<usize>,
    /// Print the selected tests, and run none
    #[arg(long)]
    list: bool,
    /// Write the durations of the tests that have passed here to tests/durations.tsv, and run none
    #[arg(long)]
    record: bool,
}

fn main() -> ExitCode {
    match run(&Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<()> {
    let root = nube_harness::workspace();
    let results = Results::open(&root)?;
    if args.continues {
        results.require_commit()?;
    }
    let programs = program::build(&root, args.selection.needs_every_program())?;
    let mut plan = Plan::select(&programs, &args.selection)?;
    let durations = Durations::read(&root)?;
    if args.list {
        plan.print();
        return Ok(());
    }
    if args.record {
        return durations.record(&root, &plan.jobs, &results);
    }
    if args.continues {
        let selected = plan.jobs.len();
        plan.jobs.retain(|job| !results.has_passed(&job.name));
        let passed = selected - plan.jobs.len();
        println!("{passed} of {selected} tests and programs have passed on this commit already");
    }
    signals::catch_termination();
    // A runner that was killed could not clean up.
    remove_abandoned()?;
    let outcomes = execute(&root, args, &plan.jobs, &durations, &results);
    let removed = remove_abandoned();
    report(outcomes?, &plan.skipped).and(removed)
}

/// Runs all jobs, even after one has failed.
fn execute<'a>(
    root: &Path,
    args: &Args,
    jobs: &'a [Job<'a>],
    durations: &Durations,
    results: &Results,
) -> Result<Vec<(&'a Job<'a>, Outcome)>> {
    let schedule = Schedule::read(&root.join("tests/schedule.txt"))?;
    let cores = args.cores.unwrap_or_else(schedule::cores);
    let shared_cluster = TestDir::create("shared")?;
    let allowed = args
        .minutes
        .map(|minutes| minutes * Duration::from_secs(60));
    let surroundings = Surroundings {
        shared_cluster: shared_cluster.path(),
        schedule: &schedule,
        echoes: cores == 0 || jobs.len() == 1,
        deadline: allowed.map(|allowed| Instant::now() + allowed),
    };
    let cost = |job: &Job| schedule.cost(&job.name, durations.get(&job.name));
    let queue = jobs.iter().map(|job| (cost(job), job)).collect();
    let mut outcomes = Vec::new();
    let mut saved = Ok(());
    schedule::run(
        queue,
        cores,
        |job| (job, job.run(&surroundings, durations.get(&job.name))),
        |(job, outcome)| {
            if let Outcome::Finished {
                took, failed: 0, ..
            } = outcome
                && job.is_whole
                && saved.is_ok()
            {
                saved = results.add(&job.name, took);
            }
            outcomes.push((job, outcome));
        },
    );
    // The first test that calls `Cloud::shared` starts it; no test knows that it is the last.
    shared_cluster.abandon();
    saved.map(|()| outcomes)
}

fn report(outcomes: Vec<(&Job, Outcome)>, skipped: &[String]) -> Result<()> {
    let mut rows = Vec::new();
    let mut postponed = Vec::new();
    let mut all_passed = 0;
    let mut all_failed = 0;
    let mut all_causes = String::new();
    for (job, outcome) in outcomes {
        match outcome {
            Outcome::Finished {
                took,
                passed,
                failed,
                causes,
            } => {
                if failed > 0 {
                    all_causes += &format!("\n-- {}\n{causes}", job.name);
                }
                all_passed += passed;
                all_failed += failed;
                rows.push((took, failed == 0, job.name.as_str()));
            }
            Outcome::Postponed => postponed.push(job.name.as_str()),
        }
    }
    rows.sort_by_key(|(took, ..)| Reverse(*took));
    println!("\nseconds  result  test or program");
    for (took, has_passed, name) in &rows {
        let result = if *has_passed { "ok" } else { "FAILED" };
        println!("{:>7.1}  {result:<6}  {name}", took.as_secs_f64());
    }
    for name in &postponed {
        println!("      -  later   {name}");
    }
    for name in skipped {
        println!("      -  skip    {name}");
    }
    print!("{all_causes}");
    let all_skipped = skipped.len();
    println!("\n{all_passed} passed, {all_failed} failed, {all_skipped} skipped");
    let failures = rows.iter().filter(|(_, has_passed, _)| !has_passed);
    let failures: Vec<&str> = failures.map(|(.., name)| *name).collect();
    ensure!(failures.is_empty(), "failed: {}", failures.join(", "));
    ensure!(
        postponed.is_empty(),
        "the run ended before {} tests and programs had finished\n\
         next: repeat the command with --continue",
        postponed.len()
    );
    Ok(())
}
