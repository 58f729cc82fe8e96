//! `join --again`: gives a host a new key, and a new identity if it was removed. It keeps its disks and settings.

use std::fs;
use std::path::{Path, PathBuf};

use nube_client::error::{Context, Error, Result};
use nube_os::durable::{PUBLIC, SECRET, replace};
use nube_proto::v1::JoinResponse;

use super::args::Join;
use super::files::CONFIG_AGENT;
use super::{Token, enroll};
use crate::commands::App;

/// The new identity is written here first, so that a refused token changes nothing.
const STAGING: &str = "joining";

/// Redeems the token, and replaces the identity in `dir`. Also returns the path of the configuration.
/// Before that, `stop` is called with whether the host's id changes.
pub async fn enroll_again(
    app: &App,
    dir: &Path,
    args: &Join,
    token: &Token,
    stop: impl FnOnce(bool) -> Result<()>,
) -> Result<(JoinResponse, PathBuf)> {
    let config = dir.join(CONFIG_AGENT);
    if !config.exists() {
        return Err(
            Error::failed(format!("`{}` holds no host that has joined", dir.display()))
                .hint("leave out --again"),
        );
    }
    let staging = dir.join(STAGING);
    let (answer, _) = enroll(app, &staging, args, token).await?;
    let settings = fs::read_to_string(&config).context(format!("`{}`", config.display()))?;
    stop(!settings.contains(&answer.node_id))?;

    let adopt = || {
        for (name, mode) in [("ca.pem", PUBLIC), ("tls.key", SECRET), ("tls.pem", PUBLIC)] {
            replace(&dir.join(name), &fs::read(staging.join(name))?, mode)?;
        }
        replace(
            &config,
            with_identity(&settings, &answer).as_bytes(),
            PUBLIC,
        )?;
        fs::remove_dir_all(&staging)
    };
    adopt().context(format!("`{}`", dir.display()))?;
    Ok((answer, config))
}

/// Replaces the two keys that name the host. The operator's other lines and comments stay.
fn with_identity(config: &str, answer: &JoinResponse) -> String {
    let mut text = format!(
        "node_id = {}\nname = {}\n",
        toml::Value::from(&*answer.node_id),
        toml::Value::from(&*answer.name)
    );
    let mut is_in_table = false;
    for line in config.trim_start_matches('\u{feff}').lines() {
        is_in_table |= line.trim_start().starts_with('[');
        let key = line.split_once('=').map(|(key, _)| key.trim());
        if is_in_table || !matches!(key, Some("node_id" | "name")) {
            text += line;
            text += "\n";
        }
    }
    text
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn only_the_identity_changes() {
        let answer = JoinResponse {
            node_id: "n-2".into(),
            name: "new".into(),
            ..JoinResponse::default()
        };
        let before = "# Rack 7\r\n  name='old'\r\nnode_id = \"n-1\"\r\n[labels]\r\nname = \"kept\"";
        let after = "node_id = \"n-2\"\nname = \"new\"\n# Rack 7\n[labels]\nname = \"kept\"\n";
        assert_eq!(with_identity(before, &answer), after);
    }
}
