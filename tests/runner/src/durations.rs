//! `tests/durations.tsv`: how long each job took in a recorded run. The runner starts long jobs
//! first, and derives their time limits from it. Only `tests/run --record` writes the file.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};

use crate::job::Job;
use crate::results::Results;

const FILE: &str = "tests/durations.tsv";
const HEADER: &str = "# Written by `tests/run --record`: level, seconds, test or program.\n";

pub struct Durations {
    by_job: BTreeMap<String, Duration>,
}

impl Durations {
    pub fn read(root: &Path) -> Result<Self> {
        let text = fs::read_to_string(root.join(FILE)).context(FILE)?;
        let mut by_job = BTreeMap::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (job, took) = parse(line).with_context(|| format!("{FILE}: `{line}`"))?;
            by_job.insert(job.to_owned(), took);
        }
        Ok(Self { by_job })
    }

    pub fn get(&self, job: &str) -> Option<Duration> {
        self.by_job.get(job).copied()
    }

    /// Rewrites the file for these jobs, and prints the sum of each level. A job that has no
    /// result keeps its row.
    pub fn record(&self, root: &Path, jobs: &[Job], results: &Results) -> Result<()> {
        let mut levels = BTreeMap::<_, BTreeMap<_, _>>::new();
        for job in jobs {
            let latest = results.latest_duration(&job.name);
            let took = latest.or(self.get(&job.name));
            levels
                .entry(&job.level)
                .or_default()
                .insert(&job.name, took);
        }
        let mut text = HEADER.to_owned();
        println!("seconds  measured  never run  level");
        for (level, jobs) in levels {
            let mut sum = 0;
            let mut measured = 0;
            for (name, took) in &jobs {
                let Some(took) = took else { continue };
                writeln!(text, "{level}\t{}\t{name}", took.as_secs())?;
                sum += took.as_secs();
                measured += 1;
            }
            let never_run = jobs.len() - measured;
            println!("{sum:>7}  {measured:>8}  {never_run:>9}  {level}");
        }
        fs::write(root.join(FILE), text).context(FILE)
    }
}

fn parse(line: &str) -> Option<(&str, Duration)> {
    let (_level, rest) = line.split_once('\t')?;
    let (seconds, job) = rest.split_once('\t')?;
    Some((job, Duration::from_secs(seconds.parse().ok()?)))
}
