//! The guest files from `deploy/images`, embedded by `build.rs`.

use super::tree;
use anyhow::{Context, Result};
use std::fs;
use std::path::Path;

/// Path below `deploy/images`, mode and content.
const FILES: &[(&str, u32, &[u8])] = include!(concat!(env!("OUT_DIR"), "/sources.rs"));

/// Writes all embedded files below `into`.
pub fn extract(into: &Path) -> Result<()> {
    for (relative, mode, content) in FILES {
        let path = into.join(relative);
        tree::directory(path.parent().unwrap_or(into))?;
        fs::write(&path, content).with_context(|| format!("write `{}`", path.display()))?;
        tree::set_mode(&path, *mode)?;
    }
    Ok(())
}
