//! The tree: every file that git tracks or would track. Reads only.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// A file that is text.
#[derive(Debug, Clone)]
pub struct TextFile {
    /// Path from the root, with `/`.
    pub path: String,
    pub text: String,
}

/// Above this a file is data, not something people read.
const FILE_BYTES_MAX: u64 = 2 * 1024 * 1024;

/// The root of the workspace.
pub fn root() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.ancestors().nth(2).unwrap_or(here).to_owned()
}

/// Without git, or outside a clone, these are all files but for build output.
fn paths(root: &Path) -> Result<Vec<String>> {
    if !root.join(".git").exists() {
        return paths_below(root, "");
    }
    let mut git = Command::new("git");
    git.args(["ls-files", "-co", "--exclude-standard", "-z"]);
    let output = match git.current_dir(root).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => return paths_below(root, ""),
        output => output.context("git ls-files does not start")?,
    };
    ensure!(
        output.status.success(),
        "git ls-files failed in {}",
        root.display()
    );
    let listing = String::from_utf8(output.stdout).context("a file name is not UTF-8")?;
    Ok(listing.split_terminator('\0').map(str::to_owned).collect())
}

/// `folder` is empty, or relative to `root` and ends with `/`.
fn paths_below(root: &Path, folder: &str) -> Result<Vec<String>> {
    let mut paths = Vec::new();
    for entry in std::fs::read_dir(root.join(folder))? {
        let entry = entry?;
        let name = entry.file_name();
        let path = format!("{folder}{}", name.to_string_lossy());
        if !entry.file_type()?.is_dir() {
            paths.push(path);
        } else if name != ".git" && name != "target" {
            paths.extend(paths_below(root, &format!("{path}/"))?);
        }
    }
    Ok(paths)
}

/// Every text file that is tracked, or new and not ignored. A file that is
/// listed and already gone is passed over: somebody is just moving it.
pub fn text_files() -> Result<Vec<TextFile>> {
    let root = root();
    let mut files = Vec::new();
    for path in &paths(&root)? {
        let full = root.join(path);
        let Ok(metadata) = std::fs::symlink_metadata(&full) else {
            continue;
        };
        if !metadata.is_file() || metadata.len() > FILE_BYTES_MAX {
            continue;
        }
        // A picture has no text, but pages link to it.
        let bytes = match path.ends_with(".png") {
            true => Vec::new(),
            false => std::fs::read(&full).with_context(|| format!("reading {path}"))?,
        };
        if let Ok(text) = String::from_utf8(bytes) {
            files.push(TextFile {
                path: path.to_owned(),
                text,
            });
        }
    }
    ensure!(!files.is_empty(), "no file in {}", root.display());
    Ok(files)
}

/// The Rust files among the text files.
pub fn rust_files() -> Result<Vec<TextFile>> {
    let mut files = text_files()?;
    files.retain(|file| file.path.ends_with(".rs"));
    Ok(files)
}
