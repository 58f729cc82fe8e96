//! Writes and reads the files of archived usage, invoices and events. They are blobs, so they are
//! replicated, collected and copied to new controllers like image files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use nube_billing::UtcMonth;
use nube_state::billing::archive::{self, Archive, Contents};
use nube_state::billing::invoice::{self, Invoice};
use nube_state::billing::ledger::{self, Ledger};
use nube_state::{Blob, State, codec};
use nube_types::{ProjectId, TimestampMs};
use sha2::{Digest, Sha256};
use tokio::runtime::Handle;
use tonic::{Response, Status};

use crate::auth::Caller;
use crate::context::{Context, SharedContext};
use crate::images::blob::Blobs;
use crate::replica::view::View;
use crate::replication;
use crate::wire::stream::{BoxStream, chunks};
use crate::wire::{Reply, status};

/// Decoded files that a reader keeps beyond those of its current project. Each takes about 256 KiB.
const CACHED_FILES: usize = 128;

pub fn blob_of(bytes: &[u8]) -> Blob {
    Blob {
        sha256: Sha256::digest(bytes).into(),
        size_bytes: bytes.len() as u64,
    }
}

async fn store(context: &Context, file: &Blob, bytes: Bytes) -> Result<(), Status> {
    let data = Box::pin(futures::stream::iter([Ok(bytes)]));
    replication::store(context, file, data).await
}

/// Returns once a majority of the controllers has the file on disk.
pub async fn write(context: &Context, bytes: Vec<u8>) -> Result<Blob, Status> {
    let file = blob_of(&bytes);
    store(context, &file, bytes.into()).await?;
    replication::spread(context, &file).await?;
    Ok(file)
}

/// Collects a stream, and fails unless it has the file's checksum and size.
async fn checked(file: &Blob, data: BoxStream<Bytes>) -> Result<Bytes, Status> {
    let bytes = data.try_collect::<Vec<_>>().await?.concat();
    match blob_of(&bytes) == *file {
        true => Ok(bytes.into()),
        false => Err(Status::data_loss("its checksum does not match")),
    }
}

pub async fn read_local(blobs: &Blobs, file: &Blob) -> Result<Bytes, Status> {
    let data = blobs.read(&file.sha256, 0).await;
    let data = data.map_err(|error| Status::not_found(error.to_string()))?;
    checked(file, chunks(data)).await
}

/// Reads a file and checks it. A missing or damaged local copy is replaced from another controller.
pub async fn read(context: &Context, file: &Blob) -> Result<Bytes, Status> {
    let cause = match read_local(&context.blobs, file).await {
        Ok(bytes) => return Ok(bytes),
        Err(cause) => cause,
    };
    let name = hex::encode(file.sha256);
    tracing::warn!(name, "reading an archive file: {}", cause.message());
    for member in context.peers.ids() {
        let fetched = async {
            let data = replication::fetch(context, member, &file.sha256, 0).await?;
            checked(file, data).await
        };
        match fetched.await {
            Ok(bytes) => {
                if let Err(status) = store(context, file, bytes.clone()).await {
                    tracing::warn!(name, "replacing an archive file: {}", status.message());
                }
                return Ok(bytes);
            }
            Err(status) => tracing::debug!(member, "file not fetched: {}", status.message()),
        }
    }
    let text = format!(
        "the archive file {name} is missing or damaged on every reachable controller; an operator \
         must start the others, or restore it from a backup"
    );
    Err(status::precondition("ARCHIVE_MISSING", text))
}

/// Reads projects' ledgers, one at a time, on a thread that may block.
pub struct Reader<'a> {
    pub state: &'a State,
    context: &'a Context,
    runtime: Handle,
    cache: BTreeMap<u64, Contents>,
}

