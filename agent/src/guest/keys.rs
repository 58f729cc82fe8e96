//! Builds the shell script that brings a guest's `authorized_keys` files up to date. cloud-init
//! runs it at each boot, and the agent runs it in a running guest.

use std::collections::BTreeMap;

use nube_types::ssh::marker;

use crate::guest::{GuestSpec, seed};

/// The login user, and the changes of the instance's keys. See `KeyChanges` in `agent.proto`.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Login {
    /// Empty in older records.
    pub user: String,
    /// 0 while the keys are those of the launch.
    pub version: u64,
    pub removed: BTreeMap<String, u64>,
    pub revoked: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum When {
    Boot,
    Running,
    /// The guest runs with the keys of the VM that it is a copy of.
    Copied,
}

/// Printed while cloud-init may still install the keys that the instance started with.
pub const UNFINISHED: &str = "nube: cloud-init has not finished";

/// What the script prints when it has succeeded; at boot, on the console. The console's log
/// outlives a replaced disk, so the text names the placement.
pub fn confirmation(spec: &GuestSpec) -> String {
    let version = spec.login.version;
    let disk = spec.epoch.0;
    format!("nube: keys {version} installed on disk {disk}.")
}

fn quote(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}

/// Returns `keys.sh` without its comments, preceded by the shell variables that it reads.
pub fn script(spec: &GuestSpec, when: When) -> String {
    let login = &spec.login;
    let line = |key: &String| format!("{} {key}\n", marker(key));
    let removed = login
        .removed
        .iter()
        .map(|(key, version)| format!("{version}:{key} "));
    let when = match when {
        When::Boot => "boot",
        When::Running => "running",
        When::Copied => "copied",
    };
    let variables = [
        ("instance", spec.instance.to_string()),
        ("user", login.user.clone()),
        ("version", login.version.to_string()),
        ("keys", seed::key_lines(spec).iter().map(line).collect()),
        ("removed", removed.collect()),
        ("revoked", login.revoked.join(" ")),
        ("when", when.to_owned()),
        ("confirmation", confirmation(spec)),
        ("unfinished", UNFINISHED.to_owned()),
        ("root", String::new()),
    ];
    with_variables(&variables, include_str!("keys.sh"))
}

/// Returns a script without its comments, preceded by shell variables.
pub(super) fn with_variables(variables: &[(&str, String)], code: &str) -> String {
    let assignments = variables
        .iter()
        .map(|(name, value)| format!("{name}={}\n", quote(value)));
    let code = code
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'));
    format!(
        "#!/bin/sh\n{}{}\n",
        String::from_iter(assignments),
        Vec::from_iter(code).join("\n")
    )
}

#[cfg(test)]
mod test;
