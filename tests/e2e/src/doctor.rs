//! Reads the verdicts of `cloudctl doctor`.

use anyhow::Context;
use nube_harness::Cloud;
use serde_json::Value;

/// The check of this name, which must have failed and made `doctor` exit with 1.
pub fn failure(cloud: &Cloud, arguments: &[&str], name: &str) -> anyhow::Result<Value> {
    let done = cloud.try_ctl(&[&["doctor", "-o", "json"], arguments].concat())?;
    let report: Value = serde_json::from_str(&done.out).with_context(|| format!("{done:?}"))?;
    done.refused(1)?;
    let mut checks = report["checks"].as_array().context("checks")?.iter();
    let failed = checks.find(|check| check["check"] == name && check["verdict"] == "fail");
    let failed = failed.with_context(|| format!("`{name}` did not fail: {report:#}"))?;
    Ok(failed.clone())
}
