//! Copies a Ceph image from a snapshot, so that its container is frozen only while that is taken.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::process::Stdio;

use serde_json::Value;

use super::Ceph;
use super::rbd::{self, RBD, Rbd};
use crate::host::cancellable;
use crate::volume::VolumeSpec;

/// A snapshot that a crash leaves is removed by the next copy, or with its image.
const SNAPSHOT: &str = "nube-copy";
/// The first line of what `rbd export-diff` writes.
const MAGIC: &[u8; 12] = b"rbd diff v1\n";

impl Rbd<'_> {
    /// Removes the snapshot of a copy, if the image has one.
    pub(super) async fn remove_snapshot(self, image: &str) -> io::Result<()> {
        let snapshots: Vec<Value> = self.read(&["snap", "ls", image]).await?;
        if snapshots
            .iter()
            .any(|snapshot| snapshot["name"] == SNAPSHOT)
        {
            self.run(&[
                "snap",
                "rm",
                "--no-progress",
                &format!("{image}@{SNAPSHOT}"),
            ])
            .await?;
        }
        Ok(())
    }
}

impl Ceph<'_> {
    pub async fn remove_snapshot(self, spec: &VolumeSpec) -> io::Result<()> {
        self.rbd()?
            .remove_snapshot(&rbd::name(spec.id, spec.writer))
            .await
    }

    /// Takes the snapshot for a copy. Its name is fixed, so call [`Self::remove_snapshot`] first.
    pub async fn take_snapshot(self, spec: &VolumeSpec) -> io::Result<()> {
        self.rbd()?
            .run(&["snap", "create", "--no-progress", &name(spec)])
            .await
    }

    /// Writes the allocated parts of the snapshot to an empty file.
    pub async fn export_snapshot(self, spec: &VolumeSpec, to: File) -> io::Result<File> {
        let rbd = self.rbd()?;
        let arguments = [
            "export-diff",
            "--no-progress",
            "--pool",
            &rbd.0.pool,
            &name(spec),
            "-",
        ];
        let mut command = rbd.command(RBD, &arguments);
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let output = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let output = BufReader::new(File::from(output.into_owned_fd()?));
        // A cancelled caller kills the child, which ends the input.
        let applied = cancellable(move |_| apply_diff(output, &to).map(|()| to)).await;
        applied.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                io::Error::other("Ceph failed while its snapshot was read")
            }
            _ => error,
        })
    }
}

fn name(spec: &VolumeSpec) -> String {
    format!("{}@{SNAPSHOT}", rbd::name(spec.id, spec.writer))
}

fn read_array<const N: usize>(from: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map(|()| bytes)
}

/// Applies the records of a diff to a file that reads as zeros. Each starts with a letter, and has
/// little-endian numbers.
fn apply_diff(mut diff: impl Read, mut to: &File) -> io::Result<()> {
    let malformed = || {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "`rbd export-diff` has an unknown format",
        )
    };
    if read_array(&mut diff)? != *MAGIC {
        return Err(malformed());
    }
    loop {
        match &read_array(&mut diff)? {
            // This record names the snapshot.
            b"t" => {
                let length = u32::from_le_bytes(read_array(&mut diff)?);
                io::copy(&mut diff.by_ref().take(length.into()), &mut io::sink())?;
            }
            // This record has the image's size.
            b"s" => to.set_len(u64::from_le_bytes(read_array(&mut diff)?))?,
            // These records describe a range with data or with zeros.
            kind @ (b"w" | b"z") => {
                let offset = u64::from_le_bytes(read_array(&mut diff)?);
                let length = u64::from_le_bytes(read_array(&mut diff)?);
                if kind == b"w" {
                    to.seek(SeekFrom::Start(offset))?;
                    io::copy(&mut diff.by_ref().take(length), &mut to)?;
                }
            }
            b"e" => return Ok(()),
            _ => return Err(malformed()),
        }
    }
}
