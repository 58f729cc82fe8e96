//! The user's `config.toml`: named contexts, and the one in use.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::Write;
use std::path::{Path, PathBuf};

use nube_client::error::{Context, Error, Result};
use serde::{Deserialize, Serialize};

use super::Profile;
use super::profile::refuse_readable_by_others;
use crate::files;

/// The built-in context: `client.toml` in the cluster's directory.
pub const LOCAL: &str = "local";

const CONTEXTS_MAX: usize = 256;
const HEAD: &str = "# Contexts of cloudctl. `cloudctl context add|use|remove` rewrite this \
                    file;\n# comments are not kept.\n\n";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Contexts {
    /// Used when neither flag nor environment names another. None: `local`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    #[serde(default)]
    pub contexts: BTreeMap<String, Profile>,
}

impl Contexts {
    /// Where the file is: $XDG_CONFIG_HOME/nube, or ~/.config/nube.
    pub fn path(env: &impl Fn(&str) -> Option<OsString>) -> Result<PathBuf> {
        let config = env("XDG_CONFIG_HOME")
            .map(PathBuf::from)
            .filter(|path| path.is_absolute());
        let home = || {
            let home = env("HOME").filter(|home| !home.is_empty());
            home.map(|home| PathBuf::from(home).join(".config"))
        };
        config
            .or_else(home)
            .map(|base| base.join("nube/config.toml"))
            .ok_or_else(|| Error::usage("neither XDG_CONFIG_HOME nor HOME is set: give --config"))
    }

    /// A missing file is treated as empty.
    pub fn read(path: &Path) -> Result<Self> {
        let name = format!("`{}`", path.display());
        let Some(text) = crate::files::read_text_if_there(path)? else {
            return Ok(Self::default());
        };
        let read: Self = toml::from_str(&text).context(&name)?;
        if read.contexts.len() > CONTEXTS_MAX {
            let text = format!("{name}: `contexts`: {CONTEXTS_MAX} at most");
            return Err(Error::failed(text));
        }
        for context in read.contexts.keys() {
            check_name(context).map_err(|rule| {
                Error::failed(format!("{name}: `contexts`: `{context}`: {rule}"))
            })?;
        }
        if read
            .contexts
            .values()
            .any(|profile| profile.token.is_some())
        {
            refuse_readable_by_others(path)?;
        }
        Ok(read)
    }

    /// Writes the file atomically, with mode 0600.
    pub fn write(&self, path: &Path) -> Result<()> {
        let name = format!("`{}`", path.display());
        let dir = path.parent().unwrap_or(Path::new("/"));
        files::private_dir(dir)?;
        let text = toml::to_string(self).context(&name)?;
        let temporary = dir.join(format!(".config.toml.{}", std::process::id()));
        let mut file = files::create_private(&temporary)?;
        let written = file
            .write_all(format!("{HEAD}{text}").as_bytes())
            .and_then(|()| file.sync_all())
            .and_then(|()| std::fs::rename(&temporary, path));
        if written.is_err() {
            // Best-effort cleanup; the write error is the one to report.
            let _ = std::fs::remove_file(&temporary);
        }
        written.context(&name)
    }

    /// All names, `local` first.
    pub fn names(&self) -> Vec<&str> {
        let named = self.contexts.keys().map(String::as_str);
        std::iter::once(LOCAL).chain(named).collect()
    }
}

/// Context names follow the same rule as resource names.
pub fn check_name(name: &str) -> Result<(), &'static str> {
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let has_valid_ends = !name.starts_with('-') && !name.ends_with('-');
    match name {
        LOCAL => Err("this name stands for the client.toml in --dir"),
        _ if (1..=63).contains(&name.len()) && name.chars().all(plain) && has_valid_ends => Ok(()),
        _ => Err("1 to 63 of a-z, 0-9 and '-', neither first nor last"),
    }
}
