//! The usage feed: final bill lines in a fixed order, with a cursor that any controller accepts.

use std::fmt;
use std::str::FromStr;

use nube_billing::UtcDay;
use nube_proto::v1;
use nube_state::billing::closing;
use nube_state::billing::ledger::Ledger;
use nube_state::label::history::History;
use nube_types::ProjectId;
use nube_types::limits::MESSAGE_BYTES_MAX;
use prost::Message;
use tonic::Status;

use crate::archive::Reader;
use crate::wire::convert::billing as convert;
use crate::wire::{field, status};

/// Days of projects that one call rates, even if they have no lines.
const STEPS_MAX: usize = 2_000;
/// The limit on the line id in a cursor, which comes from the client.
const LINE_ID_CHARS_MAX: usize = 200;

/// The position after a line. An empty `line` is the start of the project's day.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Cursor {
    day: UtcDay,
    project: ProjectId,
    line: String,
}

impl Cursor {
    fn start(day: UtcDay, project: ProjectId) -> Self {
        let line = String::new();
        Self { day, project, line }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.day, self.project, self.line)
    }
}

impl FromStr for Cursor {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (day, rest) = text.split_once(':').ok_or(())?;
        let (project, line) = rest.split_once(':').ok_or(())?;
        Ok(Self {
            day: day.parse().map_err(drop)?,
            project: project.parse().map_err(drop)?,
            line: line.chars().take(LINE_ID_CHARS_MAX).collect(),
        })
    }
}

/// The project's lines of the cursor's day that follow the cursor.
fn lines_after(ledger: Ledger<'_>, cursor: &Cursor, count: usize) -> Vec<v1::BillLine> {
    let rated = ledger.lines(|_| true, cursor.day.start()..cursor.day.end());
    let by_id = rated.iter().map(|line| (line.id().to_string(), line));
    let mut later: Vec<_> = by_id.filter(|(id, _)| *id > cursor.line).collect();
    later.sort_by(|(left_id, _), (right_id, _)| left_id.cmp(right_id));
    let page = later.into_iter().take(count);
    let history = History::from_ledger(ledger);
    page.map(|(_, line)| convert::feed_line(ledger, &history, line))
        .collect()
}

/// Returns the next page of the feed. Lines are ordered by day, then by project, then by id.
pub fn read(
    reader: &mut Reader<'_>,
    only: Option<ProjectId>,
    request: &v1::ReadUsageFeedRequest,
) -> Result<v1::UsageFeed, Status> {
    let state = reader.state;
    let size = field::page_size(request.page_size)?;
    let created = UtcDay::from(
        state
            .cluster
            .map_or(state.time, |cluster| cluster.created_at),
    );
    let first = field::day("from_day", &request.from_day)?.map_or(created, |day| day.max(created));
    let mut cursor = Cursor::start(first, ProjectId(0));
    if !request.cursor.is_empty() {
        let bad = |()| status::invalid("cursor", "the cursor of an earlier response");
        cursor = cursor.max(request.cursor.parse().map_err(bad)?);
    }
    // `end` is the first day to leave out. Days that are not settled appear only on request.
    let end = match request.include_open {
        true => state.time.day() + 1,
        false => closing::settled_until(state).day(),
    };
    let end = field::day("to_day", &request.to_day)?.map_or(end, |last| end.min(last.0 + 1));
    let projects = reader.projects(only, cursor.day.start());
    let mut feed = v1::UsageFeed {
        currency: state.prices.currency.clone(),
        ..v1::UsageFeed::default()
    };
    // Each step reads one day of one project, and moves the cursor to the next project or day.
    let mut page_bytes = 0;
    'steps: for _ in 0..STEPS_MAX {
        if cursor.day.0 >= end {
            break;
        }
        let next_day = Cursor::start(UtcDay(cursor.day.0 + 1), ProjectId(0));
        let Some(&project) = projects.range(cursor.project..).next() else {
            cursor = next_day;
            continue;
        };
        cursor = cursor.clone().max(Cursor::start(cursor.day, project));
        let room = size - feed.lines.len();
        let lines = |ledger: Ledger<'_>| lines_after(ledger, &cursor, room);
        for line in reader.ledger(project, cursor.day.start(), lines)? {
            page_bytes += line.encoded_len();
            cursor.line.clone_from(&line.id);
            feed.lines.push(line);
            if feed.lines.len() == size || page_bytes > MESSAGE_BYTES_MAX / 2 {
                break 'steps;
            }
        }
        let next_project = project.0.checked_add(1).map(ProjectId);
        cursor = next_project.map_or(next_day, |next| Cursor::start(cursor.day, next));
    }
    feed.more = cursor.day.0 < end;
    feed.cursor = cursor.to_string();
    Ok(feed)
}
