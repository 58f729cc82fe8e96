//! Creates a class from a roster, or makes it match a new one, once the teacher has confirmed the plan.

use std::collections::BTreeMap;

use nube_client::class as calls;
use nube_client::error::{Error, Result};
use nube_present::resource::identity::child::plan_totals;
use nube_present::resource::identity::class::parse_rename;
use nube_present::text::{capitalized, plural};
use nube_proto::v1::{Child, ClassChange, ClassChangeKind, ClassPlan, ClassSpec, PlanClassRequest};

use super::settings::{self, Purpose};
use super::{LIST, path, students};
use crate::action::Done;
use crate::pages::billing::bill::cost;
use crate::pages::choice;
use crate::pages::compute::lab;
use crate::pages::compute::scaling_group::setting::instance_type;
use crate::pages::compute::timetable;
use crate::route::Route;
use crate::view::{Choice, Command, Control, Field, Form, Part, Problem, Tone, for_browser};
use crate::visit::Visit;

/// This path is outside `/classes`, because any word there may be the name of a class.
pub const CREATE: &str = "/new-class";

pub fn routes() -> Vec<Route> {
    vec![
        Route::action(CREATE, create_form, submit).with_attachment(),
        Route::action("/classes/{class}/roster", update_form, submit).with_attachment(),
    ]
}

async fn create_form(visit: Visit) -> Result<Form> {
    let command = Command::new("class create").option("--roster", "FILE");
    let form = Form::new("Create a class", "Create the class", command)
        .summary("Each person or team gets a project, an invitation and a server.")
        .parent("Classes", LIST)
        .field(Field::new_name("linux"));
    let form = fields(&visit).await?.into_iter().fold(form, Form::field);
    Ok(with_plan(&visit, form).await)
}

async fn update_form(visit: Visit) -> Result<Form> {
    let class = visit.parameter("class");
    let command = Command::new("class create")
        .argument(&class)
        .option("--roster", "FILE");
    let mut form = Form::new(format!("Update the roster of {class}"), "Update the class", command)
        .summary("Give the whole roster: people who are missing are removed, and can be brought back during the grace time. The template and the limits apply only to new people.")
        .parent(&class, path(&class, ""));
    let model = typical_student(&students(&visit).await?);
    for field in fields(&visit).await? {
        form = form.field(match field.name {
            "lab" => field.initially(&model.lab_name),
            "image" | "instance_type" if !model.lab_name.is_empty() => field,
            "image" => field
                .choices([Choice::new(&model.image_id, "The template of this class")])
                .initially(&model.image_id),
            "instance_type" => field.initially(&model.instance_type),
            _ => settings::copy_from(&model, field),
        });
    }
    let renames = Field::new(Control::Area, "renames", "Changed addresses or team names")
        .example("ann@old.edu=ann@new.edu")
        .help("One on each line. They keep their project and their work.");
    form = form.field(renames.flag("--rename").advanced());
    Ok(with_plan(&visit, form).await)
}

/// Returns a student with the most common settings, so that newcomers inherit nobody's exception.
fn typical_student(students: &[Child]) -> Child {
    let count_alike = |student: &&Child| {
        let is_alike =
            |other: &&Child| other.limits == student.limits && other.quota == student.quota;
        students.iter().filter(is_alike).count()
    };
    students
        .iter()
        .max_by_key(count_alike)
        .cloned()
        .unwrap_or_default()
}

async fn fields(visit: &Visit) -> Result<Vec<Field>> {
    let template = Field {
        label: "Template".to_owned(),
        ..choice::image(visit, "Choose an image").await?
    };
    let lab = lab::choice(visit).await?;
    let template = template
        .help("Every student can read its whole disk.")
        .flag("--image");
    let mut fields = vec![
        Field::new(Control::Attachment, "roster_file", "Roster").help(
            "A CSV or xlsx file of up to 1 MiB, with addresses and optionally names and teams.",
        ),
        Field::new(Control::Area, "roster", "Or paste addresses").example("ada@example.edu"),
        if lab.is_some() {
            template
        } else {
            template.required()
        },
        instance_type(visit, "The template's default").await?,
    ];
    fields.extend(lab);
    if visit.parameter("class").is_empty() {
        fields.extend(timetable::optional_fields(visit));
    }
    fields.extend(settings::fields(visit, Purpose::Class).await?);
    let roster_choices = [
        Field::text("email_column", "Column of addresses or user names")
            .help("Its heading. Empty finds it.")
            .flag("--email-column"),
        Field::text("team_column", "Column of teams")
            .help("Its heading, or `none` for a server for each person. Empty finds it.")
            .flag("--team-column"),
        Field::text("domain", "Domain of user names")
            .example("example.edu")
            .flag("--domain"),
    ];
    fields.extend(roster_choices.map(Field::advanced));
    let invite = Field::checkbox("invite", "Send invitations even with single sign-on");
    fields.push(invite.flag("--invite").advanced());
    Ok(fields)
}

fn class_name(visit: &Visit) -> String {
    match visit.parameter("class") {
        class if class.is_empty() => visit.get("name"),
        class => class,
    }
}

/// Returns the roster's bytes, from either the attached file or the pasted text.
fn roster(visit: &Visit) -> Result<Vec<u8>> {
    let invalid = |text| Error::invalid("roster", text);
    match (visit.values.get("roster_file"), visit.values.get("roster")) {
        ("", "") => Err(invalid("Choose a file, or paste addresses.")),
        // Trimming would shift the columns and the row numbers of a pasted table.
        ("", _) => Ok(visit.values.raw("roster").into()),
        (file, "") => {
            hex::decode(file).map_err(|_| invalid("The file arrived damaged. Choose it again."))
        }
        _ => Err(invalid(
            "A file is chosen too. Add these addresses to the file, or remove them.",
        )),
    }
}

