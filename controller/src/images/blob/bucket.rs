//! Stores the image blobs of all controllers in an S3-compatible bucket.

use std::time::Duration;

use anyhow::{Context, ensure};
use nube_os::s3::Credentials;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::client::{HttpClient, HttpConnector};
use object_store::{BackoffConfig, ClientOptions, RetryConfig};

use crate::config::Bucket;

const CONNECT_MAX: Duration = Duration::from_secs(5);
/// A request is retried after this long without data.
const SILENCE: Duration = Duration::from_secs(30);
/// reqwest's read timeout includes sending the request. Two parts of 5 MiB share the link, so
/// this allows 140 kbit/s. TCP's own timeouts notice a service that is gone.
const PART_MAX: Duration = Duration::from_secs(600);
/// How long an upload retries while the service restarts, since it would have to start over. Reads
/// resume at their offset, so the crate's default of a few seconds is enough for them.
const AWAY_MAX: Duration = Duration::from_secs(30);
/// Maximum backoff between upload attempts.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// An HTTP client that uses the `ring` provider and the system's trust roots.
#[derive(Debug)]
struct Client {
    read_timeout: Duration,
}

impl HttpConnector for Client {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        // A provider may already be installed.
        let _ = rustls::crypto::ring::default_provider().install_default();
        let client = reqwest::Client::builder()
            .connect_timeout(CONNECT_MAX)
            .read_timeout(self.read_timeout)
            .redirect(reqwest::redirect::Policy::none())
            .build();
        let client = client.map_err(|error| object_store::Error::Generic {
            store: "S3",
            source: Box::new(error),
        })?;
        Ok(HttpClient::new(client))
    }
}

/// Retries are limited by time, and in practice not by their number.
fn upload_retries() -> RetryConfig {
    RetryConfig {
        backoff: BackoffConfig {
            max_backoff: PAUSE_MAX,
            ..BackoffConfig::default()
        },
        max_retries: 1_000,
        retry_timeout: AWAY_MAX,
    }
}

impl Bucket {
    /// Loads the credentials and returns one client for reads and one for uploads. Sends no
    /// request.
    pub(super) fn open(&self) -> anyhow::Result<(AmazonS3, AmazonS3)> {
        let credentials = Credentials::load(self.credentials.as_deref());
        credentials
            .and_then(|credentials| self.open_with(credentials, false))
            .context("image_bucket")
    }

    /// Like [`Self::open`], with these credentials. Not every service accepts checksums.
    pub fn open_with(
        &self,
        credentials: Credentials,
        sends_checksums: bool,
    ) -> anyhow::Result<(AmazonS3, AmazonS3)> {
        let is_plain = self.endpoint.starts_with("http://");
        ensure!(
            is_plain || self.endpoint.starts_with("https://"),
            "`endpoint` is `https://HOST[:PORT]`"
        );
        let mut store = AmazonS3Builder::new()
            .with_endpoint(&self.endpoint)
            .with_allow_http(is_plain)
            .with_bucket_name(&self.name)
            .with_region(&self.region)
            .with_access_key_id(credentials.access_key_id)
            .with_secret_access_key(credentials.secret_access_key)
            // Some S3-compatible services lack DeleteObjects.
            .with_disable_bulk_delete(true);
        if sends_checksums {
            store = store.with_checksum_algorithm(object_store::aws::Checksum::SHA256);
        }
        let with_timeout =
            |read_timeout| store.clone().with_http_connector(Client { read_timeout });
        let uploads = with_timeout(PART_MAX).with_retry(upload_retries()).build();
        let store = with_timeout(SILENCE).build()?;
        Ok((store, uploads?))
    }
}

#[cfg(test)]
mod test {
    use std::os::unix::fs::OpenOptionsExt;
    use std::path::Path;

    use bytes::Bytes;
    use futures::TryStreamExt;
    use hyper::service::{Service, service_fn};
    use hyper_util::rt::TokioIo;
    use s3s::auth::SimpleAuth;
    use s3s::service::S3ServiceBuilder;
    use sha2::{Digest, Sha256};

    use super::super::{BlobError, Blobs};
    use super::*;

