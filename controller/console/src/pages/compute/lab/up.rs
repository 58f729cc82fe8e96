//! Creates a lab from a file or from pasted text, or gives it a new version, beside its plan and price.

use nube_client::error::{Error, Result};
use nube_present::lab::plan_totals;
use nube_present::view::View;
use nube_proto::v1::{ApplyLabRequest, LabFile, LabSpec, PlanLabRequest};

use super::{LIST, TITLE};
use crate::action::Done;
use crate::route::Route;
use crate::view::{Command, Control, Field, Form, Part, Problem, Table, Tone, for_browser};
use crate::visit::Visit;

/// This path is outside `/labs`, because any word there may be the name of a lab.
pub const CREATE: &str = "/new-lab";

const EXAMPLE: &str = r#"image = "network-lab"

[servers.pc1]
interfaces = ["lan"]
start = "ip address add 10.0.1.1/24 dev eth1"

[servers.pc2]
interfaces = ["lan"]"#;

pub fn routes() -> [Route; 2] {
    [
        Route::action(CREATE, form, submit).with_attachment(),
        Route::action("/labs/{id}/update", form, submit).with_attachment(),
    ]
}

async fn name(visit: &Visit) -> Result<String> {
    match visit.parameter("id").is_empty() {
        true => Ok(visit.get("name")),
        false => Ok(super::get(visit).await?.name),
    }
}

async fn form(visit: Visit) -> Result<Form> {
    let command = Command::new("lab up").argument("FILE");
    let mut without_servers = Field::checkbox(
        "without_servers",
        "Only store it for a class, and launch nothing",
    )
    .flag("--without-servers");
    let form = if visit.parameter("id").is_empty() {
        let name = Field::text("name", "Name")
            .example("routing")
            .help("Empty for the name in the file.")
            .flag("--name");
        Form::new("Create a lab", "Create the lab", command)
            .parent(TITLE, LIST)
            .field(name)
    } else {
        let lab = super::get(&visit).await?;
        if lab.servers.iter().all(|server| server.instance.is_none()) {
            without_servers = without_servers.initially("on");
        }
        Form::new(format!("Upload a new version of {}", lab.name), "Update the lab", command.option("--name", &lab.name))
            .summary("Missing servers are launched. The others, and those of a class, change with their next reset.")
            .parent(&lab.name, super::path(&lab))
    };
    let form = form
        .field(
            Field::new(Control::Attachment, "file", "File")
                .help("A lab file, or a Kathará folder as a ZIP archive, of up to 1 MiB."),
        )
        .field(Field::new(Control::Area, "files", "Or paste a lab file").example(EXAMPLE))
        .field(without_servers);
    if !visit.is_checked("file") && !visit.is_checked("files") {
        return Ok(form.preview(Part::text(
            "Give the lab's file to see the plan and the price.",
        )));
    }

    let planned = async {
        visit
            .client
            .call(
                "plan lab",
                PlanLabRequest {
                    spec: Some(spec(&visit).await?),
                },
            )
            .await
    };
    Ok(match planned.await {
        Ok(plan) => {
            let notes = plan
                .servers
                .iter()
                .filter_map(View::footnote)
                .map(|text| Part::note(Tone::Warning, for_browser(&text)));
            let form = form
                .preview(plan_totals(&plan))
                .preview(Table::from_views("Plan", &plan.servers));
            notes.fold(form, Form::preview)
        }
        Err(error) => form.preview(Part::note(
            Tone::Bad,
            Problem::from_error(&error).lines.join("; "),
        )),
    })
}

async fn spec(visit: &Visit) -> Result<LabSpec> {
    let invalid = |text| Error::invalid("files", text);
    let content = match (visit.values.get("file"), visit.values.get("files")) {
        ("", "") => return Err(invalid("Choose a file, or paste one.")),
        // Trimming would shift the line numbers of an error.
        ("", _) => visit.values.raw("files").into(),
        (file, "") => {
            hex::decode(file).map_err(|_| invalid("The file arrived damaged. Choose it again."))?
        }
        _ => {
            return Err(invalid(
                "A file is chosen too. Remove this text, or load the page again.",
            ));
        }
    };
    Ok(LabSpec {
        name: name(visit).await?,
        source_name: String::new(),
        files: vec![LabFile {
            path: "file".to_owned(),
            content: content.into(),
            executable: false,
        }],
        without_servers: visit.is_checked("without_servers"),
    })
}

/// Moves the refusal of a taken name to its field.
fn explain(error: Error) -> Error {
    match (error.reason(), error.metadata("kind")) {
        ("NAME_TAKEN", Some("lab")) => Error::invalid(
            "name",
            "A lab of this name exists. Choose another, or upload a new version on its page.",
        ),
        _ => error,
    }
}

async fn submit(visit: Visit) -> Result<Done> {
    let request = ApplyLabRequest {
        request_id: visit.request_id(),
        spec: Some(spec(&visit).await?),
        only_if_new: visit.parameter("id").is_empty(),
    };
    // A launch may wait for its turn longer than the console waits for other calls.
    let lab = visit
        .client
        .without_deadline()
        .call("bring lab up", request)
        .await
        .map_err(explain)?;
    Ok(Done::go(
        super::path(&lab),
        format!("Saved the lab {}.", lab.name),
    ))
}
