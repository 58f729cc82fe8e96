//! One process of a test program: a single test, or a batch of a program's unit tests.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Result;
use nube_harness::{SHARED_CLUSTER, WITHOUT_CLUSTERS, remove_abandoned};

use crate::level::Level;
use crate::program::Program;
use crate::schedule::Schedule;
use crate::schedule::cores;
use crate::signals;
use crate::supervise::{Ending, Limits, supervise};

/// A job is killed after this many times its recorded duration.
const LIMIT_FACTOR: u32 = 4;
const LIMIT_MIN: Duration = Duration::from_secs(10 * 60);
/// The limits of jobs without a recorded duration.
const NEW_JOB_LIMIT: Duration = Duration::from_secs(30 * 60);
const NEW_SUITE_JOB_LIMIT: Duration = Duration::from_secs(3 * 60 * 60);
/// A job that takes only idle time may have to wait until all others have ended.
const IDLE_WAIT_MAX: Duration = Duration::from_secs(45 * 60);
/// How long a test in a batch may go on after libtest has called it slow, which takes one minute.
const OVERTIME: Duration = Duration::from_secs(9 * 60);
/// The summary repeats so much of each failure, because a long log may be cut or hard to search.
const CAUSE_LINES_MAX: usize = 8;
const CAUSE_LINE_CHARS_MAX: usize = 200;

pub struct Job<'a> {
    pub name: String,
    pub program: &'a Program,
    pub level: Level,
    pub tests: Vec<String>,
    /// This is false for a batch of which `--only` may have left tests out. The result of such a
    /// batch is not kept.
    pub is_whole: bool,
    is_batch: bool,
}

/// What all jobs of a run have in common.
pub struct Surroundings<'a> {
    /// Where `Cloud::shared` keeps its cluster.
    pub shared_cluster: &'a Path,
    /// Whether output is printed as it arrives, because only one job runs at a time.
    pub echoes: bool,
    /// The end of a run that is limited in time.
    pub deadline: Option<Instant>,
    pub schedule: &'a Schedule,
}

impl Surroundings<'_> {
    fn wait_max(&self, job: &str) -> Duration {
        match self.schedule.cost(job, None).takes_only_idle_time() {
            true => IDLE_WAIT_MAX,
            false => Duration::ZERO,
        }
    }

    fn has_time_for(&self, duration: Duration) -> bool {
        let end = Instant::now() + duration;
        !signals::is_terminated() && self.deadline.is_none_or(|deadline| end < deadline)
    }
}

pub enum Outcome {
    Finished {
        took: Duration,
        passed: usize,
        failed: usize,
        /// The lines of the output that tell why tests failed.
        causes: String,
    },
    /// The run was terminated or out of time, so the job was stopped or not started.
    Postponed,
}

impl<'a> Job<'a> {
    pub fn single(program: &'a Program, level: Level, test: String) -> Self {
        Self {
            name: format!("{} {test}", program.name),
            program,
            level,
            tests: vec![test],
            is_whole: true,
            is_batch: false,
        }
    }

    pub fn batch(program: &'a Program, level: Level, tests: Vec<String>, is_whole: bool) -> Self {
        Self {
            name: format!("{} ({level})", program.name),
            program,
            level,
            tests,
            is_whole,
            is_batch: true,
        }
    }

    /// Prints the output at the end and in one piece, so that the lines of two jobs are never
    /// mixed.
    pub fn run(&self, surroundings: &Surroundings, recorded: Option<Duration>) -> Outcome {
        if !surroundings.has_time_for(recorded.unwrap_or_default()) {
            return Outcome::Postponed;
        }
        let started = Instant::now();
        let heading = format!("\n-- {}\n", self.name);
        if surroundings.echoes {
            print!("{heading}");
        }
        let (output, succeeded) = match self.execute(surroundings, recorded) {
            Ok((output, Ending::Exited(status))) => (output, status.success()),
            Ok((output, Ending::TimedOut)) => (output, false),
            Ok((_, Ending::Stopped)) => return Outcome::Postponed,
            Err(error) => (format!("cannot run it: {error:#}\n"), false),
        };
        let took = started.elapsed();
        let (passed, failed) = count(&output, succeeded, self.tests.len());
        if !succeeded && let Err(error) = remove_abandoned() {
            eprintln!("after {}: {error:#}", self.name);
        }
        // Single tests print measurements.
        if !surroundings.echoes && (failed > 0 || !self.is_batch) {
            print!("{heading}{output}");
        }
        Outcome::Finished {
            took,
            passed,
            failed,
            causes: causes(&output),
        }
    }

