//! Checks that an instance keeps its usage history and its console log.

use anyhow::{Context, Result, ensure};
use nube_harness::{Cloud, Cloudctl};
use serde_json::Value;

/// What an instance's host had recorded at one time.
pub struct History {
    name: &'static str,
    oldest_sample: Value,
    log: String,
}

impl History {
    /// Waits until the instance has been measured.
    pub fn read(cloud: &Cloud, name: &'static str) -> Result<Self> {
        let oldest_sample = cloud.until("a step of the history is complete", || {
            // The newest step may still get another measurement.
            match samples(cloud, name, "hour")?.as_slice() {
                [oldest, _, ..] => Ok(oldest.clone()),
                fewer => anyhow::bail!("{fewer:?}"),
            }
        })?;
        let log = log(cloud, name)?;
        ensure!(!log.is_empty(), "{name} has printed nothing");
        Ok(Self {
            name,
            oldest_sample,
            log,
        })
    }

    /// Checks that the instance's current host has all of this.
    pub fn check_kept(&self, cloud: &Cloud) -> Result<()> {
        let hour = samples(cloud, self.name, "hour")?;
        assert_eq!(hour.first(), Some(&self.oldest_sample));
        for period in ["day", "week", "month"] {
            let coarse = samples(cloud, self.name, period)?;
            assert!((1..=hour.len()).contains(&coarse.len()), "{coarse:?}");
        }
        let log = log(cloud, self.name)?;
        assert!(log.starts_with(&self.log), "{log}\nlacks\n{}", self.log);
        Ok(())
    }
}

fn samples(cloud: &Cloud, name: &str, period: &str) -> Result<Vec<Value>> {
    let metrics = cloud.json(&["top", name, "--period", period])?;
    assert_eq!(
        metrics["period"],
        format!("METRICS_PERIOD_{}", period.to_uppercase())
    );
    metrics["history"].as_array().cloned().context("a history")
}

fn log(cloud: &Cloud, name: &str) -> Result<String> {
    cloud.ctl(&["logs", name, "--bytes", "1048576"])
}
