//! The files that a class hands out.

mod pack;

use std::sync::LazyLock;
use std::time::Duration;

use axum::body::{Body, to_bytes};
use axum::response::{IntoResponse, Response};
use nube_client::class as calls;
use nube_client::error::{Context, Error, Result};
use nube_proto::v1::{HandOutRequest, Handout, WithdrawHandoutRequest};
use nube_types::Queue;
use nube_types::limits::HANDOUT_BYTES_MAX;

use super::{path, students_field, tab, with_problems};
use crate::action::Done;
use crate::route::Route;
use crate::view::{Button, Card, Command, Control, Field, Form, Page, Part, Table};
use crate::visit::{Visit, now_ms};

const UPLOAD_SLOTS: usize = 2;
/// Further slots, which only a project without any may take.
const UPLOAD_SPARE_SLOTS: usize = 2;
/// Limits the uploads at a time, because each is held in memory together with its archive. Slots
/// are shared out by the project's id.
static UPLOADS: LazyLock<Queue<String>> =
    LazyLock::new(|| Queue::new(UPLOAD_SLOTS, UPLOAD_SPARE_SLOTS));
/// The largest handout arrives in this time at 1 Mbit/s.
const UPLOAD_MAX: Duration = Duration::from_secs(10 * 60);
const EFFECT: &str = "A stopped or sleeping server gets the files when it next runs, and every server again after \
                      a reset. A server that has a file or folder of this name keeps it, unless you replace it.";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page("/classes/{class}/handouts", list),
        Route::action("/classes/{class}/hand-out", form, |_| async {
            Err(Error::failed("An upload needs JavaScript."))
        }),
        Route::upload("/classes/{class}/hand-out/file", upload),
        Route::action(
            "/classes/{class}/handouts/{id}/withdraw",
            withdraw_form,
            withdraw,
        ),
    ]
}

async fn list(visit: Visit) -> Result<Page> {
    let (class, page) = tab(&visit).await?;
    let withdraw = |handout: &Handout| {
        vec![Button::new(
            "Withdraw",
            path(&class.name, &format!("/handouts/{}/withdraw", handout.id)),
        )]
    };
    let table = Table::with_actions("Handouts", &class.handouts, withdraw);
    let mut card = Card::new("Handouts")
        .button(Button::new("Hand out files", path(&class.name, "/hand-out")).primary())
        .with(table.or(Part::text("Nothing has been handed out.")));
    for handout in &class.handouts {
        card = with_problems(card, &handout.name, &handout.problems);
    }
    Ok(page.card(card))
}

async fn form(visit: Visit) -> Result<Form> {
    let class = visit.parameter("class");
    let help = format!(
        "At most {} MiB. To hand out a folder, choose it as a ZIP file.",
        HANDOUT_BYTES_MAX >> 20
    );
    let command = Command::new("class hand-out")
        .argument(&class)
        .argument("FILE");
    Ok(Form::new("Hand out files", "Hand out", command)
        .summary(EFFECT)
        .parent(&class, path(&class, "/handouts"))
        .field(Field::new(Control::Upload, "file", "File").help(help))
        .field(
            Field::text("folder", "Folder in the servers")
                .initially("/root")
                .flag("--to"),
        )
        .field(
            Field::checkbox("replace", "Replace files of the same name")
                .help("The students lose what they have written in them.")
                .flag("--replace"),
        )
        .field(Field::checkbox("keeps_zip", "Do not unpack a ZIP file").advanced())
        .field(students_field(&visit, "Only to").await?))
}

/// Hands the request's body out, and answers with the URL of the list.
async fn upload(visit: Visit, body: Body) -> Result<Response> {
    let class = visit.parameter("class");
    visit.check_upload_token(&path(&class, "/hand-out"))?;
    // Only the class's staff may take one of the few turns.
    calls::get(&visit.client, &class).await?;
    if visit.number::<u64>("size")? > Some(HANDOUT_BYTES_MAX) {
        return Err(calls::too_large_to_hand_out());
    }
    let receiving = async {
        let turn = UPLOADS.take(visit.who.project_id.clone()).await;
        let file = to_bytes(body, HANDOUT_BYTES_MAX as usize).await;
        Ok::<_, Error>((
            turn,
            file.map_err(|_| Error::failed("The upload was interrupted. Reload this page."))?,
        ))
    };
    let late = |_| Error::failed("The upload has taken too long. Reload this page.");
    let (_turn, file) = tokio::time::timeout(UPLOAD_MAX, receiving)
        .await
        .map_err(late)??;

    let name = visit.get("source");
    let unpacks = !visit.is_checked("keeps_zip");
    // With the file's own time, a repeated submission has the same archive, and so the same id.
    let modified_ms = visit.get("modified").parse().unwrap_or_else(|_| now_ms());
    let packing =
        tokio::task::spawn_blocking(move || pack::archive(&name, &file, modified_ms, unpacks));
    let (name, archive) = packing.await.context("pack")??;
    let request = HandOutRequest {
        request_id: visit.request_id_of(&blake3::hash(&archive).to_string()),
        class_name: class.clone(),
        name,
        folder: visit.get("folder"),
        children: visit.all("children"),
        archive: None,
        replace: visit.is_checked("replace"),
    };
    calls::hand_out(&visit.client.without_deadline(), request, archive).await?;
    Ok(visit.link(&path(&class, "/handouts")).into_response())
}

async fn withdraw_form(visit: Visit) -> Result<Form> {
    let class = visit.parameter("class");
    let command = Command::new("class withdraw")
        .argument(&class)
        .argument(visit.parameter("id"));
    Ok(Form::new("Withdraw a handout", "Withdraw", command)
        .summary("No further server gets it. Those that have its files keep them.")
        .parent(&class, path(&class, "/handouts")))
}

async fn withdraw(visit: Visit) -> Result<Done> {
    let request = WithdrawHandoutRequest {
        request_id: visit.request_id(),
        class_name: visit.parameter("class"),
        handout: visit.parameter("id"),
    };
    let class = visit.client.call("withdraw", request).await?;
    Ok(Done::go(
        path(&class.name, "/handouts"),
        "Withdrew the handout.",
    ))
}

#[cfg(test)]
mod test {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn one_project_cannot_take_all_upload_slots() {
        let take = |project: &str| UPLOADS.take(project.to_owned()).now_or_never();
        let turns = Vec::from_iter((0..10).filter_map(|_| take("busy")));
        assert_eq!(turns.len(), UPLOAD_SLOTS);
        assert!(take("other").is_some());
    }
}
