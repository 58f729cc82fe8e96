//! The `class` commands.

mod access;
pub mod args;
mod create;
mod reset;
mod selection;
mod term;

use futures::{StreamExt, stream};
use jiff::tz::TimeZone;
use nube_client::error::{Error, Exit, Result};
use nube_client::instance::LAUNCH_ATTEMPT_MAX;
use nube_client::{Client, class};
use nube_present::resource::identity::child::{classes, earlier_end, links, title};
use nube_present::text::plural;
use nube_proto::v1::{
    Child, ChildAction, ChildState, ControlChildRequest, SetClassTemplateRequest, Timetable,
};
use nube_types::limits::REPLACED_DISK_DAYS;
use serde_json::json;

use self::args::Class as Verb;
use self::selection::select;
use super::child;
use crate::commands::App;
use crate::commands::storage::image;
use crate::output::progress::{Progress, warn};
use crate::output::table::{self, Fields, Tone, Value};
use crate::{confirm, output};

/// This many children change at once, so that a large class does not crowd out other callers.
const CONCURRENT_CHANGES: usize = 8;

pub async fn run(app: &App, client: &Client, verb: Verb) -> Result<()> {
    match verb {
        Verb::Create(args) => create::run(app, client, *args).await,
        Verb::List => {
            let classes = classes(&class::children(client, "").await?);
            app.output.value(&json!({ "classes": classes }), |style| {
                table::list(style, &classes)
            })
        }
        Verb::Show(students) => child::print(app, select(client, &students).await?, table::list),
        Verb::Start(students) => power(app, client, &students, ChildAction::Start, "start").await,
        Verb::Sleep(students) => power(app, client, &students, ChildAction::Sleep, "sleep").await,
        Verb::Stop(students) => power(app, client, &students, ChildAction::Stop, "stop").await,
        Verb::Reset {
            students,
            undo,
            since,
            discard,
            confirm,
        } => {
            let children = select(client, &students).await?;
            let action = match (undo, discard) {
                (true, _) => ChildAction::UndoReset,
                (_, true) => ChildAction::Reset,
                _ => ChildAction::ResetKeepingDisk,
            };
            confirm::ask(confirm, &reset_loss(&children, action), &students.class)?;
            control(app, client, &children, (action, since), "reset").await
        }
        Verb::Term(verb) => term::run(app, client, verb).await,
        Verb::Template(args) => change_template(app, client, args).await,
        Verb::Update {
            students,
            settings,
            confirm,
        } => {
            child::require_change(&settings)?;
            let children = select(client, &students).await?;
            let limits = settings.limits(&time_zone(client, &students.class, None).await?)?;
            if let Some(effect) = earlier_end(&children, &limits) {
                confirm::ask_at_terminal(confirm, &effect, &students.class)?;
            }
            let update = async |child: &Child| {
                child::update(client, &child.project_id, settings.quota(), limits.clone()).await
            };
            change_each(app, client, &children, "updated", update).await
        }
        Verb::Delete { students, confirm } => {
            let children = selection::select_with_removed(client, &students).await?;
            let loss = format!("{} with all contents", describe(&children));
            confirm::ask(confirm, &loss, &students.class)?;
            let delete = async |child: &Child| class::delete(client, child).await;
            change_each(app, client, &children, "deleting", delete).await
        }
        Verb::Terminal(server) => access::terminal(app, client, server).await,
        Verb::Screen { server, port } => access::screen(app, client, server, port).await,
        Verb::Links { students, out } => {
            let children = select(client, &students).await?;
            match out {
                Some(path) => create::save_links(&children, &path),
                None => output::print_csv(links(&children)),
            }
        }
    }
}

/// Returns the zone of `new_hours`, or else of the class's current hours, or else UTC.
async fn time_zone(client: &Client, name: &str, new_hours: Option<Timetable>) -> Result<TimeZone> {
    let hours = match new_hours {
        Some(hours) => Some(hours),
        None => match class::get(client, name).await {
            Ok(class) => class.hours,
            Err(error) if counts_as_no_hours(&error) => None,
            Err(error) => return Err(error),
        },
    };
    let Some(hours) = hours else {
        return Ok(TimeZone::UTC);
    };
    Ok(TimeZone::get(&hours.time_zone).unwrap_or_else(|_unknown| {
        warn(&format!(
            "this machine does not know the zone `{}`, so it reads dates in UTC",
            hours.time_zone
        ));
        TimeZone::UTC
    }))
}

/// Returns whether a class could not be read because it is new, because its controller is of 0.4.0,
/// or for a reason for which the next call is refused too. After any other error it may have hours.
fn counts_as_no_hours(error: &Error) -> bool {
    let has_invalid_name = !error.field().is_empty();
    matches!(error.exit(), Exit::NotFound | Exit::Forbidden)
        || error.is_unimplemented()
        || has_invalid_name
}

