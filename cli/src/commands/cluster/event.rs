//! `events`: lists and follows the audit log.

pub mod args;

use nube_client::error::Result;
use nube_client::event::newest;
use nube_client::{Changes, Client, News};
use nube_present::json::{json_line, yaml};
use nube_present::resource::cluster::event::{actor, name};
use nube_present::text::{escape, time};
use nube_proto::v1::change::Object;
use nube_proto::v1::{Event, ListEventsRequest, ListEventsResponse, WatchRequest};

use self::args::Events;
use crate::args::Format;
use crate::commands::App;
use crate::output::progress::warn;
use crate::output::table::{Style, list};
use crate::output::{Output, print};

pub async fn run(app: &App, args: Events) -> Result<()> {
    let client = app.client()?;
    let query = ListEventsRequest {
        resource: args.resource.clone().unwrap_or_default(),
        actor: args.actor.clone().unwrap_or_default(),
        all_projects: args.all_projects,
        ..ListEventsRequest::default()
    };
    let mut response = newest(&client, query, args.last as usize).await?;
    response.events.reverse();
    if !args.follow {
        return app
            .output
            .message(&response, |style| table(style, &response));
    }
    for event in &response.events {
        show(&app.output, event)?;
    }
    follow(app, &client, &args, response.revision).await
}

/// Runs until the process is interrupted.
async fn follow(app: &App, client: &Client, args: &Events, after: u64) -> Result<()> {
    let request = WatchRequest {
        after_revision: after,
        kinds: vec!["event".to_owned()],
        all_projects: args.all_projects,
    };
    let mut changes = Changes::new(client, request);
    let mut last = after;
    loop {
        let message = match changes.next().await? {
            News::Message(message) => message,
            News::Compacted { after } => {
                warn(&format!(
                    "changes after revision {after} are no longer retained"
                ));
                continue;
            }
        };
        for change in &message.changes {
            let Some(Object::Event(event)) = &change.object else {
                continue;
            };
            // A listing after compaction repeats events that were already shown.
            if event.revision > last && matches_filter(event, args) {
                show(&app.output, event)?;
            }
        }
        last = last.max(message.revision);
    }
}

fn matches_filter(event: &Event, args: &Events) -> bool {
    let about = |name: &String| event.resource_id == *name || event.resource_name == *name;
    args.actor
        .as_ref()
        .is_none_or(|actor| event.actor == *actor || event.actor_email == *actor)
        && args.resource.as_ref().is_none_or(about)
}

fn show(output: &Output, event: &Event) -> Result<()> {
    match output.format() {
        Format::Json => print(&json_line(event)?),
        Format::Yaml => print(&format!("---\n{}", yaml(event)?)),
        _ => print(&escape(&line(event))),
    }
}

fn line(event: &Event) -> String {
    let detail = match event.detail.as_str() {
        "" => String::new(),
        detail => format!(": {detail}"),
    };
    let time = time(event.time_ms);
    let actor = actor(event);
    format!("{time}  {actor}  {}  {}{detail}", event.action, name(event))
}

fn table(style: Style, response: &ListEventsResponse) -> String {
    let mut text = list(style, &response.events);
    if response.oldest_revision > 0 {
        let oldest = response.oldest_revision;
        text.push_str(&format!(
            "events before revision {oldest} are no longer retained\n"
        ));
    }
    text
}

#[cfg(test)]
pub mod test {
    use nube_proto::v1::ReasonCode;

    use super::*;

    /// An event about `web`, `seconds` after its launch.
    pub fn sample(seconds: u64, actor: &str, action: &str, detail: &str) -> Event {
        Event {
            id: format!("{}.0", 1042 + seconds),
            revision: 1042 + seconds,
            time_ms: 1_790_000_000_000 + seconds * 1000,
            actor: actor.into(),
            request_id: "00112233445566778899aabbccddeeff".into(),
            source: "127.0.0.1:4711".into(),
            project_id: "p-0000000000000001".into(),
            action: action.into(),
            resource_kind: "instance".into(),
            resource_id: "i-00c0ffee00c0ffee".into(),
            resource_name: "web".into(),
            detail: detail.into(),
            reason_code: match detail {
                "placed on node-2" => ReasonCode::Placed,
                "placed anew on node-2: node-1 was lost" => ReasonCode::Replaced,
                _ => ReasonCode::Unspecified,
            }
            .into(),
            ..Event::default()
        }
    }

    #[test]
    fn events_are_golden() {
        let events = vec![
            sample(0, "user/alice", "instance.launch", "n1.micro on node-2"),
            sample(2, "agent/node-2", "instance.state", "running"),
            sample(9, "user/bob", "instance.stop", ""),
        ];
        let known = ListEventsResponse {
            oldest_revision: 17,
            events,
            ..ListEventsResponse::default()
        };
        let mut text = table(Style::default(), &known) + "\n";
        text.extend(known.events.iter().map(|event| line(event) + "\n"));
        crate::golden::check("events", &text);
    }

    #[test]
    fn followed_events_are_filtered_as_listed_ones() {
        let event = sample(0, "user/alice", "instance.launch", "");
        let args = |resource: Option<&str>, actor: Option<&str>| Events {
            resource: resource.map(str::to_owned),
            actor: actor.map(str::to_owned),
            all_projects: false,
            last: 1,
            follow: true,
        };
        assert!(matches_filter(&event, &args(None, None)));
        assert!(matches_filter(
            &event,
            &args(Some("web"), Some("user/alice"))
        ));
        assert!(matches_filter(
            &event,
            &args(Some("i-00c0ffee00c0ffee"), None)
        ));
        assert!(!matches_filter(&event, &args(Some("we"), None)));
        assert!(!matches_filter(&event, &args(None, Some("user/al"))));
    }
}
