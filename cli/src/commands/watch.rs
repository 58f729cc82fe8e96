//! `watch`: prints each change as one line and resumes after lost connections.

mod difference;

use nube_client::error::{Error, Result};
use nube_client::{Changes, News};
use nube_present::json::{json_line, yaml};
use nube_present::text::{escape, time};
use nube_proto::v1::{Change, WatchRequest, WatchResponse};

use super::App;
use crate::args::Format;
use crate::commands::cluster::event::args::Watch;
use crate::output::print;
use crate::output::progress::warn;
use crate::output::table::{Style, Tone, paint};
use difference::History;

pub async fn run(app: &App, args: Watch) -> Result<()> {
    let client = app.client()?;
    let mut kinds = args.kinds;
    kinds.dedup();
    let request = WatchRequest {
        after_revision: args.after,
        kinds,
        all_projects: args.all_projects,
    };
    let mut changes = Changes::new(&client, request);
    let mut history = History::default();
    loop {
        match changes.next().await {
            Ok(News::Message(message)) => show(app, &mut history, &message)?,
            Ok(News::Compacted { after }) => {
                history = History::default();
                warn(&format!(
                    "changes after revision {after} are no longer kept: everything is listed again"
                ));
            }
            Err(error) => return Err(resumable(error, changes.revision())),
        }
    }
}

/// Adds to an error how to continue the watch without missing a change.
fn resumable(error: Error, revision: u64) -> Error {
    match revision {
        0 => error,
        _ => error.detail(format!(
            "seen up to revision {revision}: `--after {revision}` resumes"
        )),
    }
}

fn show(app: &App, history: &mut History, message: &WatchResponse) -> Result<()> {
    match app.output.format() {
        Format::Json => print(&json_line(message)?),
        Format::Yaml => print(&format!("---\n{}", yaml(message)?)),
        _ => {
            let style = app.output.style();
            let lines = message.changes.iter();
            let text: String = lines
                .map(|change| line(style, history, message, change))
                .collect();
            match text.is_empty() {
                true => Ok(()),
                false => print(&text),
            }
        }
    }
}

/// Describes a change in one line: revision, time, kind, name, what changed.
fn line(style: Style, history: &mut History, message: &WatchResponse, change: &Change) -> String {
    let summary = history.record(change, message.initial);
    let clock = time(message.time_ms);
    let name = match summary.name.is_empty() {
        true => &change.id,
        false => &summary.name,
    };
    let kind = change.kind.as_str();
    let head = escape(&format!(
        "{:>7}  {clock}  {kind:10}  {name}",
        message.revision
    ));
    // The colour only repeats what the words say, because not every terminal shows it.
    let what = paint(style, &escape(&summary.what), summary.tone);
    format!("{head}  {what}\n")
}

/// A change in words, made by [`History::record`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeSummary {
    name: String,
    what: String,
    tone: Tone,
}

#[cfg(test)]
mod test {
    use super::super::cluster::{event, node};
    use super::super::compute::instance;
    use super::*;
    use nube_proto::v1::change::Object;
    use nube_proto::v1::{InstanceState, NodeState};

    fn change(kind: &str, id: &str, object: Option<Object>) -> Change {
        Change {
            kind: kind.into(),
            id: id.into(),
            removed: object.is_none(),
            object,
            ..Change::default()
        }
    }

    fn message(revision: u64, changes: Vec<Change>) -> WatchResponse {
        WatchResponse {
            revision,
            time_ms: 1_790_000_000_000 + revision,
            changes,
            ..WatchResponse::default()
        }
    }

    fn web(state: InstanceState) -> Change {
        let web = instance::test::sample("web", state);
        change("instance", "i-1", Some(Object::Instance(web)))
    }

    fn messages() -> Vec<WatchResponse> {
        let mut listing = message(1042, vec![web(InstanceState::Pending)]);
        let host = node::test::sample("node-1", NodeState::Ready);
        listing
            .changes
            .push(change("node", "n-1", Some(Object::Node(host.clone()))));
        listing.initial = true;
        let mut drained = host;
        drained.drained = true;
        drained.labels.insert("disk".into(), "ssd".into());
        let mut failed = instance::test::sample("web", InstanceState::Failed);
        failed.reason = "no space\u{1b}[2J".into();
        let reported = event::test::sample(3, "agent/node-2", "instance.state", "running");
        vec![
            listing,
            message(1043, vec![web(InstanceState::Starting)]),
            message(
                1044,
                vec![
                    web(InstanceState::Running),
                    change("event", "1044.0", Some(Object::Event(reported))),
                ],
            ),
            message(
                1045,
                vec![change("node", "n-1", Some(Object::Node(drained)))],
            ),
            message(
                1046,
                vec![change("instance", "i-1", Some(Object::Instance(failed)))],
            ),
            message(1047, vec![change("instance", "i-1", None)]),
            message(1048, vec![change("ssh_key", "key-7", None)]),
        ]
    }

    fn lines(style: Style) -> String {
        let mut history = History::default();
        let mut text = String::new();
        for message in messages() {
            let changes = message.changes.iter();
            text.extend(changes.map(|change| line(style, &mut history, &message, change)));
        }
        text
    }

    #[test]
    fn lines_are_golden() {
        crate::golden::check("watch", &lines(Style::default()));
    }

    #[test]
    fn states_are_colored_where_wanted() {
        let color = Style {
            color: true,
            ..Style::default()
        };
        let text = lines(color);
        assert!(
            text.contains("\u{1b}[32m") && text.contains("\u{1b}[31m"),
            "{text:?}"
        );
        assert!(!text.contains("\u{1b}[2J") && !lines(Style::default()).contains('\u{1b}'));
    }
}