async fn change_template(app: &App, client: &Client, args: args::Template) -> Result<()> {
    let children = selection::whole_class(client, &args.class).await?;
    let resets = if args.reset { children.len() } else { 0 };
    client.allow_mutations(usize::from(args.from.is_some()) + 1 + resets)?;
    if args.reset {
        confirm::ask(
            args.confirm,
            &reset_loss(&children, ChildAction::ResetKeepingDisk),
            &args.class,
        )?;
    }
    let image = match args.from {
        Some(server) => {
            let version = jiff::Timestamp::now()
                .strftime("%Y-%m-%d-%H%M%S")
                .to_string();
            image::create(client, args.class.clone(), server, version)
                .await?
                .id
        }
        None => args.image.unwrap_or_default(),
    };
    let request = SetClassTemplateRequest {
        request_id: client.request_id(),
        class_name: args.class,
        image,
        lab: args.lab.unwrap_or_default(),
    };
    let changed = client.call("change template", request).await?;
    match args.reset {
        true => {
            control(
                app,
                client,
                &children,
                (ChildAction::ResetKeepingDisk, None),
                "reset",
            )
            .await
        }
        false => app.output.line(
            &changed,
            "changed the template; the servers stay until you reset them",
        ),
    }
}

/// Describes for a confirmation what a reset deletes, and when.
fn reset_loss(children: &[Child], action: ChildAction) -> String {
    let when = match action {
        ChildAction::Reset if children.iter().any(|child| !child.lab_name.is_empty()) => {
            ", and the servers that the lab no longer has".to_owned()
        }
        ChildAction::Reset => String::new(),
        ChildAction::UndoReset => format!(
            " since the reset, after {REPLACED_DISK_DAYS} days in which another undo brings them back"
        ),
        _ => format!(
            ", after {REPLACED_DISK_DAYS} days in which `class reset --undo` brings them back"
        ),
    };
    format!("the server's files in {}{when}", describe(children))
}

/// Describes the children for a confirmation. It names teams, because one person's address selects
/// the whole team.
fn describe(children: &[Child]) -> String {
    const NAMED_MAX: usize = 5;
    let titles = Vec::from_iter(children.iter().take(NAMED_MAX).map(title)).join(", ");
    let rest = if children.len() > NAMED_MAX {
        ", ..."
    } else {
        ""
    };
    format!("{} ({titles}{rest})", plural(children.len(), "project"))
}

async fn control(
    app: &App,
    client: &Client,
    children: &[Child],
    (action, since_ms): (ChildAction, Option<u64>),
    verb: &str,
) -> Result<()> {
    let client = client.slow(LAUNCH_ATTEMPT_MAX);
    let resets = reset::Watcher::new(&client);
    let send = async |child: &Child| {
        let request = ControlChildRequest {
            request_id: client.request_id(),
            child: child.project_id.clone(),
            action: action.into(),
            since_ms: since_ms.unwrap_or(0),
        };
        let changed = client.call(verb, request).await?;
        // A backup can fail before the answer. A reset that only launches leaves an old problem.
        let has_failed = !changed.reset_problem.is_empty() && !child.instances.is_empty();
        match action {
            ChildAction::ResetKeepingDisk | ChildAction::UndoReset if changed.resetting => {
                resets.until_done(&changed, action).await
            }
            ChildAction::ResetKeepingDisk if has_failed => {
                resets.until_done(&changed, action).await
            }
            _ => Ok(()),
        }
    };
    change_each(app, &client, children, &format!("{verb} requested"), send).await
}

/// Tries the change on every child that is not being deleted, and prints one result for each. The
/// exit code is that of the first failure.
async fn change_each<T>(
    app: &App,
    client: &Client,
    children: &[Child],
    success: &str,
    change: impl AsyncFn(&Child) -> Result<T>,
) -> Result<()> {
    client.allow_mutations(children.len())?;
    let progress = Progress::new();
    let attempts = stream::iter(children).map(async |child| {
        if child.state() == ChildState::Closing {
            return Ok("deleting");
        }
        let track = progress.track(title(child));
        track.doing("waiting for the answer");
        change(child).await.map(|_| success)
    });
    let results: Vec<Result<&str>> = attempts.buffered(CONCURRENT_CHANGES).collect().await;
    let mut rows = Vec::new();
    let mut entries = Vec::new();
    for (child, result) in children.iter().zip(&results) {
        let outcome = match result {
            Ok(text) => Value::from(text),
            Err(error) => Value::new(Vec::from_iter(error.lines()).join("; "), Tone::Bad),
        };
        entries.push(json!({ "project_name": child.project_name, "ok": result.is_ok(), "result": outcome.text }));
        rows.push(Fields::new("WHO", title(child)).with("RESULT", outcome));
    }
    app.output.value(&json!({ "results": entries }), |style| {
        table::render_rows(style, rows, "")
    })?;
    let failures = Vec::from_iter(results.into_iter().filter_map(Result::err));
    let Some(first) = failures.first() else {
        return Ok(());
    };
    let error = Error::new(
        first.exit(),
        format!("{} of {} failed", failures.len(), children.len()),
    );
    Err(match first.next_step() {
        Some(hint) => error.hint(hint),
        None => error,
    })
}

async fn power(
    app: &App,
    client: &Client,
    students: &args::Students,
    action: ChildAction,
    verb: &str,
) -> Result<()> {
    let children = select(client, students).await?;
    control(app, client, &children, (action, None), verb).await
}

#[cfg(test)]
mod test {
    use tonic::Status;

    use super::*;

    #[test]
    fn a_passing_failure_does_not_move_a_class_s_dates_to_utc() {
        let uses_utc =
            |status: Status| counts_as_no_hours(&Error::from_status("show class", &status));
        assert!(uses_utc(Status::not_found("no such class")));
        assert!(uses_utc(Status::unimplemented("no such method")));
        assert!(!uses_utc(Status::unavailable("no leader")));
        assert!(!uses_utc(Status::resource_exhausted("too many calls")));
        assert!(!uses_utc(Status::internal("a fault")));
    }
}
