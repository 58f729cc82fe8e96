//! `cluster backup`: writes the backup stream to a file, which appears only once it is verified.

use std::fs::File;
use std::io::BufWriter;
use std::path::Path;

use nube_client::error::{Context, Error, Result};
use nube_present::text::time;
use nube_proto::backup::Writer;
use nube_proto::v1::cluster_service_client::ClusterServiceClient;
use nube_proto::v1::{BackupChunk, BackupClusterRequest, BackupHeader, backup_chunk};
use tonic::Streaming;

use super::App;
use crate::commands::cluster::cluster::args::Backup;
use crate::output::table::{Fields, lines};

type TemporaryWriter = Writer<BufWriter<tempfile::NamedTempFile>>;

pub async fn run(app: &App, args: &Backup) -> Result<()> {
    let path = &args.file;
    if !args.force && path.symlink_metadata().is_ok() {
        return Err(exists(path));
    }
    let client = app.client()?;
    let begin = |channel| async move {
        ClusterServiceClient::new(channel)
            .backup_cluster(BackupClusterRequest {})
            .await
    };
    let mut stream = client.retry("backup", begin).await?;
    let dir = match path.parent() {
        Some(dir) if dir != Path::new("") => dir,
        _ => Path::new("."),
    };
    let header = header(&mut stream).await?;
    if header.missing_archive_files > 0 && path.symlink_metadata().is_ok() {
        let text = format!(
            "this backup would lack archive files, so `{}` is kept",
            path.display()
        );
        return Err(Error::failed(text).hint("choose another name, and see the controller's log"));
    }
    // The temporary file has mode 0600, and the backup keeps that mode.
    let temporary = tempfile::NamedTempFile::new_in(dir).context(format!("`{}`", dir.display()))?;
    let writer = Writer::new(BufWriter::new(temporary), &header).context("backup")?;
    let writer = receive(&mut stream, writer).await?;
    // `finish` verifies the size and digest.
    let buffer = writer.finish().context("backup")?;
    let temporary = buffer
        .into_inner()
        .context(format!("`{}`", path.display()))?;
    persist(temporary, dir, path, args.force)?;
    if header.missing_archive_files > 0 {
        crate::output::progress::warn(&format!(
            "the backup lacks {} archive files that no reachable controller could read; keep your \
             older backups, and see the controller's log",
            header.missing_archive_files
        ));
    }
    app.output.message(&header, |_| view(path, &header))
}

async fn header(stream: &mut Streaming<BackupChunk>) -> Result<BackupHeader> {
    match next(stream).await? {
        Some(backup_chunk::Message::Header(header)) => Ok(header),
        _ => Err(Error::failed("backup: the controller sent no header")),
    }
}

async fn receive(
    stream: &mut Streaming<BackupChunk>,
    mut writer: TemporaryWriter,
) -> Result<TemporaryWriter> {
    while let Some(message) = next(stream).await? {
        let backup_chunk::Message::Data(data) = message else {
            return Err(Error::failed("backup: the controller sent two headers"));
        };
        writer.write(&data).context("backup")?;
    }
    Ok(writer)
}

async fn next(stream: &mut Streaming<BackupChunk>) -> Result<Option<backup_chunk::Message>> {
    let message = stream.message().await;
    let message = message.map_err(|status| Error::from_status("backup", &status))?;
    Ok(message.and_then(|chunk| chunk.message))
}

/// Syncs the file, then renames it to `path`.
fn persist(temporary: tempfile::NamedTempFile, dir: &Path, path: &Path, force: bool) -> Result<()> {
    let name = || format!("`{}`", path.display());
    temporary.as_file().sync_all().context(name())?;
    let renamed = match force {
        true => temporary.persist(path),
        false => temporary.persist_noclobber(path),
    };
    match renamed {
        Ok(_) => {}
        Err(error) if error.error.kind() == std::io::ErrorKind::AlreadyExists => {
            return Err(exists(path));
        }
        Err(error) => return Err(error.error).context(name()),
    }
    File::open(dir)
        .and_then(|dir| dir.sync_all())
        .context(format!("`{}`", dir.display()))
}

fn exists(path: &Path) -> Error {
    Error::failed(format!("`{}` exists", path.display()))
        .hint("choose another name, or replace it with --force")
}

fn view(path: &Path, header: &BackupHeader) -> String {
    let fields = Fields::new("file", path.display())
        .with("cluster", &header.cluster_id)
        .with("index", header.index)
        .with("time", time(header.time_ms))
        .with("state hash", &header.state_hash)
        .with("size", format!("{} bytes", header.size_bytes))
        .with("sha256", &header.sha256);
    format!(
        "{}Also back up a controller's `cluster.secret`, separately: a restore needs both.\n",
        lines(fields)
    )
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_backup_describes_itself_and_never_overwrites() {
        let header = BackupHeader {
            cluster_id: "0123456789abcdef0123456789abcdef".into(),
            index: 43,
            time_ms: 1_790_000_000_000,
            state_hash: "ab".repeat(32),
            size_bytes: 1_234,
            sha256: "cd".repeat(32),
            ..BackupHeader::default()
        };
        crate::golden::check("cluster_backup", &view(Path::new("backup.nube"), &header));
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("backup.nube");
        std::fs::write(&path, "older").expect("written");
        let fresh = || tempfile::NamedTempFile::new_in(dir.path()).expect("made");
        let error = persist(fresh(), dir.path(), &path, false).expect_err("it exists");
        assert!(error.render().contains("--force"));
        assert_eq!(std::fs::read(&path).expect("there"), b"older");
        persist(fresh(), dir.path(), &path, true).expect("forced");
        assert_eq!(std::fs::read(&path).expect("there"), b"");
    }
}
