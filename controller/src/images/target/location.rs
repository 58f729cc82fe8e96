//! The address of a target, as the operator types it.

use std::fmt;
use std::path::{Component, Path, PathBuf};

use crate::config::Config;

/// Where a target is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    Directory(PathBuf),
    Bucket { name: String, prefix: String },
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::Bucket { name, prefix } if prefix.is_empty() => write!(f, "s3://{name}"),
            Self::Bucket { name, prefix } => write!(f, "s3://{name}/{prefix}"),
        }
    }
}

/// Resolves the symbolic links in the part of a path that exists.
fn resolved(path: &Path) -> PathBuf {
    let existing = path.ancestors().find_map(|start| {
        Some(
            start
                .canonicalize()
                .ok()?
                .join(path.strip_prefix(start).ok()?),
        )
    });
    existing.unwrap_or_else(|| path.to_owned())
}

impl Location {
    /// Parses an absolute path or `s3://BUCKET[/PREFIX]`. The error is a message for the user.
    pub fn parse(text: &str) -> Result<Self, String> {
        let rule = || {
            format!("`{text}` is neither an absolute path without `..` nor s3://BUCKET[/PREFIX]")
        };
        let Some(rest) = text.strip_prefix("s3://") else {
            let path = Path::new(text);
            let is_plain =
                path.is_absolute() && path.components().all(|part| part != Component::ParentDir);
            return is_plain
                .then(|| Self::Directory(path.components().collect()))
                .ok_or_else(rule);
        };
        let rest = rest.trim_end_matches('/');
        let is_plain = |part: &str| {
            let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
            !part.trim_matches('.').is_empty() && part.chars().all(is_allowed)
        };
        if !rest.split('/').all(is_plain) {
            return Err(rule());
        }
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        Ok(Self::Bucket {
            name: name.to_owned(),
            prefix: prefix.to_owned(),
        })
    }

    /// Refuses the controller's own stores, which would be lost together with what they back up.
    pub fn check_apart(&self, endpoint: Option<&str>, config: &Config) -> Result<(), String> {
        let is_own = match self {
            Self::Directory(path) => [&config.image_dir, &config.data_dir]
                .iter()
                .any(|own| resolved(path).starts_with(resolved(own))),
            Self::Bucket { name, .. } => config.image_bucket.as_ref().is_some_and(|own| {
                own.name == *name && Some(own.endpoint.trim_end_matches('/')) == endpoint
            }),
        };
        match is_own {
            true => Err(format!(
                "`{self}` holds the cluster's own files; choose another place"
            )),
            false => Ok(()),
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_target_is_a_plain_path_or_a_bucket() {
        for (typed, stored) in [
            ("/srv/backup/", "/srv/backup"),
            ("/srv//my backup", "/srv/my backup"),
            ("s3://safe/", "s3://safe"),
            ("s3://safe/cloud/a.b", "s3://safe/cloud/a.b"),
        ] {
            assert_eq!(Location::parse(typed).expect(typed).to_string(), stored);
        }
        for typed in [
            "",
            "backup",
            "/srv/../etc",
            "s3://",
            "s3://safe/../x",
            "s3://a?b",
            "https://x",
        ] {
            let error = Location::parse(typed).expect_err(typed);
            assert!(error.contains("neither an absolute path"), "{error}");
        }
    }
}