    /// An S3 server whose buckets are the directories in `dir`. Like some services, it has no
    /// `DeleteObjects`. The first part of an upload takes as long as over a slow link.
    async fn serve(dir: &Path) -> String {
        let files = s3s_fs::FileSystem::new(dir).expect("a directory");
        let mut service = S3ServiceBuilder::new(files);
        service.set_auth(SimpleAuth::from_single("nube", "a secret"));
        let s3 = service.build();
        let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
            let query = request.uri().query().unwrap_or_default();
            let is_bulk_delete = query.starts_with("delete");
            let is_slow = query.contains("partNumber=1&");
            let s3 = s3.clone();
            async move {
                if is_bulk_delete {
                    let mut refusal = hyper::Response::new(s3s::Body::empty());
                    *refusal.status_mut() = hyper::StatusCode::METHOD_NOT_ALLOWED;
                    return Ok(refusal);
                }
                let answer = Service::call(&s3, request).await;
                if is_slow {
                    tokio::time::sleep(SILENCE + Duration::from_secs(2)).await;
                }
                answer
            }
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await;
        let listener = listener.expect("a port");
        let address = listener.local_addr().expect("an address");
        tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                let http = hyper::server::conn::http1::Builder::new();
                tokio::spawn(http.serve_connection(TokioIo::new(socket), service.clone()));
            }
        });
        format!("http://{address}")
    }

    fn credentials(path: &Path, mode: u32, secret: &str) -> Bucket {
        let mut options = std::fs::File::options();
        let file = options.create_new(true).write(true).mode(mode).open(path);
        let text = format!("access_key_id = \"nube\"\nsecret_access_key = {secret}\n");
        std::io::Write::write_all(&mut file.expect("a new file"), text.as_bytes())
            .expect("written");
        Bucket {
            endpoint: "http://127.0.0.1:9".to_owned(),
            name: "images".to_owned(),
            region: "us-east-1".to_owned(),
            credentials: Some(path.to_owned()),
        }
    }

    #[tokio::test]
    #[ignore = "CI"]
    async fn a_bucket_keeps_files_as_a_directory_does() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join("images")).expect("a bucket");
        let bucket = Bucket {
            endpoint: serve(dir.path()).await,
            ..credentials(&dir.path().join("key"), 0o600, "\"a secret\"")
        };
        let blobs = Blobs::bucket(&bucket).expect("a store");
        // Three parts, the last one short.
        let data: Bytes = (0..11_u32 << 20).map(|at| (at >> 8) as u8).collect();
        let digest: [u8; 32] = Sha256::digest(&data).into();
        let store = async |claim, data: Bytes| {
            let mut upload = blobs.upload(claim, data.len() as u64).await?;
            upload.write(data).await?;
            upload.finish().await
        };
        let wrong = store([7; 32], data.clone()).await;
        assert!(matches!(wrong, Err(BlobError::Mismatch(_))), "{wrong:?}");
        let absent = blobs.size(&[7; 32]).await;
        assert!(matches!(absent, Err(BlobError::Absent(_))), "{absent:?}");
        store(digest, data.clone()).await.expect("stored");
        assert_eq!(blobs.size(&digest).await.expect("there"), 11 << 20);
        let rest = blobs.read(&digest, 7 << 20).await.expect("there");
        let rest: Vec<Bytes> = rest.try_collect().await.expect("read");
        assert!(rest.concat() == data[7 << 20..], "other bytes");

        let collect = async |referred| blobs.collect(Duration::ZERO, |_, _| referred).await;
        assert_eq!(collect(true).await.expect("collected"), 0);
        assert_eq!(collect(false).await.expect("collected"), 1);
        let gone = blobs.size(&digest).await;
        assert!(matches!(gone, Err(BlobError::Absent(_))), "{gone:?}");
    }

    #[test]
    fn a_secret_is_in_no_error() {
        let dir = tempfile::tempdir().expect("a directory");
        let open = |name: &str, mode, secret| {
            let bucket = credentials(&dir.path().join(name), mode, secret);
            let error = bucket.open().expect_err(name);
            format!("{error:#} {error:?}")
        };
        let error = open("open", 0o644, "\"hidden\"");
        assert!(error.contains("chmod 600"), "{error}");
        let error = open("broken", 0o600, "hidden");
        assert!(
            error.contains("are needed") && !error.contains("hidden"),
            "{error}"
        );
    }
}
