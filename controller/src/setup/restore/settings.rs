//! Carries the operator's settings from the old cluster's configuration files into the new ones.

use std::fs;
use std::path::{Component, Path};

use anyhow::Context;
use toml::{Table, Value};

use crate::setup::bootstrap;

/// The keys that name the new cluster, or files that the restore has written.
const OF_CONTROLLER: [&str; 9] = [
    "id",
    "cluster_id",
    "members",
    "data_dir",
    "ca",
    "certificate",
    "key",
    "ca_key",
    "cluster_secret",
];
/// These are kept only if the cluster has its old addresses.
const LISTENERS: [&str; 3] = ["listen", "console_listen", "metrics_listen"];
const OF_AGENT: [&str; 5] = ["node_id", "controllers", "ca", "certificate", "key"];
/// Settings that name the operator's own files.
const FILES: [(&str, &str); 3] = [
    ("image_bucket", "credentials"),
    ("api_certificate", "chain"),
    ("api_certificate", "key"),
];

fn read(path: &Path) -> anyhow::Result<Table> {
    let read = || anyhow::Ok(nube_types::text::decode(&fs::read(path)?)?.parse()?);
    read().with_context(|| format!("reading the settings in {}", path.display()))
}

/// Writes the old settings to `path`, but `new_keys` as they are in `new`.
fn merge(mut old: Table, new: &Table, new_keys: &[&str], path: &Path) -> anyhow::Result<()> {
    old.retain(|key, _| !new_keys.contains(&key));
    let from_new = new
        .iter()
        .filter(|(key, _)| new_keys.contains(&key.as_str()));
    old.extend(from_new.map(|(key, value)| (key.clone(), value.clone())));
    bootstrap::write_public(path, &toml::to_string_pretty(&old)?)
}

fn own_member(config: &Table) -> Option<&Value> {
    let mut members = config.get("members")?.as_array()?.iter();
    members.find(|member| member.get("id") == config.get("id"))
}

/// Merges an old controller's settings into the new file `to`. Files that they name in the old
/// controller's directory are copied, because that directory is moved aside.
pub fn keep_for_controller(from: &Path, to: &Path) -> anyhow::Result<()> {
    let old = read(from)?;
    let new = read(to)?;
    for (table, key) in FILES {
        let named = old
            .get(table)
            .and_then(|section| section.get(key)?.as_str());
        let is_inside = |path: &&Path| {
            let mut parts = path.components();
            parts.all(|part| matches!(part, Component::Normal(_) | Component::CurDir))
        };
        let home = std::path::absolute(from.with_file_name(""))?;
        let file = named
            .map(Path::new)
            .map(|path| path.strip_prefix(&home).unwrap_or(path));
        if let Some(file) = file.filter(is_inside) {
            let source = home.join(file);
            let copy = to.with_file_name("").join(file);
            fs::create_dir_all(copy.with_file_name(""))?;
            fs::copy(&source, copy)
                .with_context(|| format!("{table}.{key}: copying {}", source.display()))?;
        }
    }
    let mut new_keys = OF_CONTROLLER.to_vec();
    if own_member(&old) != own_member(&new) {
        new_keys.extend(LISTENERS);
    }
    merge(old, &new, &new_keys, to)?;
    crate::config::Config::load(to)
        .with_context(|| format!("the settings of {}", from.display()))?;
    Ok(())
}

pub fn keep_for_agent(from: &Path, to: &Path) -> anyhow::Result<()> {
    let old = read(from)?;
    let new = read(to)?;
    let mut new_keys = OF_AGENT.to_vec();
    if old.get("controllers") != new.get("controllers") {
        new_keys.extend(LISTENERS);
    }
    merge(old, &new, &new_keys, to)
}