/// Runs `work` outside the async threads. The calls of one caller take turns.
pub async fn with_reader<T: Send + 'static>(
    context: &SharedContext,
    caller: &Caller,
    state: View,
    work: impl FnOnce(&mut Reader<'_>) -> Result<T, Status> + Send + 'static,
) -> Reply<T> {
    let turn = context.reading.take(caller.actor.clone()).await;
    let context = Arc::clone(context);
    let runtime = Handle::current();
    let done = tokio::task::spawn_blocking(move || {
        // The work goes on if the caller gives up, so it holds the turn.
        let _turn = turn;
        work(&mut Reader {
            state: &state,
            context: &context,
            runtime,
            cache: BTreeMap::new(),
        })
    });
    let result = done.await;
    let answer = result.map_err(|error| status::fault("reading the ledger", &error))?;
    answer.map(Response::new)
}

impl Reader<'_> {
    pub fn contents(&self, archive: &Archive) -> Result<Contents, Status> {
        let bytes = self.runtime.block_on(read(self.context, &archive.file))?;
        codec::decode_archive(&bytes).map_err(|error| status::fault("reading the archive", &error))
    }

    /// Invoices in the order of their numbers, from `first` on. Files are read as they are needed.
    pub fn invoices(
        &self,
        only: Option<ProjectId>,
        month: Option<UtcMonth>,
        first: u64,
    ) -> impl Iterator<Item = Result<Invoice, Status>> {
        // Skip the files that cannot hold a wanted invoice. `last` is a file's highest number.
        let files = archive::invoices(self.state).filter(move |(file, (_, last))| {
            *last >= first
                && only.is_none_or(|project| file.has(project))
                && month.is_none_or(|month| month.start() < file.until)
        });
        let is_wanted = move |Invoice { document, .. }: &Invoice| {
            document.number.0 >= first
                && only.is_none_or(|project| project == document.project)
                && month.is_none_or(|month| month == document.month)
        };
        let archived = files.flat_map(move |(file, _)| match self.contents(file) {
            Ok(contents) => {
                let invoices = contents.usage.into_values().flat_map(|rows| rows.invoices);
                let mut invoices: Vec<_> = invoices.filter(is_wanted).collect();
                invoices.sort_by_key(|invoice| invoice.document.number);
                invoices.into_iter().map(Ok).collect()
            }
            Err(status) => vec![Err(status)],
        });
        let live: Box<dyn Iterator<Item = &Invoice>> = match only {
            Some(project) => Box::new(invoice::of_project(self.state, project)),
            None => Box::new(self.state.invoices.range_from(first)),
        };
        archived.chain(
            live.filter(move |invoice| is_wanted(invoice))
                .cloned()
                .map(Ok),
        )
    }

    /// Returns `only`, or else every project that may have usage from `since` on.
    pub fn projects(&self, only: Option<ProjectId>, since: TimestampMs) -> BTreeSet<ProjectId> {
        if let Some(only) = only {
            return [only].into();
        }
        let archived = archive::usage_since(self.state, since).flat_map(|file| &file.projects);
        let live = ledger::projects(self.state, ProjectId(0));
        live.chain(archived.copied()).collect()
    }

    /// Calls `inspect` with a ledger that is complete from `since` on.
    pub fn ledger<T>(
        &mut self,
        project: ProjectId,
        since: TimestampMs,
        inspect: impl FnOnce(Ledger<'_>) -> T,
    ) -> Result<T, Status> {
        let files = archive::usage_since(self.state, since).filter(|file| file.has(project));
        let files: BTreeMap<_, _> = files.map(|file| (file.number, file)).collect();
        if self.cache.len() > CACHED_FILES {
            self.cache.retain(|number, _| files.contains_key(number));
        }
        for (number, file) in &files {
            if !self.cache.contains_key(number) {
                let contents = self.contents(file)?;
                self.cache.insert(*number, contents);
            }
        }
        let rows = |number| self.cache.get(number)?.usage.get(&project);
        let archived: Vec<_> = files.keys().filter_map(rows).collect();
        Ok(inspect(Ledger {
            state: self.state,
            project,
            archived: &archived,
        }))
    }
}