fn renames(visit: &Visit) -> Result<BTreeMap<String, String>> {
    let parse = |text: &str| {
        text.lines()
            .filter(|line| !line.trim().is_empty())
            .map(parse_rename)
            .collect()
    };
    Ok(visit
        .parse::<_, &str>("renames", parse)?
        .unwrap_or_default())
}

async fn plan(visit: &Visit) -> Result<(ClassSpec, ClassPlan)> {
    let spec = ClassSpec {
        name: class_name(visit),
        roster: roster(visit)?.into(),
        image: visit.get("image"),
        lab: visit.get("lab"),
        instance_type: visit.get("instance_type"),
        quota: Some(settings::quota(visit)?),
        limits: Some(settings::limits(visit)?),
        invite: visit.is_checked("invite"),
        email_column: visit.get("email_column"),
        team_column: visit.get("team_column"),
        domain: visit.get("domain"),
        renames: renames(visit)?,
        hours: timetable::read(visit)?,
    };
    let request = PlanClassRequest {
        spec: Some(spec.clone()),
    };
    Ok((spec, visit.client.call("plan class", request).await?))
}

/// Returns the boxes that the teacher must check. Each value is a hash of what the box confirms, so
/// that a check does not carry over to another plan.
fn confirmations(visit: &Visit, plan: &ClassPlan) -> Vec<Choice> {
    // The cost drifts with the clock, so the hash covers the form's fields and not the cost itself.
    let mut inputs = blake3::Hasher::new();
    for (name, value) in visit.values.pairs() {
        if !name.starts_with('_') && name != "confirmed" {
            inputs.update(format!("{name}={value}\0").as_bytes());
        }
    }
    let highest = cost(plan.highest_cost_nanos, &plan.currency);
    let servers = plural(
        plan.children as usize,
        if plan.lab_servers > 0 {
            "lab"
        } else {
            "server"
        },
    );
    let mut boxes = vec![
        Choice::new(inputs.finalize(), format!("Spend at most {highest}"))
            .detail(format!("For {servers}, at today's prices and without VAT. It exceeds the sum of the limits, because disks are charged until they are deleted, also those that a reset keeps. The backups of collections cost extra.")),
    ];
    let deletions = calls::deletions(plan);
    if !deletions.is_empty() {
        let names = deletions.join(", ");
        let is_at_once = |change: &ClassChange| {
            change.kind() == ClassChangeKind::Delete && change.kept_until_ms == 0
        };
        let when = if plan.changes.iter().any(is_at_once) {
            ""
        } else {
            " after the grace time"
        };
        let label = format!(
            "Delete {} with all data{when}",
            plural(deletions.len(), "project")
        );
        boxes.push(
            Choice::new(blake3::hash(format!("{names}{when}").as_bytes()), label).detail(names),
        );
    }
    boxes
}

/// Adds the plan and its confirmations, or else what prevents a plan.
async fn with_plan(visit: &Visit, form: Form) -> Form {
    let is_complete = !class_name(visit).is_empty()
        && (visit.is_checked("image") || visit.is_checked("lab"))
        && ["spending_nanos", "ends_at_ms"]
            .iter()
            .all(|name| visit.is_checked(name));
    if !is_complete {
        return form.preview(Part::text(
            "Fill in the form to see the plan and the highest cost.",
        ));
    }
    let plan = match plan(visit).await {
        Ok((_, plan)) => plan,
        Err(error) => {
            let cause = Problem::from_error(&error).lines.join("; ");
            return form.preview(Part::note(Tone::Bad, cause));
        }
    };
    let confirmed = Field::new(Control::Checkboxes, "confirmed", "Confirm the plan");
    let mut form = form
        .field(confirmed.choices(confirmations(visit, &plan)))
        .preview(plan_totals(&plan));
    if plan.needs_links {
        form = form.preview(Part::text(
            "This site sends no mail. You get the invitations' links as a file.",
        ));
    }
    if plan.changes.is_empty() {
        return form.preview(Part::text("The class already matches the roster."));
    }
    change_notes(&plan.changes).fold(form, Form::preview)
}

/// Returns one note for each kind of change, with the people whom it affects. Deletions come first.
fn change_notes(changes: &[ClassChange]) -> impl Iterator<Item = Part> {
    let mut groups: BTreeMap<_, Vec<String>> = BTreeMap::new();
    for change in changes {
        let is_kept = change.kind() != ClassChangeKind::Delete;
        groups
            .entry((is_kept, &change.description))
            .or_default()
            .push(change.emails.join(" and "));
    }
    groups.into_iter().map(|((is_kept, description), people)| {
        let tone = if is_kept { Tone::Busy } else { Tone::Bad };
        let description = capitalized(&for_browser(description));
        Part::note(tone, format!("{description}: {}", people.join(", ")))
    })
}

async fn submit(visit: Visit) -> Result<Done> {
    let (spec, plan) = plan(&visit).await?;
    let confirmed = visit.all("confirmed");
    if confirmations(&visit, &plan)
        .iter()
        .any(|needed| !confirmed.contains(&needed.value))
    {
        return Err(Error::invalid(
            "confirmed",
            "Nothing was changed yet. Read the plan, and check each box.",
        ));
    }
    // A launch may wait for its turn longer than the console waits for other calls.
    let client = visit.client.without_deadline();
    calls::apply(&client, &spec, &plan, |_| ()).await?;
    let notice = format!("The class has {}.", plural(plan.people as usize, "student"));
    Ok(Done::go(path(&spec.name, ""), notice))
}
