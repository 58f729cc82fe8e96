//! Packs local files into a tar archive whose entries belong to root.

use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::io::{self, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use nube_client::error::{Context, Error, Result};
use nube_proto::files::split;
use nube_proto::v1::ExecRequest;
use nube_proto::v1::exec_request::Message as Asked;
use tar::{Builder, Header};
use tokio::sync::mpsc;

use crate::commands::compute::guest_access::exec::{CHUNK_BYTES, request};

/// Returns the name of the copy in the target directory. It is empty if only the source's contents
/// are copied. `target_type` is `d` if the target is a directory and `f` if it is a file.
pub fn name(source: &Path, is_dir: bool, target: &str, target_type: u8) -> Result<PathBuf> {
    let shown = source.display();
    match target_type {
        b'd' => {
            // `Path` ignores a trailing dot.
            let text = source.as_os_str().as_encoded_bytes();
            if is_dir && (text == b"." || text.ends_with(b"/.")) {
                return Ok(PathBuf::new());
            }
            let canonical = source.canonicalize().context(format!("`{shown}`"))?;
            let name = source.file_name().or(canonical.file_name());
            Ok(name.map_or_else(OsString::new, ToOwned::to_owned).into())
        }
        b'f' if is_dir => Err(Error::failed(format!(
            "`{shown}` is a directory, and `{target}` is a file"
        ))),
        _ if !is_dir && target.ends_with('/') => {
            Err(Error::failed(format!("there is no directory `{target}`")))
        }
        _ => match split(target).1 {
            "" => Err(Error::failed(format!("there is no directory `{target}`"))),
            name => Ok(name.into()),
        },
    }
}

/// Archives `source` recursively under the name `top`.
pub fn write(source: &Path, top: &Path, to: impl Write) -> io::Result<()> {
    let mut builder = Builder::new(BufWriter::with_capacity(CHUNK_BYTES, to));
    // Follow a symbolic link only if it is the source itself.
    let metadata = std::fs::metadata(source)?;
    let mut pending = vec![(source.to_owned(), top.to_owned(), metadata)];
    while let Some((from, name, from_metadata)) = pending.pop() {
        let explain = |error: io::Error| {
            io::Error::new(error.kind(), format!("`{}`: {error}", from.display()))
        };
        if !name.as_os_str().is_empty() {
            add(&mut builder, &from, &name, &from_metadata).map_err(|error| {
                match error.kind() {
                    io::ErrorKind::BrokenPipe => error,
                    _ => explain(error),
                }
            })?;
        }
        if from_metadata.is_dir() {
            for entry in std::fs::read_dir(&from).map_err(explain)? {
                let entry = entry?;
                let metadata = entry.metadata().map_err(explain)?;
                pending.push((entry.path(), name.join(entry.file_name()), metadata));
            }
        }
    }
    builder.into_inner()?.flush()
}

fn add(
    builder: &mut Builder<impl Write>,
    from: &Path,
    name: &Path,
    metadata: &Metadata,
) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_metadata(metadata);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    if metadata.is_symlink() {
        return builder.append_link(&mut header, name, std::fs::read_link(from)?);
    }
    if metadata.is_dir() {
        return builder.append_data(&mut header, name, io::empty());
    }
    if !metadata.is_file() {
        eprintln!(
            "cp: left out `{}`: neither file nor directory",
            from.display()
        );
        return Ok(());
    }
    header.set_size(metadata.len());
    // The file may grow or shrink while it is read; the length must match the header.
    let data = File::open(from)?.take(metadata.len()).chain(io::repeat(0));
    builder.append_data(&mut header, name, data.take(metadata.len()))
}

/// Writes to the instance's input stream.
pub struct Sender(pub mpsc::Sender<ExecRequest>);

impl Write for Sender {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        let data = &data[..data.len().min(CHUNK_BYTES)];
        let message = request(Asked::Input(Bytes::copy_from_slice(data)));
        let sent = self.0.blocking_send(message);
        sent.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
        Ok(data.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_copy_has_the_name_that_cp_would_give_it() {
        let here = tempfile::tempdir().expect("a directory");
        let tree = here.path().join("tree");
        std::fs::create_dir(&tree).expect("made");
        std::fs::write(tree.join("file"), "text").expect("written");
        let table = [
            ("tree/file", "/srv", b'd', Some("file")),
            ("tree/file", "/srv/new", b'-', Some("new")),
            ("tree/file", "/srv/old", b'f', Some("old")),
            ("tree/file", "/srv/no/", b'-', None),
            ("tree", "/srv", b'd', Some("tree")),
            ("tree", "/srv/new/", b'-', Some("new")),
            ("tree/.", "/srv", b'd', Some("")),
            ("tree/../tree", "/srv", b'd', Some("tree")),
            ("tree", "/srv/old", b'f', None),
            ("tree", "/srv/no/.", b'-', None),
        ];
        for (source, target, there, expected) in table {
            let source = here.path().join(source);
            let found = name(&source, source.is_dir(), target, there).ok();
            let expected = expected.map(PathBuf::from);
            assert_eq!(found, expected, "{} to {target}", source.display());
        }
        let mut archive = Vec::new();
        write(&tree, Path::new("top"), &mut archive).expect("packed");
        let mut archive = tar::Archive::new(&archive[..]);
        let entries = archive.entries().expect("entries").map(|entry| {
            let entry = entry.expect("an entry");
            let owner = entry.header().uid().expect("a number");
            (entry.path().expect("a path").into_owned(), owner)
        });
        let expected = ["top", "top/file"].map(|name| (PathBuf::from(name), 0));
        assert_eq!(entries.collect::<Vec<_>>(), expected);
    }
}
