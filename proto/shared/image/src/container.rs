//! A set of named files: a folder, a tar archive or a zip archive.
//!
//! Names come from untrusted descriptors. In an archive they are only compared. In a folder
//! they cannot leave it.

pub mod tar;
mod zip;

use std::fmt;
use std::path::{Component, Path, PathBuf};

use crate::error::{Context, Error, Result};
use crate::part::Part;
use crate::workspace::Workspace;

/// A split VMDK of 2 TiB has about a thousand files.
const FILES_MAX: usize = 10_000;

pub enum Container {
    Folder(PathBuf),
    Tar(tar::Files),
    Zip(zip::Files),
}

impl Container {
    pub fn folder(path: &Path) -> Self {
        Self::Folder(path.to_owned())
    }

    pub fn zip(file: Part) -> Result<Self> {
        zip::Files::open(file).map(Self::Zip)
    }

    /// The folder of a descriptor that the user named, and its name in it.
    pub fn beside(descriptor: &Part, work: &Workspace<'_>) -> Result<(Self, String)> {
        let cache = work.scratch.path().parent().unwrap_or(work.scratch.path());
        let Some(path) = descriptor.path().filter(|path| !path.starts_with(cache)) else {
            let text = format!("{descriptor} is a descriptor; its disk is in other files");
            let hint = "put it into one folder with those files, uncompressed, and import that";
            return Err(Error::failed(text).hint(hint));
        };
        // The user chose this link, so it is followed.
        let path = match path.is_symlink() {
            true => std::fs::canonicalize(path).context(descriptor)?,
            false => path.to_owned(),
        };
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let folder = path.parent().filter(|folder| folder != &Path::new(""));
        let folder = Self::folder(folder.unwrap_or(Path::new(".")));
        Ok((folder, name.into_owned()))
    }

    /// Returns the sorted names of the regular, visible files. A folder's subfolders are skipped.
    pub fn names(&self) -> Result<Vec<String>> {
        let mut names = match self {
            Self::Folder(path) => {
                let mut names = Vec::new();
                // One more than the limit is read, so that an excess is noticed below.
                for entry in std::fs::read_dir(path).context(self)?.take(FILES_MAX + 1) {
                    let entry = entry.context(self)?;
                    if entry.file_type().context(self)?.is_file() {
                        names.push(entry.file_name().to_string_lossy().into_owned());
                    }
                }
                names
            }
            Self::Tar(files) => files.names()?,
            Self::Zip(files) => files.names(),
        };
        if names.len() > FILES_MAX {
            return Err(too_many(self));
        }
        // macOS adds `._NAME` and `__MACOSX/`.
        names.retain(|name| {
            let mut parts = name.split('/');
            !parts.any(|part| part.starts_with('.') || part == "__MACOSX")
        });
        names.sort();
        Ok(names)
    }

    pub fn has(&self, name: &str) -> bool {
        match self {
            Self::Folder(path) => inside(path, name).is_some_and(|path| path.is_file()),
            Self::Tar(files) => files.has(name),
            Self::Zip(files) => files.has(name),
        }
    }

    /// The first bytes of a file, without unpacking all of it.
    pub fn head(&self, work: &Workspace<'_>, name: &str, len: usize) -> Result<Vec<u8>> {
        match self {
            Self::Folder(path) => Part::open(&path.join(name))?.read(0, len),
            Self::Tar(_) => self.file(work, name)?.read(0, len),
            Self::Zip(files) => files.head(name, len),
        }
    }

    /// A regular file; symbolic links are refused.
    pub fn file(&self, work: &Workspace<'_>, name: &str) -> Result<Part> {
        let is_link = match self {
            Self::Folder(path) => path.join(name).is_symlink(),
            Self::Tar(files) => files.is_link(name),
            Self::Zip(_) => false,
        };
        let file = match is_link {
            true => None,
            false => self.linked(work, name)?,
        };
        file.ok_or_else(|| {
            Error::failed(format!("{self} has no regular file `{name}`"))
                .hint("keep all files of the export together, and replace links with copies")
        })
    }

    /// A file, or the target of a link. Only for content that is then verified by digest.
    pub fn linked(&self, work: &Workspace<'_>, name: &str) -> Result<Option<Part>> {
        if !self.has(name) {
            return Ok(None);
        }
        let display_name = format!("`{name}` in {self}");
        match self {
            Self::Folder(path) => {
                let file = Part::open(&path.join(name))?;
                work.add_folder_input(&file);
                Ok(Some(file))
            }
            Self::Tar(files) => files.open(work, name, &display_name),
            Self::Zip(files) => files.extract(work, name, &display_name).map(Some),
        }
    }
}

/// Returns the path of `name` in the folder, or `None` if the name is absolute or has `..`.
fn inside(folder: &Path, name: &str) -> Option<PathBuf> {
    let mut parts = Path::new(name).components();
    let is_below = parts.all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
    is_below.then(|| folder.join(name))
}

fn too_many(container: impl fmt::Display) -> Error {
    Error::failed(format!(
        "{container} has too many members: more than {FILES_MAX}"
    ))
    .hint("unpack it, and import the disk or its descriptor")
}

impl fmt::Display for Container {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Folder(path) => write!(f, "`{}`", path.display()),
            Self::Tar(files) => files.archive.fmt(f),
            Self::Zip(files) => files.archive.fmt(f),
        }
    }
}
