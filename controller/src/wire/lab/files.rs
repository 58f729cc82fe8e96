//! Turns the files of a request into a lab's folder. A single ZIP archive stands for its content.

use std::collections::BTreeMap;
use std::io::{Cursor, Read};

use nube_proto::v1::LabFile;
use nube_types::limits::{LAB_FILES_MAX, LAB_SOURCE_BYTES_MAX};

use super::{File, Place, kathara};

/// Files by their relative paths.
pub(super) type Folder = BTreeMap<String, File>;

const ZIP_MAGIC: &[u8] = b"PK\x03\x04";
const PATH_BYTES_MAX: usize = 1024;
const MODE_EXECUTABLE: u32 = 0o100;

pub(super) fn folder(files: &[LabFile]) -> Result<Folder, String> {
    let unpacked;
    let files = match files {
        [archive] if archive.content.starts_with(ZIP_MAGIC) => {
            unpacked = unzip(archive)?;
            &unpacked
        }
        _ => files,
    };
    check_size(
        files.len(),
        files.iter().map(|file| file.content.len()).sum(),
    )?;

    let mut folder = Folder::new();
    for file in files {
        let path =
            relative_path(&file.path).map_err(|problem| Place::of(&file.path).has(problem))?;
        folder.insert(
            path,
            File {
                content: file.content.to_vec(),
                is_executable: file.executable,
            },
        );
    }
    within_lab(folder)
}

fn check_size(files: usize, bytes: usize) -> Result<(), String> {
    match files <= LAB_FILES_MAX && bytes <= LAB_SOURCE_BYTES_MAX {
        true => Ok(()),
        false => Err(format!(
            "a lab has at most {LAB_FILES_MAX} files of {} MiB in all; put large files into an image",
            LAB_SOURCE_BYTES_MAX >> 20
        )),
    }
}

/// Returns the path without empty parts and `.`.
pub(super) fn relative_path(path: &str) -> Result<String, String> {
    let parts = Vec::from_iter(path.split('/').filter(|part| !["", "."].contains(part)));
    if path.starts_with('/') || parts.contains(&"..") {
        return Err(
            "the path leads out of its folder; write it without `..` and without a leading `/`"
                .to_owned(),
        );
    }
    if parts.is_empty() || path.len() > PATH_BYTES_MAX || path.contains(char::is_control) {
        return Err(format!(
            "a path names a file, in at most {PATH_BYTES_MAX} bytes and without control characters"
        ));
    }
    Ok(parts.join("/"))
}

/// Makes all paths relative to the folder of the topmost `lab.conf`, because an archive usually wraps
/// the lab in a folder. Files outside that folder are dropped.
fn within_lab(folder: Folder) -> Result<Folder, String> {
    let tops = folder
        .keys()
        .filter_map(|path| path.strip_suffix(kathara::CONF));
    let mut tops = Vec::from_iter(
        tops.filter(|top| top.is_empty() || top.ends_with('/'))
            .map(str::to_owned),
    );
    tops.sort_by_key(String::len);
    let Some(top) = tops.first() else {
        return Ok(folder);
    };
    if let Some(other) = tops.iter().find(|other| !other.starts_with(top)) {
        return Err(Place::of(other).has("this is a second lab; give one at a time"));
    }
    let inside = folder
        .into_iter()
        .filter_map(|(path, file)| Some((path.strip_prefix(top)?.to_owned(), file)));
    Ok(inside.collect())
}

fn unzip(archive: &LabFile) -> Result<Vec<LabFile>, String> {
    let damaged = |error: &dyn std::fmt::Display| {
        Place::of(&archive.path).has(format!(
            "the archive cannot be read ({error}); pack it again"
        ))
    };
    let mut zip =
        zip::ZipArchive::new(Cursor::new(&archive.content)).map_err(|error| damaged(&error))?;
    check_size(zip.len(), archive.content.len())?;

    let mut files = Vec::new();
    let mut bytes = 0;
    for index in 0..zip.len() {
        let entry = zip.by_index(index).map_err(|error| damaged(&error))?;
        // Some tools on Windows separate the parts of a path with backslashes.
        let path = entry
            .name()
            .map_err(|error| damaged(&error))?
            .replace('\\', "/");
        if entry.is_symlink() {
            return Err(Place::of(&path).has("it is a link; pack the file itself"));
        }
        if path.ends_with('/') || path.starts_with("__MACOSX/") {
            continue;
        }
        let executable = entry
            .unix_mode()
            .is_some_and(|mode| mode & MODE_EXECUTABLE != 0);
        let mut content = Vec::new();
        let read = entry
            .take(LAB_SOURCE_BYTES_MAX as u64 + 1)
            .read_to_end(&mut content);
        bytes += read.map_err(|error| damaged(&error))?;
        check_size(files.len(), bytes)?;
        files.push(LabFile {
            path,
            content: content.into(),
            executable,
        });
    }
    Ok(files)
}
