//! The hours of a class.

use nube_client::class as calls;
use nube_client::error::Result;
use nube_present::sleep;
use nube_proto::v1::{OpenClassRequest, SetClassHoursRequest};

use super::{path, tab};
use crate::action::Done;
use crate::pages::compute::timetable;
use crate::route::Route;
use crate::view::{Button, Card, Command, Field, Form, Page, Part};
use crate::visit::{Role, Visit, now_ms};

pub fn routes() -> Vec<Route> {
    vec![
        Route::page("/classes/{class}/hours", show),
        Route::action("/classes/{class}/hours/set", set_form, set),
        Route::action("/classes/{class}/hours/open", open_form, open),
    ]
}

async fn show(visit: Visit) -> Result<Page> {
    let (class, page) = tab(&visit).await?;
    let mut card = Card::new("Hours");
    if visit.has(Role::Admin) {
        let open = Button::new("Open now", path(&class.name, "/hours/open"));
        card.buttons.extend(class.hours.is_some().then_some(open));
        card = card.button(Button::new("Set the hours", path(&class.name, "/hours/set")).primary());
    }
    let text = match &class.hours {
        Some(hours) => sleep::timetable(hours) + ".",
        None => "The class has no hours, so its servers can run at any time.".to_owned(),
    };
    Ok(page.card(card.with(Part::text(text))))
}

async fn set_form(visit: Visit) -> Result<Form> {
    let class = calls::get(&visit.client, &visit.parameter("class")).await?;
    let name = &class.name;
    let form = Form::new(
        format!("Hours of {name}"),
        "Save",
        Command::new("class hours").argument(name),
    )
    .summary("The servers start ahead of each lesson, and sleep after it.")
    .parent(name, path(name, "/hours"));
    let is_binding = class.hours.as_ref().is_some_and(|hours| hours.binding);
    let binding = Field::checkbox(
        "binding",
        "Students cannot wake their servers between lessons",
    )
    .help("No running time is billed then. You can open the class for an extra lesson.")
    .initially(if is_binding { "1" } else { "" });
    Ok(timetable::with_fields(form, &visit, class.hours.as_ref()).field(binding.flag("--binding")))
}

async fn set(visit: Visit) -> Result<Done> {
    let request = SetClassHoursRequest {
        request_id: visit.request_id(),
        class_name: visit.parameter("class"),
        timetable: timetable::read(&visit)?,
    };
    let class = visit.client.call("set hours", request).await?;
    Ok(Done::go(path(&class.name, "/hours"), "Saved the hours."))
}

async fn open_form(visit: Visit) -> Result<Form> {
    let class = visit.parameter("class");
    let until = Field::text("until_ms", "Until")
        .required()
        .example("2h")
        .help("A duration, or a time such as `16:00`.");
    Ok(Form::new(
        format!("Open {class} now"),
        "Open",
        Command::new("class open").argument(&class),
    )
    .summary("The servers start now, and sleep again afterwards.")
    .parent(&class, path(&class, "/hours"))
    .field(until.flag("--until")))
}

async fn open(visit: Visit) -> Result<Done> {
    let request = OpenClassRequest {
        request_id: visit.request_id(),
        class_name: visit.parameter("class"),
        until_ms: visit.future_time("until_ms", now_ms())?.unwrap_or(0),
    };
    let class = visit.client.call("open class", request).await?;
    Ok(Done::go(path(&class.name, "/hours"), "Opened the class."))
}
