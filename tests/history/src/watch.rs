//! Compares what watchers received with the list of all changes. Changes must come in order, once,
//! completely and without gaps, also after an interruption, unless the watcher was notified of a
//! compaction.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// All changes that the watcher may see, by revision. Each change is a text with kind,
/// id and content.
pub type Reference = BTreeMap<u64, Vec<String>>;

/// A connection of a watcher from the request to its end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stream {
    /// Number of the watcher. Its streams are checked in the order in which they are
    /// given, and each must continue where the previous one ended.
    pub watcher: u64,
    /// The revision after which the stream should resume. If the watcher listed, because it was new
    /// or after `Compacted`, this is the revision of the list.
    pub after: u64,
    /// Whether `after` is the revision of such a list.
    pub listed: bool,
    pub items: Vec<Item>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Item {
    /// All changes of one revision.
    Changes(u64, Vec<String>),
    /// Nothing that concerns this watcher happened up to this revision.
    Progress(u64),
    /// The changes after the requested revision are no longer kept. This ends the
    /// stream.
    Compacted,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// A revision came twice, or after a later one.
    #[error("watcher {watcher}: revision {revision} came after {after} had been covered")]
    Back {
        watcher: u64,
        revision: u64,
        /// The last revision that the watcher had received before.
        after: u64,
    },
    /// A revision with changes was left out.
    #[error("watcher {watcher}: went from {after} to {next} without {missed}")]
    Gap {
        watcher: u64,
        /// The last revision that the watcher had received before.
        after: u64,
        next: u64,
        missed: u64,
    },
    /// A revision came with other changes than it had.
    #[error("watcher {watcher}: revision {revision} came as {came:?}, but was {was:?}")]
    Other {
        watcher: u64,
        revision: u64,
        came: Vec<String>,
        was: Vec<String>,
    },
    /// The watcher did not continue after the last message that it had received.
    #[error("watcher {watcher}: resumed after {after}, but had covered {covered}")]
    Resumed {
        watcher: u64,
        /// The revision after which it asked to continue.
        after: u64,
        /// The last revision that it had received.
        covered: u64,
    },
    /// The watcher was notified of a compaction and continued without listing again.
    #[error("watcher {watcher}: went on after COMPACTED without a new list")]
    WentOn { watcher: u64 },
    /// A new list is older than what the watcher had received before.
    #[error("watcher {watcher}: a new list is of {after}, but {covered} had been covered")]
    OldList {
        watcher: u64,
        /// The revision of the list.
        after: u64,
        /// The last revision that the watcher had received.
        covered: u64,
    },
}

#[derive(Clone, Copy)]
struct Progress {
    covered: u64,
    compacted: bool,
}

/// Checks the streams of any number of watchers that may see the same changes.
///
/// # Errors
/// The first message or continuation that is wrong.
pub fn check(reference: &Reference, streams: &[Stream]) -> Result<(), WatchError> {
    let mut watchers: BTreeMap<u64, Progress> = BTreeMap::new();
    for stream in streams {
        let watcher = stream.watcher;
        let mut progress = begin(stream, watchers.get(&watcher).copied())?;
        for item in &stream.items {
            if progress.compacted {
                return Err(WatchError::WentOn { watcher });
            }
            match item {
                Item::Changes(revision, changes) => {
                    pass(reference, watcher, progress.covered, *revision, false)?;
                    whole(reference, watcher, *revision, changes)?;
                    progress.covered = *revision;
                }
                Item::Progress(revision) => {
                    pass(reference, watcher, progress.covered, *revision, true)?;
                    progress.covered = *revision;
                }
                Item::Compacted => progress.compacted = true,
            }
        }
        watchers.insert(watcher, progress);
    }
    Ok(())
}

fn begin(stream: &Stream, before: Option<Progress>) -> Result<Progress, WatchError> {
    let watcher = stream.watcher;
    let after = stream.after;
    if let Some(before) = before {
        let covered = before.covered;
        if !stream.listed && before.compacted {
            return Err(WatchError::WentOn { watcher });
        }
        if !stream.listed && after != covered {
            return Err(WatchError::Resumed {
                watcher,
                after,
                covered,
            });
        }
        if stream.listed && after < covered {
            return Err(WatchError::OldList {
                watcher,
                after,
                covered,
            });
        }
    }
    Ok(Progress {
        covered: after,
        compacted: false,
    })
}

/// Moves on from `after` to `next`, which must leave out no change. A message about
/// progress may repeat what was received, and covers its own revision too.
fn pass(
    reference: &Reference,
    watcher: u64,
    after: u64,
    next: u64,
    progress: bool,
) -> Result<(), WatchError> {
    if next < after || (next == after && !progress) {
        return Err(WatchError::Back {
            watcher,
            revision: next,
            after,
        });
    }
    let end = if progress {
        next.saturating_add(1)
    } else {
        next
    };
    match reference
        .range(after.saturating_add(1)..end.max(after.saturating_add(1)))
        .next()
    {
        Some((&missed, _)) => Err(WatchError::Gap {
            watcher,
            after,
            next,
            missed,
        }),
        None => Ok(()),
    }
}

/// Checks that all changes of the revision came, each of them once, in any order.
fn whole(
    reference: &Reference,
    watcher: u64,
    revision: u64,
    changes: &[String],
) -> Result<(), WatchError> {
    let mut came = changes.to_vec();
    came.sort_unstable();
    let mut was = reference.get(&revision).cloned().unwrap_or_default();
    was.sort_unstable();
    if came == was && !was.is_empty() {
        return Ok(());
    }
    Err(WatchError::Other {
        watcher,
        revision,
        came,
        was,
    })
}
