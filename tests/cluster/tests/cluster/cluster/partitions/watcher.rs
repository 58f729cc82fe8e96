//! A watch client that resumes on another controller after each interruption and records what each
//! stream delivers (A9).

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nube_history::{Item, Stream};
use nube_proto::v1;
use nube_proto::v1::watch_service_client::WatchServiceClient;
use tonic::Code;

use super::client::Controllers;

/// After this long without a message, the watcher switches to another controller.
const SILENCE: Duration = Duration::from_secs(4);
const PAUSE: Duration = Duration::from_millis(100);

pub struct Watcher {
    seen: Arc<Mutex<Seen>>,
    task: tokio::task::JoinHandle<()>,
}

#[derive(Default)]
struct Seen {
    watcher: u64,
    streams: Vec<Stream>,
    /// The last revision received, or 0 before the initial list.
    covered: u64,
    resumed: usize,
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Watcher {
    /// Starts on controller `first`. Call within a Tokio runtime.
    pub fn start(controllers: Controllers, first: usize) -> Self {
        let seen = Arc::new(Mutex::new(Seen {
            watcher: first as u64,
            ..Seen::default()
        }));
        let task = tokio::spawn(run(controllers, first, Arc::clone(&seen)));
        Self { seen, task }
    }

    fn open(&self) -> MutexGuard<'_, Seen> {
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The last revision received.
    pub fn revision(&self) -> u64 {
        self.open().covered
    }

    /// Returns the streams and the number of reconnections since the last call.
    pub fn take(&self) -> (Vec<Stream>, usize) {
        let mut seen = self.open();
        let taken = std::mem::take(&mut seen.streams);
        // The open stream continues in the next round.
        seen.go_on();
        (taken, std::mem::take(&mut seen.resumed))
    }
}

async fn run(controllers: Controllers, first: usize, seen: Arc<Mutex<Seen>>) {
    let mut compacted = 0;
    for number in first.. {
        let open = || seen.lock().unwrap_or_else(PoisonError::into_inner);
        let mut after = open().covered;
        // A controller has only the changes applied since it started, so list again only after all
        // of them report compaction.
        if compacted >= controllers.count() {
            after = 0;
        }
        match follow(&controllers, number, after, &seen).await {
            Err(status) if status.code() == Code::OutOfRange => compacted += 1,
            _ => compacted = 0,
        }
        open().resumed += 1;
        tokio::time::sleep(PAUSE).await;
    }
}

async fn follow(
    controllers: &Controllers,
    number: usize,
    after: u64,
    seen: &Mutex<Seen>,
) -> Result<(), tonic::Status> {
    let request = v1::WatchRequest {
        after_revision: after,
        kinds: vec!["ssh_key".to_owned(), "event".to_owned()],
        all_projects: true,
    };
    let silent = |_| tonic::Status::deadline_exceeded("silent");
    let mut client = WatchServiceClient::new(controllers.channel(number));
    let opened = tokio::time::timeout(SILENCE, client.watch(request)).await;
    let mut stream = opened.map_err(silent)??.into_inner();
    if after > 0 {
        seen.lock().unwrap_or_else(PoisonError::into_inner).go_on();
    }
    loop {
        let message = tokio::time::timeout(SILENCE, stream.message()).await;
        let Some(message) = message.map_err(silent)?? else {
            return Ok(());
        };
        let mut seen = seen.lock().unwrap_or_else(PoisonError::into_inner);
        seen.take(message);
    }
}

impl Seen {
    /// Starts a stream record where the previous one ended.
    fn go_on(&mut self) {
        let watcher = self.watcher;
        let after = self.covered;
        self.streams.push(Stream {
            watcher,
            after,
            listed: false,
            items: Vec::new(),
        });
    }

    fn take(&mut self, message: v1::WatchResponse) {
        let revision = message.revision;
        if message.initial {
            if message.initial_end {
                self.covered = revision;
                self.streams.push(Stream {
                    watcher: self.watcher,
                    after: revision,
                    listed: true,
                    items: Vec::new(),
                });
            }
            return;
        }
        let item = match message.changes.is_empty() {
            true => Item::Progress(revision),
            false => Item::Changes(revision, message.changes.iter().map(text).collect()),
        };
        if let Some(stream) = self.streams.last_mut() {
            stream.items.push(item);
        }
        self.covered = revision;
    }
}

/// Formats a change as `checker::watch` expects it.
fn text(change: &v1::Change) -> String {
    let end = if change.removed { " removed" } else { "" };
    format!("{} {}{end}", change.kind, change.id)
}
