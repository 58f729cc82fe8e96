//! `join --again`: gives a host a new key, and a new identity if it was removed. It keeps its disks and settings.

use std::fs;
use std::path::{Path, PathBuf};

use nube_client::error::{Context, Error, Result};
use nube_os::durable::{PUBLIC, SECRET, replace};
use nube_os::process::quietly;
use nube_proto::v1::JoinResponse;
use serde::Deserialize;
use toml::{Spanned, Value};

use super::args::Join;
use super::files::CONFIG_AGENT;
use super::{Token, enroll};
use crate::commands::App;
use crate::commands::cluster::up::layout::binary;
use crate::output::progress::warn;

/// The new identity is written here first, so that a refused token changes nothing.
const STAGING: &str = "joining";

/// Redeems the token, and replaces the identity in `dir`. Also returns the path of the configuration.
/// `stop` must stop the agent before the replacement. Its argument is whether the host's id changes.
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
    let is_new_cluster = fs::read_to_string(dir.join("ca.pem"))
        .is_ok_and(|old| !nube_tls::ca::is_same_cluster(&old, &answer.ca));
    let new_settings = with_identity(&settings, &answer, is_new_cluster)
        .context(format!("`{}`", config.display()))?;
    stop(!settings.contains(&answer.node_id))?;

    let adopt = || {
        // The CA's file follows the settings, because a retry takes it as proof that they are new.
        replace(&config, new_settings.as_bytes(), PUBLIC)?;
        for (name, mode) in [("ca.pem", PUBLIC), ("tls.key", SECRET), ("tls.pem", PUBLIC)] {
            replace(&dir.join(name), &fs::read(staging.join(name))?, mode)?;
        }
        fs::remove_dir_all(&staging)
    };
    adopt().context(format!("`{}`", dir.display()))?;
    Ok((answer, config))
}

/// Stops the guests of the host's old id, and removes its tunnel, namespaces and cgroups. The new id
/// is settled by now, so a failure is only a warning.
pub fn end_old_identity(old_config: &Path) {
    let cleaned = binary("cloud-agent").and_then(|agent| {
        let mut clean = std::process::Command::new(agent);
        clean.args(["clean", "--keep-disks", "--retire-id", "--config"]);
        quietly(clean.arg(old_config)).context("cleaning up")
    });
    if let Err(error) = cleaned {
        warn(&format!(
            "guests and the tunnel of this host's old identity may be left, so reboot it: {}",
            error.lines().next().unwrap_or_default()
        ));
    }
}

/// Returns the name under which the host in `dir` has joined, or `None` if none has.
pub fn joined_name(dir: &Path) -> Result<Option<String>> {
    let config = dir.join(CONFIG_AGENT);
    let Some(settings) = crate::files::read_text_if_there(&config)? else {
        return Ok(None);
    };
    let identity: Identity =
        toml::from_str(&settings).context(format!("`{}`", config.display()))?;
    Ok(identity.name.get_ref().as_str().map(str::to_owned))
}

/// The values of an agent's configuration that may change, with their positions in its text.
#[derive(Deserialize)]
struct Identity {
    node_id: Spanned<Value>,
    name: Spanned<Value>,
    controllers: Spanned<Value>,
}

/// Replaces the values that name the host, and in a new cluster its controllers. The operator's other
/// lines and comments stay.
fn with_identity(
    config: &str,
    answer: &JoinResponse,
    is_new_cluster: bool,
) -> Result<String, toml::de::Error> {
    let mut text = config.trim_start_matches('\u{feff}').to_owned();
    let old: Identity = toml::from_str(&text)?;
    let mut changes = vec![
        (old.node_id.span(), Value::from(&*answer.node_id)),
        (old.name.span(), Value::from(&*answer.name)),
    ];
    if is_new_cluster {
        changes.push((
            old.controllers.span(),
            Value::from(answer.controllers.clone()),
        ));
    }
    // A change shifts the text after it, so the last one is made first.
    changes.sort_by_key(|(span, _)| std::cmp::Reverse(span.start));
    for (span, value) in changes {
        text.replace_range(span, &value.to_string());
    }
    Ok(text)
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn only_the_identity_changes() {
        let answer = JoinResponse {
            node_id: "n-2".into(),
            name: "new".into(),
            controllers: vec!["c9:7101".into()],
            ..JoinResponse::default()
        };
        let config = |name, id, controllers| {
            format!(
                "# Rack 7\r\n  name={name}\r\ncontrollers = {controllers}\r\nnode_id = {id}\r\n[labels]\r\nname = 'kept'"
            )
        };
        let old_list = "[\r\n  '[::1]:7101',\r\n]";
        let before = format!("\u{feff}{}", config("'old'", "'n-1'", old_list));
        for (is_new_cluster, list) in [(false, old_list), (true, "[\"c9:7101\"]")] {
            let after = with_identity(&before, &answer, is_new_cluster).expect("valid");
            assert_eq!(after, config("\"new\"", "\"n-2\"", list));
        }
    }
}
