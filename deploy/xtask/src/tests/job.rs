//! One process of a test program: a single test that starts a cluster, or all selected
//! unit tests of a program.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use anyhow::Result;

use super::program::{Kind, Program};
use super::schedule::cores;

/// Tells `Cloud::shared` in `tests/harness` where the shared cluster is.
const SHARED: &str = "NUBE_SHARED_CLUSTER";
/// How long a unit test may go on after libtest has called it slow, which takes one minute.
const OVERTIME: Duration = Duration::from_secs(540);

pub struct Job<'a> {
    pub name: String,
    pub program: &'a Program,
    tests: Vec<String>,
}

pub struct Outcome {
    pub name: String,
    pub took: Duration,
    pub passed: usize,
    pub failed: usize,
}

impl<'a> Job<'a> {
    /// Unit tests stay in one process: they are short, and some take turns through a mutex.
    pub fn split(program: &'a Program, tests: Vec<String>) -> Vec<Self> {
        let job = |name, tests| Self {
            name,
            program,
            tests,
        };
        match program.kind {
            Kind::Unit if tests.is_empty() => Vec::new(),
            Kind::Unit => vec![job(program.name.clone(), tests)],
            Kind::Clouds | Kind::Guests | Kind::Stock => tests
                .into_iter()
                .map(|test| job(format!("{} {test}", program.name), vec![test]))
                .collect(),
        }
    }

    /// Prints the output at the end and in one piece, so that the lines of two jobs are never
    /// mixed. A job that runs alone prints it immediately.
    pub fn run(&self, shared: &Path, is_alone: bool, limit: Duration) -> Outcome {
        let started = Instant::now();
        let heading = format!("\n-- {}\n", self.name);
        if is_alone {
            print!("{heading}");
        }
        let (output, succeeded) = self
            .execute(shared, is_alone, limit)
            .unwrap_or_else(|error| (format!("cannot run it: {error:#}\n"), false));
        let (passed, failed) = count(&output, succeeded, self.tests.len());
        // Tests with clusters print measurements.
        if !is_alone && (failed > 0 || self.program.kind != Kind::Unit) {
            print!("{heading}{output}");
        }
        Outcome {
            name: self.name.clone(),
            took: started.elapsed(),
            passed,
            failed,
        }
    }

    fn execute(&self, shared: &Path, echo: bool, limit: Duration) -> Result<(String, bool)> {
        let mut command = self.program.command();
        // What libtest captures is lost when a test is killed.
        command.args(["--include-ignored", "--nocapture", "--exact"]);
        command.args(&self.tests).env(SHARED, shared);
        let mut overtime = Duration::MAX;
        if self.program.kind == Kind::Unit {
            // With one thread, libtest reports no slow tests.
            command.arg(format!("--test-threads={}", cores().max(2)));
            overtime = OVERTIME;
        }
        let ended = watch(&mut command, echo, limit, overtime)?;
        if ended.status.is_none() {
            let own = format!("nube-test-{}-", ended.pid);
            for entry in fs::read_dir(env::temp_dir())? {
                let entry = entry?;
                if entry.file_name().to_string_lossy().starts_with(&own)
                    && let Err(error) = self.program.remove_cluster(&entry.path())
                {
                    eprintln!("{}: {error:#}", self.name);
                }
            }
        }
        Ok((ended.output, ended.status.is_some_and(|it| it.success())))
    }
}

struct Ended {
    pid: u32,
    output: String,
    /// `None` if it was killed at the limit.
    status: Option<ExitStatus>,
}

/// The output goes to a file: a pipe would stay open while a process that the test left is alive.
fn watch(
    command: &mut Command,
    echo: bool,
    limit: Duration,
    overtime: Duration,
) -> io::Result<Ended> {
    let file = tempfile::NamedTempFile::new()?;
    let (mut writer, mut reader) = (File::options().append(true).open(&file)?, file.reopen()?);
    command.stdin(Stdio::null()).stdout(writer.try_clone()?);
    let mut child = command.stderr(writer.try_clone()?).spawn()?;
    let (started, mut output) = (Instant::now(), Vec::new());
    let mut slow = BTreeMap::<String, Instant>::new();
    loop {
        let status = child.try_wait()?;
        let is_hung = slow.values().any(|since| since.elapsed() > overtime);
        let is_killed = status.is_none() && (is_hung || started.elapsed() > limit);
        if is_killed {
            child.kill()?;
            child.wait()?;
            let took = started.elapsed().min(limit);
            writeln!(writer, "\nTIMEOUT: killed after {took:.0?}")?;
            for test in slow.keys() {
                writeln!(writer, "still running: {test}")?;
            }
        }
        let new = reader.read_to_end(&mut output)?;
        if new > 0 {
            note_slow_tests(&String::from_utf8_lossy(&output), &mut slow);
        }
        if echo {
            io::stdout().write_all(&output[output.len() - new..])?;
        }
        if is_killed || status.is_some() {
            let output = String::from_utf8_lossy(&output).into_owned();
            return Ok(Ended {
                pid: child.id(),
                output,
                status,
            });
        }
        thread::sleep(Duration::from_millis(50));
    }
}

/// Keeps the tests that libtest has called slow and that have no result yet, each with the time
/// of that warning.
fn note_slow_tests(output: &str, slow: &mut BTreeMap<String, Instant>) {
    for (at, _) in output.match_indices(" has been running for over ") {
        let (before, after) = output.split_at(at);
        let test = before.rsplit(' ').next().unwrap_or_default();
        if after.contains(&format!("test {test} ")) {
            slow.remove(test);
        } else {
            slow.entry(test.to_owned()).or_insert_with(Instant::now);
        }
    }
}

/// How many tests passed and failed. Each test that libtest does not report as passed has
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

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_test_that_hangs_is_killed_and_its_output_is_kept() -> io::Result<()> {
        let mut file = tempfile::NamedTempFile::new()?;
        writeln!(file, "so far")?;
        let ended = watch(
            Command::new("cat").arg(file.path()),
            false,
            Duration::MAX,
            Duration::MAX,
        )?;
        assert!(ended.status.is_some_and(|it| it.success()) && ended.output == "so far\n");
        let limit = Duration::from_secs(3);
        let ended = watch(
            Command::new("tail").arg("-f").arg(file.path()),
            false,
            limit,
            Duration::ZERO,
        )?;
        assert!(ended.status.is_none());
        assert_eq!(ended.output, "so far\n\nTIMEOUT: killed after 3s\n");
        Ok(())
    }

    #[test]
    fn a_slow_test_ends_its_program_and_is_named_unless_it_has_finished() -> io::Result<()> {
        let printed = "test a::b has been running for over 60 seconds\n\
            so fartest a::b_c has been running for over 60 seconds\n\
            test a::b_c ... ok\n";
        let mut file = tempfile::NamedTempFile::new()?;
        let mut tail = Command::new("tail");
        tail.arg("-f").arg(file.path());
        write!(file, "{printed}")?;
        let Ended { output, status, .. } = watch(&mut tail, false, Duration::MAX, Duration::ZERO)?;
        assert!(status.is_none() && output.starts_with(printed), "{output}");
        assert!(output.ends_with("s\nstill running: a::b\n"), "{output}");
        writeln!(file, "test a::b ... ok")?;
        let output = watch(&mut tail, false, Duration::from_secs(2), Duration::ZERO)?.output;
        assert!(output.ends_with("killed after 2s\n"), "{output}");
        Ok(())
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
}
