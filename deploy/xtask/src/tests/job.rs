//! One process of a test program: a single test that starts a cluster, or all selected
//! unit tests of a program.

use std::io::{self, Read, Write};
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use super::program::{Kind, Program};

/// Tells `Cloud::shared` in `tests/harness` where the shared cluster is.
const SHARED: &str = "NUBE_SHARED_CLUSTER";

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
    pub fn run(&self, shared: &Path, is_alone: bool) -> Outcome {
        let started = Instant::now();
        let heading = format!("\n-- {}\n", self.name);
        if is_alone {
            print!("{heading}");
        }
        let (output, succeeded) = self
            .execute(shared, is_alone)
            .unwrap_or_else(|error| (format!("cannot run it: {error}\n"), false));
        if !is_alone {
            print!("{heading}{output}");
        }
        let (passed, failed) = count(&output, succeeded, self.tests.len());
        Outcome {
            name: self.name.clone(),
            took: started.elapsed(),
            passed,
            failed,
        }
    }

    fn execute(&self, shared: &Path, echo: bool) -> io::Result<(String, bool)> {
        let (mut reader, writer) = io::pipe()?;
        let mut command = self.program.command();
        command.args(["--include-ignored", "--exact"]);
        command.args(&self.tests).env(SHARED, shared);
        if self.program.kind != Kind::Unit {
            // These tests print measurements.
            command.arg("--nocapture");
        }
        command.stdin(Stdio::null());
        let mut child = command.stdout(writer.try_clone()?).stderr(writer).spawn()?;
        // The command holds the pipe's write end, which would keep the reader from seeing EOF.
        drop(command);
        let (mut output, mut chunk) = (Vec::new(), [0; 8192]);
        while let length @ 1.. = reader.read(&mut chunk)? {
            output.extend(&chunk[..length]);
            if echo {
                io::stdout().write_all(&chunk[..length])?;
            }
        }
        let succeeded = child.wait()?.success();
        Ok((String::from_utf8_lossy(&output).into_owned(), succeeded))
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
