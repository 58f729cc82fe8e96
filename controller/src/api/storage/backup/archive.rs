//! Writes a ZIP archive as a stream. The names come from tenants, so each is made safe to unpack.

use std::collections::HashSet;
use std::io::{self, Write};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use nube_proto::v1::{BackupFile, BackupFileKind};
use zip::write::{SimpleFileOptions, StreamWriter};
use zip::{CompressionMethod, DateTime, ZipWriter};

/// The bytes that the archive has produced, and that were not sent yet.
#[derive(Clone, Default)]
struct Output(Arc<Mutex<Vec<u8>>>);

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Output {
    fn take(&self) -> Bytes {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner)).into()
    }
}

pub(super) struct Archive {
    writer: ZipWriter<StreamWriter<Output>>,
    output: Output,
    paths: HashSet<String>,
}

/// Returns a name that is one harmless part of a path on Linux, macOS and Windows.
pub fn safe_name(name: &str) -> String {
    let is_special = |letter: char| letter.is_control() || "/\\:<>\"|?*".contains(letter);
    let mut name = name.replace(is_special, "_");
    let stem = name.split('.').next().unwrap_or_default();
    if is_windows_device(stem) {
        let stem_end = stem.len();
        name.insert(stem_end, '_');
    }
    // Windows drops trailing dots and spaces, so `.. ` would lead upward there.
    if name.is_empty() || name.ends_with(['.', ' ']) {
        name.push('_');
    }
    name
}

/// Returns whether Windows takes a name for a device, whatever extension follows it.
fn is_windows_device(stem: &str) -> bool {
    let stem = stem.trim_end_matches(' ').to_ascii_uppercase();
    match stem.as_bytes() {
        [b'C', b'O', b'M', digit] | [b'L', b'P', b'T', digit] => digit.is_ascii_digit(),
        _ => ["CON", "PRN", "AUX", "NUL"].contains(&stem.as_str()),
    }
}

fn date(ms: u64) -> Option<DateTime> {
    let instant = jiff::Timestamp::from_millisecond(ms.try_into().ok()?).ok()?;
    let time = instant.to_zoned(jiff::tz::TimeZone::UTC);
    let [month, day, hour, minute, second] = [
        time.month(),
        time.day(),
        time.hour(),
        time.minute(),
        time.second(),
    ]
    .map(i8::cast_unsigned);
    DateTime::from_date_and_time(
        time.year().cast_unsigned(),
        month,
        day,
        hour,
        minute,
        second,
    )
    .ok()
}

impl Archive {
    pub(super) fn new() -> Self {
        let output = Output::default();
        Self {
            writer: ZipWriter::new_stream(output.clone()),
            output,
            paths: HashSet::new(),
        }
    }

    /// Begins a file or adds a folder, below `folder`. Returns its path, which has a suffix if it
    /// was taken.
    pub fn add(&mut self, folder: &[&str], entry: &BackupFile) -> io::Result<String> {
        let parts = folder.iter().copied().chain(entry.name.split('/'));
        let wanted = Vec::from_iter(parts.map(safe_name)).join("/");
        let path = match self.paths.contains(&wanted) {
            true => format!("{wanted}~{}", self.paths.len()),
            false => wanted,
        };
        self.paths.insert(path.clone());
        // Compression would cost a controller too much time.
        let options = SimpleFileOptions::default()
            .compression_method(CompressionMethod::Stored)
            .last_modified_time(date(entry.modified_at_ms).unwrap_or_default());
        // The user who unpacks the archive must be able to open every entry.
        let mode = entry.mode & 0o755;
        match entry.kind() {
            BackupFileKind::Folder => self
                .writer
                .add_directory(&path, options.unix_permissions(mode | 0o700))?,
            _ => self
                .writer
                .start_file(&path, options.unix_permissions(mode | 0o600))?,
        }
        Ok(path)
    }

    /// Adds data to the current file, and returns the archive's next bytes.
    pub fn write(&mut self, data: &[u8]) -> io::Result<Bytes> {
        self.writer.write_all(data)?;
        Ok(self.output.take())
    }

    /// Returns the archive's last bytes.
    pub fn finish(self) -> io::Result<Bytes> {
        self.writer.finish()?;
        Ok(self.output.take())
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_name_that_windows_refuses_is_changed() {
        for (name, expected) in [
            ("why?<*>|\".txt", "why______.txt"),
            ("aux.c", "aux_.c"),
            ("COM1", "COM1_"),
            ("Team Jr.", "Team Jr._"),
            ("console.log", "console.log"),
        ] {
            assert_eq!(safe_name(name), expected);
        }
    }

    #[test]
    fn no_name_leads_outside_the_folder_or_replaces_another() {
        let mut archive = Archive::new();
        let mut bytes = Vec::new();
        for name in [
            "../../.bashrc",
            "/etc/passwd",
            "..\\..\\run.bat",
            "a\nb",
            "a_b",
            ".. /x",
        ] {
            let entry = BackupFile {
                name: name.to_owned(),
                ..Default::default()
            };
            archive.add(&["work"], &entry).expect("added");
            bytes.extend(archive.write(name.as_bytes()).expect("written"));
        }
        bytes.extend(archive.finish().expect("finished"));
        let mut read = zip::ZipArchive::new(io::Cursor::new(bytes)).expect("an archive");
        let names = Vec::from_iter((0..read.len()).map(|index| {
            let file = read.by_index(index).expect("a file");
            file.enclosed_name()
                .expect("a safe name")
                .display()
                .to_string()
        }));
        let expected = [
            "work/.._/.._/.bashrc",
            "work/_/etc/passwd",
            "work/.._.._run.bat",
            "work/a_b",
            "work/a_b~4",
            "work/.. _/x",
        ];
        assert_eq!(names, expected);
    }
}
