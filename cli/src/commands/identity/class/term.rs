//! The `class` commands for the middle of a term.

pub mod args;
mod work;

use jiff::tz::TimeZone;
use nube_client::error::{Error, Result};
use nube_client::wait::Waiter;
use nube_client::{Client, class};
use nube_present::resource::identity::child::{deletion_ms, parse_future, title};
use nube_present::resource::identity::class::{EXAM_LIMITS, problems};
use nube_present::sleep::timetable;
use nube_present::text::{escape, time};
use nube_present::view::View;
use nube_proto::v1::{
    AddAssistantRequest, Class, DeleteCollectionRequest, OpenClassRequest, RemoveAssistantRequest,
    SetClassHoursRequest, SetExamRequest, StudentProblem, WithdrawHandoutRequest,
};

use self::args::Term;
use super::selection;
use crate::commands::App;
use crate::confirm;
use crate::output::now_ms;
use crate::output::table::{self, Fields, Style};

/// Hosts confirm an exam within this time, unless something is wrong with them.
const CONFIRMATION_WAIT: std::time::Duration = std::time::Duration::from_secs(10);

pub async fn run(app: &App, client: &Client, verb: Term) -> Result<()> {
    let request_id = || client.request_id();
    match verb {
        Term::Status(name) => print(app, &class::get(client, &name.class).await?, status),
        Term::HandOut(args) => work::hand_out(app, client, args).await,
        Term::Collect(args) => work::collect(app, client, args).await,
        Term::Download {
            class,
            collection,
            to,
        } => work::download(app, client, class.class, collection, to).await,
        Term::Withdraw { class, handout } => {
            let request = WithdrawHandoutRequest {
                request_id: request_id(),
                class_name: class.class,
                handout,
            };
            print(app, &client.call("withdraw", request).await?, handouts)
        }
        Term::DeleteCollection {
            class,
            collection,
            confirm,
        } => {
            let loss = format!("the collection {collection}");
            confirm::ask(confirm, &loss, &collection)?;
            let request = DeleteCollectionRequest {
                request_id: request_id(),
                class_name: class.class,
                name: collection,
            };
            let changed = client.call("delete collection", request).await?;
            print(app, &changed, collections)
        }
        Term::Exam(args) => exam(app, client, args).await,
        Term::Hours(args) => {
            let request = SetClassHoursRequest {
                request_id: request_id(),
                class_name: args.class.class,
                timetable: (!args.remove)
                    .then(|| args.week.message(args.binding))
                    .transpose()?,
            };
            print(app, &client.call("set hours", request).await?, hours)
        }
        Term::Open { class, until } => {
            let until_ms = future_time("--until", &until, now_ms())?;
            let request = OpenClassRequest {
                request_id: request_id(),
                class_name: class.class,
                until_ms,
            };
            print(app, &client.call("open class", request).await?, hours)
        }
        Term::Assistant {
            class,
            email,
            remove,
        } => {
            let changed = change_assistant(client, class.class, email, remove).await?;
            app.output.list(&changed, &changed.assistants)
        }
    }
}

async fn change_assistant(
    client: &Client,
    class_name: String,
    email: String,
    remove: bool,
) -> Result<Class> {
    let request_id = client.request_id();
    if remove {
        let request = RemoveAssistantRequest {
            request_id,
            class_name,
            email,
        };
        return client.call("remove assistant", request).await;
    }
    let request = AddAssistantRequest {
        request_id,
        class_name,
        email,
    };
    client.call("add assistant", request).await
}

/// Prints the class as JSON or YAML, or one part of it for people.
fn print(app: &App, class: &Class, part: fn(Style, &Class) -> String) -> Result<()> {
    app.output.message(class, |style| part(style, class))
}

/// Reads the value of a flag, in this machine's time zone.
fn future_time(flag: &str, text: &str, after_ms: u64) -> Result<u64> {
    let parsed = parse_future(text, after_ms, &TimeZone::system());
    parsed.map_err(|rule| Error::usage(format!("{flag} `{text:.60}`: {rule}")))
}

async fn exam(app: &App, client: &Client, args: args::Exam) -> Result<()> {
    let from = args.from.filter(|from| from != "now");
    let begins_at_ms = from
        .map(|from| future_time("--from", &from, now_ms()))
        .transpose()?;
    let ends_at_ms = args
        .until
        .map(|until| future_time("--until", &until, begins_at_ms.unwrap_or_else(now_ms)));
    let request = SetExamRequest {
        request_id: client.request_id(),
        class_name: args.students.class.clone(),
        begins_at_ms: begins_at_ms.unwrap_or(0),
        ends_at_ms: ends_at_ms.transpose()?.unwrap_or(0),
        children: selection::named_ids(client, &args.students).await?,
    };
    let mut class = client.call("set exam", request).await?;
    let mut waiter = Waiter::new(CONFIRMATION_WAIT);
    while class.exams.iter().any(|exam| !exam.unconfirmed.is_empty()) && waiter.again().await {
        class = class::get(client, &args.students.class).await?;
    }
    if !args.end {
        eprintln!("{EXAM_LIMITS}");
    }
    print(app, &class, exams)
}

/// Renders a table, and below it the problems of its rows.
fn with_problems<T: View>(
    style: Style,
    rows: &[T],
    problems_of: impl Fn(&T) -> (&str, &[StudentProblem]),
) -> String {
    let mut text = table::list(style, rows).trim_end().to_owned() + "\n";
    for (name, listed) in rows.iter().map(problems_of) {
        for line in problems(listed) {
            text += &format!("  {}: {}\n", escape(name), escape(&line));
        }
    }
    text
}

fn handouts(style: Style, class: &Class) -> String {
    with_problems(style, &class.handouts, |handout| {
        (&handout.name, &handout.problems)
    })
}

fn collections(style: Style, class: &Class) -> String {
    with_problems(style, &class.collections, |collection| {
        (&collection.name, &collection.problems)
    })
}

fn exams(style: Style, class: &Class) -> String {
    with_problems(style, &class.exams, |exam| ("exam", &exam.unconfirmed))
}

fn hours(_: Style, class: &Class) -> String {
    let hours = class.hours.as_ref().map(timetable);
    hours.map_or(
        "no hours; `cloudctl class hours` sets them\n".to_owned(),
        |hours| format!("hours: {hours}\n"),
    )
}

fn status(style: Style, class: &Class) -> String {
    let mut parts =
        Vec::from_iter([hours, exams, handouts, collections].map(|part| part(style, class)));
    parts.push(table::list(style, &class.assistants));
    if !class.removed.is_empty() {
        let rows = class.removed.iter().map(|child| {
            let deletion_ms = child.limits.as_ref().map_or(0, deletion_ms);
            Fields::new("REMOVED", title(child))
                .with("PROJECT", &child.project_name)
                .with("KEPT UNTIL", time(deletion_ms))
        });
        parts.push(table::render_rows(style, rows.collect(), ""));
    }
    Vec::from_iter(parts.iter().map(|part| part.trim_end())).join("\n\n") + "\n"
}
