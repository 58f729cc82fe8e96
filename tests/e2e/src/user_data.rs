//! Launching with user-data, and what `show` reports about it.

use std::time::Duration;

use anyhow::Context;
use nube_harness::{Cloud, eventually};

/// cloud-init takes minutes in an emulated VM on a busy host.
const ENDS_WITHIN: Duration = Duration::from_secs(900);

/// Writes user-data to a file and returns its path.
pub fn file(cloud: &Cloud, name: &str, text: &str) -> anyhow::Result<String> {
    let path = cloud.scratch().join(name);
    std::fs::write(&path, text)?;
    Ok(path.to_str().context("a UTF-8 path")?.to_owned())
}

/// Launches an instance; `image` may be followed by options. Returns the lines with warnings.
pub fn launch(cloud: &Cloud, image: &[&str], name: &str, text: &str) -> anyhow::Result<String> {
    let file = file(cloud, &format!("{name}.user-data"), text)?;
    let options = [
        "--name",
        name,
        "--user-data",
        &file,
        "--wait-timeout",
        "900",
    ];
    let launched = cloud.try_ctl(&[&["launch"], image, &options].concat())?;
    let warnings = launched.err.lines().filter(|line| line.contains("warning"));
    let warnings = warnings.collect::<Vec<_>>().join("\n");
    launched.ok()?;
    Ok(warnings)
}

/// Waits until user-data has ended, and checks how. `state` is `SUCCEEDED`, `FAILED` or `IGNORED`.
pub fn ends(cloud: &Cloud, name: &str, state: &str, detail: &str) -> anyhow::Result<()> {
    let with_log = |error: anyhow::Error| {
        let log = cloud.ctl(&["logs", name]);
        error.context(log.unwrap_or_else(|error| format!("no log: {error:#}")))
    };
    let ended = eventually("user-data ends", ENDS_WITHIN, || {
        let record = cloud.json(&["show", name])?;
        let found = record["user_data_state"].as_str().context("a state")?;
        let found = found.trim_start_matches("USER_DATA_STATE_");
        let found = format!("{found}: {}", record["user_data_detail"]);
        if found.starts_with("UNKNOWN") || found.starts_with("RUNNING") {
            // Each call reads the whole log, which takes processor time from the guest.
            std::thread::sleep(Duration::from_millis(400));
            anyhow::bail!(found);
        }
        Ok(found)
    });
    let found = ended.map_err(with_log)?;
    if !found.starts_with(state) || !found.contains(detail) {
        let error = anyhow::anyhow!("{name}: {found} instead of {state} with `{detail}`");
        return Err(with_log(error));
    }
    let shown = cloud.ctl(&["show", name])?;
    let line = shown.lines().find(|line| line.starts_with("user-data"));
    let is_shown = |line: &str| line.contains(&state.to_lowercase()) && line.contains(detail);
    anyhow::ensure!(line.is_some_and(is_shown), "{shown}");
    Ok(())
}
