//! The exams of a class.

use nube_client::error::{Error, Result};
use nube_present::resource::identity::class::EXAM_LIMITS;
use nube_present::text::minute;
use nube_proto::v1::{Class, SetExamRequest};

use super::{path, students_field, tab, with_problems};
use crate::action::Done;
use crate::route::Route;
use crate::view::{Button, Card, Command, Field, Form, Page, Part, Table, Tone};
use crate::visit::{Role, Visit, now_ms};

const EFFECT: &str = "The students' servers lose the internet, their web addresses, exposed ports and SSH. \
                      Their terminals and screens keep working.";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page("/classes/{class}/exam", show),
        Route::action("/classes/{class}/exam/set", set_form, set),
        Route::action("/classes/{class}/exam/end", end_form, end),
    ]
}

/// Returns a card for the class's first page while an exam is running.
pub fn notice(class: &Class) -> Option<Card> {
    let running = class.exams.iter().filter(|exam| exam.running);
    let ends_at_ms = running.map(|exam| exam.ends_at_ms).max()?;
    Some(Card::untitled().note(
        Tone::Busy,
        format!("An exam is running until {}.", minute(ends_at_ms)),
    ))
}

async fn show(visit: Visit) -> Result<Page> {
    let (class, page) = tab(&visit).await?;
    let mut card = Card::new("Exam");
    if visit.has(Role::Admin) {
        let end = Button::new("End or cancel", path(&class.name, "/exam/end"));
        card.buttons
            .extend((!class.exams.is_empty()).then_some(end));
        card = card.button(Button::new("Set an exam", path(&class.name, "/exam/set")).primary());
    }
    card =
        card.with(Table::from_views("Exams", &class.exams).or(Part::text("No exam is planned.")));
    for exam in &class.exams {
        card = with_problems(card, "Not confirmed", &exam.unconfirmed);
    }
    Ok(page.card(card.with(Part::text(EFFECT)).with(Part::text(EXAM_LIMITS))))
}

fn form(visit: &Visit, title: &str, submit: &str, ends: bool) -> Form {
    let class = visit.parameter("class");
    let command = Command::new("class exam")
        .argument(&class)
        .switch("--end", ends);
    Form::new(title, submit, command).parent(&class, path(&class, "/exam"))
}

/// Returns the beginning, which is 0 for now, and the end.
fn times(visit: &Visit) -> Result<(u64, u64)> {
    let begins_at_ms = visit.future_time("begins_at_ms", now_ms())?;
    let ends_at_ms = visit.future_time("ends_at_ms", begins_at_ms.unwrap_or_else(now_ms))?;
    let required = || Error::invalid("ends_at_ms", "An exam needs an end.");
    Ok((begins_at_ms.unwrap_or(0), ends_at_ms.ok_or_else(required)?))
}

async fn set_form(visit: Visit) -> Result<Form> {
    let begins = Field::text("begins_at_ms", "Begins")
        .help("A time such as `10:00` or `2030-02-01 10:00`, in your time zone. Empty means now.");
    let ends = Field::text("ends_at_ms", "Ends")
        .required()
        .example("90m")
        .help("A time, or the exam's duration.");
    let form = form(&visit, "Set an exam", "Set the exam", false)
        .summary(EFFECT)
        .warning(EXAM_LIMITS)
        .field(begins.flag("--from"))
        .field(ends.flag("--until"))
        .field(students_field(&visit, "Only for").await?);
    Ok(match times(&visit) {
        Ok((0, end_ms)) => form.preview(Part::text(format!("From now until {}.", minute(end_ms)))),
        Ok((begin_ms, end_ms)) => form.preview(Part::text(format!(
            "From {} until {}.",
            minute(begin_ms),
            minute(end_ms)
        ))),
        Err(_incomplete) => form,
    })
}

async fn submit(
    visit: &Visit,
    (begins_at_ms, ends_at_ms): (u64, u64),
    notice: &str,
) -> Result<Done> {
    let request = SetExamRequest {
        request_id: visit.request_id(),
        class_name: visit.parameter("class"),
        children: visit.all("children"),
        begins_at_ms,
        ends_at_ms,
    };
    let class = visit.client.call("set exam", request).await?;
    Ok(Done::go(path(&class.name, "/exam"), notice))
}

async fn set(visit: Visit) -> Result<Done> {
    submit(&visit, times(&visit)?, "Set the exam.").await
}

async fn end_form(visit: Visit) -> Result<Form> {
    Ok(form(&visit, "End the exam", "End the exam", true)
        .summary("The students' servers get their connections back. A planned exam is cancelled.")
        .field(students_field(&visit, "Only for").await?))
}

async fn end(visit: Visit) -> Result<Done> {
    submit(&visit, (0, 0), "Ended the exam.").await
}
