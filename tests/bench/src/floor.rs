//! Measures the lower bound for a durable write: sequential 512-byte appends, each followed by
//! `fdatasync`, on the disk that the clusters use.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::measurement::Measurement;

pub struct Floor(File);

impl Floor {
    pub fn open(dir: &Path) -> anyhow::Result<Self> {
        Ok(Self(File::create(dir.join("floor"))?))
    }

    /// The duration of each append and sync, in milliseconds.
    pub fn run(&mut self, length: Duration) -> anyhow::Result<Vec<f64>> {
        let begun = Instant::now();
        let mut times = Vec::new();
        while begun.elapsed() < length {
            let one = Instant::now();
            self.0.write_all(&[7; 512])?;
            self.0.sync_data()?;
            times.push(one.elapsed().as_secs_f64() * 1e3);
        }
        Ok(times)
    }
}

/// The standalone `floor` benchmark, which runs before and after the others.
pub fn run(quick: bool) -> anyhow::Result<Vec<Measurement>> {
    let dir = tempfile::tempdir()?;
    let length = Duration::from_millis(if quick { 500 } else { 2_000 });
    let times = Floor::open(dir.path())?.run(length)?;
    Ok(vec![Measurement::alone(
        "512 B append + fdatasync",
        "ms",
        &times,
    )?])
}
