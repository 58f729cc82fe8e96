//! `backup files` and `backup download`.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use nube_client::Client;
use nube_client::backup::{self, Download};
use nube_client::error::{Context, Error, Result};
use nube_present::resource::storage::backup::partitions;
use nube_present::text::{bytes, escape};
use nube_proto::v1::BackupFilesRequest;

use super::args::Place;
use crate::commands::App;
use crate::output::progress::{Progress, warn};
use crate::{files, output};

impl From<Place> for BackupFilesRequest {
    fn from(place: Place) -> Self {
        Self {
            backup: place.backup.name,
            path: place.path,
            partition: place.partition.unwrap_or(0),
        }
    }
}

pub async fn list(app: &App, client: &Client, place: Place) -> Result<()> {
    let listing = backup::files(client, place.into()).await?;
    if let Some(line) = partitions(&listing).filter(|_| app.output.for_people()) {
        eprintln!("{}", escape(&line));
    }
    if listing.truncated {
        warn(&format!(
            "the folder has more than these {} entries",
            listing.files.len()
        ));
    }
    app.output.list(&listing, &listing.files)
}

pub async fn download(app: &App, client: &Client, place: Place, to: Option<PathBuf>) -> Result<()> {
    let request = BackupFilesRequest::from(place);
    let download = Download::start(client, request.clone()).await?;
    let Some(saved) = save(download, to).await? else {
        return Ok(());
    };
    if let Err(error) = restore_mode(client, request, &saved.file).await {
        let cause = error.lines().next().unwrap_or_default();
        warn(&format!(
            "the file is complete, but lacks its original permissions: {cause}"
        ));
    }
    saved.print(app)
}

/// Gives a single file its original mode, without the set-ID bits and without write access for
/// others. It was private while it was incomplete.
async fn restore_mode(
    client: &Client,
    request: BackupFilesRequest,
    file: &std::fs::File,
) -> Result<()> {
    let listing = backup::files(client, request).await?;
    if let ([source], false) = (listing.files.as_slice(), listing.is_folder) {
        let mode = std::fs::Permissions::from_mode(source.mode & 0o755);
        file.set_permissions(mode).context("set the mode")?;
    }
    Ok(())
}

/// A download that is complete.
pub struct Saved {
    path: PathBuf,
    file: std::fs::File,
    size_bytes: u64,
}

impl Saved {
    pub fn print(&self, app: &App) -> Result<()> {
        let result = serde_json::json!({ "file": self.path.to_string_lossy(), "size_bytes": self.size_bytes });
        app.output.value(&result, |_| {
            format!(
                "saved {} as {}\n",
                bytes(self.size_bytes),
                quoted(&self.path)
            )
        })
    }
}

fn quoted(path: &Path) -> String {
    format!("`{}`", escape(&path.to_string_lossy()))
}

/// Writes the download to a new private file. For `-`, it prints it and returns `None`.
pub async fn save(mut download: Download, to: Option<PathBuf>) -> Result<Option<Saved>> {
    if to.as_deref() == Some(Path::new("-")) {
        return receive(&mut download, output::print_bytes)
            .await
            .map(|_| None);
    }
    let suggested = Path::new(&download.name).file_name().map(PathBuf::from);
    let path = to
        .or(suggested)
        .ok_or_else(|| Error::usage("it has no name; give one with --to"))?;
    let file = files::Partial::create(&path);
    let mut file = file.map_err(|error| error.hint("name a file that does not exist with --to"))?;
    let size_bytes = receive(&mut download, |data| file.write(data)).await?;
    Ok(Some(Saved {
        path,
        file: file.finish()?,
        size_bytes,
    }))
}

/// Returns the number of bytes that it has written.
async fn receive(
    download: &mut Download,
    mut write: impl FnMut(&[u8]) -> Result<()>,
) -> Result<u64> {
    let progress = Progress::new();
    let track = progress.track("download");
    let mut size_bytes = 0;
    while let Some(part) = download.next().await? {
        write(&part.data)?;
        size_bytes += part.data.len() as u64;
        track.doing(&bytes(size_bytes));
        for line in &part.left_out {
            warn(&format!("left out {line}"));
        }
    }
    Ok(size_bytes)
}
