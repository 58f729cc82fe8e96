//! The calls that read the files of a backup, or of a class's collection.

use std::time::Duration;

use nube_proto::v1::backup_service_client::BackupServiceClient;
use nube_proto::v1::class_service_client::ClassServiceClient;
use nube_proto::v1::{
    BackupFiles, BackupFilesRequest, DownloadBackupFilesResponse, DownloadCollectionRequest,
};
use tonic::Streaming;

use crate::Client;
use crate::error::{Error, Result};

/// A reader may have to wait for its turn on a host.
const FIRST_ANSWER_MAX: Duration = Duration::from_secs(150);
const ACTION: &str = "read backup";

pub async fn files(client: &Client, request: BackupFilesRequest) -> Result<BackupFiles> {
    client
        .slow(FIRST_ANSWER_MAX)
        .call(ACTION, nube_proto::rpc::ListBackupFiles(request))
        .await
}

/// A file, or the ZIP archive of a folder, that is arriving.
pub struct Download {
    /// The name that the controller suggests.
    pub name: String,
    parts: Streaming<DownloadBackupFilesResponse>,
}

impl Download {
    pub async fn start(client: &Client, request: BackupFilesRequest) -> Result<Self> {
        let open = |link| {
            let request = request.clone();
            async move {
                BackupServiceClient::new(link)
                    .download_backup_files(request)
                    .await
            }
        };
        Self::from_parts(client.slow(FIRST_ANSWER_MAX).retry(ACTION, open).await?).await
    }

    pub async fn of_collection(
        client: &Client,
        request: DownloadCollectionRequest,
    ) -> Result<Self> {
        let open = |link| {
            let request = request.clone();
            async move {
                ClassServiceClient::new(link)
                    .download_collection(request)
                    .await
            }
        };
        Self::from_parts(client.retry("download", open).await?).await
    }

    async fn from_parts(parts: Streaming<DownloadBackupFilesResponse>) -> Result<Self> {
        let mut download = Self {
            name: String::new(),
            parts,
        };
        download.name = download.next().await?.unwrap_or_default().name;
        Ok(download)
    }

    pub async fn next(&mut self) -> Result<Option<DownloadBackupFilesResponse>> {
        let part = self.parts.message().await;
        part.map_err(|status| Error::from_status(ACTION, &status))
    }
}