    fn execute(
        &self,
        surroundings: &Surroundings,
        recorded: Option<Duration>,
    ) -> Result<(String, Ending)> {
        let mut command = self.program.command();
        // What libtest captures is lost when a test is killed.
        command.args(["--include-ignored", "--nocapture", "--exact"]);
        command.args(&self.tests);
        let mut limits = Limits {
            total: self.limit(recorded) + surroundings.wait_max(&self.name),
            overtime: Duration::MAX,
        };
        if self.is_batch {
            // The longest batch, the agent's, mostly waits for timeouts. Also, libtest reports no
            // slow tests if it has only one thread.
            command.arg(format!("--test-threads={}", cores() + 1));
            command.env(WITHOUT_CLUSTERS, "1");
            limits.overtime = OVERTIME;
        } else {
            command.env(SHARED_CLUSTER, surroundings.shared_cluster);
        }
        let must_stop = || !surroundings.has_time_for(Duration::ZERO);
        Ok(supervise(command, surroundings.echoes, limits, must_stop)?)
    }

    fn limit(&self, recorded: Option<Duration>) -> Duration {
        match (recorded, &self.level) {
            (Some(recorded), _) => LIMIT_MIN.max(recorded * LIMIT_FACTOR),
            (None, Level::Suite(_)) => NEW_SUITE_JOB_LIMIT,
            (None, _) => NEW_JOB_LIMIT,
        }
    }
}

/// Returns how many tests passed and failed. Each test that libtest does not report as passed has
/// failed, whatever the exit status says.
fn count(output: &str, succeeded: bool, expected: usize) -> (usize, usize) {
    let reported = output.rsplit_once("test result: ").and_then(|(_, rest)| {
        let (before, _) = rest.split_once(" passed;")?;
        before.rsplit(' ').next()?.parse::<usize>().ok()
    });
    let passed = reported.unwrap_or(0).min(expected);
    let failed = (expected - passed).max(usize::from(!succeeded));
    (expected - failed, failed)
}

/// Returns the first panic, error or timeout in the output, without its backtrace.
fn causes(output: &str) -> String {
    let begins_cause = |line: &&str| {
        let prefixes = ["Error: ", "TIMEOUT: ", "cannot run it: "];
        line.contains(" panicked at ") || prefixes.iter().any(|prefix| line.starts_with(prefix))
    };
    let lines = output.lines().skip_while(|line| !begins_cause(line));
    lines
        .take_while(|line| !line.eq_ignore_ascii_case("stack backtrace:"))
        .filter(|line| !line.trim().is_empty())
        .take(CAUSE_LINES_MAX)
        .flat_map(|line| line.chars().take(CAUSE_LINE_CHARS_MAX).chain(['\n']))
        .collect()
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_job_that_would_outlast_the_run_is_not_started() {
        let program = Program {
            name: "p".to_owned(),
            has_clusters: false,
            executable: "true".into(),
            directory: ".".into(),
        };
        let job = Job::single(&program, Level::Ci, "a".to_owned());
        let hour = Duration::from_secs(3600);
        let surroundings = Surroundings {
            schedule: &Schedule::default(),
            shared_cluster: Path::new("unused"),
            echoes: false,
            deadline: Some(Instant::now() + hour),
        };
        let is_postponed =
            |recorded| matches!(job.run(&surroundings, recorded), Outcome::Postponed);
        assert!(is_postponed(Some(hour * 2)));
        assert!(!is_postponed(Some(hour / 2)) && !is_postponed(None));
    }

    #[test]
    fn only_what_is_reported_as_passed_has_passed() {
        let ok = "test result: ok. 3 passed; 0 failed; 0 ignored";
        let failed = "test result: FAILED. 2 passed; 1 failed; 0 ignored";
        assert_eq!(count(ok, true, 3), (3, 0));
        assert_eq!(count(failed, false, 3), (2, 1));
        assert_eq!(count(&format!("{ok}\n{failed}"), false, 3), (2, 1));
        assert_eq!(count(ok, true, 4), (3, 1), "one did not run");
        assert_eq!(count(ok, false, 3), (2, 1), "it crashed at its exit");
        assert_eq!(count("running 3 tests", true, 3), (0, 3), "it exited early");
    }

    #[test]
    fn the_cause_of_a_failure_is_found_among_logs() {
        let error =
            "INFO start\nError: no login\n\nCaused by:\n  refused\n\nStack backtrace:\n 0: x";
        assert_eq!(causes(error), "Error: no login\nCaused by:\n  refused\n");
        let panic = "thread 'a' panicked at a.rs:1:\nleft: 1\nstack backtrace:\n 0: x";
        assert_eq!(causes(panic), "thread 'a' panicked at a.rs:1:\nleft: 1\n");
        assert_eq!(causes("test result: ok"), "");
    }
}
