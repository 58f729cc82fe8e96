//! Application images in an OCI layout, built with `umoci` over one shared base layer.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use nube_harness::run;
use tar::{Builder, EntryType, Header};

const BASE: &str = "base";

/// A directory or file in an image's own layer.
pub enum Entry<'a> {
    /// Path, and the user that owns it.
    Directory(&'a str, u64),
    /// Path and content. It is executable.
    File(&'a str, &'a str),
}

pub struct Layout {
    directory: PathBuf,
}

impl Layout {
    /// Creates a layout whose images start with the root file system in the archive `base`.
    pub fn create(directory: PathBuf, base: &Path) -> anyhow::Result<Self> {
        run(umoci(&["init", "--layout"]).arg(&directory))?.ok()?;
        let layout = Self { directory };
        let image = layout.image(BASE);
        run(&mut umoci(&["new", "--image", &image]))?.ok()?;
        run(umoci(&["raw", "add-layer", "--image", &image]).arg(base))?.ok()?;
        Ok(layout)
    }

    /// Adds an image with one more layer. `config` holds options of `umoci config`. Returns the
    /// image's name for `skopeo`.
    pub fn add(&self, tag: &str, entries: &[Entry<'_>], config: &[&str]) -> anyhow::Result<String> {
        let file = self.directory.with_extension("layer.tar");
        let mut layer = Builder::new(File::create(&file)?);
        for entry in entries {
            let (kind, path, owner, text) = match *entry {
                Entry::Directory(path, owner) => (EntryType::Directory, path, owner, ""),
                Entry::File(path, text) => (EntryType::Regular, path, 0, text),
            };
            let mut header = Header::new_gnu();
            header.set_entry_type(kind);
            header.set_size(text.len() as u64);
            header.set_mode(0o755);
            header.set_uid(owner);
            header.set_gid(owner);
            header.set_mtime(0);
            layer.append_data(&mut header, path, text.as_bytes())?;
        }
        layer.into_inner()?;
        let base = self.image(BASE);
        let image = self.image(tag);
        run(umoci(&["raw", "add-layer", "--image", &base, "--tag", tag]).arg(&file))?.ok()?;
        run(umoci(&["config", "--image", &image]).args(config))?.ok()?;
        Ok(format!("oci:{image}"))
    }

    fn image(&self, tag: &str) -> String {
        format!("{}:{tag}", self.directory.display())
    }
}

fn umoci(arguments: &[&str]) -> Command {
    let mut command = Command::new("umoci");
    command.args(arguments);
    command
}
