//! Turns an uploaded file, or the contents of a ZIP file, into the tar archive of a handout.

use std::collections::BTreeSet;
use std::io::{self, Cursor, Read};
use std::path::Path;

use nube_client::class::too_large_to_hand_out;
use nube_client::error::{Context, Error, Result};
use nube_types::limits::HANDOUT_BYTES_MAX;
use tar::{Builder, EntryType, Header};

/// macOS adds this folder to its ZIP files.
const RESOURCE_FORKS: &str = "__MACOSX";

struct Archive {
    builder: Builder<Vec<u8>>,
    /// Every entry gets this time.
    modified_ms: u64,
}

impl Archive {
    /// Adds a file, or a folder if there is no data.
    fn add(&mut self, path: &Path, data: Option<&[u8]>, is_program: bool) -> Result<()> {
        let mut header = Header::new_gnu();
        header.set_entry_type(data.map_or(EntryType::Directory, |_| EntryType::Regular));
        header.set_mode(if is_program || data.is_none() {
            0o755
        } else {
            0o644
        });
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(self.modified_ms / 1000);
        let data = data.unwrap_or_default();
        header.set_size(data.len() as u64);
        self.builder
            .append_data(&mut header, path, data)
            .context(format!("`{}`", path.display()))?;
        match self.builder.get_ref().len() as u64 > HANDOUT_BYTES_MAX {
            true => Err(too_large_to_hand_out()),
            false => Ok(()),
        }
    }

    /// Adds the contents of a ZIP file, and returns the name of their top entry. Several entries go
    /// into `folder`, because the API knows a handout by one name, and uses that name to warn
    /// before it overwrites the students' answers.
    fn add_zip(&mut self, file: &[u8], folder: &str) -> Result<String> {
        let damaged = |error: &dyn std::fmt::Display| {
            Error::usage(format!("The ZIP file cannot be read: {error}."))
        };
        let mut zip = zip::ZipArchive::new(Cursor::new(file)).map_err(|error| damaged(&error))?;
        let mut paths = Vec::new();
        for index in 0..zip.len() {
            let entry = zip.by_index(index).map_err(|error| damaged(&error))?;
            let path = entry.enclosed_name().filter(|_| !entry.is_symlink());
            let path =
                path.ok_or_else(|| damaged(&"it has a link, or a path that leads outside"))?;
            if path.iter().next().is_some_and(|top| top != RESOURCE_FORKS) {
                paths.push((index, path));
            }
        }
        let tops = BTreeSet::from_iter(paths.iter().filter_map(|(_, path)| path.iter().next()));
        let (name, parent) = match Vec::from_iter(tops).as_slice() {
            [] => return Err(Error::usage("The ZIP file is empty.")),
            [only] => (only.to_string_lossy().into_owned(), Path::new("")),
            _ => {
                self.add(Path::new(folder), None, false)?;
                (folder.to_owned(), Path::new(folder))
            }
        };
        for (index, path) in paths {
            let entry = zip.by_index(index).map_err(|error| damaged(&error))?;
            let path = parent.join(path);
            if entry.is_dir() {
                self.add(&path, None, false)?;
                continue;
            }
            let is_program = entry.unix_mode().is_some_and(|mode| mode & 0o100 != 0);
            let mut data = Vec::new();
            let read: io::Result<_> = entry.take(HANDOUT_BYTES_MAX + 1).read_to_end(&mut data);
            read.map_err(|error| damaged(&error))?;
            self.add(&path, Some(&data), is_program)?;
        }
        Ok(name)
    }
}

/// Returns the handout's name and its archive.
pub fn archive(
    file_name: &str,
    file: &[u8],
    modified_ms: u64,
    unpacks_zip: bool,
) -> Result<(String, Vec<u8>)> {
    let mut archive = Archive {
        builder: Builder::new(Vec::new()),
        modified_ms,
    };
    let mut name = file_name.replace('/', "_");
    let zip_name = name
        .rsplit_once('.')
        .filter(|(_, extension)| extension.eq_ignore_ascii_case("zip"));
    if let Some((stem, _)) = zip_name.filter(|_| unpacks_zip) {
        let is_only_dots = stem.trim_matches('.').is_empty();
        name = archive.add_zip(file, if is_only_dots { "files" } else { stem })?;
    } else {
        archive.add(Path::new(&name), Some(file), file.starts_with(b"#!"))?;
    }
    Ok((name, archive.builder.into_inner().context("pack")?))
}

#[cfg(test)]
mod test {
    use std::io::Write;

    use super::*;

    fn zip(files: &[(&str, &[u8])]) -> Vec<u8> {
        let mut writer = zip::ZipWriter::new(Cursor::new(Vec::new()));
        for (name, data) in files {
            writer
                .start_file(*name, zip::write::SimpleFileOptions::default())
                .expect("a file");
            writer.write_all(data).expect("written");
        }
        writer.finish().expect("finished").into_inner()
    }

    fn unpacked(file_name: &str, file: &[u8], unpacks_zip: bool) -> (String, Vec<String>) {
        let (name, bytes) = archive(file_name, file, 0, unpacks_zip).expect("packed");
        let mut tar = tar::Archive::new(&bytes[..]);
        let entries = tar.entries().expect("entries");
        let paths = entries.map(|entry| {
            entry
                .expect("an entry")
                .path()
                .expect("a path")
                .display()
                .to_string()
        });
        (name, paths.collect())
    }

    #[test]
    fn a_zip_file_becomes_its_contents_unless_that_is_declined() {
        let file = zip(&[("ex1/a.c", b"int"), ("__MACOSX/ex1/._a.c", b"")]);
        assert_eq!(
            unpacked("Ex.ZIP", &file, true),
            ("ex1".to_owned(), vec!["ex1/a.c".to_owned()])
        );
        assert_eq!(
            unpacked("Ex.ZIP", &file, false),
            ("Ex.ZIP".to_owned(), vec!["Ex.ZIP".to_owned()])
        );
    }

    #[test]
    fn an_archive_has_the_time_of_its_file_and_not_of_the_upload() {
        let (_, bytes) = archive("notes.txt", b"text", 7_000, true).expect("packed");
        let mut tar = tar::Archive::new(&bytes[..]);
        let mut entries = tar.entries().expect("entries");
        let entry = entries.next().expect("an entry").expect("it is intact");
        assert_eq!(entry.header().mtime().expect("a time"), 7);
    }

    #[test]
    fn several_top_entries_go_into_one_folder() {
        let file = zip(&[("main.c", b"int"), ("Makefile", b"")]);
        for (file_name, folder) in [("week1.zip", "week1"), ("...zip", "files")] {
            let paths = ["", "/main.c", "/Makefile"].map(|path| format!("{folder}{path}"));
            assert_eq!(
                unpacked(file_name, &file, true),
                (folder.to_owned(), paths.into())
            );
        }
    }

    #[test]
    fn a_zip_file_that_is_unsafe_or_unpacks_too_large_is_refused() {
        let zeros = vec![0; HANDOUT_BYTES_MAX as usize + 1];
        for (file, cause) in [
            (zip(&[("../../etc/passwd", b"")]), "leads outside"),
            (zip(&[("zeros", &zeros)]), "at most 64 MiB"),
            (zip(&[]), "empty"),
            (b"text".to_vec(), "cannot be read"),
        ] {
            let error = archive("a.zip", &file, 0, true).expect_err(cause).render();
            assert!(error.contains(cause), "{error}");
        }
    }
}
