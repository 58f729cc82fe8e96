//! The fields of a timetable, for a server or a class.

use nube_client::error::Result;
use nube_present::resource::identity::class::parse_lead;
use nube_present::sleep::span;
use nube_proto::v1::Timetable;

use crate::view::{Field, Form};
use crate::visit::Visit;

pub fn with_fields(form: Form, visit: &Visit, current: Option<&Timetable>) -> Form {
    let lessons = Field::text("lessons", "Days and times")
        .example("Mon,Wed 10:00-12:00, Fri 8:15-9:45")
        .help("Use a 24-hour clock. Empty removes the timetable.")
        .initially(current.map_or("", |current| &current.lessons));
    zone_and_lead(visit, current)
        .into_iter()
        .fold(form.field(lessons.needed_argument()), Form::field)
}

/// Returns the fields for the hours of a new class, which may have none.
pub fn optional_fields(visit: &Visit) -> impl Iterator<Item = Field> {
    let lessons = Field::text("lessons", "Class hours")
        .example("Mon,Wed 10:00-12:00, Fri 8:15-9:45")
        .help(
            "With hours, the servers need room only beside the classes that meet at the same time.",
        );
    // The command takes the other options only together with `--hours`.
    let has_hours = !visit.get("lessons").is_empty();
    let details = zone_and_lead(visit, None).map(|field| Field {
        flag: field.flag.filter(|_| has_hours),
        ..field.advanced()
    });
    [lessons.flag("--hours")].into_iter().chain(details)
}

fn zone_and_lead(visit: &Visit, current: Option<&Timetable>) -> [Field; 2] {
    let own_zone = visit.zone.iana_name().unwrap_or("UTC");
    let zone = Field::text("time_zone", "Time zone")
        .help("The times follow its summer time.")
        .initially(current.map_or(own_zone, |current| &current.time_zone));
    let lead = Field::text("lead_seconds", "Start this much earlier")
        .initially(current.map_or("5m".to_owned(), |current| span(current.lead_seconds)));
    [zone.flag("--zone"), lead.flag("--lead")]
}

/// Returns `None` if the form removes the timetable.
pub fn read(visit: &Visit) -> Result<Option<Timetable>> {
    let timetable = Timetable {
        lessons: visit.get("lessons"),
        time_zone: visit.get("time_zone"),
        lead_seconds: visit.parse("lead_seconds", parse_lead)?.unwrap_or(0),
        binding: visit.is_checked("binding"),
        ..Timetable::default()
    };
    Ok(visit.is_checked("lessons").then_some(timetable))
}
