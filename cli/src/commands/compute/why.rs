//! `why`: shows an instance's history from its events and its stored placement.

use nube_client::Client;
use nube_client::error::{Error, Exit, Result};
use nube_client::event;
use nube_client::instance::with_boot_state;
use nube_present::instance::{Timeline, render};
use nube_present::json::value;
use nube_proto::v1::{Event, ListEventsRequest};
use serde_json::json;

use crate::commands::App;
use crate::commands::cluster::event::args::Why;

/// More than an instance normally has; the newest are kept.
const EVENTS_MAX: usize = 10_000;
/// Number of recent events searched for a deleted instance's name.
const SEARCH_MAX: usize = 5_000;
pub async fn run(app: &App, args: Why) -> Result<()> {
    let client = app.client()?;
    let timeline = find(&client, &args.instance).await?;
    let events: Result<Vec<_>, _> = timeline.events.iter().map(value).collect();
    let answer = json!({
        "instance": timeline.instance.as_ref().map(value).transpose()?,
        "placement": timeline.placement.as_ref().map(value).transpose()?,
        "events": events?,
    });
    app.output.value(&answer, |_| render(&timeline))
}

async fn find(client: &Client, typed: &str) -> Result<Timeline> {
    let (name, id, instance) = match with_boot_state(client, typed).await {
        Ok(instance) => (instance.name.clone(), instance.id.clone(), Some(instance)),
        Err(error) if error.exit() == Exit::NotFound => {
            let (name, id) = find_in_events(client, typed, error).await?;
            (name, id, None)
        }
        Err(error) => return Err(error),
    };
    nube_report::timeline(client, name, id, instance, EVENTS_MAX).await
}

/// Finds the newest instance with this name or id in the events.
async fn find_in_events(
    client: &Client,
    typed: &str,
    not_found: Error,
) -> Result<(String, String)> {
    let query = ListEventsRequest::default();
    let recent = event::newest(client, query, SEARCH_MAX).await?;
    let is_about_instance = |event: &&Event| {
        let named = event.resource_name == typed || event.resource_id == typed;
        event.resource_kind == "instance" && named
    };
    match recent.events.iter().find(is_about_instance) {
        Some(event) => Ok((event.resource_name.clone(), event.resource_id.clone())),
        None => Err(not_found),
    }
}

#[cfg(test)]
mod test {
    use super::super::{explain, instance};
    use crate::commands::cluster::event::test::sample as happened;
    use nube_proto::v1::InstanceState;

    use super::*;

    fn timeline() -> Timeline {
        let mut failed = instance::test::sample("web", InstanceState::Failed);
        failed.reason = "the guest's kernel panicked; see `cloudctl logs web`".into();
        let mut placement = explain::test::sample("web");
        (placement.hosts_total, placement.hosts_fitting) = (4, 2);
        let quiet = |seconds, detail: &str| {
            let mut event = happened(seconds, "agent/node-2", "instance.state", detail);
            event.source.clear();
            event
        };
        let bob = |action, detail| happened(60, "user/bob", action, detail);
        Timeline {
            name: "web".into(),
            id: "i-00c0ffee00c0ffee".into(),
            instance: Some(failed),
            events: vec![
                happened(0, "user/alice", "instance.launch", "1 × n1.micro"),
                happened(0, "user/alice", "instance.state", "placed on node-2"),
                quiet(1, "pending → starting"),
                quiet(3, "starting → running"),
                bob("instance.stop", "forced"),
                bob("instance.state", "running → stopping"),
                quiet(61, "stopping → failed: the kernel panicked"),
            ],
            placement: Some(placement),
            oldest_revision: 0,
        }
    }

    #[test]
    fn scenarios_are_golden() {
        // In a launch of several instances, this one's first event is its placement.
        let mut second = timeline();
        second.events.drain(..1);
        second.placement = None;
        let mut gone = timeline();
        gone.instance = None;
        gone.events.drain(..4);
        gone.events[0].actor.clear();
        gone.events[0].source.clear();
        gone.oldest_revision = 1100;
        let text = render(&timeline()) + "\n" + &render(&second) + "\n" + &render(&gone);
        crate::golden::check_narrow("why", &text);
    }

    #[test]
    fn a_replacement_is_explained_where_it_happened() {
        let mut lost = timeline();
        lost.instance = Some(instance::test::sample("web", InstanceState::Running));
        lost.events.drain(4..);
        let by = |seconds, actor, detail| {
            let mut event = happened(seconds, actor, "instance.state", detail);
            event.source.clear();
            event
        };
        let why = "running → pending: its host was lost; it waits for room on another";
        lost.events.extend([
            by(90, "controller/1", why),
            by(91, "controller/1", "placed anew on node-2: node-1 was lost"),
            by(95, "agent/node-2", "pending → running"),
        ]);
        crate::golden::check("why_replaced", &render(&lost));
    }

    #[test]
    fn nobody_writes_to_the_readers_terminal() {
        let mut hostile = timeline();
        hostile.events[3].detail = "a\u{1b}[2Jb\nforged line".into();
        let text = render(&hostile);
        assert!(
            !text.contains('\u{1b}') && !text.contains("\nforged"),
            "{text}"
        );
    }
}
