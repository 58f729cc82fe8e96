//! Pages of a project's usage intervals. A page reads only the archive files that reach into it.

use std::collections::BTreeMap;

use nube_billing::Subject;
use nube_proto::v1;
use nube_state::billing::archive::{self, Archive};
use nube_state::billing::ledger::Ledger;
use nube_types::{ProjectId, TimestampMs};
use tonic::Status;

use crate::archive::Reader;
use crate::wire::convert::billing as convert;
use crate::wire::{field, page};

/// Returns one page of intervals, merged from the live ledger and the archive.
pub fn page(
    reader: &Reader<'_>,
    project: ProjectId,
    request: &v1::ListUsageRequest,
) -> Result<v1::ListUsageResponse, Status> {
    let state = reader.state;
    let size = field::page_size(request.page_size)?;
    let after = page::after(&request.page_token)?.map(|RunKey { subject, run }| (subject, run));
    // One extra row shows whether another page follows.
    let live = Ledger::live(state, project)
        .live_after(after)
        .take(size + 1);
    let mut runs: BTreeMap<_, _> = live
        .map(|interval| ((interval.subject, interval.run), interval.clone()))
        .collect();
    // Select the project's archive files that may have a run after the page token.
    let page_start = (project, after.unwrap_or((Subject::FIRST, 0)));
    let reaches_page = |file: &&Archive| file.runs.is_none_or(|(_, last)| last > page_start);
    let files = archive::usage_since(state, TimestampMs(0)).filter(|file| file.invoices.is_none());
    let mut files: Vec<_> = files
        .filter(reaches_page)
        .filter(|file| file.has(project))
        .collect();
    files.sort_by_key(|file| file.runs);
    for file in files {
        // Files are sorted by their first run. Once the page and its extra row are full, a file
        // that starts after that row cannot add to it, and neither can any later file.
        let extra_row = runs.keys().nth(size).map(|key| (project, *key));
        let starts_after_page = file
            .runs
            .zip(extra_row)
            .is_some_and(|((first_run, _), extra_row)| first_run > extra_row);
        if starts_after_page {
            break;
        }
        let rows = reader
            .contents(file)?
            .usage
            .remove(&project)
            .unwrap_or_default();
        let keyed = rows
            .intervals
            .into_iter()
            .map(|interval| ((interval.subject, interval.run), interval));
        runs.extend(keyed.filter(|(key, _)| Some(*key) > after));
    }
    let key = |interval: &nube_billing::UsageInterval| RunKey {
        subject: interval.subject,
        run: interval.run,
    };
    let (page, next_page_token) = page::cut(runs.values(), key, request.page_size, "")?;
    Ok(v1::ListUsageResponse {
        intervals: page
            .into_iter()
            .map(|interval| convert::interval(state, interval))
            .collect(),
        next_page_token,
        as_of_ms: state.time.0,
        revision: state.index,
    })
}

/// A ledger row as a page token.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RunKey {
    subject: Subject,
    run: u32,
}

impl std::fmt::Display for RunKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.subject, self.run)
    }
}

impl std::str::FromStr for RunKey {
    type Err = ();
    fn from_str(text: &str) -> Result<Self, ()> {
        let (subject, run) = text.split_once('/').ok_or(())?;
        Ok(Self {
            subject: subject.parse().map_err(|_| ())?,
            run: run.parse().map_err(|_| ())?,
        })
    }
}
