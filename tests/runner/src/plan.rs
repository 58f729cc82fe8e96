//! Selects the tests of a run, and divides them into jobs.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};

use crate::job::Job;
use crate::level::{self, Level, Marker};
use crate::program::{Program, Test};

/// The tests that the options name together. Without an option, those of plain `tests/run`.
#[derive(clap::Args, Default)]
pub struct Selection {
    /// The tests that CI runs after plain tests/run
    #[arg(long)]
    ci: bool,
    /// The tests of these suites
    #[arg(long = "suite", value_name = "NAME", num_args = 1..)]
    suites: Vec<String>,
    /// The tests of every level
    #[arg(long, conflicts_with_all = ["ci", "suites"], default_value_if("record", "true", "true"))]
    all: bool,
    /// Only tests whose name, `PACKAGE PROGRAM MODULE::TEST`, contains one of these; by itself, it
    /// searches every level
    #[arg(long, value_name = "TEXT", num_args = 1..)]
    only: Vec<String>,
}

impl Selection {
    fn names_levels(&self) -> bool {
        self.ci || self.all || !self.suites.is_empty()
    }

    /// `--only` by itself is for the tests with clusters, and saves the build of the unit tests.
    pub fn needs_every_program(&self) -> bool {
        self.only.is_empty() || self.names_levels()
    }

    fn has_level(&self, level: &Level) -> bool {
        if !self.names_levels() {
            return !self.only.is_empty() || *level <= Level::Quick;
        }
        match level {
            _ if self.all => true,
            Level::Cargo | Level::Quick => false,
            Level::Ci => self.ci,
            Level::Suite(name) => self.suites.contains(name),
        }
    }

    fn has_name(&self, name: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|part| name.contains(part))
    }
}

#[derive(Default)]
pub struct Plan<'a> {
    pub jobs: Vec<Job<'a>>,
    /// The selected tests that this machine cannot run, each with what it lacks.
    pub skipped: Vec<String>,
}

impl<'a> Plan<'a> {
    pub fn select(programs: &'a [Program], selection: &Selection) -> Result<Self> {
        let mut plan = Self::default();
        for program in programs {
            plan.add(program, program.tests()?, selection)?;
        }
        ensure!(
            !plan.jobs.is_empty(),
            "there is no such test to run\n{}",
            plan.skipped.join("\n")
        );
        Ok(plan)
    }

    /// A test with a cluster or in a suite is a job of its own. The other tests of a program share
    /// a process, because they are short, and some take turns through a mutex.
    fn add(&mut self, program: &'a Program, tests: Vec<Test>, selection: &Selection) -> Result<()> {
        let mut batches = BTreeMap::<Level, Vec<String>>::new();
        for test in tests {
            let name = format!("{} {}", program.name, test.name);
            let marker = Marker::parse(test.ignored.as_deref()).with_context(|| name.clone())?;
            let Marker::Test { level, needs } = marker else {
                continue;
            };
            if !selection.has_level(&level) || !selection.has_name(&name) {
                continue;
            }
            if let Some(need) = needs
                && !level::is_available(need)?
            {
                self.skipped.push(format!("{name} (needs {need})"));
                continue;
            }
            let batch = match level {
                Level::Cargo => Some(Level::Quick),
                Level::Quick | Level::Ci if !program.has_clusters => Some(level.clone()),
                _ => None,
            };
            match batch {
                Some(batch) => batches.entry(batch).or_default().push(test.name),
                None => self.jobs.push(Job::single(program, level, test.name)),
            }
        }
        let is_whole = selection.only.is_empty();
        for (level, tests) in batches {
            self.jobs.push(Job::batch(program, level, tests, is_whole));
        }
        Ok(())
    }

    pub fn print(&self) {
        for job in &self.jobs {
            for test in &job.tests {
                println!("{}\t{} {test}", job.level, job.program.name);
            }
        }
        for name in &self.skipped {
            println!("not on this machine\t{name}");
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    /// Each job as `NAME: TESTS`.
    fn jobs(has_clusters: bool, selection: &Selection) -> Result<Vec<String>> {
        let program = Program {
            name: "p".to_owned(),
            has_clusters,
            executable: "p".into(),
            directory: ".".into(),
        };
        let tests = [
            ("plain", None),
            ("quick", Some("tests/run")),
            ("ci", Some("CI")),
            ("site", Some("suite site")),
            ("stock", Some("suite stock")),
            ("child", Some("helper: a child")),
        ];
        let tests = tests.map(|(name, reason)| Test {
            name: name.to_owned(),
            ignored: reason.map(str::to_owned),
        });
        let mut plan = Plan::default();
        plan.add(&program, tests.into(), selection)?;
        let describe = |job: &Job| format!("{}: {}", job.name, job.tests.join(" "));
        Ok(plan.jobs.iter().map(describe).collect())
    }

    #[test]
    fn plain_tests_run_takes_the_first_two_levels() -> Result<()> {
        let selection = Selection::default();
        assert_eq!(jobs(false, &selection)?, ["p (tests/run): plain quick"]);
        let with_clusters = ["p quick: quick", "p (tests/run): plain"];
        assert_eq!(jobs(true, &selection)?, with_clusters);
        Ok(())
    }

    #[test]
    fn ci_and_suites_repeat_no_earlier_level() -> Result<()> {
        let selection = Selection {
            ci: true,
            suites: vec!["site".to_owned()],
            ..Selection::default()
        };
        assert_eq!(jobs(false, &selection)?, ["p site: site", "p (CI): ci"]);
        assert_eq!(jobs(true, &selection)?, ["p ci: ci", "p site: site"]);
        Ok(())
    }

    #[test]
    fn a_name_is_found_at_any_level_but_a_helper_never_runs() -> Result<()> {
        let selection = Selection {
            only: vec!["stock".to_owned(), "child".to_owned()],
            ..Selection::default()
        };
        assert_eq!(jobs(true, &selection)?, ["p stock: stock"]);
        Ok(())
    }
}
