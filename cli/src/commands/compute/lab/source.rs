//! Reads a lab's files. Of a Kathará folder it takes only what a device gets, and not the slides and
//! pictures that usually lie beside that.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use nube_client::error::{Context, Error, Result};
use nube_proto::v1::{LabFile, LabSpec};
use nube_types::limits::{LAB_FILES_MAX, LAB_SOURCE_BYTES_MAX};

use crate::files;

const CONF: &str = "lab.conf";
const MODE_EXECUTABLE: u32 = 0o100;
/// This limit ends the recursion through a link that leads to one of its own parent folders.
const DEPTH_MAX: usize = 32;

pub fn read(path: &Path) -> Result<LabSpec> {
    let shown = format!("`{}`", path.display());
    if !path.is_dir() && !path.ends_with(CONF) {
        let name = name_of(path);
        let file = LabFile {
            path: name.clone(),
            content: files::read_argument(path)?.into(),
            executable: false,
        };
        return Ok(LabSpec {
            source_name: name,
            files: vec![file],
            ..Default::default()
        });
    }

    let absolute = std::path::absolute(path).context(&shown)?;
    let top = absolute
        .parent()
        .filter(|_| !path.is_dir())
        .unwrap_or(&absolute);
    let top = top.canonicalize().context(&shown)?;
    if !top.join(CONF).exists() {
        return Err(Error::usage(format!("{shown} has no {CONF}"))
            .hint("name a Kathará folder, or a lab file"));
    }
    let conf = files::read_text(&top.join(CONF))?;
    let devices =
        nube_types::text::content_lines(&conf).filter_map(|(_, line)| line.split_once('['));
    let devices = Vec::from_iter(devices.map(|(name, _)| name.trim()).chain(["shared"]));

    let mut folder = Folder {
        top: top.clone(),
        files: Vec::new(),
        bytes: 0,
    };
    for name in entries(&top)? {
        let text = name.to_string_lossy();
        let is_of_kathara = [CONF, "lab.ext", "lab.dep"].contains(&&*text)
            || text.ends_with(".startup")
            || text.ends_with(".shutdown");
        if is_of_kathara || devices.contains(&&*text) {
            folder.add(&name)?;
        }
    }
    Ok(LabSpec {
        source_name: name_of(&top),
        files: folder.files,
        ..Default::default()
    })
}

fn name_of(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into_owned()
}

fn entries(folder: &Path) -> Result<Vec<PathBuf>> {
    let listed = fs::read_dir(folder).and_then(|entries| {
        entries
            .map(|entry| Ok(entry?.file_name().into()))
            .collect::<std::io::Result<Vec<PathBuf>>>()
    });
    let mut names = listed.context(format!("`{}`", folder.display()))?;
    names.sort();
    Ok(names)
}

struct Folder {
    /// The canonical path of the lab's folder. No link may lead out of it.
    top: PathBuf,
    files: Vec<LabFile>,
    /// The total size of `files`.
    bytes: usize,
}

impl Folder {
    /// Adds a file, or a folder with all in it.
    fn add(&mut self, relative: &Path) -> Result<()> {
        let shown = format!("`{}`", relative.display());
        let path = self.top.join(relative).canonicalize().context(&shown)?;
        if !path.starts_with(&self.top) || relative.components().count() > DEPTH_MAX {
            return Err(Error::usage(format!(
                "{shown} is a link that leads out of the lab's folder, or in a circle"
            ))
            .hint("put the file itself there"));
        }
        let metadata = path.metadata().context(&shown)?;
        if metadata.is_dir() {
            return entries(&path)?
                .iter()
                .try_for_each(|name| self.add(&relative.join(name)));
        }
        let Some(name) = relative.to_str().filter(|_| metadata.is_file()) else {
            return Err(Error::usage(format!(
                "{shown} is no regular file, or its name is not UTF-8"
            ))
            .hint("remove or rename it"));
        };

        self.bytes = self
            .bytes
            .saturating_add(usize::try_from(metadata.len()).unwrap_or(usize::MAX));
        if self.files.len() == LAB_FILES_MAX || self.bytes > LAB_SOURCE_BYTES_MAX {
            let text = format!(
                "with {shown}, the lab has more than {LAB_FILES_MAX} files or {} MiB",
                LAB_SOURCE_BYTES_MAX >> 20
            );
            return Err(Error::usage(text).hint("put large files into an image"));
        }
        self.files.push(LabFile {
            path: name.to_owned(),
            content: files::read_argument(&path)?.into(),
            executable: metadata.permissions().mode() & MODE_EXECUTABLE != 0,
        });
        Ok(())
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_folder_gives_what_its_devices_get_and_no_link_leads_out() {
        let scratch = tempfile::tempdir().expect("a folder");
        let top = scratch.path().join("rip");
        for path in [
            "lab.conf",
            "r1.startup",
            "r1/etc/frr/frr.conf",
            "slides.pdf",
            "images/map.png",
            "../secret",
        ] {
            let path = top.join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("a folder");
            fs::write(path, "r1[0]=A\n").expect("a file");
        }
        for named in [top.clone(), top.join(CONF)] {
            let spec = read(&named).expect("a lab");
            let paths = Vec::from_iter(spec.files.iter().map(|file| file.path.as_str()));
            assert_eq!(paths, ["lab.conf", "r1/etc/frr/frr.conf", "r1.startup"]);
            assert_eq!(spec.source_name, "rip");
        }

        for (link, target) in [("r1/key", "../../secret"), ("r1/again", ".")] {
            std::os::unix::fs::symlink(target, top.join(link)).expect("a link");
            let error = read(&top).expect_err("a refusal").render();
            assert!(
                error.contains(link) && error.contains("leads out"),
                "{error}"
            );
            fs::remove_file(top.join(link)).expect("the link");
        }
    }
}
