//! Reads the key of an S3 service from a private file, or from the variables of AWS's tools.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::{Context, ensure};
use serde::Deserialize;

/// Does not implement `Debug`, so it cannot be logged.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Credentials {
    pub access_key_id: String,
    pub secret_access_key: String,
}

impl Credentials {
    pub fn load(file: Option<&Path>) -> anyhow::Result<Self> {
        let Some(file) = file else {
            let from_environment = |name| {
                std::env::var(name).with_context(|| {
                    format!(
                        "no file with the bucket's `credentials` is named, and {name} is not set"
                    )
                })
            };
            return Ok(Self {
                access_key_id: from_environment("AWS_ACCESS_KEY_ID")?,
                secret_access_key: from_environment("AWS_SECRET_ACCESS_KEY")?,
            });
        };
        let name = file.display();
        let text = std::fs::read(file).and_then(|bytes| Ok(nube_types::text::decode(&bytes)?));
        let text = text.with_context(|| format!("reading {name}"))?;
        let mode = std::fs::metadata(file)?.mode();
        ensure!(
            mode & 0o077 == 0,
            "{name}: others may read it; chmod 600 it"
        );
        // The parser's own error would show the line with the secret.
        toml::from_str(&text).ok().with_context(|| {
            format!("{name}: `access_key_id = \"…\"` and `secret_access_key = \"…\"` are needed")
        })
    }
}
