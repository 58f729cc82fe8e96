//! The assistants of a class.

use nube_client::error::Result;
use nube_proto::v1::{AddAssistantRequest, Attendee, RemoveAssistantRequest};

use super::{path, tab};
use crate::action::Done;
use crate::route::Route;
use crate::values::with_query;
use crate::view::{Button, Card, Command, Control, Field, Form, Page, Part, Table};
use crate::visit::{Role, Visit};

const ROLE: &str = "An assistant can see this class, open, start, stop and reset its servers, hand out and \
                    collect. They see no money, and cannot change limits, the roster, the template, hours or exams.";

pub fn routes() -> Vec<Route> {
    vec![
        Route::page("/classes/{class}/assistants", list),
        Route::action("/classes/{class}/assistants/add", add_form, add),
        Route::action("/classes/{class}/assistants/remove", remove_form, remove),
    ]
}

async fn list(visit: Visit) -> Result<Page> {
    let (class, page) = tab(&visit).await?;
    let remove = |assistant: &Attendee| {
        let form = with_query(
            &path(&class.name, "/assistants/remove"),
            [("email", assistant.email.as_str())],
        );
        vec![visit.button(Role::Admin, "Remove", form)]
    };
    let table = Table::with_actions("Assistants", &class.assistants, remove);
    let add: Button = visit.button(
        Role::Admin,
        "Add an assistant",
        path(&class.name, "/assistants/add"),
    );
    let card = Card::new("Assistants")
        .button(add.primary())
        .with(Part::text(ROLE));
    Ok(page.card(card.with(table.or(Part::text("There is none.")))))
}

fn form(visit: &Visit, title: &str, submit: &str, removes: bool) -> Form {
    let class = visit.parameter("class");
    let command = Command::new("class assistant")
        .argument(&class)
        .switch("--remove", removes);
    Form::new(title, submit, command).parent(&class, path(&class, "/assistants"))
}

async fn add_form(visit: Visit) -> Result<Form> {
    let email = Field::text("email", "E-mail address").required().argument();
    Ok(form(&visit, "Add an assistant", "Add", false)
        .summary(ROLE)
        .field(email))
}

async fn add(visit: Visit) -> Result<Done> {
    let request = AddAssistantRequest {
        request_id: visit.request_id(),
        class_name: visit.parameter("class"),
        email: visit.get("email"),
    };
    let class = visit.client.call("add assistant", request).await?;
    Ok(Done::go(
        path(&class.name, "/assistants"),
        "Added the assistant.",
    ))
}

async fn remove_form(visit: Visit) -> Result<Form> {
    let reset = Field::checkbox("reset", "Then reset the servers")
        .help("They could be root there, and what they have put there stays. You confirm that on the next page.");
    Ok(form(
        &visit,
        &format!("Remove {}", visit.get("email")),
        "Remove",
        true,
    )
    .summary("Their access to this class ends, with their open terminals.")
    .field(Field::new(Control::Hidden, "email", "").needed_argument())
    .field(reset)
    .danger())
}

async fn remove(visit: Visit) -> Result<Done> {
    let request = RemoveAssistantRequest {
        request_id: visit.request_id(),
        class_name: visit.parameter("class"),
        email: visit.get("email"),
    };
    let class = visit.client.call("remove assistant", request).await?;
    let next = if visit.is_checked("reset") {
        "/reset?all=1"
    } else {
        "/assistants"
    };
    Ok(Done::go(path(&class.name, next), "Removed the assistant."))
}
