//! The sources of an import. A tenant's URL is restricted like a webhook's, at every redirect.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use nube_image::catalog::{Catalog, Entry, OPERATORS_FILE};
use nube_state::State;
use nube_types::limits::UPLOAD_IDLE_MS;
use reqwest::Url;
use tonic::Status;

use crate::context::Context;
use crate::outbound::{self, Targets};
use crate::wire::status;

const REDIRECTS_MAX: usize = 10;

pub type Data = BoxStream<'static, Result<Bytes, Status>>;

pub enum Source {
    /// An entry of the image catalog, with its name there.
    Catalog {
        name: String,
        entry: Box<Entry>,
    },
    Url(Url),
    /// A file that the client sends with the request.
    Upload {
        size_bytes: u64,
        data: Data,
    },
}

pub fn failed(text: impl ToString) -> Status {
    status::precondition("IMPORT_FAILED", text.to_string())
}

/// Fails the import if `step` takes longer than an upload may be idle.
pub async fn in_time<T>(step: impl Future<Output = T>) -> Result<T, Status> {
    let done = tokio::time::timeout(Duration::from_millis(UPLOAD_IDLE_MS), step).await;
    done.map_err(|_| failed(format!("no data arrived for {} s", UPLOAD_IDLE_MS / 1000)))
}

/// Loads the catalog from the same files as `cloudctl` on this machine.
pub fn catalog() -> Result<Catalog, Status> {
    let custom_file = std::env::var("NUBE_CATALOG")
        .ok()
        .filter(|path| !path.is_empty());
    let operator_file =
        Some(OPERATORS_FILE.to_owned()).filter(|path| std::path::Path::new(path).exists());
    let read = |path: String| {
        Ok((
            path.clone(),
            nube_types::text::decode(&std::fs::read(&path)?)?,
        ))
    };
    let files: std::io::Result<Vec<_>> = operator_file
        .into_iter()
        .chain(custom_file)
        .map(read)
        .collect();
    let files = files.map_err(|error| status::fault("reading the image catalog", &error))?;
    Catalog::load(&files)
        .map_err(|error| status::fault("reading the image catalog", &error.in_one_line()))
}

impl Source {
    pub fn parse(state: &State, text: &str) -> Result<Self, Status> {
        /// Only this much of the text is looked up in the catalog.
        const CATALOG_NAME_BYTES_MAX: usize = 200;
        let catalog_name = text.get(..CATALOG_NAME_BYTES_MAX).unwrap_or(text);
        if let Some((name, entry)) = catalog()?.find(catalog_name) {
            return Ok(Self::Catalog {
                name: name.to_owned(),
                entry: Box::new(entry.clone()),
            });
        }
        let url = outbound::parse_url(text).map_err(|_| {
            status::invalid("source", "a name from the catalog, or an http or https URL")
        })?;
        if let Some(Err(rule)) =
            outbound::literal(&url).map(|address| Targets::from_state(state).check(address))
        {
            return Err(status::precondition(
                "INTERNAL_ADDRESS",
                format!("source: {rule}"),
            ));
        }
        Ok(Self::Url(url))
    }
}

/// Returns the size, or 0 if it is not known, and the bytes. The operator's mirror may be internal.
pub async fn download(
    context: &Context,
    mut url: Url,
    is_mirror: bool,
) -> Result<(u64, Data), Status> {
    let mirror = is_mirror.then(|| url.origin());
    for _ in 0..=REDIRECTS_MAX {
        let targets =
            (Some(url.origin()) != mirror).then(|| Targets::from_state(&context.views.now()));
        let host = url.host_str().unwrap_or_default().to_owned();
        let broken = move |cause: String| failed(format!("downloading from {host}: {cause}"));
        let client = outbound::client(&url, targets).await.map_err(&broken)?;
        let mut response = in_time(client.get(url.clone()).send())
            .await?
            .map_err(outbound::cause)
            .map_err(&broken)?;
        if response.status().is_success() {
            let size = response.content_length().unwrap_or(0);
            let data = async_stream::try_stream! {
                while let Some(chunk) = response.chunk().await.map_err(outbound::cause).map_err(&broken)? {
                    yield chunk;
                }
            };
            return Ok((size, data.boxed()));
        }
        let next = response
            .headers()
            .get("location")
            .and_then(|location| url.join(location.to_str().ok()?).ok());
        // Follow a redirect only if it keeps the scheme or upgrades it to HTTPS.
        let next = next.filter(|next| {
            response.status().is_redirection() && ["https", url.scheme()].contains(&next.scheme())
        });
        url = next.ok_or_else(|| broken(format!("HTTP {}", response.status())))?;
    }
    Err(failed("the server redirects too often"))
}
